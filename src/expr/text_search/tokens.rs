//! Splits a text into words, numbers, addresses, paths and markup, as PostgreSQL's default text
//! search parser does.
//!
//! Each kind of token has a function that returns where it would end. The first kind that fits is
//! taken.

use regex::Regex;
use std::collections::VecDeque;
use std::sync::LazyLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Letters, or such a part of a compound.
    Word,
    /// Letters and digits.
    Alphanumeric,
    /// Words with hyphens between them. Its parts follow it.
    Compound,
    Number,
    /// Its host and its path follow it.
    Url,
    Host,
    /// An email address, a file name, or the path of a URL.
    Address,
    Tag,
    /// A URL's scheme, or an XML entity.
    Markup,
    Blank,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TextToken<'a> {
    pub kind: TokenKind,
    pub text: &'a str,
}

fn is_in(class: &Regex, character: char) -> bool {
    !character.is_ascii() && class.is_match(character.encode_utf8(&mut [0; 4]))
}

/// As the C library's `iswalpha`, which includes the digits of other scripts.
pub(super) fn is_letter(character: char) -> bool {
    static DIGITS: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\p{Nd}").expect("a valid class"));
    character.is_alphabetic()
        || !character.is_ascii() && character.is_numeric() && is_in(&DIGITS, character)
}

/// A letter, or a combining mark, which continues a word and begins none.
fn is_word_letter(character: char) -> bool {
    static MARKS: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\p{M}").expect("a valid class"));
    is_letter(character) || !character.is_ascii() && is_in(&MARKS, character)
}

fn is_word_character(character: char) -> bool {
    character.is_ascii_digit() || is_word_letter(character)
}

/// As the C library's `iswspace`, which excludes the spaces that do not break.
pub(super) fn is_space(character: char) -> bool {
    character.is_whitespace() && !matches!(character, '\u{85}' | '\u{a0}' | '\u{2007}' | '\u{202f}')
}

fn is_digit(character: char) -> bool {
    character.is_ascii_digit()
}

fn is_name_start(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// The text from the start of a token on. Positions are bytes.
#[derive(Clone, Copy)]
struct TokenScanner<'a> {
    text: &'a str,
    /// It reads the part of an email address after the `@`.
    is_domain: bool,
}

type TokenEnd = (TokenKind, usize);

