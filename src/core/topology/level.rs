//! Feature levels: one number that identifies the log entries, frames, files, commands and `shards.toml` keys that a release supports.
//!
//! The cluster's feature level is stored in the catalog. Only `pontoon upgrade --finish` raises it, once all processes support the next
//! one. Until then, processes can read the newer formats but do not send, log or store them. This allows rolling upgrades, and lets each
//! process roll back to the previous release.
//!
//! - A shard's feature level is the highest among its log entries. The first release stops a replica at an entry of any
//!   other feature level, so an overlooked process falls behind but never diverges.
//! - Shards are bootstrapped at the first feature level, because their replicas may know different catalog revisions.
//! - A proxy offers a command once all its nodes have the revision that raised the feature level. Below the command's
//!   feature level, apply returns "unknown command", as an older follower does.
//! - The catalog refuses a file with a newer key, as its older members must. So does `pontoon init` if any node is
//!   older.
//! - A node stores a higher feature level in its data directory first. Only then does it use that feature level, and
//!   disconnect older processes.
//! - Catalogs are not sent to older processes, because the first release would drop unknown fields and forward the rest
//!   under the same revision.

use serde::{Deserialize, Serialize};

/// A feature level. The first release does not report one and counts as zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u8);

impl Level {
    pub const FIRST: Self = Self(0);
    /// The highest feature level that this release supports.
    pub const NEWEST: Self = Self(9);

    /// The release that introduced this feature level.
    pub const fn came_with(self) -> &'static str {
        match self.0 {
            0 => FIRST_VERSION,
            1 => "0.2.0",
            2 => "0.3.0",
            3 => "0.4.0",
            4 => "0.5.0",
            5 => "0.6.0",
            6 => "0.7.0",
            7 => "0.8.0",
            8 => "0.9.0",
            _ => "0.10.0",
        }
    }

    /// Whether it is the first release's feature level, which is never serialized.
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

/// The release that a process reports to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The highest feature level that it supports.
    #[serde(default)]
    pub level: Level,
    /// The version string, for display.
    #[serde(default = "first_version", rename = "release")]
    pub version: String,
}

impl Release {
    pub fn own() -> Self {
        Self { level: Level::NEWEST, version: env!("CARGO_PKG_VERSION").to_owned() }
    }

    /// Checks that the release may join a cluster at this feature level. The error names the minimum release.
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
    /// Assumed for a peer that reports no release, as the first release did not.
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
