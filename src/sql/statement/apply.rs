//! `APPLY [DRY RUN] [PRUNE] [ALLOW STATE LOSS] FILES ('name' = 'text', ..) [VARIABLES ('name' =
//! 'value', ..)]`.

use crate::parse::TokenCursor;
use eddyline_types::Result;
use sqlparser::tokenizer::Token;
use std::collections::BTreeMap;

/// SQL files that say what a database should have.
#[derive(Clone, Debug, Default)]
pub struct ApplyRequest {
    /// Their texts by name.
    pub files: BTreeMap<String, String>,
    /// The values of `:'name'`.
    pub variables: BTreeMap<String, String>,
    pub dry_run: bool,
    /// Drops what the files lack.
    pub prune: bool,
    pub allow_state_loss: bool,
}

fn parse_pairs(c: &mut TokenCursor<'_>) -> Result<BTreeMap<String, String>> {
    let mut pairs = BTreeMap::new();
    c.expect(&Token::LParen)?;
    while !c.eat(&Token::RParen) {
        if !pairs.is_empty() {
            c.expect(&Token::Comma)?;
        }
        let name = c.string()?;
        c.expect(&Token::Eq)?;
        if pairs.insert(name, c.string()?).is_some() {
            return Err(c.refuse("a repeated name"));
        }
    }
    Ok(pairs)
}

impl ApplyRequest {
    /// Parses what follows APPLY.
    pub(crate) fn parse(c: &mut TokenCursor<'_>) -> Result<Self> {
        Ok(ApplyRequest {
            dry_run: c.eat_words(&["dry", "run"]),
            prune: c.eat_words(&["prune"]),
            allow_state_loss: c.eat_words(&["allow", "state", "loss"]),
            files: c.expect_words(&["files"]).and_then(|()| parse_pairs(c))?,
            variables: if c.eat_words(&["variables"]) { parse_pairs(c)? } else { BTreeMap::new() },
        })
    }

    /// The statement.
    pub fn to_sql(&self) -> String {
        let flags = [
            (self.dry_run, " DRY RUN"),
            (self.prune, " PRUNE"),
            (self.allow_state_loss, " ALLOW STATE LOSS"),
        ];
        let flags: String =
            flags.into_iter().filter_map(|(is_on, words)| is_on.then_some(words)).collect();
        let pair =
            |(name, value): (&String, &String)| format!("{} = {}", literal(name), literal(value));
        let [files, variables] = [&self.files, &self.variables]
            .map(|pairs| pairs.iter().map(pair).collect::<Vec<_>>().join(", "));
        format!("APPLY{flags} FILES ({files}) VARIABLES ({variables})")
    }
}

/// A text as a string constant.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
