//! PostgreSQL syntax that sqlparser lacks, rewritten in the tokens. What has no equivalent is
//! carried by a name that starts with a control character.

use super::{MAX_RELATIONS, TextPositions, nested_types, too_deep, traversal, word};
use eddyline_expr::cancellation;
use eddyline_types::{Error, Result};
use sqlparser::ast::{AccessExpr, BinaryOperator, Expr};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::mem::take;

/// The first item of `GROUP BY DISTINCT`.
pub(crate) const DISTINCT: &str = "\u{3}distinct";
/// The function that `ROWS FROM` is.
pub(crate) const ROWS_FROM: &str = "\u{3}rows from";
/// In a window's name, before what its frame excludes.
pub(crate) const EXCLUDE: &str = "\u{3}exclude ";
/// `SET a[1] = x` is `SET a = PART[1] = x`.
pub(super) const PART: &str = "\u{3}part";
/// `FETCH FIRST (n) ROWS` is `LIMIT (n) FETCH FIRST 'AS_LIMIT' ROWS`.
pub(crate) const AS_LIMIT: &str = "\u{3}limit";
/// `ORDER BY t SESSION WITH GAP g` is `ORDER BY t, SESSION_GAP = g`.
pub(crate) const SESSION_GAP: &str = "\u{3}session gap";
/// `FOR NO KEY UPDATE` is `FOR UPDATE OF NO_KEY FOR SHARE`.
pub(crate) const NO_KEY: &str = "\u{3}no key";
/// `FOR KEY SHARE` is `FOR SHARE OF KEY_ONLY FOR SHARE`.
pub(crate) const KEY_ONLY: &str = "\u{3}key only";

/// The subscripts and the value of an assignment.
pub(crate) fn assigned_part(value: &Expr) -> (&[AccessExpr], &Expr) {
    if let Expr::BinaryOp { left, op: BinaryOperator::Assignment, right } = value
        && let Expr::CompoundFieldAccess { root: _, access_chain } = left.as_ref()
    {
        return (access_chain, right);
    }
    (&[], value)
}

fn mark(name: &str) -> Token {
    Token::make_word(name, Some('"'))
}

