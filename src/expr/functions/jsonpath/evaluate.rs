//! The evaluator of JSON paths.

use super::PathItem;
use super::syntax::{Accessor, JsonPath, PathExpr, PathPredicate};
use crate::errors::{from_arrow, is_data_error};
use crate::functions::regexes::is_match;
use crate::operators::numeric;
use arrow::array::Decimal256Array;
use arrow::datatypes::i256;
use eddyline_types::json::{self, Json, Kind, order};
use eddyline_types::sql_types::NUMERIC;
use eddyline_types::value_parse::parse_numeric;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;
use std::cell::Cell;

/// Items that one evaluation may visit: nested filters multiply.
const MAX_STEPS: usize = 10_000_000;

#[derive(Clone, Copy)]
struct Evaluation<'a, 's> {
    lax: bool,
    document: Json<'a>,
    variables: Option<Json<'a>>,
    /// `@`.
    current: Option<&'s PathItem<'a>>,
    last: Option<i64>,
    steps: &'s Cell<usize>,
}

pub(super) fn run<'a>(path: &JsonPath, document: Json<'a>, variables: Option<Json<'a>>) -> Result<Vec<PathItem<'a>>> {
    let steps = &Cell::new(0);
    let items = Evaluation { lax: path.lax, document, variables, current: None, last: None, steps }.items(&path.root);
    if steps.get() > MAX_STEPS { Err(too_expensive()) } else { items }
}

/// A data error, so that a view reports the row and goes on.
fn too_expensive() -> Error {
    Error::user(SqlState::DATA_EXCEPTION, format!("jsonpath evaluation exceeds {MAX_STEPS} steps"))
}

/// Turns errors about the document into `None`.
pub(super) fn suppressed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if is_data_error(&error) && !matches!(error.sqlstate().0, "22000" | "2201B") => Ok(None),
        other => other.map(Some),
    }
}

fn error(state: &'static str, message: impl Into<String>) -> Error {
    Error::user(SqlState(state), message)
}

fn computed<'a>(text: &str) -> Result<PathItem<'a>> {
    json::parse(text).map(Cow::Owned)
}

fn number<'a>(value: i256) -> Result<PathItem<'a>> {
    computed(&TextColumn::new(&Decimal256Array::from(vec![value]).with_data_type(NUMERIC)).text(0))
}

/// The item if it is an array or object of this kind. Computed items are scalars.
fn container<'a>(item: &PathItem<'a>, kind: Kind) -> Option<Json<'a>> {
    match item {
        Cow::Borrowed(bytes) if Json(bytes).kind() == kind => Some(Json(bytes)),
        _ => None,
    }
}

fn children<'a>(item: &PathItem<'a>) -> impl Iterator<Item = PathItem<'a>> + use<'a> {
    let json = container(item, Json(item).kind()).unwrap_or(json::NULL);
    json.elements().chain(json.fields().map(|(_, value)| value)).map(|child| Cow::Borrowed(child.0))
}

fn descendants<'a>(item: PathItem<'a>, level: usize, levels: &std::ops::RangeInclusive<usize>, out: &mut Vec<PathItem<'a>>) {
    let is_leaf = level > 0 && !matches!(Json(&item).kind(), Kind::Array | Kind::Object);
    let below = children(&item);
    if levels.contains(&level) || (is_leaf && *levels.start() == usize::MAX) {
        out.push(item);
    }
    below.filter(|_| level < *levels.end()).for_each(|child| descendants(child, level + 1, levels, out));
}

fn compare(left: Json<'_>, operator: &str, right: Json<'_>) -> Option<bool> {
    let ordering = match (left.kind(), right.kind()) {
        kinds if operator == "starts with" => {
            return (kinds == (Kind::String, Kind::String)).then(|| left.text().starts_with(right.text()));
        }
        (Kind::String, Kind::String) => left.text().cmp(right.text()),
        (Kind::Number, Kind::Number) => order::numbers(left.text(), right.text()),
        (Kind::True | Kind::False, Kind::True | Kind::False) | (Kind::Null, Kind::Null) => left.kind().cmp(&right.kind()),
        (Kind::Null, _) | (_, Kind::Null) => return Some(matches!(operator, "!=" | "<>")),
        _ => return None,
    };
    Some(match operator {
        "==" => ordering.is_eq(),
        "<" => ordering.is_lt(),
        "<=" => ordering.is_le(),
        ">" => ordering.is_gt(),
        ">=" => ordering.is_ge(),
        _ => ordering.is_ne(),
    })
}

