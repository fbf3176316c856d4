//! Version headroom: a mistyped or generated version number must not exhaust the range and block all later edits.
//!
//! A file that the catalog has accepted must stay valid whatever its version. This check therefore applies to edits before they are
//! proposed, and is not part of file validation.

use toml::de::DeTable;

use super::{ConfigError, LineColumn, ShardsFile};

/// Above this, the version may only increase by one. Even Unix time in nanoseconds is far below it.
pub(super) const FREE_MAX: u64 = 9_000_000_000_000_000_000;

impl ShardsFile {
    /// Checks that the version leaves headroom for later edits. The error points to the version.
    pub fn check_room(&self, file: &str) -> Result<(), ConfigError> {
        let (version, base, text) = match self {
            Self::Cluster(config) => (config.version, config.base, &config.text),
            Self::Groups(config) => (config.version, config.base, &config.text),
        };
        if version <= FREE_MAX || base == Some(version - 1) {
            return Ok(());
        }
        let bare = text.strip_prefix('\u{feff}').unwrap_or(text);
        let (document, _) = DeTable::parse_recoverable(bare);
        let start = document.get_ref().get("version").map_or(0, |value| value.span().start);
        let rule = format!(
            "version {version} leaves no room for the next edits: above {FREE_MAX} it must be one more than the accepted version, \
             which `base` must name"
        );
        Err(ConfigError::at(file, LineColumn::of(bare, start), rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_version_is_reached_by_single_steps_alone() {
        let check = |version: u64, base: &str| {
            let nodes = "[[node]]\nname = \"n1\"\naddr = \"h:1\"\n[[shard]]\nname = \"a\"\nnodes = [\"n1\"]\n";
            let text = format!("# first\nversion = {version}\n{base}\n{nodes}");
            ShardsFile::parse(&text, "f").unwrap().check_room("f").map_err(|error| error.to_string())
        };
        assert_eq!(check(1_800_000_000_000_000_000, ""), Ok(()));
        assert_eq!(check(FREE_MAX, ""), Ok(()));
        assert_eq!(check(FREE_MAX + 1, &format!("base = {FREE_MAX}")), Ok(()));
        for (version, base) in [(FREE_MAX + 1, ""), (i64::MAX as u64, ""), (i64::MAX as u64, "base = 1")] {
            let error = check(version, base).unwrap_err();
            assert!(error.starts_with(&format!("f:2:11: version {version} leaves no room")), "{error}");
        }
    }
}
