//! The text forms of `tsvector` and `tsquery`.

use super::{
    LexemeMap, LexemePosition, MAX_LEXEME_BYTES, QueryBuilder, QueryItem, QueryOperand, TsQuery,
};
use crate::{Error, Result, SqlState};

struct LexemeReader<'a> {
    whole: &'a str,
    rest: &'a str,
    is_query: bool,
}

impl<'a> LexemeReader<'a> {
    fn error(&self, what: &str) -> Error {
        Error::user(
            SqlState::SYNTAX_ERROR,
            format!(
                "{what} in {}: \"{}\"",
                if self.is_query { "tsquery" } else { "tsvector" },
                self.whole
            ),
        )
    }

    fn next_if(&mut self, accepts: impl FnOnce(char) -> bool) -> Option<char> {
        let next = self.rest.chars().next().filter(|next| accepts(*next))?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn eat(&mut self, wanted: char) -> bool {
        self.next_if(|next| next == wanted).is_some()
    }

    /// Skips blanks. Returns whether anything follows.
    fn has_more(&mut self) -> bool {
        self.rest = self.rest.trim_start();
        !self.rest.is_empty()
    }

    /// Saturates.
    fn number(&mut self) -> Option<u32> {
        let digits =
            std::iter::from_fn(|| self.next_if(|next| next.is_ascii_digit())?.to_digit(10));
        digits.reduce(|number, digit| number.saturating_mul(10).saturating_add(digit))
    }

    fn lexeme(&mut self) -> Result<String> {
        let (is_quoted, is_query) = (self.eat('\''), self.is_query);
        let mut lexeme = String::new();
        loop {
            let ends = |next: char| {
                next.is_whitespace()
                    || is_query && "!&|()<:".contains(next)
                    || next == ':' && !lexeme.is_empty()
            };
            match self.next_if(|next| is_quoted || !ends(next)) {
                Some('\\') => lexeme.push(
                    self.next_if(|_| true)
                        .ok_or_else(|| self.error("there is no escaped character"))?,
                ),
                Some('\'') if is_quoted && !self.eat('\'') => break,
                Some('\0') => return Err(self.error("syntax error")),
                Some(next) => lexeme.push(next),
                None if is_quoted => return Err(self.error("syntax error")),
                None => break,
            }
        }
        if lexeme.is_empty() { Err(self.error("syntax error")) } else { Ok(lexeme) }
    }

    fn position(&mut self) -> Result<LexemePosition> {
        let number = self.number().ok_or_else(|| self.error("syntax error"))?;
        if number == 0 {
            return Err(self.error("wrong position info"));
        }
        let mut weight = 0;
        while let Some(next) = self.next_if(|next| next != ',' && !next.is_whitespace()) {
            match LexemePosition::weight_of(if next == '*' { 'A' } else { next }) {
                Some(given) if weight == 0 => weight = given,
                None if next.is_ascii_digit() => {}
                _ => return Err(self.error("syntax error")),
            }
        }
        Ok(LexemePosition::new(number as usize, weight))
    }

    fn operand(&mut self) -> Result<QueryOperand> {
        let mut operand = QueryOperand { lexeme: self.lexeme()?, ..QueryOperand::default() };
        if self.eat(':') {
            while let Some(next) =
                self.next_if(|next| next == '*' || LexemePosition::weight_of(next).is_some())
            {
                operand.is_prefix |= next == '*';
                operand.weights |= LexemePosition::weight_of(next).map_or(0, |weight| 1 << weight);
            }
        }
        Ok(operand)
    }

    fn binary_operator(&mut self) -> Result<QueryItem> {
        match self.next_if(|_| true) {
            Some('&') => Ok(QueryItem::And),
            Some('|') => Ok(QueryItem::Or),
            Some('<') => {
                let distance = if self.eat('-') { Some(1) } else { self.number() };
                let operator =
                    distance.map(|distance| QueryItem::phrase(distance.into())).transpose()?;
                operator
                    .filter(|_| self.eat('>') && !self.rest.is_empty())
                    .ok_or_else(|| self.error("syntax error"))
            }
            _ => Err(self.error("syntax error")),
        }
    }
}

/// Refuses one that is too long.
pub fn check_lexeme(lexeme: &str) -> Result<()> {
    if lexeme.len() <= MAX_LEXEME_BYTES {
        return Ok(());
    }
    Err(Error::user(
        SqlState::LIMIT_EXCEEDED,
        format!("word is too long ({} bytes, max {MAX_LEXEME_BYTES} bytes)", lexeme.len()),
    ))
}

pub fn parse_vector(text: &str) -> Result<LexemeMap> {
    let mut reader = LexemeReader { whole: text, rest: text, is_query: false };
    let mut map = LexemeMap::default();
    while reader.has_more() {
        let lexeme = reader.lexeme()?;
        check_lexeme(&lexeme)?;
        let mut positions = Vec::new();
        while reader.eat(if positions.is_empty() { ':' } else { ',' }) {
            positions.push(reader.position()?);
        }
        map.add(lexeme.as_bytes(), positions);
    }
    Ok(map)
}

/// `push` adds one subtree for each operand of the text.
pub fn parse_query(
    text: &str,
    push: &mut dyn FnMut(QueryOperand, &mut QueryBuilder),
) -> Result<TsQuery> {
    let mut reader = LexemeReader { whole: text, rest: text, is_query: true };
    let mut query = QueryBuilder::default();
    if !reader.has_more() {
        return Ok(query.finish());
    }
    loop {
        if !reader.has_more() {
            return Err(reader.error("no operand"));
        } else if reader.eat('!') {
            query.push_infix(QueryItem::Not);
            continue;
        } else if reader.eat('(') {
            query.open();
            continue;
        }
        push(reader.operand()?, &mut query);
        while reader.has_more() && reader.eat(')') {
            if !query.close() {
                return Err(reader.error("syntax error"));
            }
        }
        if !reader.has_more() {
            break;
        }
        query.push_infix(reader.binary_operator()?);
    }
    if query.close() {
        return Err(reader.error("syntax error"));
    }
    let query = query.finish();
    query.operands().try_for_each(|(_, operand)| check_lexeme(&operand.lexeme))?;
    Ok(query)
}
