//! The parser of JSON paths.

use eddyline_types::json::{self, Json};
use eddyline_types::{Error, Result, SqlState};

/// Operands and accessors in one path. This bounds the recursion of the parser and the evaluator.
const MAX_TERMS: usize = 500;

/// Binary operators, weakest first.
const OPERATORS: [&[&str]; 5] =
    [&["||"], &["&&"], &["==", "!=", "<>", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"]];
const COMPARISONS: usize = 2;
const METHODS: [&str; 7] = ["type", "size", "double", "ceiling", "floor", "abs", "keyvalue"];

pub(super) struct JsonPath {
    pub lax: bool,
    pub root: PathExpr,
}

pub(super) enum PathExpr {
    Document,
    Current,
    Last,
    Variable(String),
    Literal(Vec<u8>),
    Access(Box<PathExpr>, Vec<PathAccessor>),
    Sign(&'static str, Box<PathExpr>),
    Arithmetic(Box<PathExpr>, &'static str, Box<PathExpr>),
    Predicate(Box<PathPredicate>),
}

pub(super) enum PathPredicate {
    /// OR if the flag is set, else AND.
    Logical(bool, Box<PathPredicate>, Box<PathPredicate>),
    Not(Box<PathPredicate>),
    IsUnknown(Box<PathPredicate>),
    Exists(PathExpr),
    /// Also `starts with`.
    Compare(PathExpr, &'static str, PathExpr),
    /// With pattern and flags.
    LikeRegex(PathExpr, String, String),
}

pub(super) enum PathAccessor {
    Member(String),
    AllMembers,
    Descendants(std::ops::RangeInclusive<usize>),
    AllElements,
    Elements(Vec<(PathExpr, Option<PathExpr>)>),
    Filter(Box<PathPredicate>),
    Method(&'static str),
    /// `.datetime()`, with its template.
    DateTime(Option<String>),
}

pub(super) fn parse(text: &str) -> Result<JsonPath> {
    if text.trim().is_empty() {
        return Err(Error::user(
            SqlState::INVALID_TEXT,
            format!("invalid input syntax for type jsonpath: \"{text}\""),
        ));
    }
    let mut parser = PathParser { rest: text, terms: 0 };
    let lax = parser.eat("lax") || !parser.eat("strict");
    let root = parser.binary(0)?;
    if parser.rest.trim().is_empty() { Ok(JsonPath { lax, root }) } else { Err(parser.error()) }
}

struct PathParser<'t> {
    rest: &'t str,
    terms: usize,
}

fn boxed(predicate: PathPredicate) -> PathExpr {
    PathExpr::Predicate(Box::new(predicate))
}

impl<'t> PathParser<'t> {
    fn error(&self) -> Error {
        let place = self
            .rest
            .split_whitespace()
            .next()
            .map_or("end".to_owned(), |word| format!("or near \"{word}\""));
        Error::user(SqlState::SYNTAX_ERROR, format!("syntax error at {place} of jsonpath input"))
    }

    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        if self.eat(token) { Ok(()) } else { Err(self.error()) }
    }

    fn take_while(&mut self, mut belongs: impl FnMut(char) -> bool) -> &'t str {
        let (taken, rest) =
            self.rest.split_at(self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn count_term(&mut self) -> Result<()> {
        self.terms += 1;
        if self.terms > MAX_TERMS {
            Err(Error::user(SqlState::STATEMENT_TOO_COMPLEX, "jsonpath is too complex"))
        } else {
            Ok(())
        }
    }

    fn string(&mut self) -> Result<Vec<u8>> {
        self.expect("\"")?;
        let mut escaped = false;
        let body = self.take_while(|c| {
            let is_inside = escaped || c != '"';
            escaped = !escaped && c == '\\';
            is_inside
        });
        self.expect("\"")?;
        json::parse(&format!("\"{body}\"")).map_err(|_| self.error())
    }

    fn name(&mut self) -> Result<String> {
        match self.take_while(|c| c.is_alphanumeric() || c == '_') {
            "" => Ok(Json(&self.string()?).text().to_owned()),
            name => Ok(name.to_owned()),
        }
    }

    fn predicate(&self, expr: PathExpr) -> Result<Box<PathPredicate>> {
        if let PathExpr::Predicate(predicate) = expr { Ok(predicate) } else { Err(self.error()) }
    }

    fn parenthesized(&mut self) -> Result<PathExpr> {
        self.expect("(")?;
        let inner = self.binary(0)?;
        self.expect(")").map(|()| inner)
    }

    fn binary(&mut self, level: usize) -> Result<PathExpr> {
        let Some(operators) = OPERATORS.get(level) else { return self.unary() };
        let mut left = self.binary(level + 1)?;
        if level == COMPARISONS && self.eat("starts") {
            self.expect("with")?;
            return Ok(boxed(PathPredicate::Compare(left, "starts with", self.unary()?)));
        }
        if level == COMPARISONS && self.eat("like_regex") {
            let pattern = self.name()?;
            return Ok(boxed(PathPredicate::LikeRegex(
                left,
                pattern,
                if self.eat("flag") { self.name()? } else { String::new() },
            )));
        }
        while let Some(operator) = operators.iter().find(|operator| self.eat(operator)) {
            let right = self.binary(level + 1)?;
            left = match level {
                ..COMPARISONS => boxed(PathPredicate::Logical(
                    level == 0,
                    self.predicate(left)?,
                    self.predicate(right)?,
                )),
                COMPARISONS => boxed(PathPredicate::Compare(left, operator, right)),
                _ => PathExpr::Arithmetic(Box::new(left), operator, Box::new(right)),
            };
        }
        Ok(left)
    }

    fn unary(&mut self) -> Result<PathExpr> {
        self.count_term()?;
        if let Some(operator) = ["-", "+", "!"].into_iter().find(|operator| self.eat(operator)) {
            let inner = self.unary()?;
            return Ok(if operator == "!" {
                boxed(PathPredicate::Not(self.predicate(inner)?))
            } else {
                PathExpr::Sign(operator, Box::new(inner))
            });
        }
        let primary = self.primary()?;
        if self.eat("is") {
            self.expect("unknown")?;
            return Ok(boxed(PathPredicate::IsUnknown(self.predicate(primary)?)));
        }
        let mut accessors = Vec::new();
        while let Some(accessor) = self.accessor()? {
            self.count_term()?;
            accessors.push(accessor);
        }
        Ok(if accessors.is_empty() {
            primary
        } else {
            PathExpr::Access(Box::new(primary), accessors)
        })
    }

    fn primary(&mut self) -> Result<PathExpr> {
        Ok(
            match ["$", "@", "last", "exists", "true", "false", "null"]
                .into_iter()
                .find(|token| self.eat(token))
            {
                Some("$")
                    if self
                        .rest
                        .starts_with(|c: char| c.is_alphanumeric() || matches!(c, '_' | '"')) =>
                {
                    PathExpr::Variable(self.name()?)
                }
                Some("$") => PathExpr::Document,
                Some("@") => PathExpr::Current,
                Some("last") => PathExpr::Last,
                Some("exists") => boxed(PathPredicate::Exists(self.parenthesized()?)),
                Some(word) => PathExpr::Literal(json::parse(word)?),
                None if self.rest.starts_with('(') => self.parenthesized()?,
                None if self.rest.starts_with('"') => PathExpr::Literal(self.string()?),
                None => {
                    let mut previous = ' ';
                    let number = self.take_while(|c| {
                        matches!(
                            (std::mem::replace(&mut previous, c), c),
                            (_, '0'..='9' | '.' | 'e' | 'E') | ('e' | 'E', '+' | '-')
                        )
                    });
                    PathExpr::Literal(json::parse(number).map_err(|_| self.error())?)
                }
            },
        )
    }

    fn level(&mut self) -> Result<usize> {
        if self.eat("last") {
            Ok(usize::MAX)
        } else {
            self.take_while(|c| c.is_ascii_digit()).parse().map_err(|_| self.error())
        }
    }

    fn accessor(&mut self) -> Result<Option<PathAccessor>> {
        let Some(token) = [".**", ".*", ".", "?", "["].into_iter().find(|token| self.eat(token))
        else {
            return Ok(None);
        };
        Ok(Some(match token {
            ".**" if self.eat("{") => {
                let first = self.level()?;
                let last = if self.eat("to") { self.level()? } else { first };
                self.expect("}").map(|()| PathAccessor::Descendants(first..=last))?
            }
            ".**" => PathAccessor::Descendants(0..=usize::MAX),
            ".*" => PathAccessor::AllMembers,
            "." => match self.name()? {
                name if name == "datetime" && self.eat("(") => {
                    let template = if self.rest.trim_start().starts_with('"') {
                        Some(self.name()?)
                    } else {
                        None
                    };
                    self.expect(")").map(|()| PathAccessor::DateTime(template))?
                }
                name if self.eat("(") => {
                    let method = METHODS.into_iter().find(|method| *method == name);
                    let method = method.ok_or_else(|| self.error())?;
                    self.expect(")").map(|()| PathAccessor::Method(method))?
                }
                name => PathAccessor::Member(name),
            },
            "?" => {
                PathAccessor::Filter(self.parenthesized().and_then(|inner| self.predicate(inner))?)
            }
            _ if self.eat("*") => self.expect("]").map(|()| PathAccessor::AllElements)?,
            _ => {
                let mut ranges = Vec::new();
                while ranges.is_empty() || self.eat(",") {
                    ranges.push((
                        self.binary(0)?,
                        if self.eat("to") { Some(self.binary(0)?) } else { None },
                    ));
                }
                self.expect("]").map(|()| PathAccessor::Elements(ranges))?
            }
        }))
    }
}
