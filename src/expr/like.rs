//! `LIKE` with a pattern that may be long.
//!
//! Matching can take the length of the text times that of the pattern, and Arrow matches a whole
//! batch in one call. So Arrow gets only short constant patterns, and the others a function that can
//! be interrupted. That function is never stored.

use crate::interrupt;
use crate::walk::{WalkPlan, WalkTree};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, StringArray};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, Expr, Like, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use eddyline_types::Result as OurResult;
use std::str::Chars;
use std::sync::Arc;

const LONG_PATTERN_BYTES: usize = 128;

/// [`interruptible`] for all expressions of an optimised plan.
pub fn interruptible_in_plan(plan: LogicalPlan) -> Result<LogicalPlan> {
    let one = |expr: Expr| {
        let has_slow = expr.has(|part| matches!(part, Expr::Like(like) if may_be_slow(like)));
        if has_slow {
            expr.map_up(|part| Ok(interruptible(part)))
        } else {
            Ok(Transformed::no(expr))
        }
    };
    Ok(plan.map_all_up(|node| node.map_own(one))?.data)
}

/// Whether the optimizer would give `expr` to Arrow while it folds constants.
pub(crate) fn is_slow_constant(expr: &Expr) -> bool {
    matches!(expr, Expr::Like(like) if may_be_slow(like)) && !expr.any_column_refs()
}

/// Replaces each such part of `expr`.
pub(crate) fn foldable(expr: Expr) -> Result<Transformed<Expr>> {
    expr.map_up(|part| {
        Ok(if is_slow_constant(&part) { interruptible(part) } else { Transformed::no(part) })
    })
}

/// Replaces `expr` if it is a `LIKE` that may be slow.
pub(crate) fn interruptible(expr: Expr) -> Transformed<Expr> {
    match expr {
        Expr::Like(like) if may_be_slow(&like) => {
            let function = LikeFunction {
                signature: Signature::any(2, Volatility::Immutable),
                is_negated: like.negated,
                ignores_case: like.case_insensitive,
            };
            Transformed::yes(ScalarUDF::from(function).call(vec![*like.expr, *like.pattern]))
        }
        other => Transformed::no(other),
    }
}

