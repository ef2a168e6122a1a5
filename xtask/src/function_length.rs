//! Keeps the number of long Rust functions from growing.
//!
//! Functions are found by their layout, which rustfmt guarantees: the closing brace stands alone,
//! at the indentation of the signature.

/// The longest function, from its signature to its closing brace.
const MAX_LINES: usize = 70;
/// How many functions are longer. This figure may only fall.
const LONG_FUNCTIONS: usize = 154;

/// A function of more than [`MAX_LINES`] lines.
pub(crate) struct LongFunction {
    lines: usize,
    /// The file, line and name.
    place: String,
}

/// The long functions of one file.
pub(crate) fn find(file: &str, source: &str) -> Vec<LongFunction> {
    let lines: Vec<&str> = source.lines().collect();
    let long = |(start, line): (usize, &&str)| {
        let name = function_name(line)?;
        let count = length(&lines[start..]).filter(|count| *count > MAX_LINES)?;
        Some(LongFunction { lines: count, place: format!("{file}:{}: {name}", start + 1) })
    };
    lines.iter().enumerate().filter_map(long).collect()
}

/// What to do if the workspace does not have the recorded number of long functions.
pub(crate) fn violation(found: Vec<LongFunction>) -> Option<String> {
    compare(found, LONG_FUNCTIONS)
}

fn compare(mut found: Vec<LongFunction>, recorded: usize) -> Option<String> {
    let count = found.len();
    let summary = format!("{count} functions have more than {MAX_LINES} lines");
    if count < recorded {
        return Some(format!("{summary}; lower LONG_FUNCTIONS in {} to that", file!()));
    }
    found.sort_by_key(|function| function.lines);
    let list = found.iter().map(|function| format!("\n{:>6}  {}", function.lines, function.place));
    let list: String = list.collect();
    (count > recorded).then(|| format!("{summary}, not {recorded}; split what you changed:{list}"))
}

fn function_name(line: &str) -> Option<&str> {
    let (qualifiers, rest) = line.split_once("fn ")?;
    let is_qualifier = |word: &str| {
        word.starts_with("pub")
            || word.ends_with(')')
            || matches!(word, "const" | "async" | "unsafe" | "extern" | "\"C\"")
    };
    let name = rest.split(['(', '<']).next()?;
    qualifiers.split_whitespace().all(is_qualifier).then_some(name)
}

/// The lines of the function that starts at the first one. `None` if it has no body of its own
/// lines.
fn length(lines: &[&str]) -> Option<usize> {
    let signature_end = lines.iter().find(|line| line.ends_with(['{', ';', '}']))?;
    if !signature_end.ends_with('{') {
        return None;
    }
    let indentation = lines[0].strip_suffix(lines[0].trim_start())?;
    let last = lines.iter().position(|line| line.strip_prefix(indentation) == Some("}"))?;
    Some(last + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn method(signature: &str, body_lines: usize) -> String {
        format!("    {signature} {{\n{}    }}\n", "        if a {}\n".repeat(body_lines))
    }

    #[test]
    fn a_function_is_measured_from_its_signature_to_its_brace() {
        let source = [
            "    fn declared(&self);\n    fn empty() {}\n    // A fn in a comment {\n".to_owned(),
            method("fn fits()", MAX_LINES - 2),
            method("pub(in crate::a) async fn long<T>(\n        a: T,\n    )", MAX_LINES - 3),
        ];
        let found = find("a.rs", &source.concat());
        let found = Vec::from_iter(found.iter().map(|found| (found.lines, found.place.as_str())));
        assert_eq!(found, [(MAX_LINES + 1, "a.rs:74: long")]);
    }

    #[test]
    fn the_count_must_equal_the_recorded_one() {
        let one = || find("a.rs", &method("fn long()", MAX_LINES));
        assert_eq!(compare(one(), 1), None);
        assert!(compare(one(), 0).unwrap().contains("a.rs:1: long"));
        assert!(compare(one(), 2).unwrap().contains("lower LONG_FUNCTIONS"));
    }
}
