//! The evaluator of JSON paths.

use super::datetime;
use super::syntax::{JsonPath, PathAccessor, PathExpr, PathPredicate};
use crate::errors::is_data_error;
use crate::functions::parse_times::TemplateValue;
use crate::functions::regexes::is_match;
use eddyline_types::json::{self, Json, JsonKind, ObjectBuilder, order};
use eddyline_types::numeric::{Numeric, Rounding};
use eddyline_types::time_zone::Zone;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;
use std::cell::Cell;

/// Items that one evaluation may visit: nested filters multiply.
const MAX_STEPS: usize = 10_000_000;

/// A value of the document, or a computed one.
#[derive(Clone)]
pub(super) struct PathItem<'a> {
    bytes: Cow<'a, [u8]>,
    /// The result of `.datetime()`, whose JSON is a string.
    time: Option<TemplateValue>,
}

impl<'a> PathItem<'a> {
    fn borrowed(json: Json<'a>) -> Self {
        PathItem { bytes: Cow::Borrowed(json.0), time: None }
    }

    fn owned(bytes: Vec<u8>) -> Self {
        PathItem { bytes: Cow::Owned(bytes), time: None }
    }

    pub fn json(&self) -> Json<'_> {
        Json(&self.bytes)
    }

    fn is(&self, kind: JsonKind) -> bool {
        self.json().kind() == kind && self.time.is_none()
    }

    /// A value inside this one.
    fn part(&self, find: impl for<'j> Fn(Json<'j>) -> Option<Json<'j>>) -> Option<Self> {
        match &self.bytes {
            Cow::Borrowed(bytes) => find(Json(bytes)).map(PathItem::borrowed),
            Cow::Owned(bytes) => find(Json(bytes)).map(|part| PathItem::owned(part.0.to_vec())),
        }
    }

    fn children(&self) -> impl Iterator<Item = Self> {
        let is_array = self.is(JsonKind::Array);
        let count = if is_array || self.is(JsonKind::Object) { self.json().len() } else { 0 };
        (0..count).filter_map(move |at| {
            self.part(|json| if is_array { json.element(at as i64) } else { Some(json.value(at)) })
        })
    }
}

#[derive(Clone, Copy)]
pub(super) struct PathInput<'a> {
    pub document: Json<'a>,
    pub variables: Option<Json<'a>>,
    /// Set in the `_tz` functions.
    pub zone: Option<Zone>,
}

#[derive(Clone, Copy)]
struct PathEvaluator<'a, 's> {
    lax: bool,
    input: PathInput<'a>,
    /// `@`.
    current: Option<&'s PathItem<'a>>,
    last: Option<i64>,
    steps: &'s Cell<usize>,
}

/// Appends the selected items in document order. After an error, `out` has those before it.
pub(super) fn run<'a>(
    path: &JsonPath,
    input: PathInput<'a>,
    out: &mut Vec<PathItem<'a>>,
) -> Result<()> {
    let steps = &Cell::new(0);
    let outcome = PathEvaluator { lax: path.lax, input, current: None, last: None, steps }
        .select(&path.root, out);
    if steps.get() > MAX_STEPS { Err(too_expensive()) } else { outcome }
}

/// A data error, so that a view records the row and continues.
fn too_expensive() -> Error {
    Error::user(SqlState::DATA_EXCEPTION, format!("jsonpath evaluation exceeds {MAX_STEPS} steps"))
}

/// Turns errors about the document into `None`.
pub(super) fn suppressed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if is_data_error(&error) && !matches!(error.sqlstate().0, "22000" | "2201B") => {
            Ok(None)
        }
        other => other.map(Some),
    }
}

fn error(state: &'static str, message: impl Into<String>) -> Error {
    Error::user(SqlState(state), message)
}

fn computed<'a>(text: &str) -> Result<PathItem<'a>> {
    json::parse(text).map(PathItem::owned)
}

fn number<'a>(value: Numeric) -> Result<PathItem<'a>> {
    computed(&value.to_string())
}

fn descendants<'a>(
    item: PathItem<'a>,
    level: usize,
    levels: &std::ops::RangeInclusive<usize>,
    out: &mut Vec<PathItem<'a>>,
) {
    let is_leaf = level > 0 && !item.is(JsonKind::Array) && !item.is(JsonKind::Object);
    if levels.contains(&level) || (is_leaf && *levels.start() == usize::MAX) {
        out.push(item.clone());
    }
    item.children()
        .filter(|_| level < *levels.end())
        .for_each(|child| descendants(child, level + 1, levels, out));
}