/// A keyword in lower case, or a punctuation token that the rules match.
fn spelling(token: &TokenWithSpan) -> String {
    match &token.token {
        sign @ (Token::LParen
        | Token::RParen
        | Token::LBracket
        | Token::Comma
        | Token::SemiColon
        | Token::Lt
        | Token::Gt
        | Token::DoubleColon
        | Token::Assignment) => sign.to_string(),
        _ => word(token),
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ExpectedClause {
    #[default]
    Nothing,
    FetchCount,
    InsertColumns,
    ConflictTarget,
    MergeSource,
    RecordColumns,
}

/// The rewriter's state for one level of brackets.
#[derive(Default)]
struct BracketState {
    /// The position of its first token in the output.
    start: usize,
    in_set_list: bool,
    /// Behind the SIMILAR of `substring`.
    in_similar: bool,
    /// What the last keywords started, while the rule for its next part is pending.
    awaited: ExpectedClause,
    /// Where the right sides start of the joins that still lack their condition.
    open_joins: Vec<usize>,
    /// The same for the last join of any kind.
    last_join: usize,
}

impl BracketState {
    /// Gives `a JOIN b JOIN c ON .. ON ..` its parentheses.
    fn nest_joins(&mut self, behind: &[&str], ahead: &[&str], out: &mut Vec<TokenWithSpan>) {
        match ahead {
            ["join", ..] => {
                self.last_join = out.len() + 1;
                let kind = behind
                    .iter()
                    .rev()
                    .find(|word| !matches!(**word, "left" | "right" | "full" | "inner" | "outer"));
                self.open_joins.extend(
                    (!matches!(kind, Some(&"cross" | &"natural"))).then_some(self.last_join),
                );
            }
            ["merge", "into", ..] => self.awaited = ExpectedClause::MergeSource,
            ["using", ..] if self.awaited == ExpectedClause::MergeSource => {
                self.awaited = ExpectedClause::Nothing;
                self.open_joins.push(out.len() + 1);
            }
            ["select" | ";", ..] | ["on", "conflict", "(" | "do" | "on", ..] => {
                self.open_joins.clear()
            }
            ["on" | "using", ..] => {
                if let Some(start) = self.open_joins.pop().filter(|start| *start < self.last_join) {
                    out.insert(start, TokenWithSpan::new(Token::LParen, out[start].span));
                    out.push(TokenWithSpan::new(Token::RParen, out[out.len() - 1].span));
                }
            }
            _ => {}
        }
    }
}

const ENDS_GROUP_BY: [&str; 14] = [
    ";",
    ")",
    "having",
    "window",
    "qualify",
    "order",
    "limit",
    "offset",
    "fetch",
    "union",
    "intersect",
    "except",
    "with",
    "emit",
];

/// A string constant continues in one on a later line.
pub(super) fn with_strings_joined(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    tokens.dedup_by(|next, last| match (&mut last.token, &next.token) {
        (Token::SingleQuotedString(text), Token::SingleQuotedString(more))
            if next.span.start.line > last.span.end.line =>
        {
            text.push_str(more);
            last.span.end = next.span.end;
            true
        }
        _ => false,
    });
    tokens
}

/// How many tokens to replace, and by what.
fn rule(
    before: &str,
    ahead: &[&str],
    next_is_name: bool,
    bracket: &mut BracketState,
) -> Option<(usize, Vec<Token>)> {
    let key = Token::make_keyword;
    Some(match (before, ahead) {
        (
            ";" | "(" | "union" | "all" | "except" | "intersect" | ")" | "as",
            ["table", rest @ ..],
        ) if next_is_name && rest[0] != "from" => (1, vec![key("SELECT"), Token::Mul, key("FROM")]),
        ("from" | "join" | "update" | "into" | "using", ["only", ..]) if next_is_name => {
            (1, Vec::new())
        }
        ("from" | "join" | "lateral", ["rows", "from", "(", ..]) => (2, vec![mark(ROWS_FROM)]),
        (_, ["session", "with", "gap", ..]) => {
            (3, vec![Token::Comma, mark(SESSION_GAP), Token::Eq])
        }
        ("group", ["by", "distinct", ..]) => (2, vec![key("BY"), mark(DISTINCT), Token::Comma]),
        ("group", ["by", "all", next, ..]) if !ENDS_GROUP_BY.contains(next) => (2, vec![key("BY")]),
        (_, ["fetch", "first" | "next", "(", ..]) => {
            bracket.awaited = ExpectedClause::FetchCount;
            (2, vec![key("LIMIT")])
        }
        (")", ["row" | "rows", ..]) if take(&mut bracket.awaited) == ExpectedClause::FetchCount => {
            (
                1,
                vec![
                    key("FETCH"),
                    key("FIRST"),
                    Token::SingleQuotedString(AS_LIMIT.into()),
                    key("ROWS"),
                ],
            )
        }
        // The predicate selects among partial indexes. The primary key satisfies any.
        (")", ["where", ..]) if take(&mut bracket.awaited) == ExpectedClause::ConflictTarget => (
            ahead.iter().take_while(|word| **word != ";").position(|word| *word == "do")?,
            Vec::new(),
        ),
        (")", ["as", "(", ..]) if take(&mut bracket.awaited) == ExpectedClause::RecordColumns => {
            (1, vec![key("AS"), mark("record")])
        }
        ("insert", ["default", "values", ..]) => {
            (2, vec![key("VALUES"), Token::LParen, key("DEFAULT"), Token::RParen])
        }
        (_, ["pg_catalog", "", "substring" | "substr" | "overlay" | "ceil" | "floor", "(", ..]) => {
            (2, Vec::new())
        }
        (_, ["array", rest @ ..])
            if !matches!(rest, ["[" | "(" | "<", ..])
                && !matches!(before, "" | "as" | "," | "(" | "select") =>
        {
            (1, vec![Token::LBracket, Token::RBracket])
        }
        (_, ["using", sign @ ("<" | ">"), ..]) => {
            (2, vec![key(if *sign == "<" { "ASC" } else { "DESC" })])
        }
        ("for", ["no", "key", "update", ..]) => {
            (3, vec![key("UPDATE"), key("OF"), mark(NO_KEY), key("FOR"), key("SHARE")])
        }
        ("for", ["key", "share", ..]) => {
            (2, vec![key("SHARE"), key("OF"), mark(KEY_ONLY), key("FOR"), key("SHARE")])
        }
        ("", ["::", "interval", "preceding" | "following", ..]) => (2, Vec::new()),
        (_, [":=", ..]) => (1, vec![Token::RArrow]),
        (_, ["trim", "(", "from", ..]) => (3, vec![key("btrim"), Token::LParen]),
        (_, ["trim", "(", "both", "from", ..]) => (4, vec![key("btrim"), Token::LParen]),
        (_, ["trim", "(", "leading", "from", ..]) => (4, vec![key("ltrim"), Token::LParen]),
        (_, ["trim", "(", "trailing", "from", ..]) => (4, vec![key("rtrim"), Token::LParen]),
        (_, ["similar", "", "escape", ..]) => {
            bracket.in_similar = true;
            (1, vec![key("FROM")])
        }
        (_, ["escape", ..]) if bracket.in_similar => (1, vec![key("FOR")]),
        _ => return None,
    })
}

/// Moves a frame's exclusion into the name at the start of its window.
fn exclude(window: &mut Vec<TokenWithSpan>, start: usize, what: &str) {
    let Some(first) = window.get(start).cloned() else { return };
    match (&first.token, word(&first).as_str()) {
        (Token::Word(base), keyword)
            if !matches!(keyword, "partition" | "order" | "rows" | "range" | "groups") =>
        {
            window[start].token = mark(&format!(
                "{}{EXCLUDE}{what}",
                super::fold(&base.value, base.quote_style.is_some())
            ));
        }
        _ => {
            window.insert(start, TokenWithSpan::new(mark(&format!("{EXCLUDE}{what}")), first.span))
        }
    }
}

/// Whether a token can end an operand, so that the next word is not a name that belongs to it.
fn ends_operand(last: Option<&TokenWithSpan>) -> bool {
    last.is_some_and(|last| match last.token {
        Token::Word(_) => !matches!(
            word(last).as_str(),
            "from" | "join" | "as" | "on" | "and" | "or" | "not" | "only" | "lateral"
        ),
        Token::RParen | Token::RBracket | Token::Number(..) | Token::SingleQuotedString(_) => true,
        _ => false,
    })
}

/// Whether a query follows these words, where the last word alone does not tell.
fn expects_query(behind: &[&str]) -> bool {
    matches!(
        behind,
        [.., "insert", "into", _]
            | [.., "insert", "into", _, "", _]
            | [.., "cursor" | "hold", "for"]
    ) || matches!(
        behind,
        [.., "explain"]
            | [.., "explain", "analyze" | "verbose"]
            | [.., "explain", "analyze", "verbose"]
    )
}

/// `U&"name"`.
fn is_unicode_name(first: &TokenWithSpan, rest: &[TokenWithSpan]) -> bool {
    matches!(rest, [TokenWithSpan { token: Token::Ampersand, .. }, TokenWithSpan { token: Token::Word(name), span }, ..]
        if name.quote_style.is_some() && span.start.column == first.span.start.column + 2)
}

/// How many tokens are replaced, and by what.
type Replacement = Option<(usize, Vec<Token>)>;

/// A token and its neighbours in the original text.
struct TokenSite<'a> {
    token: &'a TokenWithSpan,
    /// The tokens after it.
    rest: &'a [TokenWithSpan],
    /// The spellings of the tokens before it.
    behind: &'a [&'a str],
    /// Its own spelling, and those after it.
    ahead: &'a [&'a str],
    positions: &'a TextPositions,
}