impl TokenScanner<'_> {
    /// Zero at the end.
    fn byte(&self, at: usize) -> u8 {
        self.text.as_bytes().get(at).copied().unwrap_or(0)
    }

    fn has(&self, at: usize, class: impl Fn(char) -> bool) -> bool {
        self.text[at..].starts_with(class)
    }

    fn skip(&self, at: usize, class: impl Fn(char) -> bool) -> usize {
        self.text.len() - self.text[at..].trim_start_matches(class).len()
    }

    /// The end of one or more characters.
    fn run(&self, at: usize, class: impl Fn(char) -> bool) -> Option<usize> {
        Some(self.skip(at, class)).filter(|end| *end > at)
    }

    fn after(&self, at: usize, prefix: &str) -> Option<usize> {
        self.text[at..].starts_with(prefix).then_some(at + prefix.len())
    }

    /// A token that begins with a letter or a digit.
    fn word_or_number(&self) -> TokenEnd {
        let is_number = self.has(0, is_digit);
        let plain = if is_number {
            self.skip(0, is_digit)
        } else {
            self.skip(0, |next| next.is_ascii_alphabetic())
        };
        let end = self.skip(plain, is_word_character);
        let has_digits = is_number || self.text[plain..end].contains(is_digit);
        let kind = if has_digits { TokenKind::Alphanumeric } else { TokenKind::Word };
        if let Some(end) = self.exponent(plain).filter(|_| is_number) {
            return (TokenKind::Number, end);
        }
        if let Some(found) = (plain > 0).then(|| self.host(plain)).flatten() {
            return found;
        }
        let is_plain = end == plain;
        let longer = match self.byte(end) {
            b'/' if is_plain || has_digits => self.file(end),
            _ if is_number && is_plain => Some((TokenKind::Number, self.fraction(end, true))),
            b'.' if is_plain || has_digits => {
                self.has(end + 1, is_name_start).then(|| self.file(end + 1)).flatten()
            }
            b'@' if has_digits && !is_plain => self.email(end),
            b':' if is_plain => self.after(end, "://").map(|end| (TokenKind::Markup, end)),
            b'-' => self.compound(end),
            _ => None,
        };
        longer.unwrap_or((if is_number && is_plain { TokenKind::Number } else { kind }, end))
    }

    fn exponent(&self, at: usize) -> Option<usize> {
        let start = self.after(at, "e").or(self.after(at, "E"))?;
        self.run(start + usize::from(matches!(self.byte(start), b'+' | b'-')), is_digit)
    }

    fn dotted_digits(&self, at: usize) -> Option<usize> {
        self.run(self.after(at, ".")?, is_digit)
    }

    /// What follows the first digits of a number.
    fn fraction(&self, at: usize, may_be_version: bool) -> usize {
        let Some(end) = self.dotted_digits(at) else { return self.exponent(at).unwrap_or(at) };
        let version =
            std::iter::successors(self.dotted_digits(end), |end| self.dotted_digits(*end)).last();
        version.filter(|_| may_be_version).or(self.exponent(end)).unwrap_or(end)
    }

    /// A version number has no sign.
    fn signed_number(&self) -> Option<TokenEnd> {
        let end = self.run(1, is_digit)?;
        let is_version = self.dotted_digits(end).and_then(|end| self.dotted_digits(end)).is_some();
        Some(if is_version {
            (TokenKind::Blank, 1)
        } else {
            (TokenKind::Number, self.fraction(end, false))
        })
    }

    /// A host, a URL or an email address whose first label has begun. A host ends in a label of two
    /// or more letters.
    fn host(&self, mut at: usize) -> Option<TokenEnd> {
        let is_label = |next: char| next.is_ascii_alphanumeric();
        let mut found = None;
        at = self.skip(at, is_label);
        while matches!(self.byte(at), b'.' | b'-' | b'_')
            && let Some(end) = self.run(at + 1, is_label)
        {
            let letters = self.skip(at + 1, |next| next.is_ascii_alphabetic());
            if self.byte(at) == b'.' && letters == end && end - at > 2 {
                found = Some(end);
            }
            at = end;
        }
        if let Some(email) = self.email(at) {
            return Some(email);
        }
        let end = found?;
        let end = self.after(end, ":").and_then(|port| self.run(port, is_digit)).unwrap_or(end);
        let is_path = |next: char| next.is_ascii_graphic() && !"\"<>\\^`{|}".contains(next);
        let path = self
            .after(end, "/")
            .filter(|_| !self.is_domain)
            .and_then(|path| self.run(path, is_path));
        Some(path.map_or((TokenKind::Host, end), |end| (TokenKind::Url, end)))
    }

    fn email(&self, at: usize) -> Option<TokenEnd> {
        let start = self
            .after(at, "@")
            .filter(|start| !self.is_domain && self.byte(*start).is_ascii_alphanumeric())?;
        let (kind, length) =
            TokenScanner { text: &self.text[start..], is_domain: true }.word_or_number();
        (kind == TokenKind::Host).then_some((TokenKind::Address, start + length))
    }

    /// A file name that goes on at a slash, a name, a tilde or a dot.
    fn file(&self, mut at: usize) -> Option<TokenEnd> {
        let mut found = None;
        loop {
            if self.has(at, is_name_start) {
                at = self.skip(at, |next| is_name_start(next) || next == '-');
                found = Some(at);
                match self.byte(at) {
                    b'.' if self.has(at + 1, is_name_start) => at += 1,
                    b'/' => {}
                    _ => break,
                }
                continue;
            }
            let start = at + usize::from(self.byte(at) == b'/');
            match (self.byte(start), self.byte(start + 1)) {
                _ if self.has(start, is_name_start) => at = start,
                (b'.', b'.')
                    if start + 2 == self.text.len()
                        || self.has(start + 2, |next| next == '/' || is_space(next)) =>
                {
                    at = start + 2;
                    found = Some(at);
                }
                (b'.' | b'~', b'/') => at = start + 1,
                (b'.', _) if start == 0 => break,
                (b'.' | b'~', _) if self.has(start + 1, is_name_start) => at = start + 1,
                _ => break,
            }
        }
        found.map(|end| (TokenKind::Address, end))
    }

    /// A part after a hyphen needs a letter.
    fn part(&self, at: usize) -> Option<usize> {
        let letter = self.skip(at, is_digit);
        self.has(letter, if letter == at { is_letter } else { is_word_letter })
            .then(|| self.skip(letter, is_word_character))
    }

    fn compound(&self, at: usize) -> Option<TokenEnd> {
        let next = |at: &usize| self.part(self.after(*at, "-")?);
        std::iter::successors(next(&at), next).last().map(|end| (TokenKind::Compound, end))
    }

    fn entity(&self) -> Option<TokenEnd> {
        let end = match (self.byte(1), self.byte(2)) {
            (b'#', b'x' | b'X') => self.run(3, |next| next.is_ascii_hexdigit())?,
            (b'#', _) => self.run(2, is_digit)?,
            _ => self.xml_name(1)?,
        };
        Some((TokenKind::Markup, self.after(end, ";")?))
    }

    fn xml_name(&self, at: usize) -> Option<usize> {
        let has_start =
            self.has(at, |next| next.is_ascii_alphabetic() || matches!(next, ':' | '_'));
        has_start.then(|| {
            self.skip(at, |next| {
                is_digit(next) || is_letter(next) || matches!(next, ':' | '_' | '.' | '-')
            })
        })
    }

    /// Notes where a script or a style sheet begins or ends.
    fn tag(&self, is_in_script: &mut bool) -> Option<usize> {
        if let Some(start) = self.after(0, "<!--") {
            return Some(start + self.text[start..].find("-->")? + "-->".len());
        }
        if let Some(start) = ["<!d", "<!D", "<?x"].iter().find_map(|prefix| self.after(0, prefix)) {
            return self.attributes(start);
        }
        let start = 1 + usize::from(self.byte(1) == b'/' && self.byte(2).is_ascii_alphabetic());
        let end = self.xml_name(start)?;
        if !self.has(end, |next| next == '>' || is_space(next)) {
            return self.after(end, "/>");
        }
        if ["script", "style"].iter().any(|name| self.text[start..end].eq_ignore_ascii_case(name)) {
            *is_in_script = start == 1;
        }
        self.attributes(end)
    }

    fn attributes(&self, mut at: usize) -> Option<usize> {
        loop {
            at = self.skip(at, |next| {
                next.is_ascii_alphanumeric() || is_space(next) || "=-_#/:.&?%~".contains(next)
            });
            let quote @ (b'\'' | b'"') = self.byte(at) else { return self.after(at, ">") };
            let mut quoted = self.text[at + 1..].char_indices();
            let mut may_escape = true;
            at += 2 + loop {
                let (offset, next) = quoted.next()?;
                if next == char::from(quote) {
                    break offset;
                }
                // The character after an escaped one escapes nothing.
                may_escape = !(next == '\\' && may_escape && quoted.next().is_some());
            };
        }
    }

    fn blank(&self, is_in_script: bool) -> TokenEnd {
        let goes_on = |next: char| {
            next != '<'
                && (is_in_script
                    || !(matches!(next, '-' | '+' | '&' | '/')
                        || is_digit(next)
                        || is_letter(next)))
        };
        (TokenKind::Blank, self.skip(self.text.chars().next().map_or(0, char::len_utf8), goes_on))
    }
}

