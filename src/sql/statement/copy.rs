//! Bound COPY statements and their options.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::concat;
use datafusion::logical_expr::Expr as Logical;
use eddyline_expr::CompiledExpr;
use eddyline_expr::sequence_calls::{self, READERS};
use eddyline_protocol::plan::Expr;
use eddyline_types::{ObjectId, Result};

/// A bound COPY FROM STDIN.
#[derive(Clone, Debug)]
pub struct CopyIn {
    /// The table.
    pub relation: ObjectId,
    /// The columns that are sent, in order (storage positions); the others get their defaults.
    pub columns: Vec<usize>,
    /// Further columns, which get the next numbers of sequences.
    pub numbered: Vec<(usize, ObjectId)>,
    /// For each column of the table but the hidden row id: an expression over the positions of the
    /// sent columns and the numbered ones. It may call the session's functions.
    pub exprs: Vec<Logical>,
    /// The generated columns that are then computed from that row.
    pub late: Vec<(usize, Expr)>,
    /// The data format.
    pub options: CopyOptions,
}

impl CopyIn {
    /// Whether a default calls a function of the session, which acts as its user.
    pub fn calls_session(&self) -> bool {
        self.exprs.iter().any(crate::encode::calls_session)
    }

    /// The values of `exprs`. This blocks if it [calls the session](Self::calls_session).
    pub fn evaluate(
        &self,
        sent: &RecordBatch,
        check_cancelled: &dyn Fn() -> Result<()>,
    ) -> Result<Vec<ArrayRef>> {
        let compile = |expr| CompiledExpr::from_logical(expr, sent.schema_ref());
        let exprs = self.exprs.iter().map(compile).collect::<Result<Vec<_>>>()?;
        let evaluate = |rows: &RecordBatch| {
            exprs.iter().map(|expr| expr.evaluate_strict(rows)).collect::<Result<Vec<_>>>()
        };
        let has_reader = self.exprs.iter().any(|expr| sequence_calls::calls(expr, READERS));
        if !has_reader || sent.num_rows() < 2 {
            return evaluate(sent);
        }
        let row = |at| check_cancelled().and_then(|()| evaluate(&sent.slice(at, 1)));
        let rows = (0..sent.num_rows()).map(row).collect::<Result<Vec<_>>>()?;
        let column = |at: usize| concat(&Vec::from_iter(rows.iter().map(|row| row[at].as_ref())));
        Ok((0..exprs.len()).map(column).collect::<Result<_, _>>()?)
    }
}

/// Format of COPY.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOptions {
    /// CSV, else Postgres' text format.
    pub csv: bool,
    /// PostgreSQL's binary format. The other options do not apply.
    pub binary: bool,
    /// A header line (CSV and text).
    pub header: bool,
    /// HEADER MATCH: the header must match the column names.
    pub header_match: bool,
    /// Between fields.
    pub delimiter: char,
    /// The text that is NULL.
    pub null: String,
    /// Quotes a field (CSV).
    pub quote: char,
    /// Escapes a quote (CSV).
    pub escape: char,
    /// `None`: the client's.
    pub encoding: Option<eddyline_types::client_encoding::ClientEncoding>,
    /// Values that are always quoted.
    pub force_quote: CopyColumns,
    /// A quoted NULL text is NULL too.
    pub force_null: CopyColumns,
    /// The NULL text is a value.
    pub force_not_null: CopyColumns,
}

/// The columns that an option of COPY is for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CopyColumns {
    #[default]
    None,
    All,
    Named(Vec<String>),
}

impl CopyColumns {
    /// For each copied column, whether the option applies to it.
    pub fn among(&self, copied: &[&str]) -> eddyline_types::Result<Vec<bool>> {
        let CopyColumns::Named(names) = self else {
            return Ok(vec![*self == CopyColumns::All; copied.len()]);
        };
        match names.iter().find(|name| !copied.contains(&name.as_str())) {
            Some(name) => Err(eddyline_types::Error::user(
                eddyline_types::SqlState("42P10"),
                format!("column \"{name}\" not referenced by COPY"),
            )),
            None => {
                Ok(copied.iter().map(|column| names.iter().any(|name| name == column)).collect())
            }
        }
    }
}

/// Postgres' text format.
impl Default for CopyOptions {
    fn default() -> Self {
        CopyOptions {
            csv: false,
            binary: false,
            header: false,
            header_match: false,
            delimiter: '\t',
            null: "\\N".into(),
            quote: '"',
            escape: '"',
            encoding: None,
            force_quote: CopyColumns::None,
            force_null: CopyColumns::None,
            force_not_null: CopyColumns::None,
        }
    }
}