impl TokenSite<'_> {
    fn before(&self) -> &str {
        self.behind.last().copied().unwrap_or(";")
    }

    fn refused(&self, what: &str) -> Error {
        Error::unsupported(format!("{what} is not supported"))
            .with_position(self.positions.of_location(self.token.span.start))
    }
}

/// An option such as `timestamptz.handling.mode => ..` becomes one name.
fn dotted_argument_name(site: &TokenSite<'_>) -> Replacement {
    let ("(" | ",", Token::Word(_)) = (site.before(), &site.token.token) else { return None };
    let is_part = |pair: &&[TokenWithSpan; 2]| {
        matches!((&pair[0].token, &pair[1].token), (Token::Period, Token::Word(_)))
    };
    let length = 2 * site.rest.as_chunks().0.iter().take_while(is_part).count();
    if length == 0 || !matches!(site.rest.get(length)?.token, Token::RArrow | Token::Assignment) {
        return None;
    }
    let parts = [site.token].into_iter().chain(&site.rest[..length]);
    let name: String = parts.map(|part| part.token.to_string().to_lowercase()).collect();
    Some((length + 1, vec![mark(&name)]))
}

/// The tokens written so far, and the brackets that are open in them.
#[derive(Default)]
struct TokenRewriter {
    out: Vec<TokenWithSpan>,
    bracket: BracketState,
    outer: Vec<BracketState>,
}

