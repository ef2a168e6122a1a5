//! Parsing takes linear time, measured in cancellation points.

use super::{MAX_NESTING, StatementTree, parse};
use eddyline_expr::cancellation::{self, CancellationCheck, POINTS_PER_CHECK};
use eddyline_types::{Error, Result};
use sqlparser::keywords::ALL_KEYWORDS;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const POINTS_PER_BYTE: usize = 8;

/// `form` in its own `@`, with `core` in the innermost.
fn nested(form: &str, core: &str, depth: usize) -> String {
    let (before, after) = form.split_once('@').unwrap();
    format!("{}{core}{}", before.repeat(depth), after.repeat(depth))
}

/// The statement as sqlparser prints it. Panics if it takes too many steps.
fn parsed(text: &str) -> Result<String> {
    let checks = AtomicUsize::new(POINTS_PER_BYTE * text.len() / POINTS_PER_CHECK as usize + 1);
    let check: CancellationCheck = Arc::new(move || match checks.fetch_sub(1, Ordering::Relaxed) {
        0 => Err(Error::cancelled("too many steps")),
        _ => Ok(()),
    });
    let statements = cancellation::scope(&check, || parse(text));
    let statements = statements.unwrap_or_else(|_| panic!("too many steps: {text:.300}"))?;
    Ok(match &statements[0].tree {
        StatementTree::Sql(statement) => super::on_big_stack(|| statement.to_string()),
        _ => String::new(),
    })
}

#[test]
fn no_keyword_multiplies_the_work() {
    super::on_big_stack(|| {
        for keyword in ALL_KEYWORDS {
            for (form, core) in [("K(@, 1)", "a"), ("K(@)", "a b c"), ("K (@) K", "a")] {
                let form = form.replace('K', keyword);
                parsed(&format!("SELECT {}", nested(&form, core, 12))).ok();
            }
        }
    });
}

#[test]
fn nested_expressions_parse_to_the_limit() {
    for form in [
        "replace(@, 'a', 'b')",
        "f(a => @)",
        "s.f(@)",
        "CAST(@ AS INT)",
        "position(@, 1)",
        "overlay(@, 1, 2)",
        "CASE WHEN a THEN @ END",
        "ARRAY[@]",
        "sum(a) FILTER (WHERE @)",
        "sum(a) OVER (ORDER BY @)",
        "a IN (@, 1)",
        "a IN (1, ((SELECT @)))",
        "((SELECT @) + 1)",
        "(SELECT @ FROM t)",
    ] {
        let depth = MAX_NESTING / form.matches('(').count().max(1);
        let text = format!("SELECT {}", nested(form, "a", depth));
        assert_eq!(parsed(&text).unwrap(), text);
        let wrong = format!("SELECT {}", nested(form, "1 2", depth));
        assert_eq!(parsed(&wrong).unwrap_err().sqlstate().0, "42601", "{form}");
    }
}

#[test]
fn nested_queries_parse_to_the_limit() {
    for form in [
        "SELECT * FROM (@) AS a",
        "SELECT * FROM ((@) AS a JOIN b ON c)",
        "SELECT * FROM (((@) AS a JOIN b ON c) CROSS JOIN d)",
        "SELECT * FROM ((@) UNION SELECT 1) AS a",
        "WITH w AS (SELECT 1) SELECT * FROM ((@) AS a CROSS JOIN b)",
        "DELETE FROM t USING ((@) AS a CROSS JOIN b)",
        "UPDATE t SET a = 1 FROM ((@) AS a CROSS JOIN b)",
    ] {
        let text = nested(form, "SELECT 1", MAX_NESTING / 3);
        assert_eq!(parsed(&text).unwrap(), text);
        let wrong = nested(form, "SELECT 1 2", MAX_NESTING / 3);
        assert_eq!(parsed(&wrong).unwrap_err().sqlstate().0, "42601", "{form}");
    }
}

#[test]
fn an_error_in_a_wrapped_query_has_its_own_position() {
    for (text, message, position) in [
        ("SELECT ((SELECT 1 2))", "syntax error at or near \"2\"", 19),
        ("SELECT ((SELECT 1 +))", "syntax error at or near \")\"", 20),
        ("SELECT ((SELECT 1", "syntax error at end of input", 18),
    ] {
        let error = parsed(text).unwrap_err();
        assert_eq!((error.message(), error.position()), (message, Some(position)));
    }
}

#[test]
fn a_dotted_option_is_one_name() {
    let text = "SELECT * FROM read_json('a', Time.Mode => 'b', null => t.c)";
    let expected = "SELECT * FROM read_json('a', \"time.mode\" => 'b', null => t.c)";
    assert_eq!(parsed(text).unwrap(), expected);
}