/// The tokens of a text.
pub struct TextTokens<'a> {
    rest: &'a str,
    /// Of the compound or URL that was returned last.
    parts: VecDeque<TextToken<'a>>,
    is_in_script: bool,
}

impl<'a> TextTokens<'a> {
    pub fn new(text: &'a str) -> Self {
        TextTokens { rest: text, parts: VecDeque::new(), is_in_script: false }
    }

    fn split_compound(&mut self, compound: &'a str) {
        for text in compound.split('-') {
            let kind =
                if text.contains(is_digit) { TokenKind::Alphanumeric } else { TokenKind::Word };
            self.parts.extend([
                TextToken { kind, text },
                TextToken { kind: TokenKind::Blank, text: "-" },
            ]);
        }
        // A hyphen before a number is then no sign.
        match self.rest.strip_prefix('-').filter(|rest| rest.starts_with(is_word_character)) {
            Some(rest) => self.rest = rest,
            None => drop(self.parts.pop_back()),
        }
    }
}

impl<'a> Iterator for TextTokens<'a> {
    type Item = TextToken<'a>;

    fn next(&mut self) -> Option<TextToken<'a>> {
        if let Some(part) = self.parts.pop_front() {
            return Some(part);
        }
        let scanner = TokenScanner { text: self.rest, is_domain: false };
        let found = match self.rest.chars().next()? {
            '<' => scanner.tag(&mut self.is_in_script).map(|end| (TokenKind::Tag, end)),
            _ if self.is_in_script => None,
            '-' | '+' => scanner.signed_number(),
            '&' => scanner.entity(),
            '/' | '~' | '.' => scanner.file(0),
            first => (is_digit(first) || is_letter(first)).then(|| scanner.word_or_number()),
        };
        let (kind, end) = found.unwrap_or_else(|| scanner.blank(self.is_in_script));
        let text;
        (text, self.rest) = self.rest.split_at(end);
        if kind == TokenKind::Compound {
            self.split_compound(text);
        } else if kind == TokenKind::Url {
            let (host, path) = text.split_at(text.find('/').unwrap_or(0));
            self.parts.extend([
                TextToken { kind: TokenKind::Host, text: host },
                TextToken { kind: TokenKind::Address, text: path },
            ]);
        }
        Some(TextToken { kind, text })
    }
}
