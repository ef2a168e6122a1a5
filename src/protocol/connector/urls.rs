//! Finds the credentials in a URL or a list of URLs. A URL may be invalid, as when a password has
//! an unescaped `/` or `@`: in doubt, more is a credential.

use std::ops::Range;

/// The byte ranges of the password, and of the values of all parameters but the `public` ones.
/// Ascending.
pub(super) fn credentials(url: &str, public: &[&str]) -> Vec<Range<usize>> {
    let query = query_start(url);
    let is_next = |at: &usize| {
        let scheme = url[*at..]
            .trim_start()
            .trim_start_matches('"')
            .split_once("://")
            .map(|(scheme, _)| scheme);
        scheme.is_some_and(|scheme| {
            ["http", "https", "redis", "rediss", "nats", "tls"].contains(&scheme)
        })
    };
    let commas =
        Vec::from_iter(url[..query].match_indices(',').map(|(at, _)| at + 1).filter(is_next));
    if !commas.is_empty() {
        let bounds = [&[0], &commas[..], &[url.len()]].concat();
        let of_item = |item: &[usize]| {
            Vec::from_iter(
                credentials(&url[item[0]..item[1]], public)
                    .into_iter()
                    .map(|range| range.start + item[0]..range.end + item[0]),
            )
        };
        return bounds.windows(2).flat_map(of_item).collect();
    }
    // A connection string of the form `host=h password=p`.
    if url[..query].split([':', '/']).next().is_some_and(|start| start.contains('=')) {
        return vec![0..url.len()];
    }
    let mut found = Vec::from_iter(password(&url[..query]));
    let mut start = query + 1;
    for pair in url.get(start..).into_iter().flat_map(|pairs| pairs.split('&')) {
        let name = pair.split_once('=').map(|(name, _)| name);
        let value = start + name.map_or(0, |name| name.len() + 1)..start + pair.len();
        if name.is_some_and(|name| public.iter().any(|known| known.eq_ignore_ascii_case(name))) {
            // A public value may be a URL itself, also a percent-encoded one.
            let text = &url[value.clone()];
            let is_url = text.contains(':') || text.contains("%3A") || text.contains("%3a");
            if text.contains(';') || is_url && (text.contains('@') || text.contains("%40")) {
                found.push(value);
            }
        } else if !value.is_empty() {
            found.push(value);
        }
        start += pair.len() + 1;
    }
    found
}

/// The position of the `?` or `;` before the parameters, or the length. In an object store's path,
/// a `?` without `name=` is a wildcard.
fn query_start(url: &str) -> usize {
    let has_wildcards = ["s3:", "azblob:", "gcs:"].iter().any(|scheme| url.starts_with(scheme));
    let is_start = |(at, mark): &(usize, &str)| {
        let rest = &url[at + 1..];
        let is_named = rest
            .trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_-.".contains(c))
            .starts_with('=');
        let before = authority(&url[..*at]);
        let has_password =
            before.split_once(':').is_some_and(|(_, after)| after.parse::<u16>().is_err());
        let is_past_host = before.contains('@') || before.contains('/') && rest.contains('=');
        let is_in_password = has_password && !is_past_host && rest.contains('@');
        !is_in_password && (is_named || *mark == "?" && !has_wildcards)
    };
    match url.match_indices(['?', ';']).find(is_start) {
        Some((at, _)) => at,
        None => url.len(),
    }
}

/// What follows the scheme.
fn authority(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest)
}

/// The password before the last `@`. A user name without a password is a token.
fn password(url: &str) -> Option<Range<usize>> {
    let start = url.len() - authority(url).len();
    let end = start + authority(url).rfind('@')?;
    let user = &url[start..end];
    match user.find([':', '/']) {
        // The `@` is in the path.
        Some(at) if user[at..].starts_with('/') => None,
        Some(at) if at + 1 < user.len() && !user[..at].contains('@') => Some(start + at + 1..end),
        _ => Some(start..end),
    }
}
