//! The SQL/JSON path language (section 9.16.2 of PostgreSQL's manual). A path is passed as text.

mod datetime;
mod evaluate;
mod syntax;

use super::Overload;
use super::kernel::{Bool, Jsonb, Text, functions};
use eddyline_types::json::{ArrayBuilder, Json, JsonKind};
use eddyline_types::time_zone::Zone;
use eddyline_types::{Error, Result, SqlState};
use evaluate::{PathInput, PathItem, suppressed};
use std::cell::RefCell;
use std::rc::Rc;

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

/// Fails if a text is not a JSON path.
pub fn check(text: &str) -> Result<()> {
    parsed(text).map(drop)
}

/// What a path selects up to its first error.
struct PathSelection<'a> {
    items: Vec<PathItem<'a>>,
    outcome: Result<()>,
    lax: bool,
    silent: bool,
}

fn query<'a>(
    document: Json<'a>,
    path: &str,
    variables: Option<Json<'a>>,
    silent: bool,
    zone: Option<Zone>,
) -> Result<PathSelection<'a>> {
    if variables.is_some_and(|variables| variables.kind() != JsonKind::Object) {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            "\"vars\" argument is not an object",
        ));
    }
    let (path, mut items) = (parsed(path)?, Vec::new());
    let outcome = evaluate::run(&path, PathInput { document, variables, zone }, &mut items);
    Ok(PathSelection { items, outcome, lax: path.lax, silent })
}

impl<'a> PathSelection<'a> {
    /// The items, and whether no error was suppressed.
    fn checked(self) -> Result<(Vec<PathItem<'a>>, bool)> {
        let outcome = if self.silent { suppressed(self.outcome)? } else { Some(self.outcome?) };
        Ok((self.items, outcome.is_some()))
    }

    /// Lax mode stops at the first item.
    fn exists(self) -> Result<Option<bool>> {
        if self.lax && !self.items.is_empty() {
            return Ok(Some(true));
        }
        self.checked().map(|(items, is_complete)| is_complete.then_some(!items.is_empty()))
    }

    fn matches(self) -> Result<Option<bool>> {
        let (silent, (items, _)) = (self.silent, self.checked()?);
        match items.first().filter(|_| items.len() == 1).map(|item| item.json().kind()) {
            Some(kind @ (JsonKind::True | JsonKind::False)) => Ok(Some(kind == JsonKind::True)),
            kind if silent || kind == Some(JsonKind::Null) => Ok(None),
            _ => Err(Error::user(SqlState("22038"), "single boolean result is expected")),
        }
    }

    fn array(self) -> Result<Vec<u8>> {
        let mut array = ArrayBuilder::default();
        self.checked()?.0.iter().for_each(|item| array.push(item.json()));
        array.finish()
    }

    fn first(self) -> Result<Option<Vec<u8>>> {
        Ok(self.checked()?.0.first().map(|item| item.json().0.to_vec()))
    }
}

pub(super) fn all() -> Vec<Overload> {
    /// The second name is that of the `_tz` variant, which also takes the session's time zone.
    macro_rules! with_optional_arguments {
        ($name:literal, $zoned:literal, $result:ident, $finish:ident) => {
            functions! {
                $name(json: Jsonb, path: Text) -> $result { query(json, path, None, false, None)?.$finish() }
                $name(json: Jsonb, path: Text, vars: Jsonb) -> $result { query(json, path, Some(vars), false, None)?.$finish() }
                $name(json: Jsonb, path: Text, vars: Jsonb, silent: Bool) -> $result { query(json, path, Some(vars), silent, None)?.$finish() }
                $zoned(json: Jsonb, path: Text, vars: Jsonb, silent: Bool, zone: Text) -> $result {
                    query(json, path, Some(vars), silent, Some(Zone::named(zone)?))?.$finish()
                }
            }
        };
    }
    let operators = functions! {
        "@?"(json: Jsonb, path: Text) -> Bool { query(json, path, None, true, None)?.exists() }
        "@@"(json: Jsonb, path: Text) -> Bool { query(json, path, None, true, None)?.matches() }
    };
    [
        operators,
        with_optional_arguments!("jsonb_path_exists", "eddy_jsonb_path_exists_tz", Bool, exists),
        with_optional_arguments!("jsonb_path_match", "eddy_jsonb_path_match_tz", Bool, matches),
        with_optional_arguments!(
            "jsonb_path_query_array",
            "eddy_jsonb_path_query_array_tz",
            Jsonb,
            array
        ),
        with_optional_arguments!(
            "jsonb_path_query_first",
            "eddy_jsonb_path_query_first_tz",
            Jsonb,
            first
        ),
    ]
    .concat()
}
