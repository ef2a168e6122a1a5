//! `\h`: the syntax of statements, from the manual's reference.

const PAGES: &[&str] = &[
    include_str!("../../docs/reference/access.md"),
    include_str!("../../docs/reference/administration.md"),
    include_str!("../../docs/reference/cdc.md"),
    include_str!("../../docs/reference/connectors.md"),
    include_str!("../../docs/reference/cursors.md"),
    include_str!("../../docs/reference/objects.md"),
    include_str!("../../docs/reference/queries.md"),
    include_str!("../../docs/reference/tables.md"),
    include_str!("../../docs/reference/transactions.md"),
    include_str!("../../docs/reference/views.md"),
];

/// Each statement's title, synopsis and first paragraph.
fn entries() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    PAGES.iter().flat_map(|page| page.split("\n## ")).filter_map(|section| {
        let (synopsis, rest) = section.split_once("```synopsis\n")?.1.split_once("```\n")?;
        Some((section.lines().next()?, synopsis, rest.trim_start().split("\n\n").next()?))
    })
}

/// Markdown without its code marks and link targets.
fn plain(markdown: &str) -> String {
    let mut text = markdown.replace('`', "");
    while let Some((open, close, end)) = text
        .find("](")
        .and_then(|at| Some((text[..at].rfind('[')?, at, at + text[at..].find(')')?)))
    {
        text.replace_range(close..=end, "");
        text.remove(open);
    }
    text
}

/// The statements that start with some words, or all titles if there are none.
pub(super) fn help(words: &str) -> Result<String, String> {
    let wanted = Vec::from_iter(words.split_whitespace()).join(" ").to_uppercase();
    if wanted.is_empty() {
        let titles = std::collections::BTreeSet::from_iter(
            entries().map(|(title, ..)| format!("  {title}\n")),
        );
        return Ok(format!(
            "Type \\? for the shell's commands, or \\h and one of these statements:\n{}",
            String::from_iter(titles)
        ));
    }
    let is_wanted = |title: &str, synopsis: &str| {
        // One entry may cover several, as DROP does.
        let covers = wanted.strip_prefix(title).is_some_and(|rest| rest.starts_with(' '));
        covers
            || title.to_uppercase().starts_with(&wanted)
            || synopsis.lines().any(|line| line.starts_with(&wanted))
    };
    let found = entries().filter(|(title, synopsis, _)| is_wanted(title, synopsis));
    let text = String::from_iter(
        found.map(|(_, synopsis, summary)| format!("{synopsis}\n{}\n\n", plain(summary))),
    );
    if text.is_empty() {
        Err(format!("No help for \"{words}\". \\h alone lists the statements."))
    } else {
        Ok(text)
    }
}