impl TokenRewriter {
    fn replacement(&mut self, site: &TokenSite<'_>) -> Result<Replacement> {
        let ahead = site.ahead;
        let next_is_name = matches!(site.rest, [TokenWithSpan { token: Token::Word(_), .. }, ..]);
        let by_rule = rule(site.before(), ahead, next_is_name, &mut self.bracket);
        self.bracket.nest_joins(site.behind, ahead, &mut self.out);
        if self.bracket.open_joins.len() > MAX_RELATIONS {
            return Err(too_deep());
        }
        if let Some(name) = dotted_argument_name(site) {
            return Ok(Some(name));
        }
        Ok(match (site.before(), ahead) {
            (_, ["struct", "<", ..] | ["map", "(", ..]) => {
                let opener = self
                    .bracket
                    .start
                    .checked_sub(2)
                    .map(|at| word(&self.out[at]))
                    .unwrap_or_default();
                let found = nested_types::expects_type(site.behind, &opener)
                    .then(|| nested_types::collapsed(ahead[0], site.rest));
                found.flatten().map(|(count, name)| (count + 1, vec![mark(&name)]))
            }
            (_, ["operator", "(", "pg_catalog", "", _, ")", "any" | "some" | "all", ..]) => {
                Some((6, vec![site.rest[3].token.clone()]))
            }
            (_, ["table", ..]) if expects_query(site.behind) => {
                rule(";", ahead, ahead.len() > 1, &mut self.bracket)
            }
            (
                "preceding" | "following" | "row",
                ["exclude", what @ ("group" | "ties"), ")", ..],
            )
            | (
                "preceding" | "following" | "row",
                ["exclude", "current" | "no", what @ ("row" | "others"), ")", ..],
            ) => {
                exclude(&mut self.out, self.bracket.start, what);
                Some((if ahead[2] == ")" { 2 } else { 3 }, Vec::new()))
            }
            (")", ["search", "depth" | "breadth", "first", ..] | ["cycle", _, "set" | ",", ..]) => {
                let found = traversal::collapsed(site.token, site.rest);
                found.map(|(count, name)| (count, vec![Token::make_keyword("FROM"), mark(&name)]))
            }
            // sqlparser knows ASOF only with MATCH_CONDITION. Its flag for GLOBAL stands in.
            (
                _,
                ["asof" | "global", "join", ..]
                | ["asof" | "global", "left" | "inner" | "right" | "full", "join" | "outer", ..],
            ) if ends_operand(self.out.last()) => {
                if ahead[0] == "global" {
                    return Err(site.refused("GLOBAL JOIN"));
                }
                Some((1, vec![Token::make_keyword("GLOBAL")]))
            }
            (_, ["match_condition", "(", ..]) => {
                return Err(site
                    .refused("MATCH_CONDITION")
                    .with_hint("Write ASOF JOIN ... ON l.key = r.key AND l.ts >= r.ts."));
            }
            ("insert" | "replace", ["overwrite", "into" | "table", ..])
            | ("insert", ["overwrite", ..]) => return Err(site.refused("INSERT OVERWRITE")),
            ("", ["uescape", "", ..]) => return Err(site.refused("UESCAPE")),
            (_, ["u", "", "", ..]) if is_unicode_name(site.token, site.rest) => {
                return Err(site.refused("an identifier with Unicode escapes"));
            }
            _ => self.follow_clause(site)?.or(by_rule),
        })
    }

