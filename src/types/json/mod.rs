//! JSONB values: a binary form in which a field is found without reading its neighbours.
//!
//! A value is one byte for its kind and what belongs to it: the digits of a number as Postgres
//! prints them, the bytes of a string, or, for arrays and objects, the count of entries (`u32`,
//! little endian), where each of them ends, and the entries, which are values again. An object has
//! its keys first, in Postgres' order: shorter ones before longer ones, then by their bytes. Equal
//! texts but for blanks, order and doubled keys have equal bytes. [`scan`] reads the text,
//! [`build`] makes the bytes, [`mod@print`] gives the text back, [`order`] compares.

pub mod build;
pub mod order;
pub mod print;
pub mod scan;

pub use build::{ArrayBuilder, ObjectBuilder, parse};

/// The type of a value. The discriminant is its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum JsonKind {
    Null = 0,
    String = 1,
    Number = 2,
    False = 3,
    True = 4,
    Array = 5,
    Object = 6,
}

impl JsonKind {
    /// As `jsonb_typeof` calls it.
    pub fn name(self) -> &'static str {
        match self {
            JsonKind::Null => "null",
            JsonKind::String => "string",
            JsonKind::Number => "number",
            JsonKind::False | JsonKind::True => "boolean",
            JsonKind::Array => "array",
            JsonKind::Object => "object",
        }
    }
}

/// A value in its binary form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Json<'a>(pub &'a [u8]);

/// The bytes of `null`.
pub const NULL: Json<'static> = Json(&[JsonKind::Null as u8]);

impl<'a> Json<'a> {
    /// Malformed bytes read as null.
    pub fn kind(self) -> JsonKind {
        match self.0.first() {
            Some(1) => JsonKind::String,
            Some(2) => JsonKind::Number,
            Some(3) => JsonKind::False,
            Some(4) => JsonKind::True,
            Some(5) => JsonKind::Array,
            Some(6) => JsonKind::Object,
            _ => JsonKind::Null,
        }
    }