fn compare(
    left: &PathItem<'_>,
    operator: &str,
    right: &PathItem<'_>,
    zone: Option<Zone>,
) -> Result<Option<bool>> {
    let (a, b) = (left.json(), right.json());
    if operator == "starts with" {
        return Ok((left.is(JsonKind::String) && right.is(JsonKind::String))
            .then(|| a.text().starts_with(b.text())));
    }
    let ordering = match (left.time.as_ref().zip(right.time.as_ref()), a.kind(), b.kind()) {
        (Some((left, right)), ..) => datetime::compare(left, right, zone)?,
        _ if left.is(JsonKind::String) && right.is(JsonKind::String) => {
            Some(a.text().cmp(b.text()))
        }
        (_, JsonKind::Number, JsonKind::Number) => Some(order::numbers(a.text(), b.text())),
        (_, JsonKind::True | JsonKind::False, JsonKind::True | JsonKind::False)
        | (_, JsonKind::Null, JsonKind::Null) => Some(a.kind().cmp(&b.kind())),
        (_, JsonKind::Null, _) | (_, _, JsonKind::Null) => {
            return Ok(Some(matches!(operator, "!=" | "<>")));
        }
        _ => None,
    };
    Ok(ordering.map(|ordering| match operator {
        "==" => ordering.is_eq(),
        "<" => ordering.is_lt(),
        "<=" => ordering.is_le(),
        ">" => ordering.is_gt(),
        ">=" => ordering.is_ge(),
        _ => ordering.is_ne(),
    }))
}

fn numeric_method<'a>(method: &str, item: Json<'_>) -> Result<PathItem<'a>> {
    let wrong = || {
        error(
            "22036",
            format!("jsonpath item method .{method}() can only be applied to a numeric value"),
        )
    };
    match (method, item.kind()) {
        ("double", JsonKind::String) => computed(
            &item
                .text()
                .trim()
                .parse::<f64>()
                .ok()
                .filter(|v| v.is_finite())
                .ok_or_else(wrong)?
                .to_string(),
        ),
        ("double", JsonKind::Number) => computed(item.text()),
        ("abs", JsonKind::Number) => computed(item.text().trim_start_matches('-')),
        (_, JsonKind::Number) => number(
            Numeric::parse(item.text())?
                .round(0, if method == "ceiling" { Rounding::Ceiling } else { Rounding::Floor })?,
        ),
        _ => Err(wrong()),
    }
}

