//! Numbers of sequences as a session sees them: the next ones, and those that it was given last.

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::{Field, Schema};
use async_trait::async_trait;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Where numbers come from; each is given once.
#[async_trait]
pub trait Numbers: Send + Sync {
    /// The next `count` numbers of a sequence.
    async fn take(&self, sequence: ObjectId, count: usize) -> Result<Vec<i64>>;

    /// The next number is `value`, or the one after it if that `is_called`.
    async fn set(&self, sequence: ObjectId, value: i64, is_called: bool) -> Result<()>;
}

/// See the module's documentation.
pub struct SessionNumbers {
    source: Arc<dyn Numbers>,
    given: Mutex<Given>,
}

#[derive(Default)]
struct Given {
    last: BTreeMap<ObjectId, i64>,
    newest: Option<i64>,
    is_read_only: bool,
}

impl SessionNumbers {
    /// Of a session that was given none yet.
    pub fn new(source: Arc<dyn Numbers>) -> Self {
        SessionNumbers { source, given: Mutex::default() }
    }

    /// In a read-only transaction `nextval` and `setval` are refused.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.given.lock().is_read_only = is_read_only;
    }

    fn check_writable(&self, function: &str) -> Result<()> {
        if self.given.lock().is_read_only {
            return Err(Error::user(SqlState::READ_ONLY_TRANSACTION, format!("cannot execute {function}() in a read-only transaction")));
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

    /// The last number of a sequence that the session was given.
    pub fn current(&self, sequence: ObjectId) -> Option<i64> {
        self.given.lock().last.get(&sequence).copied()
    }

    /// The last number of any sequence that the session was given.
    pub fn newest(&self) -> Option<i64> {
        self.given.lock().newest
    }

    /// Rows with the next numbers in the given columns.
    pub async fn fill(&self, rows: RecordBatch, numbered: &[(usize, ObjectId)]) -> Result<RecordBatch> {
        if numbered.is_empty() {
            return Ok(rows);
        }
        let mut columns = rows.columns().to_vec();
        for (column, sequence) in numbered {
            let numbers: ArrayRef = Arc::new(Int64Array::from(self.take(*sequence, rows.num_rows()).await?));
            columns[*column] = eddyline_expr::assignment::assign(&numbers, columns[*column].data_type())?;
        }
        let fields: Vec<Field> =
            rows.schema().fields().iter().zip(&columns).map(|(f, c)| Field::new(f.name(), c.data_type().clone(), true)).collect();
        Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
    }
}
