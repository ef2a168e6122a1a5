//! Which field of a record fills which column: by the exact name, then without regard to case and
//! punctuation, then by a path such as `place.city`.

/// The position of a name among others: exactly first, then without regard to case.
pub fn match_name<S: AsRef<str>>(names: &[S], wanted: &str) -> Option<usize> {
    let exact = names.iter().position(|name| name.as_ref() == wanted);
    exact.or_else(|| names.iter().position(|name| is_same_folded(name.as_ref(), wanted)))
}

/// A heading as an SQL name: `Order ID` gives `order_id`.
pub fn column_name(heading: &str) -> String {
    const MAX_BYTES: usize = 63;
    // Combining accents, and the marks of South Asian scripts and kana, belong to their letters.
    let is_mark = |c: char| matches!(c, '\u{300}'..='\u{36f}' | '\u{900}'..='\u{e3a}' | '\u{e40}'..='\u{eff}' | '\u{3099}' | '\u{309a}');
    let words: Vec<&str> = heading
        .split(|c: char| !c.is_alphanumeric() && !is_mark(c) && c != '_')
        .filter(|word| !word.is_empty())
        .collect();
    let name = if words.is_empty() { heading.to_owned() } else { words.join("_").to_lowercase() };
    name[..name.floor_char_boundary(MAX_BYTES)].to_owned()
}

pub(super) fn is_same_folded(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b) || !a.is_ascii() && a.to_lowercase() == b.to_lowercase()
}

/// The field that a path starts with, and the rest of the path. A name may contain dots itself, so
/// the longest one wins.
pub(super) fn locate(path: &str, find: impl Fn(&str) -> Option<usize>) -> Option<(usize, &str)> {
    let splits = path
        .rmatch_indices('.')
        .map(|(dot, _)| (&path[..dot], &path[dot + 1..]))
        .filter(|(_, rest)| !rest.is_empty());
    std::iter::once((path, "")).chain(splits).find_map(|(name, rest)| Some((find(name)?, rest)))
}

/// A column that a field fills.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldUse {
    /// The column's position.
    pub column: usize,
    /// Where its value is below the field; empty for the field itself.
    pub path: String,
}

/// For each field of a record, the columns that it fills.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldMapping(pub Vec<Vec<FieldUse>>);

impl FieldMapping {
    /// `columns` has no name for those that records do not fill. `aliases` are other names of
    /// fields.
    pub fn new<S: AsRef<str>>(
        fields: &[S],
        aliases: &[(usize, &str)],
        columns: &[Option<String>],
    ) -> Self {
        let is_claimed = |field: &str| columns.iter().flatten().any(|name| name == field);
        let headings = std::cell::LazyCell::new(|| {
            Vec::from_iter(fields.iter().map(|field| column_name(field.as_ref())))
        });
        let find = |name: &str| {
            let exact = fields.iter().position(|field| field.as_ref() == name);
            let folded = || {
                fields.iter().position(|field| {
                    is_same_folded(field.as_ref(), name) && !is_claimed(field.as_ref())
                })
            };
            let heading = || {
                headings
                    .iter()
                    .zip(fields)
                    .position(|(heading, field)| heading == name && !is_claimed(field.as_ref()))
            };
            exact.or_else(folded).or_else(heading).or_else(|| {
                aliases
                    .iter()
                    .find(|(_, alias)| is_same_folded(alias, name))
                    .map(|(field, _)| *field)
            })
        };
        let mut uses = vec![Vec::new(); fields.len()];
        for (column, name) in columns.iter().enumerate() {
            if let Some((field, path)) = name.as_deref().and_then(|name| locate(name, find)) {
                uses[field].push(FieldUse { column, path: path.to_owned() });
            }
        }
        FieldMapping(uses)
    }

    /// How many columns are filled.
    pub fn matched(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }

    /// The field that fills a column, and the path below it.
    pub fn source_of(&self, column: usize) -> Option<(usize, &str)> {
        self.0.iter().enumerate().find_map(|(field, uses)| {
            Some((field, uses.iter().find(|u| u.column == column)?.path.as_str()))
        })
    }
}
