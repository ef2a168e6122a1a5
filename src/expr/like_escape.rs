//! `LIKE ... ESCAPE`: rewrites a pattern to use backslash as its escape character.

use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::scalar::ScalarValue;
use eddyline_types::{Error, Result as OurResult, SqlState};
use std::sync::Arc;

/// All functions of this module.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    let signature = Signature::exact(vec![DataType::Utf8, DataType::Utf8], Volatility::Immutable);
    vec![Arc::new(ScalarUDF::from(LikeEscape { signature }))]
}

/// `like_escape(pattern, escape)`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct LikeEscape {
    signature: Signature,
}

/// An empty escape character switches escapes off.
fn with_backslashes(pattern: &str, escape: &str) -> OurResult<String> {
    let mut letters = escape.chars();
    let mark = letters.next();
    if letters.next().is_some() {
        return Err(Error::user(SqlState("22025"), "invalid escape string")
            .with_hint("Escape string must be empty or one character."));
    }
    let mut out = String::with_capacity(pattern.len() + 4);
    let mut rest = pattern.chars();
    while let Some(c) = rest.next() {
        if Some(c) == mark {
            let end = || {
                Error::user(SqlState("22025"), "LIKE pattern must not end with escape character")
            };
            out.push('\\');
            out.push(rest.next().ok_or_else(end)?);
        } else {
            if c == '\\' {
                out.push('\\');
            }
            out.push(c);
        }
    }
    Ok(out)
}

impl ScalarUDFImpl for LikeEscape {
    fn name(&self) -> &str {
        "like_escape"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let constant = args.args.iter().all(|a| matches!(a, ColumnarValue::Scalar(_)));
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let (patterns, escapes) = (arrays[0].as_string::<i32>(), arrays[1].as_string::<i32>());
        let rows = (0..patterns.len()).map(|i| match patterns.is_valid(i) && escapes.is_valid(i) {
            true => with_backslashes(patterns.value(i), escapes.value(i)).map(Some),
            false => Ok(None),
        });
        let texts: ArrayRef = Arc::new(
            rows.collect::<OurResult<StringArray>>()
                .map_err(|e| DataFusionError::External(Box::new(e)))?,
        );
        if constant {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&texts, 0)?))
        } else {
            Ok(ColumnarValue::Array(texts))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_become_backslashes() {
        for (pattern, escape, expected) in [
            ("a!_b", "!", "a\\_b"),
            ("a!!b%", "!", "a\\!b%"),
            ("a\\b", "!", "a\\\\b"),
            ("a!_", "", "a!_"),
            ("a\\_", "\\", "a\\_"),
        ] {
            assert_eq!(with_backslashes(pattern, escape).unwrap(), expected);
        }
        assert_eq!(with_backslashes("a!", "!").unwrap_err().sqlstate().0, "22025");
        assert_eq!(with_backslashes("a", "!!").unwrap_err().sqlstate().0, "22025");
    }
}
