//! Finds the invisible characters that text picks up when it is copied from a web page or a chat. An error about such a line would
//! otherwise describe text that looks correct.

use super::{ConfigError, LineColumn};

/// What such a character is called, and what was meant in its place.
fn describe(character: char) -> Option<(&'static str, &'static str)> {
    match character {
        '\u{a0}' | '\u{202f}' | '\u{2007}' => Some(("a no-break space", " ")),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => Some(("an invisible character", "")),
        _ if character.is_whitespace() && !character.is_ascii() => Some(("a typographic space", " ")),
        _ => None,
    }
}

/// Blames an error on an invisible character in its line, if `parse` no longer gives that error without them.
pub(super) fn explain(error: ConfigError, text: &str, parse: impl Fn(&str) -> Option<ConfigError>) -> ConfigError {
    let Some(LineColumn { line, .. }) = error.place else { return error };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut characters = text.lines().nth(line - 1).unwrap_or_default().chars().zip(1..);
    let Some((character, column, (name, meant))) = characters.find_map(|(it, at)| Some((it, at, describe(it)?))) else {
        return error;
    };
    let plain = text.replace(character, meant);
    if parse(&plain).is_some_and(|other| other.rule == error.rule && other.place.is_some_and(|it| it.line == line)) {
        return error;
    }
    let cure = if meant.is_empty() { "remove it" } else { "replace it with a plain space, or remove it" };
    let rule = format!("this is {name} (U+{:04X}): {cure}", u32::from(character));
    ConfigError::at(&error.file, LineColumn { line, column }, rule)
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
    }

    #[test]
    fn it_is_not_blamed_in_a_comment() {
        assert!(ShardsFile::parse(&format!("# a\u{a0}comment\n{FILE}"), "f").is_ok());
        assert_eq!(error_of("shards = 1", "shards = 0 # a\u{a0}b"), error_of("shards = 1", "shards = 0 # a b"));
    }
}