fn numeric_method<'a>(method: &str, item: Json<'_>) -> Result<PathItem<'a>> {
    let wrong = || error("22036", format!("jsonpath item method .{method}() can only be applied to a numeric value"));
    match (method, item.kind()) {
        ("double", Kind::String) => {
            computed(&item.text().trim().parse::<f64>().ok().filter(|v| v.is_finite()).ok_or_else(wrong)?.to_string())
        }
        ("double", Kind::Number) => computed(item.text()),
        ("abs", Kind::Number) => computed(item.text().trim_start_matches('-')),
        (_, Kind::Number) => {
            let (value, one) = (parse_numeric(item.text())?, parse_numeric("1")?);
            let above_floor = (value % one + one) % one;
            number(value - above_floor + if method == "ceiling" && above_floor != i256::ZERO { one } else { i256::ZERO })
        }
        _ => Err(wrong()),
    }
}

impl<'a> Evaluation<'a, '_> {
    fn count(self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() > MAX_STEPS { Err(too_expensive()) } else { Ok(()) }
    }

    /// Lax mode looks through one level of arrays.
    fn unwrapped(self, items: Vec<PathItem<'a>>) -> Vec<PathItem<'a>> {
        let mut out = Vec::with_capacity(items.len());
        for item in items {
            if self.lax && Json(&item).kind() == Kind::Array { out.extend(children(&item)) } else { out.push(item) }
        }
        out
    }

    fn operands(self, expr: &PathExpr) -> Result<Vec<PathItem<'a>>> {
        self.items(expr).map(|items| self.unwrapped(items))
    }

    fn single_number(self, expr: &PathExpr, state: &'static str) -> Result<i256> {
        match self.operands(expr)?.as_slice() {
            [one] if Json(one).kind() == Kind::Number => parse_numeric(Json(one).text()),
            _ => Err(error(state, "jsonpath operand is not a single numeric value")),
        }
    }

    fn items(self, expr: &PathExpr) -> Result<Vec<PathItem<'a>>> {
        Ok(vec![match expr {
            PathExpr::Document => Cow::Borrowed(self.document.0),
            PathExpr::Current => self.current.cloned().ok_or_else(|| error("42601", "@ is not allowed in root expressions"))?,
            PathExpr::Last => computed(&self.last.ok_or_else(|| error("42601", "LAST is allowed only in array subscripts"))?.to_string())?,
            PathExpr::Literal(value) => Cow::Owned(value.clone()),
            PathExpr::Variable(name) => {
                let value = self.variables.and_then(|variables| variables.get(name));
                Cow::Borrowed(value.ok_or_else(|| error("42704", format!("could not find jsonpath variable \"{name}\"")))?.0)
            }
            PathExpr::Predicate(predicate) => computed(&self.test(predicate)?.map_or("null".into(), |truth| truth.to_string()))?,
            PathExpr::Access(root, accessors) => return self.follow(self.items(root)?, accessors),
            PathExpr::Sign(sign, inner) => {
                let signed = |item: PathItem<'a>| match (Json(&item).kind(), *sign) {
                    (Kind::Number, "-") => number(-parse_numeric(Json(&item).text())?),
                    (Kind::Number, _) => Ok(item),
                    _ => Err(error("2203B", format!("operand of unary jsonpath operator {sign} is not a numeric value"))),
                };
                return self.operands(inner)?.into_iter().map(signed).collect();
            }
            PathExpr::Arithmetic(left, operator, right) => {
                let (left, right) = (self.single_number(left, "22038")?, self.single_number(right, "22038")?);
                let value = match *operator {
                    "+" => numeric::subtract(left, -right),
                    "-" => numeric::subtract(left, right),
                    "*" => numeric::multiply(left, right),
                    "/" => numeric::divide(left, right),
                    _ => numeric::modulo(left, right),
                };
                number(value.map_err(from_arrow)?)?
            }
        }])
    }

    fn follow(self, mut items: Vec<PathItem<'a>>, accessors: &[Accessor]) -> Result<Vec<PathItem<'a>>> {
        let mut tolerant = self.lax;
        for accessor in accessors {
            use Accessor::{AllElements, Descendants, Elements, Method};
            tolerant |= matches!(accessor, Descendants(_));
            let takes_arrays = matches!(accessor, Descendants(_) | AllElements | Elements(_) | Method("type" | "size"));
            let mut out = Vec::new();
            for item in if takes_arrays { items } else { self.unwrapped(items) } {
                let before = out.len();
                if let (Some((state, problem)), false) = (self.access(item, accessor, &mut out)?, tolerant) {
                    return Err(error(state, format!("jsonpath {problem}")));
                }
                self.count(1 + out.len() - before)?;
            }
            items = out;
        }
        Ok(items)
    }

    /// Applies one accessor. Returns the structural error, if any, which lax mode ignores.
    fn access(self, item: PathItem<'a>, accessor: &Accessor, out: &mut Vec<PathItem<'a>>) -> Result<Option<(&'static str, &'static str)>> {
        let (array, object) = (container(&item, Kind::Array), container(&item, Kind::Object));
        let size = array.map_or(1, Json::len) as i64;
        match accessor {
            Accessor::Member(key) => match object.and_then(|object| object.get(key)) {
                Some(value) => out.push(Cow::Borrowed(value.0)),
                None => return Ok(Some(("2203A", "member accessor requires an object that contains the key"))),
            },
            Accessor::AllMembers if object.is_none() => return Ok(Some(("2203C", "wildcard member accessor requires an object"))),
            Accessor::AllElements | Accessor::Elements(_) | Accessor::Method("size") if array.is_none() && !self.lax => {
                return Ok(Some(("22039", "array accessor requires an array")));
            }
            Accessor::AllElements if array.is_none() => out.push(item),
            Accessor::AllMembers | Accessor::AllElements => out.extend(children(&item)),
            Accessor::Descendants(levels) => descendants(item, 0, levels, out),
            Accessor::Elements(ranges) => {
                let (inside, one) = (Evaluation { last: Some(size - 1), ..self }, parse_numeric("1")?);
                let index = |expr: &PathExpr| numeric::to_integer(inside.single_number(expr, "22033")? / one * one);
                let mut is_outside = false;
                for (first, last) in ranges {
                    let first = index(first)?;
                    let last = last.as_ref().map_or(Ok(first), index)?;
                    is_outside |= first < 0 || first > last || last >= size;
                    let element = |at: i64| array.and_then(|array| array.element(at)).map_or(item.clone(), |found| Cow::Borrowed(found.0));
                    out.extend((first.max(0)..=last.min(size - 1)).map(element));
                }
                return Ok(is_outside.then_some(("22033", "array subscript is out of bounds")));
            }
            Accessor::Filter(predicate) => {
                let passes = Evaluation { current: Some(&item), ..self }.test(predicate)? == Some(true);
                out.extend(passes.then_some(item));
            }
            Accessor::Method("type") => out.push(computed(&format!("\"{}\"", Json(&item).kind().name()))?),
            Accessor::Method("size") => out.push(computed(&size.to_string())?),
            Accessor::Method(method) => out.push(numeric_method(method, Json(&item))?),
        }
        Ok(None)
    }

    /// Whether any outcome is true. In strict mode an unknown one takes precedence.
    fn any(self, outcomes: impl Iterator<Item = Option<bool>>) -> Option<bool> {
        let (found, unknown) = outcomes.fold((false, false), |(found, unknown), o| (found || o == Some(true), unknown || o.is_none()));
        (!unknown || (found && self.lax)).then_some(found)
    }

    fn test(self, predicate: &PathPredicate) -> Result<Option<bool>> {
        Ok(match predicate {
            PathPredicate::Logical(decisive, left, right) => match self.test(left)? {
                left if left == Some(*decisive) => left,
                left => self.test(right)?.and_then(|right| if right == *decisive { Some(right) } else { left }),
            },
            PathPredicate::Not(inner) => self.test(inner)?.map(|truth| !truth),
            PathPredicate::IsUnknown(inner) => Some(self.test(inner)?.is_none()),
            PathPredicate::Exists(path) => suppressed(self.items(path))?.map(|items| !items.is_empty()),
            PathPredicate::Compare(left, operator, right) => {
                let (Some(left), Some(right)) = (suppressed(self.operands(left))?, suppressed(self.operands(right))?) else {
                    return Ok(None);
                };
                self.count(left.len().saturating_mul(right.len()))?;
                self.any(left.iter().flat_map(|l| right.iter().map(|r| compare(Json(l), operator, Json(r)))))
            }
            PathPredicate::LikeRegex(path, pattern, flags) => {
                // XQuery's flags: only with `s` does a dot match a newline.
                let flags = flags.replace('s', "").replace('m', "w") + if flags.contains('s') { "" } else { "p" };
                let Some(items) = suppressed(self.operands(path))? else { return Ok(None) };
                let test = |json: Json<'_>| (json.kind() == Kind::String).then(|| is_match(json.text(), pattern, &flags)).transpose();
                self.any(items.iter().map(|item| test(Json(item))).collect::<Result<Vec<_>>>()?.into_iter())
            }
        })
    }
}
