//! The SQL/JSON path language (section 9.16.2 of PostgreSQL's manual). A path is passed as text.

mod evaluate;
mod syntax;

use super::Overload;
use super::kernel::{Bool, Jsonb, Text, functions};
use eddyline_types::json::{ArrayBuilder, Json, Kind};
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;
use std::cell::RefCell;
use std::rc::Rc;

/// A JSON value of the document, or a computed one.
type PathItem<'a> = Cow<'a, [u8]>;

thread_local! {
    /// Most calls have one path for all rows.
    static LAST: RefCell<Option<(String, Rc<syntax::JsonPath>)>> = const { RefCell::new(None) };
}

fn parsed(text: &str) -> Result<Rc<syntax::JsonPath>> {
    LAST.with_borrow_mut(|last| match last {
        Some((known, path)) if known == text => Ok(path.clone()),
        _ => Ok(last.insert((text.to_owned(), Rc::new(syntax::parse(text)?))).1.clone()),
    })
}

/// The items that a path selects; `None`: an error that `silent` suppresses.
fn query<'a>(document: Json<'a>, path: &str, variables: Option<Json<'a>>, silent: bool) -> Result<Option<Vec<PathItem<'a>>>> {
    if variables.is_some_and(|variables| variables.kind() != Kind::Object) {
        return Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, "\"vars\" argument is not an object"));
    }
    let items = evaluate::run(parsed(path)?.as_ref(), document, variables);
    if silent { evaluate::suppressed(items) } else { items.map(Some) }
}

fn exists(items: Option<Vec<PathItem<'_>>>, _silent: bool) -> Option<bool> {
    items.map(|items| !items.is_empty())
}

fn matches(items: Option<Vec<PathItem<'_>>>, silent: bool) -> Result<Option<bool>> {
    match items.filter(|items| items.len() == 1).map(|items| Json(&items[0]).kind()) {
        Some(kind @ (Kind::True | Kind::False)) => Ok(Some(kind == Kind::True)),
        kind if silent || kind == Some(Kind::Null) => Ok(None),
        _ => Err(Error::user(SqlState("22038"), "single boolean result is expected")),
    }
}

fn array(items: Option<Vec<PathItem<'_>>>, _silent: bool) -> Result<Vec<u8>> {
    let mut array = ArrayBuilder::default();
    items.iter().flatten().for_each(|item| array.push(Json(item)));
    array.finish()
}

fn first(items: Option<Vec<PathItem<'_>>>, _silent: bool) -> Option<Vec<u8>> {
    items?.into_iter().next().map(Cow::into_owned)
}

pub(super) fn all() -> Vec<Overload> {
    macro_rules! with_optional_arguments {
        ($name:literal, $result:ident, $finish:ident) => {
            functions! {
                $name(json: Jsonb, path: Text) -> $result { $finish(query(json, path, None, false)?, false) }
                $name(json: Jsonb, path: Text, vars: Jsonb) -> $result { $finish(query(json, path, Some(vars), false)?, false) }
                $name(json: Jsonb, path: Text, vars: Jsonb, silent: Bool) -> $result { $finish(query(json, path, Some(vars), silent)?, silent) }
            }
        };
    }
    let operators = functions! {
        "@?"(json: Jsonb, path: Text) -> Bool { exists(query(json, path, None, true)?, true) }
        "@@"(json: Jsonb, path: Text) -> Bool { matches(query(json, path, None, true)?, true) }
    };
    [
        operators,
        with_optional_arguments!("jsonb_path_exists", Bool, exists),
        with_optional_arguments!("jsonb_path_match", Bool, matches),
        with_optional_arguments!("jsonb_path_query_array", Jsonb, array),
        with_optional_arguments!("jsonb_path_query_first", Jsonb, first),
    ]
    .concat()
}
