//! Per-session sequence state for `nextval`, `currval`, `lastval` and `setval`.

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::{Field, Schema};
use async_trait::async_trait;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Allocates sequence values, each at most once.
#[async_trait]
pub trait SequenceAllocator: Send + Sync {
    /// The next `count` numbers of a sequence.
    async fn take(&self, sequence: ObjectId, count: usize) -> Result<Vec<i64>>;

    /// The next number is `value`, or the one after it if that `is_called`.
    async fn set(&self, sequence: ObjectId, value: i64, is_called: bool) -> Result<()>;
}

/// Allocates sequence values for a session and remembers the last ones.
pub struct SessionSequences {
    source: Arc<dyn SequenceAllocator>,
    given: Mutex<LastSequenceValues>,
}

#[derive(Default)]
struct LastSequenceValues {
    last: BTreeMap<ObjectId, i64>,
    newest: Option<i64>,
    is_read_only: bool,
}

impl SessionSequences {
    /// The state of a new session.
    pub fn new(source: Arc<dyn SequenceAllocator>) -> Self {
        SessionSequences { source, given: Mutex::default() }
    }

    /// In a read-only transaction `nextval` and `setval` are refused.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.given.lock().is_read_only = is_read_only;
    }

    fn check_writable(&self, function: &str) -> Result<()> {
        if self.given.lock().is_read_only {
            return Err(Error::user(
                SqlState::READ_ONLY_TRANSACTION,
                format!("cannot execute {function}() in a read-only transaction"),
            ));
        }
        Ok(())
    }

    /// The next `count` numbers of a sequence.
    pub async fn next(&self, sequence: ObjectId, count: usize) -> Result<Vec<i64>> {
        self.check_writable("nextval")?;
        self.take(sequence, count).await
    }

    async fn take(&self, sequence: ObjectId, count: usize) -> Result<Vec<i64>> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let numbers = self.source.take(sequence, count).await?;
        self.note(sequence, numbers.last().copied());
        Ok(numbers)
    }

    /// `setval`.
    pub async fn set(&self, sequence: ObjectId, value: i64, is_called: bool) -> Result<()> {
        self.check_writable("setval")?;
        self.source.set(sequence, value, is_called).await?;
        if is_called {
            self.note(sequence, Some(value));
        }
        Ok(())
    }

    fn note(&self, sequence: ObjectId, last: Option<i64>) {
        let Some(last) = last else { return };
        let mut given = self.given.lock();
        given.last.insert(sequence, last);
        given.newest = Some(last);
    }

    /// `currval`: the session's last value of a sequence.
    pub fn current(&self, sequence: ObjectId) -> Option<i64> {
        self.given.lock().last.get(&sequence).copied()
    }

    /// `lastval`: the session's last value of any sequence.
    pub fn newest(&self) -> Option<i64> {
        self.given.lock().newest
    }

    /// Fills the given columns with new sequence values.
    pub async fn fill(
        &self,
        rows: RecordBatch,
        numbered: &[(usize, ObjectId)],
    ) -> Result<RecordBatch> {
        if numbered.is_empty() {
            return Ok(rows);
        }
        let mut columns = rows.columns().to_vec();
        for (column, sequence) in numbered {
            let numbers: ArrayRef =
                Arc::new(Int64Array::from(self.take(*sequence, rows.num_rows()).await?));
            columns[*column] =
                eddyline_expr::assignment::assign(&numbers, columns[*column].data_type())?;
        }
        let fields: Vec<Field> = rows
            .schema()
            .fields()
            .iter()
            .zip(&columns)
            .map(|(f, c)| Field::new(f.name(), c.data_type().clone(), true))
            .collect();
        Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
    }
}
