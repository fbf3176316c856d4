//! What a release understands, as one number: log entries, frames, files, commands, keys of `shards.toml`.
//!
//! A cluster has a level too, a field of its catalog that only `pontoon upgrade --finish` raises, when all processes understand
//! the next one. Until then no process sends, logs or stores what came with the next level, though it can read that. So releases work side by
//! side, and each process can go back to the release before.

use serde::{Deserialize, Serialize};

/// See the module. The first release says nothing about levels, and has zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u8);

impl Level {
    /// What the first release understands.
    pub const FIRST: Self = Self(0);
    /// All that this release understands.
    pub const NEWEST: Self = Self(2);

    /// The release that it came with.
    pub const fn came_with(self) -> &'static str {
        match self.0 {
            0 => FIRST_VERSION,
            1 => "0.2.0",
            _ => "0.3.0",
        }
    }

    /// Whether it is that of the first release, which is never written down.
    pub const fn is_first(&self) -> bool {
        self.0 == 0
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(&self.0, f)
    }
}

const FIRST_VERSION: &str = "0.1.0";

/// What a process runs, as it tells others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// What it understands.
    #[serde(default)]
    pub level: Level,
    /// Its version, for people.
    #[serde(default = "first_version", rename = "release")]
    pub version: String,
}

impl Release {
    /// This process's.
    pub fn own() -> Self {
        Self { level: Level::NEWEST, version: env!("CARGO_PKG_VERSION").to_owned() }
    }

    /// Whether it may take part in a cluster of this level.
    ///
    /// # Errors
    /// It is too old, and which one is not, for people.
    pub fn check(&self, cluster: Level) -> Result<(), String> {
        if self.level >= cluster {
            return Ok(());
        }
        let Self { level, version } = self;
        let needed = cluster.came_with();
        Err(format!(
            "the cluster is at level {cluster}, and release {version} understands {level}: run {needed} or newer"
        ))
    }
}

impl Default for Release {
    /// Of who says nothing: the first release did not.
    fn default() -> Self {
        Self { level: Level::FIRST, version: first_version() }
    }
}

fn first_version() -> String {
    FIRST_VERSION.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_says_nothing_runs_the_first_release() {
        assert_eq!(serde_json::from_str::<Release>("{}").unwrap(), Release::default());
        assert!(Release::default().check(Level::FIRST).is_ok() && Release::own().check(Level::NEWEST).is_ok());
        let reason = Release::default().check(Level(1)).unwrap_err();
        assert_eq!(reason, "the cluster is at level 1, and release 0.1.0 understands 0: run 0.2.0 or newer");
        assert!(Release::own().level > Level::FIRST && Release::own().version != Release::default().version);
    }
}
