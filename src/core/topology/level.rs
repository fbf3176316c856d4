//! Feature levels: one number that identifies the log entries, frames, files, commands and `shards.toml` keys that a release supports.
//!
//! A release *serves* at its own feature level and at the previous release's, and *replays* entries and files of every level. The
//! cluster's feature level is stored in the catalog. Only `pontoon upgrade --finish` raises it to [`Level::NEWEST`], once all processes
//! support that. Until then, processes can read the newer formats but do not send, log or store them. This allows rolling upgrades, and
//! lets each process roll back to the previous release.
//!
//! - A shard's feature level is the highest among its log entries. Shards are bootstrapped at the first one, because their replicas may
//!   know different catalog revisions.
//! - A proxy offers a command once all its nodes have the revision that raised the feature level. Below the command's
//!   feature level, apply returns "unknown command".
//! - The catalog refuses a file with a newer key.
//! - A node stores a higher feature level in its data directory first. Only then does it use that feature level, and
//!   disconnect older processes.
//!
//! Data below [`Level::OLDEST`] is raised without an operator:
//! - A node logs at `OLDEST` at least. It needs no consent for that, because it [admits](Release::check) only peers that understand it.
//! - A shard serves reads once its leader's first entry has raised it.
//! - The catalog's leader raises the catalog (`node/shell/control/upgrade.rs`). Until then, only processes of this release take part,
//!   because the previous one would serve at the catalog's level.

use serde::{Deserialize, Serialize};

/// A feature level. The first release does not report one and counts as zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u8);

impl Level {
    pub const FIRST: Self = Self(0);
    /// The lowest feature level at which this release serves: that of the previous release.
    pub const OLDEST: Self = Self(8);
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

    /// The feature level at which a cluster serves whose catalog has this one.
    #[must_use]
    pub const fn served(self) -> Self {
        if self.0 < Self::OLDEST.0 { Self::OLDEST } else { self }
    }

    /// The feature level that a process must support to take part in a cluster whose catalog has this one.
    #[must_use]
    pub const fn demanded(self) -> Self {
        if self.0 < Self::OLDEST.0 { Self::NEWEST } else { self }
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

    /// Checks that the release may take part in a cluster whose catalog has this feature level. If that is not known, pass
    /// [`Level::OLDEST`]. The error names the cure.
    pub fn check(&self, cluster: Level) -> Result<(), String> {
        let Self { level, version } = self;
        if *level >= cluster.demanded() {
            return Ok(());
        }
        let own = Level::NEWEST.came_with();
        Err(if cluster > Level::OLDEST {
            format!("the cluster is at level {cluster}, and release {version} understands {level}: run {own} or newer")
        } else if *level < Level::OLDEST {
            format!("release {version} cannot run beside {own}: {}", upgrade_paths())
        } else {
            format!("release {version} cannot run beside {own} in a cluster at level {cluster}: {}", upgrade_paths())
        })
    }

    /// Whether an error is that of [`check`](Self::check) for a cluster from which there is no rolling upgrade.
    pub fn is_too_old(reason: &str) -> bool {
        reason.contains(&upgrade_paths())
    }
}

fn upgrade_paths() -> String {
    let [previous, own] = [Level::OLDEST, Level::NEWEST].map(Level::came_with);
    format!(
        "either upgrade the cluster to {previous} first and run `pontoon upgrade --finish` with that release, or stop all nodes \
         and then start them with {own}"
    )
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
    fn a_peer_that_names_no_release_runs_the_first() {
        assert_eq!(serde_json::from_str::<Release>("{}").unwrap(), Release::default());
    }

    #[test]
    fn the_previous_release_is_admitted_only_at_its_own_level_and_no_older_one_ever() {
        for (peer, cluster) in (0..=Level::NEWEST.0).flat_map(|peer| (0..=Level::NEWEST.0).map(move |it| (peer, it))) {
            let [peer, cluster] = [peer, cluster].map(Level);
            let verdict = Release { level: peer, version: peer.came_with().to_owned() }.check(cluster);
            let is_admitted = peer == Level::NEWEST || peer == Level::OLDEST && cluster == Level::OLDEST;
            assert_eq!(verdict.is_ok(), is_admitted, "{peer} in a cluster at {cluster}");
            if let Some(reason) = verdict.err().filter(|_| cluster <= Level::OLDEST) {
                assert!(
                    reason.contains("upgrade the cluster to 0.9.0") && reason.contains("stop all nodes"),
                    "{reason}"
                );
            }
        }
    }
}