impl<'a> PathEvaluator<'a, '_> {
    fn count(self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() > MAX_STEPS { Err(too_expensive()) } else { Ok(()) }
    }

    /// Lax mode looks through one level of arrays.
    fn unwrapped(self, items: Vec<PathItem<'a>>) -> Vec<PathItem<'a>> {
        let mut out = Vec::with_capacity(items.len());
        for item in items {
            if self.lax && item.is(JsonKind::Array) {
                out.extend(item.children())
            } else {
                out.push(item)
            }
        }
        out
    }

    fn operands(self, expr: &PathExpr) -> Result<Vec<PathItem<'a>>> {
        let mut items = Vec::new();
        self.select(expr, &mut items).map(|()| self.unwrapped(items))
    }

    fn single_number(self, expr: &PathExpr, state: &'static str) -> Result<Numeric> {
        match self.operands(expr)?.as_slice() {
            [one] if one.is(JsonKind::Number) => Numeric::parse(one.json().text()),
            _ => Err(error(state, "jsonpath operand is not a single numeric value")),
        }
    }

    fn select(self, expr: &PathExpr, out: &mut Vec<PathItem<'a>>) -> Result<()> {
        let item = match expr {
            PathExpr::Document => PathItem::borrowed(self.input.document),
            PathExpr::Current => self
                .current
                .cloned()
                .ok_or_else(|| error("42601", "@ is not allowed in root expressions"))?,
            PathExpr::Last => computed(
                &self
                    .last
                    .ok_or_else(|| error("42601", "LAST is allowed only in array subscripts"))?
                    .to_string(),
            )?,
            PathExpr::Literal(value) => PathItem::owned(value.clone()),
            PathExpr::Variable(name) => {
                let value = self.input.variables.and_then(|variables| variables.get(name));
                PathItem::borrowed(value.ok_or_else(|| {
                    error("42704", format!("could not find jsonpath variable \"{name}\""))
                })?)
            }
            PathExpr::Predicate(predicate) => {
                computed(&self.test(predicate)?.map_or("null".into(), |truth| truth.to_string()))?
            }
            PathExpr::Access(root, accessors) => {
                let mut items = Vec::new();
                let outcome = self.select(root, &mut items);
                return self.follow(items, accessors, self.lax, out).and(outcome);
            }
            PathExpr::Sign(sign, inner) => {
                for item in self.operands(inner)? {
                    out.push(match (item.json().kind(), *sign) {
                        (JsonKind::Number, "-") => {
                            number(Numeric::parse(item.json().text())?.negated())?
                        }
                        (JsonKind::Number, _) => item,
                        _ => {
                            return Err(error(
                                "2203B",
                                format!(
                                    "operand of unary jsonpath operator {sign} is not a numeric \
                                     value"
                                ),
                            ));
                        }
                    });
                }
                return Ok(());
            }
            PathExpr::Arithmetic(left, operator, right) => {
                let (left, right) =
                    (self.single_number(left, "22038")?, self.single_number(right, "22038")?);
                let value = match *operator {
                    "+" => left.add(&right),
                    "-" => left.subtract(&right),
                    "*" => left.multiply(&right),
                    "/" => left.divide(&right),
                    _ => left.modulo(&right),
                };
                number(value?)?
            }
        };
        out.push(item);
        Ok(())
    }

    /// Structural errors are ignored if `tolerant`.
    fn follow(
        self,
        items: Vec<PathItem<'a>>,
        accessors: &[PathAccessor],
        tolerant: bool,
        out: &mut Vec<PathItem<'a>>,
    ) -> Result<()> {
        use PathAccessor::{AllElements, Descendants, Elements, Method};
        let Some((accessor, rest)) = accessors.split_first() else {
            out.extend(items);
            return Ok(());
        };
        let tolerant = tolerant || matches!(accessor, Descendants(_));
        let takes_arrays = matches!(
            accessor,
            Descendants(_) | AllElements | Elements(_) | Method("type" | "size")
        );
        for item in if takes_arrays { items } else { self.unwrapped(items) } {
            let mut found = Vec::new();
            if let (Some((state, problem)), false) =
                (self.access(item, accessor, &mut found)?, tolerant)
            {
                return Err(error(state, format!("jsonpath {problem}")));
            }
            self.count(1 + found.len())?;
            self.follow(found, rest, tolerant, out)?;
        }
        Ok(())
    }

    /// Applies one accessor. Returns the structural error, if any, which lax mode ignores.
    fn access(
        self,
        item: PathItem<'a>,
        accessor: &PathAccessor,
        out: &mut Vec<PathItem<'a>>,
    ) -> Result<Option<(&'static str, &'static str)>> {
        let is_array = item.is(JsonKind::Array);
        let size = if is_array { item.json().len() as i64 } else { 1 };
        match accessor {
            PathAccessor::Member(key) => match item.part(|object| object.get(key)) {
                Some(value) => out.push(value),
                None => {
                    return Ok(Some((
                        "2203A",
                        "member accessor requires an object that contains the key",
                    )));
                }
            },
            PathAccessor::AllMembers if !item.is(JsonKind::Object) => {
                return Ok(Some(("2203C", "wildcard member accessor requires an object")));
            }
            PathAccessor::AllElements
            | PathAccessor::Elements(_)
            | PathAccessor::Method("size")
                if !is_array && !self.lax =>
            {
                return Ok(Some(("22039", "array accessor requires an array")));
            }
            PathAccessor::AllElements if !is_array => out.push(item),
            PathAccessor::AllMembers | PathAccessor::AllElements => out.extend(item.children()),
            PathAccessor::Descendants(levels) => descendants(item, 0, levels, out),
            PathAccessor::Elements(ranges) => {
                let mut is_outside = false;
                for (first, last) in ranges {
                    let first = self.index(first, size)?;
                    let last = last.as_ref().map_or(Ok(first), |last| self.index(last, size))?;
                    is_outside |= first < 0 || first > last || last >= size;
                    let element = |at: i64| {
                        if is_array {
                            item.part(|array| array.element(at))
                        } else {
                            Some(item.clone())
                        }
                    };
                    out.extend((first.max(0)..=last.min(size - 1)).filter_map(element));
                }
                return Ok(is_outside.then_some(("22033", "array subscript is out of bounds")));
            }
            PathAccessor::Filter(predicate) => {
                let passes =
                    PathEvaluator { current: Some(&item), ..self }.test(predicate)? == Some(true);
                out.extend(passes.then_some(item));
            }
            PathAccessor::DateTime(template) if item.is(JsonKind::String) => {
                let time = datetime::parse(item.json().text(), template.as_deref())?;
                out.push(PathItem {
                    time: Some(time),
                    ..computed(&format!("\"{}\"", datetime::text(&time)))?
                });
            }
            PathAccessor::DateTime(_) => {
                return Err(error(
                    "22031",
                    "jsonpath item method .datetime() can only be applied to a string",
                ));
            }
            PathAccessor::Method("type") => out.push(computed(&format!(
                "\"{}\"",
                item.time.as_ref().map_or(item.json().kind().name(), datetime::type_name)
            ))?),
            PathAccessor::Method("size") => out.push(computed(&size.to_string())?),
            PathAccessor::Method("keyvalue") => self.pairs(&item, out)?,
            PathAccessor::Method(method) => out.push(numeric_method(method, item.json())?),
        }
        Ok(None)
    }

    fn index(self, subscript: &PathExpr, size: i64) -> Result<i64> {
        let value =
            PathEvaluator { last: Some(size - 1), ..self }.single_number(subscript, "22033")?;
        let index = value.round(0, Rounding::TowardZero)?.to_integer::<i32>("integer").ok();
        index
            .map(i64::from)
            .ok_or_else(|| error("22033", "jsonpath array subscript is out of integer range"))
    }

    /// `.keyvalue()`. An object's `id` is its offset in the document.
    fn pairs(self, item: &PathItem<'a>, out: &mut Vec<PathItem<'a>>) -> Result<()> {
        if !item.is(JsonKind::Object) {
            return Err(error(
                "2203C",
                "jsonpath item method .keyvalue() can only be applied to an object",
            ));
        }
        let (document, start) = (self.input.document.0.as_ptr_range(), item.bytes.as_ptr());
        let id = json::parse(
            &if document.contains(&start) { start.addr() - document.start.addr() } else { 0 }
                .to_string(),
        )?;
        for (key, value) in item.json().fields() {
            let mut pair = ObjectBuilder::default();
            json::build::string(key, pair.value("key"));
            pair.push("value", value);
            pair.push("id", Json(&id));
            out.push(PathItem::owned(pair.finish()?));
        }
        Ok(())
    }

    /// Whether any outcome is true. In strict mode an unknown one takes precedence.
    fn any(self, outcomes: impl Iterator<Item = Option<bool>>) -> Option<bool> {
        let (found, unknown) = outcomes.fold((false, false), |(found, unknown), o| {
            (found || o == Some(true), unknown || o.is_none())
        });
        (!unknown || (found && self.lax)).then_some(found)
    }

    fn test(self, predicate: &PathPredicate) -> Result<Option<bool>> {
        crate::interrupt::check()?;
        Ok(match predicate {
            PathPredicate::Logical(decisive, left, right) => match self.test(left)? {
                left if left == Some(*decisive) => left,
                left => self
                    .test(right)?
                    .and_then(|right| if right == *decisive { Some(right) } else { left }),
            },
            PathPredicate::Not(inner) => self.test(inner)?.map(|truth| !truth),
            PathPredicate::IsUnknown(inner) => Some(self.test(inner)?.is_none()),
            PathPredicate::Exists(path) => {
                let mut items = Vec::new();
                let is_complete = suppressed(self.select(path, &mut items))?.is_some();
                (is_complete || (self.lax && !items.is_empty())).then_some(!items.is_empty())
            }
            PathPredicate::Compare(left, operator, right) => {
                let (Some(left), Some(right)) =
                    (suppressed(self.operands(left))?, suppressed(self.operands(right))?)
                else {
                    return Ok(None);
                };
                self.count(left.len().saturating_mul(right.len()))?;
                let outcomes = left
                    .iter()
                    .flat_map(|l| right.iter().map(|r| compare(l, operator, r, self.input.zone)));
                self.any(outcomes.collect::<Result<Vec<_>>>()?.into_iter())
            }
            PathPredicate::LikeRegex(path, pattern, flags) => {
                // XQuery's flags: only with `s` does a dot match a newline.
                let flags = flags.replace('s', "").replace('m', "w")
                    + if flags.contains('s') { "" } else { "p" };
                let Some(items) = suppressed(self.operands(path))? else { return Ok(None) };
                let test = |json: Json<'_>| {
                    (json.kind() == JsonKind::String)
                        .then(|| is_match(json.text(), pattern, &flags))
                        .transpose()
                };
                self.any(
                    items
                        .iter()
                        .map(|item| test(item.json()))
                        .collect::<Result<Vec<_>>>()?
                        .into_iter(),
                )
            }
        })
    }
}
