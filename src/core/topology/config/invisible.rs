//! Finds the invisible characters that text picks up when it is copied from a web page or a chat. An error about such a line would
//! otherwise describe text that looks correct.

use super::{ConfigError, LineColumn};

/// What such a character is called, and what was meant in its place.
fn describe(character: char) -> Option<(&'static str, &'static str)> {
    match character {
        '\u{a0}' | '\u{202f}' | '\u{2007}' => Some(("a no-break space", " ")),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}' => {
            Some(("an invisible character", ""))
        }
        _ if character.is_whitespace() && !character.is_ascii() => Some(("a typographic space", " ")),
        _ => None,
    }
}

/// Blames an error on an invisible character, if `parse` no longer gives that error without it. An error about a table has the place of
/// its header, so the search continues after the error's line.
pub(super) fn explain(error: ConfigError, text: &str, parse: impl Fn(&str) -> Option<ConfigError>) -> ConfigError {
    let Some(LineColumn { line: error_line, .. }) = error.place else { return error };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let is_same = |other: ConfigError| other.rule == error.rule && other.place.is_some_and(|it| it.line == error_line);
    let mut tried = Vec::new();
    for (content, line) in text.lines().zip(1..).skip(error_line - 1) {
        let is_comment = content.trim_start_matches([' ', '\t']).starts_with('#');
        for (character, column) in content.chars().zip(1..) {
            let Some((name, meant)) = describe(character) else { continue };
            if is_comment || tried.contains(&character) {
                continue;
            }
            tried.push(character);
            if !parse(&text.replace(character, meant)).is_some_and(is_same) {
                let cure = if meant.is_empty() { "remove it" } else { "replace it with a plain space, or remove it" };
                let rule = format!("this is {name} (U+{:04X}): {cure}", u32::from(character));
                return ConfigError::at(&error.file, LineColumn { line, column }, rule);
            }
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use crate::topology::ShardsFile;

    const FILE: &str = "version = 1\n[[node]]\nname = 'n'\naddr = 'n:1'\n[placement]\nshards = 1\nreplicas = 1\n";

    fn error_of(plain: &str, pasted: &str) -> String {
        ShardsFile::parse(&FILE.replace(plain, pasted), "f").unwrap_err().to_string()
    }

    #[test]
    fn an_invisible_character_is_named_wherever_it_breaks_the_file() {
        let space = "this is a no-break space (U+00A0): replace it with a plain space, or remove it";
        assert_eq!(error_of("version =", "version\u{a0}="), format!("f:1:8: {space}"));
        assert_eq!(error_of("shards = 1", "shards =\u{a0}1"), format!("f:6:9: {space}"));
        assert_eq!(error_of("shards", "\u{a0}\u{a0}shards"), format!("f:6:1: {space}"));
        assert_eq!(error_of("'n:1'", "'n:1\u{200b}'"), "f:4:12: this is an invisible character (U+200B): remove it");
        assert_eq!(error_of("shards", "\u{202a}shards"), "f:6:1: this is an invisible character (U+202A): remove it");
        let user = "[[user]]\nname = 'default\u{200b}'\nrules = 'off'\n[placement]";
        assert_eq!(error_of("[placement]", user), "f:6:16: this is an invisible character (U+200B): remove it");
    }

    #[test]
    fn it_is_not_blamed_in_a_comment() {
        assert!(ShardsFile::parse(&format!("# a\u{a0}comment\n{FILE}"), "f").is_ok());
        assert_eq!(error_of("shards = 1", "shards = 0 # a\u{a0}b"), error_of("shards = 1", "shards = 0 # a b"));
    }
}
