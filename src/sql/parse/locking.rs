//! PostgreSQL accepts locking clauses before LIMIT, OFFSET and FETCH. sqlparser accepts them only
//! after, so they are moved there.

use sqlparser::tokenizer::{Token, TokenWithSpan};

fn is_keyword(token: Option<&TokenWithSpan>, keywords: &[&str]) -> bool {
    matches!(token.map(|token| &token.token), Some(Token::Word(word))
        if word.quote_style.is_none() && keywords.iter().any(|keyword| word.value.eq_ignore_ascii_case(keyword)))
}

/// The number of tokens in the leading `FOR {UPDATE | SHARE} [OF name, ...] [NOWAIT | SKIP LOCKED]`
/// clauses.
fn clauses_length(tokens: &[TokenWithSpan]) -> usize {
    let mut at = 0;
    while is_keyword(tokens.get(at), &["for"])
        && is_keyword(tokens.get(at + 1), &["update", "share"])
    {
        at += 2;
        let mut has_name = is_keyword(tokens.get(at), &["of"]);
        while has_name
            && tokens.get(at + 1).is_some_and(|name| matches!(name.token, Token::Word(_)))
        {
            at += 2;
            has_name = tokens
                .get(at)
                .is_some_and(|next| matches!(next.token, Token::Comma | Token::Period));
        }
        if is_keyword(tokens.get(at), &["nowait"]) {
            at += 1;
        } else if is_keyword(tokens.get(at), &["skip"])
            && is_keyword(tokens.get(at + 1), &["locked"])
        {
            at += 2;
        }
    }
    at
}

/// Whether a query's LIMIT, OFFSET and FETCH clauses end before these tokens.
fn ends_limit(tokens: &[TokenWithSpan]) -> bool {
    tokens.first().is_none_or(|first| matches!(first.token, Token::RParen | Token::SemiColon))
        || is_keyword(
            tokens.first(),
            &["on", "returning", "emit", "for", "union", "intersect", "except"],
        )
        || (is_keyword(tokens.first(), &["with"]) && !is_keyword(tokens.get(1), &["ties"]))
}

pub(super) fn with_locks_last(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| is_keyword(Some(token), &["for"])) {
        return tokens;
    }
    let mut out: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // The clauses that are being moved, each with its depth in parentheses.
    let mut pending: Vec<(usize, Vec<TokenWithSpan>)> = Vec::new();
    let (mut depth, mut rest) = (0usize, tokens.into_iter());
    loop {
        if let Some((_, mut clauses)) =
            pending.pop_if(|entry| entry.0 == depth && ends_limit(rest.as_slice()))
        {
            // A statement's text ends where its last token does.
            if let (Some(last), Some(limit)) = (clauses.last_mut(), out.last()) {
                last.span.end = limit.span.end;
            }
            out.extend(clauses);
        }
        let length = clauses_length(rest.as_slice());
        if length > 0 {
            let clauses: Vec<TokenWithSpan> = rest.by_ref().take(length).collect();
            if is_keyword(rest.as_slice().first(), &["limit", "offset", "fetch"]) {
                pending.push((depth, clauses));
            } else {
                out.extend(clauses);
            }
        }
        let Some(token) = rest.next() else { return out };
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ => {}
        }
        out.push(token);
    }
}
