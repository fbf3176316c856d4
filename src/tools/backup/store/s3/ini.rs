//! Parses AWS's `config` and `credentials` files: INI, with one level of indented settings under a name that has no value.

use std::collections::BTreeMap;

/// Names are in lower case. A nested one is joined to its parent's with a dot, as in `s3.addressing_style`.
pub type Section = BTreeMap<String, String>;

/// Returns the sections by heading. A line that is not understood is skipped, and the last of two equal settings counts.
pub fn parse(text: &str) -> BTreeMap<String, Section> {
    let mut sections: BTreeMap<String, Section> = BTreeMap::new();
    let mut heading = String::new();
    // The name and indentation of the setting whose nested settings follow.
    let mut parent: Option<(String, usize)> = None;
    for line in text.split(['\n', '\r']) {
        let indent = line.len() - line.trim_start().len();
        let line = without_comment(line).trim();
        if let Some(rest) = line.strip_prefix('[') {
            let words = rest.split(']').next().unwrap_or(rest).split_whitespace();
            (heading, parent) = (words.collect::<Vec<_>>().join(" ").replace(['"', '\''], ""), None);
            sections.entry(heading.clone()).or_default();
        } else if let Some((name, value)) = line.split_once(['=', ':']) {
            let (name, value) = (name.trim().to_ascii_lowercase(), unquoted(value.trim()));
            parent = parent.filter(|(_, outer)| indent > *outer);
            let name = match &parent {
                Some((outer, _)) => format!("{outer}.{name}"),
                None => name,
            };
            if !value.is_empty() {
                sections.entry(heading.clone()).or_default().insert(name, value.to_owned());
            } else if parent.is_none() {
                parent = Some((name, indent));
            }
        }
    }
    sections
}

/// A comment starts a line or follows white space. Elsewhere `#` and `;` may be part of a secret key.
fn without_comment(line: &str) -> &str {
    let is_comment = |at: &usize| {
        let before = &line[..*at];
        let starts_value = before.trim_end().ends_with('=') && !line[at + 1..].starts_with(char::is_whitespace);
        before.is_empty() || (before.ends_with(char::is_whitespace) && !starts_value)
    };
    &line[..line.match_indices(['#', ';']).map(|(at, _)| at).find(is_comment).unwrap_or(line.len())]
}

fn unquoted(value: &str) -> &str {
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote).filter(|it| !it.contains(quote));
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_people_save_them() {
        let text = "\u{feff}[ profile  \"a\" ] # ours\r\n  Region = old\r\n  s3 = # tuned\r\n    addressing_style=virtual ; why\r\n\
                    \r\n# region = no\r\n\t\t\tendpoint_url = http://h:1\r\n  output: 'json'\r\n[b]\r\nkey = #a;b#c=\r\n\
                    [profile a]\r\nregion = new # Zürich";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let sections = parse(&crate::storage::text_file::decode_text(bytes).unwrap());
            let all = sections.iter().flat_map(|(heading, section)| {
                section.iter().map(move |(name, value)| format!("{heading}: {name} {value}"))
            });
            let expected = [
                "b: key #a;b#c=",
                "profile a: output json",
                "profile a: region new",
                "profile a: s3.addressing_style virtual",
                "profile a: s3.endpoint_url http://h:1",
            ];
            assert_eq!(all.collect::<Vec<_>>(), expected);
        }
    }
}