fn may_be_slow(like: &Like) -> bool {
    let constant = like.pattern.as_literal().and_then(|value| value.try_as_str());
    matches!(like.escape_char, None | Some('\\'))
        && constant.is_none_or(|text| text.is_some_and(|text| text.len() > LONG_PATTERN_BYTES))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct LikeFunction {
    signature: Signature,
    is_negated: bool,
    ignores_case: bool,
}

impl ScalarUDFImpl for LikeFunction {
    fn name(&self) -> &str {
        match (self.is_negated, self.ignores_case) {
            (false, false) => "like",
            (false, true) => "ilike",
            (true, false) => "not_like",
            (true, true) => "not_ilike",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let is_nullable = args.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(self.name(), DataType::Boolean, is_nullable)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let operand = |n: usize| -> Result<ArrayRef> {
            Ok(arrow::compute::cast(&args.args[n].to_array(1)?, &DataType::Utf8)?)
        };
        let (texts, patterns) = (operand(0)?, operand(1)?);
        let results = (0..args.number_rows).map(|row| {
            let operands = value(texts.as_string(), row).zip(value(patterns.as_string(), row));
            let matched =
                operands.map(|(text, pattern)| is_match(text, pattern, self.ignores_case));
            Ok(matched.transpose()?.map(|matched| matched != self.is_negated))
        });
        let results = results.collect::<OurResult<BooleanArray>>();
        let results = results.map_err(|error| DataFusionError::External(Box::new(error)))?;
        Ok(ColumnarValue::Array(Arc::new(results)))
    }
}

/// A constant has one row.
fn value(texts: &StringArray, row: usize) -> Option<&str> {
    let row = if texts.len() == 1 { 0 } else { row };
    texts.is_valid(row).then(|| texts.value(row))
}

/// After a mismatch, only the last `%` needs to take more of the text.
fn is_match(text: &str, pattern: &str, ignores_case: bool) -> OurResult<bool> {
    let (mut text, mut pattern) = (text.chars(), pattern.chars());
    let mut last_wildcard: Option<(Chars<'_>, Chars<'_>)> = None;
    interrupt::check()?;
    loop {
        let is_equal = match pattern.next() {
            None if text.as_str().is_empty() => return Ok(true),
            None => false,
            Some('%') if pattern.as_str().is_empty() => return Ok(true),
            Some('%') => {
                last_wildcard = Some((text.clone(), pattern.clone()));
                true
            }
            Some(symbol) => {
                let Some(found) = text.next() else { return Ok(false) };
                // A backslash at the end stands for itself, as in Arrow.
                let wanted = if symbol == '\\' { pattern.next().unwrap_or(symbol) } else { symbol };
                symbol == '_' || found == wanted || ignores_case && folded(found) == folded(wanted)
            }
        };
        if is_equal {
            continue;
        }
        let Some((rest, after_wildcard)) = &mut last_wildcard else { return Ok(false) };
        rest.next();
        match after_wildcard.clone().next() {
            Some(first) if !ignores_case && !matches!(first, '_' | '\\') => {
                let Some(start) = rest.as_str().find(first) else { return Ok(false) };
                *rest = rest.as_str()[start..].chars();
            }
            _ => {}
        }
        (text, pattern) = (rest.clone(), after_wildcard.clone());
        interrupt::check()?;
    }
}

/// Equal for the characters that Unicode's simple case folding joins, which Arrow uses.
fn folded(c: char) -> char {
    fn single(mut mapped: impl ExactSizeIterator<Item = char>) -> Option<char> {
        mapped.next().filter(|_| mapped.len() == 0)
    }
    match c {
        _ if c.is_ascii() => c.to_ascii_lowercase(),
        // Only Turkic languages pair the dotless i with I.
        '\u{131}' => c,
        // Pairs whose upper case has several characters.
        '\u{1FD3}' => '\u{390}',
        '\u{1FE3}' => '\u{3B0}',
        '\u{FB05}' => '\u{FB06}',
        _ => single(single(c.to_uppercase()).unwrap_or(c).to_lowercase()).unwrap_or(c),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::compute::kernels::comparison::{ilike, like};

    fn words(alphabet: &str, longest: usize) -> Vec<String> {
        let mut all = vec![String::new()];
        for _ in 0..longest {
            let longer =
                all.iter().flat_map(|word| alphabet.chars().map(move |c| format!("{word}{c}")));
            all = longer.chain([String::new()]).collect();
        }
        all
    }

    fn assert_as_arrow(texts: &[String], patterns: &[String]) {
        let column = StringArray::from_iter_values(texts);
        for pattern in patterns {
            let constant = StringArray::new_scalar(pattern);
            let results = [(false, like(&column, &constant)), (true, ilike(&column, &constant))];
            for (ignores_case, expected) in results {
                for (text, expected) in texts.iter().zip(&expected.unwrap()) {
                    let matched = is_match(text, pattern, ignores_case).unwrap();
                    assert_eq!(Some(matched), expected, "{text:?} {pattern:?} {ignores_case}");
                }
            }
        }
    }

    #[test]
    fn wildcards_and_escapes_match_as_in_arrow() {
        assert_as_arrow(&words("aÉ%\\\n", 3), &words("aé%_\\", 4));
        assert_as_arrow(&words("ab", 6), &words("ab%", 5));
    }

    #[test]
    fn cases_fold_as_in_arrow() {
        let letters =
            "iIıİsSſßẞσςΣkK\u{212A}µμǅǆǄ\u{390}\u{1FD3}\u{3B0}\u{1FE3}\u{FB05}\u{FB06}ᾳᾼꭰᎠ";
        assert_as_arrow(&words(letters, 1), &words(letters, 1));
    }
}
