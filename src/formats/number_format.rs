//! The number formats of a workbook that pad with zeros, as for postal codes: `00000`,
//! `"A-"0000` or `[<=99999]00000;00000\-0000`. The cell's number lacks those zeros.

/// One of the parts between semicolons.
#[derive(Default)]
struct FormatSection {
    /// An operator and a number.
    condition: Option<(String, f64)>,
    /// `None` is a digit.
    places: Vec<Option<char>>,
    /// It has more than digits and literal text.
    is_other: bool,
}

impl FormatSection {
    fn pads(&self) -> bool {
        !self.is_other && self.places.iter().filter(|place| place.is_none()).count() > 1
    }

    fn applies_to(&self, value: f64) -> bool {
        self.condition.as_ref().is_none_or(|(operator, bound)| {
            let sign = if value < *bound {
                '<'
            } else if value > *bound {
                '>'
            } else {
                '='
            };
            operator.contains(sign)
        })
    }

    /// A condition; otherwise a color or a locale, which changes no digit.
    fn take_brackets(&mut self, text: &str) {
        let bound = text.trim_start_matches(['<', '=', '>']);
        if let Some(number) = bound.parse().ok().filter(|_| bound.len() < text.len()) {
            self.condition = Some((text[..text.len() - bound.len()].to_owned(), number));
        }
    }
}

/// A format with a section that pads.
pub(crate) struct PaddedFormat(Vec<FormatSection>);

impl PaddedFormat {
    pub fn parse(code: &str) -> Option<Self> {
        let (mut sections, mut section) = (Vec::new(), FormatSection::default());
        let mut rest = code.chars();
        while let Some(next) = rest.next() {
            match next {
                ';' => sections.push(std::mem::take(&mut section)),
                '0' => section.places.push(None),
                '[' => section
                    .take_brackets(&String::from_iter(rest.by_ref().take_while(|c| *c != ']'))),
                '"' => section.places.extend(rest.by_ref().take_while(|c| *c != '"').map(Some)),
                '\\' => section.places.extend(rest.next().map(Some)),
                // Space as wide as the next character, or filled with it.
                '_' | '*' => _ = rest.next(),
                '-' | '+' | ' ' | '(' | ')' => section.places.push(Some(next)),
                _ => section.is_other = true,
            }
        }
        sections.push(section);
        sections.iter().any(FormatSection::pads).then_some(PaddedFormat(sections))
    }

    /// A whole number as the format shows it. Excess digits go before the first.
    pub fn show(&self, digits: &str) -> Option<String> {
        let value = digits.parse().ok().filter(|_| digits.bytes().all(|b| b.is_ascii_digit()))?;
        let section = self.0.iter().find(|of| of.applies_to(value)).filter(|of| of.pads())?;
        let width = section.places.iter().filter(|place| place.is_none()).count();
        let digits = format!("{digits:0>width$}");
        let (mut shown, mut start, mut end) = (String::new(), 0, digits.len() - width);
        for place in &section.places {
            if let Some(literal) = place {
                shown.push(*literal);
            } else {
                end += 1;
                shown.push_str(&digits[start..end]);
                start = end;
            }
        }
        Some(shown)
    }
}