    /// The characters of a string, the digits of a number; empty for all else.
    pub fn text(self) -> &'a str {
        match self.kind() {
            JsonKind::String | JsonKind::Number => {
                std::str::from_utf8(&self.0[1..]).unwrap_or_default()
            }
            _ => "",
        }
    }

    /// Elements of an array or fields of an object.
    pub fn len(self) -> usize {
        match self.kind() {
            JsonKind::Array | JsonKind::Object => self.word(0),
            _ => 0,
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    fn word(self, index: usize) -> usize {
        let at = 1 + index * 4;
        self.0
            .get(at..at + 4)
            .and_then(|b| b.try_into().ok())
            .map_or(0, |b| u32::from_le_bytes(b) as usize)
    }

    /// The bytes of entry `index` of `entries`: keys and values of an object are entries of their
    /// own.
    fn entry(self, index: usize, entries: usize) -> &'a [u8] {
        let start = 1 + (entries + 1) * 4;
        let from = if index == 0 { 0 } else { self.word(index) };
        self.0.get(start + from..start + self.word(index + 1)).unwrap_or_default()
    }

    /// An element of an array; negative numbers count from the end.
    pub fn element(self, index: i64) -> Option<Json<'a>> {
        if self.kind() != JsonKind::Array {
            return None;
        }
        let count = self.len();
        let index = if index < 0 { index + count as i64 } else { index };
        usize::try_from(index).ok().filter(|i| *i < count).map(|i| Json(self.entry(i, count)))
    }

    /// A key of an object.
    pub fn key(self, index: usize) -> &'a str {
        std::str::from_utf8(self.entry(index, self.len() * 2)).unwrap_or_default()
    }

    /// The value beside [`Json::key`].
    pub fn value(self, index: usize) -> Json<'a> {
        let count = self.len();
        Json(self.entry(count + index, count * 2))
    }

    /// The value of a key of an object.
    pub fn get(self, key: &str) -> Option<Json<'a>> {
        if self.kind() != JsonKind::Object {
            return None;
        }
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low + (high - low) / 2;
            match order::keys(self.key(middle), key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Some(self.value(middle)),
            }
        }
        None
    }

    /// The elements of an array.
    pub fn elements(self) -> impl ExactSizeIterator<Item = Json<'a>> {
        let count = if self.kind() == JsonKind::Array { self.len() } else { 0 };
        (0..count).map(move |i| Json(self.entry(i, count)))
    }

    /// Keys and values of an object, in the order of the keys.
    pub fn fields(self) -> impl ExactSizeIterator<Item = (&'a str, Json<'a>)> {
        let count = if self.kind() == JsonKind::Object { self.len() } else { 0 };
        (0..count).map(move |i| (self.key(i), self.value(i)))
    }

    /// What a path of keys and positions leads to, as `#>` follows it.
    pub fn at_path<'p>(self, path: impl IntoIterator<Item = &'p str>) -> Option<Json<'a>> {
        path.into_iter().try_fold(self, |json, step| match json.kind() {
            JsonKind::Object => json.get(step),
            JsonKind::Array => json.element(step.trim().parse().ok()?),
            _ => None,
        })
    }

    /// Containment, as in `@>`. It takes quadratic time, and gives up unless it `may_go_on`.
    pub fn contains(self, other: Json<'_>, may_go_on: fn() -> bool) -> bool {
        self.holds(other, may_go_on)
            || (self.kind() == JsonKind::Array
                && !matches!(other.kind(), JsonKind::Array | JsonKind::Object)
                && self.elements().any(|e| e.holds(other, may_go_on)))
    }

    fn holds(self, other: Json<'_>, may_go_on: fn() -> bool) -> bool {
        match (self.kind(), other.kind()) {
            (JsonKind::Object, JsonKind::Object) => other
                .fields()
                .all(|(key, value)| self.get(key).is_some_and(|own| own.holds(value, may_go_on))),
            (JsonKind::Array, JsonKind::Array) => other.elements().all(|wanted| {
                may_go_on() && self.elements().any(|own| own.holds(wanted, may_go_on))
            }),
            (JsonKind::Number, JsonKind::Number) => {
                order::numbers(self.text(), other.text()).is_eq()
            }
            _ => self == other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Vec<u8> {
        parse(text).unwrap_or_else(|e| panic!("{text}: {e}"))
    }

    #[test]
    fn texts_come_back_as_postgres_prints_them() {
        for (text, expected) in [
            (
                "{\"b\": 1, \"a\": 2.50, \"aa\": [1e3, 0.0, -0, -0.0, true, null]}",
                "{\"a\": 2.50, \"b\": 1, \"aa\": [1000, 0.0, 0, 0.0, true, null]}",
            ),
            ("{\"a\":1,\"a\":{\"x\":[]}}", "{\"a\": {\"x\": []}}"),
            ("[]", "[]"),
            ("{}", "{}"),
            (" \"a\\u00e9\\n\\u0001\\\"\" ", "\"aé\\n\\u0001\\\"\""),
            ("1.10E1", "11.0"),
            ("12.5e-3", "0.0125"),
            ("-1.5e+2", "-150"),
            ("123456789012345678901234567890.5", "123456789012345678901234567890.5"),
        ] {
            let json = bytes(text);
            assert_eq!(print::text(Json(&json)), expected, "{text}");
            assert_eq!(bytes(expected), json, "{text}");
        }
        assert_eq!(print::text(Json(&bytes("1e100"))).len(), 101);
        for wrong in [
            "",
            "{",
            "[1,]",
            "nan",
            "01",
            "+1",
            "{\"a\"}",
            "'a'",
            "1 2",
            "\"\\ud83d\"",
            "1e200000",
            "\"\\u0000\"",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn fields_are_found() {
        let json = bytes("{\"a\": {\"b\": [1, 2, {\"c\": \"x\"}]}, \"long key\": null, \"z\": 3}");
        let json = Json(&json);
        assert_eq!(json.get("z").unwrap().text(), "3");
        assert_eq!(json.get("long key").unwrap().kind(), JsonKind::Null);
        assert!(json.get("b").is_none());
        assert_eq!(json.at_path(["a", "b", "2", "c"]).unwrap().text(), "x");
        assert_eq!(json.at_path(["a", "b", "-1", "c"]).unwrap().text(), "x");
        assert!(json.at_path(["a", "b", "x"]).is_none());
        let keys: Vec<&str> = json.fields().map(|(key, _)| key).collect();
        assert_eq!(keys, ["a", "z", "long key"]);
    }

    #[test]
    fn containment_is_that_of_postgres() {
        for (outer, inner, expected) in [
            ("{\"a\": 1, \"b\": 2}", "{\"b\": 2.0}", true),
            ("{\"a\": 1}", "{}", true),
            ("[1, 2, [3, 4]]", "[[3]]", true),
            ("[1, 2, 3]", "3", true),
            ("3", "[3]", false),
            ("[1, 2]", "[1, 1]", true),
            ("{\"a\": {\"b\": 1}}", "{\"b\": 1}", false),
            ("[{\"a\": 1}]", "{\"a\": 1}", false),
            ("null", "null", true),
        ] {
            assert_eq!(
                Json(&bytes(outer)).contains(Json(&bytes(inner)), || true),
                expected,
                "{outer} @> {inner}"
            );
        }
    }

    #[test]
    fn order_keys_sort_as_postgres_does() {
        let sorted = [
            "[]",
            "null",
            "\"\"",
            "\"a\"",
            "\"ab\"",
            "-1e20",
            "-2",
            "-1.5",
            "0",
            "0.001",
            "1",
            "1.5",
            "10",
            "9999",
            "false",
            "true",
            "[null]",
            "[1]",
            "[[]]",
            "[0, 1]",
            "[1, 0]",
            "{}",
            "{\"a\": 1}",
            "{\"a\": 2}",
            "{\"b\": 0}",
            "{\"a\": 1, \"b\": 0}",
        ];
        let keys: Vec<Vec<u8>> = sorted.iter().map(|t| order::sort_key(Json(&bytes(t)))).collect();
        for i in 1..keys.len() {
            assert!(keys[i - 1] < keys[i], "{} < {}", sorted[i - 1], sorted[i]);
        }
        assert_eq!(
            order::sort_key(Json(&bytes("[1.0, 20]"))),
            order::sort_key(Json(&bytes("[1, 2e1]")))
        );
    }

    #[test]
    fn malformed_bytes_never_panic() {
        let mut state = 1u64;
        for round in 0..20_000 {
            let mut json = bytes("{\"a\": {\"b\": [1, 2, {\"c\": \"x\"}]}, \"k\": [null, 3]}");
            for _ in 0..=round % 4 {
                state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                let at = (state >> 33) as usize % json.len();
                json[at] = (state >> 20) as u8;
            }
            // A count may be huge: only what is small is walked.
            let json = Json(&json);
            let _ = (json.get("a"), json.element(1), json.at_path(["a", "b", "2"]));
        }
    }
}