    /// Keeps track of the clause, on which the meaning of a subscript depends.
    fn follow_clause(&mut self, site: &TokenSite<'_>) -> Result<Replacement> {
        let before = site.before();
        let ahead = site.ahead;
        let bracket = &mut self.bracket;
        let is_in_insert_columns = || {
            let starts_query = |first: &TokenWithSpan| {
                matches!(word(first).as_str(), "select" | "with" | "values")
            };
            self.outer.last().is_some_and(|outer| outer.awaited == ExpectedClause::InsertColumns)
                && !self.out.get(bracket.start).is_some_and(starts_query)
        };
        match (before, ahead) {
            ("insert", ["into", ..]) => bracket.awaited = ExpectedClause::InsertColumns,
            ("on", ["conflict", "(", ..]) => bracket.awaited = ExpectedClause::ConflictTarget,
            (
                _,
                [
                    "json_to_record" | "jsonb_to_record" | "json_to_recordset"
                    | "jsonb_to_recordset",
                    "(",
                    ..,
                ],
            ) => {
                bracket.awaited = ExpectedClause::RecordColumns;
            }
            (_, ["values" | "select" | "with" | "do" | ";", ..])
                if bracket.awaited != ExpectedClause::MergeSource =>
            {
                bracket.awaited = ExpectedClause::Nothing;
                bracket.in_set_list &= ahead[0] != ";";
            }
            ("(" | ",", [_, "[", ..]) if is_in_insert_columns() => {
                return Err(site.refused("a subscript in the column list of INSERT"));
            }
            ("set" | ",", [_, "[", ..]) if bracket.in_set_list => {
                return Ok(Some((1, vec![site.token.token.clone(), Token::Eq, mark(PART)])));
            }
            (_, ["set", ..]) => bracket.in_set_list = true,
            (_, ["from" | "where" | "returning" | ";", ..]) if before != "distinct" => {
                bracket.in_set_list = false
            }
            _ => {}
        }
        Ok(None)
    }

    fn push(&mut self, token: TokenWithSpan) {
        match token.token {
            Token::LParen | Token::LBracket => {
                let inner = BracketState { start: self.out.len() + 1, ..BracketState::default() };
                self.outer.push(std::mem::replace(&mut self.bracket, inner));
            }
            Token::RParen | Token::RBracket => self.bracket = self.outer.pop().unwrap_or_default(),
            _ => {}
        }
        self.out.push(token);
    }
}

pub(super) fn rewritten(
    tokens: Vec<TokenWithSpan>,
    positions: &TextPositions,
) -> Result<Vec<TokenWithSpan>> {
    let spellings: Vec<String> = tokens.iter().map(spelling).collect();
    let words: Vec<&str> = spellings.iter().map(String::as_str).collect();
    let mut rewriter =
        TokenRewriter { out: Vec::with_capacity(tokens.len()), ..TokenRewriter::default() };
    let mut rest = tokens.into_iter();
    while let Some(token) = rest.next() {
        cancellation::point();
        let (behind, ahead) = words.split_at(words.len() - rest.len() - 1);
        let site = TokenSite { token: &token, rest: rest.as_slice(), behind, ahead, positions };
        let Some((count, new)) = rewriter.replacement(&site)? else {
            rewriter.push(token);
            continue;
        };
        let last = rest.by_ref().take(count - 1).last();
        let span = last.map_or(token.span, |last| token.span.union(&last.span));
        for token in new {
            rewriter.push(TokenWithSpan::new(token, span));
        }
    }
    Ok(rewriter.out)
}
