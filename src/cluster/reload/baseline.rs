//! Remembers what a copy of `shards.toml` contained when it was last the accepted file, so that an edit of a stale copy is refused.
//!
//! The text is saved in a hidden file beside the copy, where all processes and commands that use the copy find it, also after a restart.
//! A process that cannot write there uses a directory of its own, or else only its memory. Without a baseline, nothing is refused.
//! A baseline of another cluster refuses every edit, because a stale address may have led the copy here.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::config_file;
use crate::protocol::prose::{named, os_reason};
use crate::storage::small_file::read_small;
use crate::topology::config::REDO_AND_RAISE;
use crate::topology::{Catalog, ClusterId, ShardsConfig};

/// A line of the Helm chart's file. That file is generated whole from the release's values, so it is never a stale copy.
const GENERATED_MARK: &str = "# Helm generates this file";

/// The baseline of one copy.
#[derive(Clone, Debug)]
pub struct Baseline {
    /// Where it is saved, in order of preference.
    paths: Vec<PathBuf>,
    known: Option<(ClusterId, ShardsConfig)>,
}

impl Baseline {
    pub fn of(copy: &Path) -> Self {
        let mut name = OsString::from(".");
        name.push(copy.file_name().unwrap_or_default());
        name.push(".base");
        Self { paths: vec![copy.with_file_name(name)], known: None }
    }

    /// Adds a directory for the case that the copy's own is read-only.
    #[must_use]
    pub fn or_in(mut self, directory: &Path) -> Self {
        self.paths.push(directory.join(self.paths[0].file_name().unwrap_or_default()));
        self
    }

    /// Records that the copy has this content, which the cluster has accepted.
    pub fn record(&mut self, cluster: ClusterId, file: &ShardsConfig) {
        self.known = Some((cluster, file.clone()));
        let text = format!("{}{}", heading(cluster), file.text);
        let is_saved =
            |path: &PathBuf| read_small(path).bytes().is_ok_and(|it| it.trim_ascii() == text.trim().as_bytes());
        for path in &self.paths {
            match if is_saved(path) { Ok(()) } else { config_file::replace(path, text.trim_end()) } {
                Ok(()) => return,
                Err(error) => tracing::debug!("{} cannot be written: {}", path.display(), os_reason(&error)),
            }
        }
    }

    /// Records an older file as the baseline, if there is none. A later one may be an edit with too low a version.
    pub fn record_if_first(&mut self, catalog: &Catalog, file: &ShardsConfig) {
        if !self.is_known(catalog) {
            self.record(catalog.cluster, file);
        }
    }

    /// The saved text, of whichever cluster. It names the nodes while the copy itself cannot be parsed.
    pub fn saved(&self) -> Option<ShardsConfig> {
        self.paths
            .iter()
            .find_map(|path| ShardsConfig::parse(str::from_utf8(read_small(path).bytes().ok()?).ok()?, "").ok())
    }

    pub fn is_known(&self, catalog: &Catalog) -> bool {
        self.newest(catalog).is_some()
    }

    /// Why this edit of the copy is refused, if it would undo a change that was accepted since the copy was current.
    pub fn refusal(&self, catalog: &Catalog, edit: &ShardsConfig) -> Option<String> {
        let version = catalog.version;
        let Some(baseline) = may_be_stale(catalog, edit).then(|| self.newest(catalog))? else {
            return self.is_foreign(catalog).then(|| {
                format!(
                    "this copy was last current in another cluster than {}, so correct its addresses. To apply it to this \
                     cluster, add the line `base = {version}` below `version`",
                    catalog.cluster
                )
            });
        };
        // A current copy may differ from the accepted text, such as by a default that it spells out.
        let accepted = catalog.accepted().filter(|accepted| accepted.difference(&baseline).is_some())?;
        let changes = named(edit.undoes(&baseline, &accepted))?;
        Some(format!(
            "this copy was last current at version {}, and the edit would undo {changes}: {REDO_AND_RAISE}. To undo that on \
             purpose, add the line `base = {version}` below `version`",
            baseline.version
        ))
    }

    /// Whether its saved text is from a cluster that is neither this one nor the one that this was restored from.
    pub fn is_foreign(&self, catalog: &Catalog) -> bool {
        self.is_from_none_of(catalog.restored_from.into_iter().chain([catalog.cluster]))
    }

    /// Whether it has a saved text, and that is from none of these clusters.
    pub fn is_from_none_of(&self, clusters: impl IntoIterator<Item = ClusterId>) -> bool {
        let own = Vec::from_iter(clusters.into_iter().map(heading));
        let is_own = |text: &[u8]| own.iter().any(|heading| text.starts_with(heading.as_bytes()));
        let mut saved = self.paths.iter().filter_map(|path| read_small(path).bytes().ok().map(is_own)).peekable();
        saved.peek().is_some() && !saved.any(|is_own| is_own)
    }

    /// A baseline of another cluster, or from before a revert, says nothing about this one.
    fn newest(&self, catalog: &Catalog) -> Option<ShardsConfig> {
        let saved = self.paths.iter().filter_map(|path| {
            let found = read_small(path);
            let text = str::from_utf8(found.bytes().ok()?).ok()?.strip_prefix(&heading(catalog.cluster))?;
            ShardsConfig::parse(text, "").ok()
        });
        let known = self.known.iter().filter(|(cluster, _)| *cluster == catalog.cluster).map(|(_, file)| file.clone());
        saved.chain(known).filter(|file| file.version <= catalog.version).max_by_key(|file| file.version)
    }
}

/// Why an edit of unknown descent is not submitted without a look at its plan, if it removes users.
pub fn unreviewed_removal(catalog: &Catalog, edit: &ShardsConfig) -> Option<String> {
    let version = catalog.version;
    let users = catalog.users().filter(|_| version > 1 && may_be_stale(catalog, edit))?;
    let removed = users.iter().filter(|user| edit.users.get(&user.name).is_none());
    let removed = named(removed.map(|user| format!("user `{}`", user.name)))?;
    Some(format!(
        "it would remove {removed}, and nothing shows that this copy was ever current. If it is an old copy, \
         {REDO_AND_RAISE}. To do that on purpose, add the line `base = {version}` below `version`"
    ))
}

fn may_be_stale(catalog: &Catalog, edit: &ShardsConfig) -> bool {
    let is_generated = edit.text.lines().any(|line| line.starts_with(GENERATED_MARK));
    // The catalog itself checks `base`.
    edit.version > catalog.version && edit.base.is_none() && !is_generated
}

fn heading(cluster: ClusterId) -> String {
    format!(
        "# Pontoon keeps this record of the file as cluster {cluster} last accepted it. Editing it changes nothing there.\n"
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn file(head: &str, users: &[&str]) -> ShardsConfig {
        let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let users: String = users.iter().map(|name| format!("[[user]]\nname = '{name}'\nrules = 'off'\n")).collect();
        ShardsConfig::parse(&format!("{head}\n{nodes}{users}"), "f").unwrap()
    }

    #[test]
    fn a_stale_copy_is_refused_after_a_restart_unless_it_says_what_it_follows() {
        let home = tempfile::tempdir().unwrap();
        let start = || Baseline::of(&home.path().join("missing/shards.toml")).or_in(home.path());
        let accepted = file("version = 3", &["default", "shop"]);
        let catalog = Catalog::found(ClusterId(1), 0, &accepted, &BTreeMap::new());
        let stale = file("version = 4", &["default"]);
        assert_eq!(start().refusal(&catalog, &stale), None, "nothing is known about this copy");
        start().record_if_first(&catalog, &file("\u{feff}version = 1", &["default"]));
        start().record_if_first(&catalog, &file("version = 2", &["default", "shop"]));
        let reason = start().refusal(&catalog, &stale).unwrap();
        assert!(reason.contains("at version 1") && reason.contains("the addition of user `shop`"), "{reason}");
        for head in ["version = 4\nbase = 3", "# Helm generates this file: change the values.\nversion = 4"] {
            assert_eq!(start().refusal(&catalog, &file(head, &["default"])), None);
        }
        let other = Catalog { cluster: ClusterId(2), ..catalog.clone() };
        assert!(start().refusal(&other, &stale).unwrap().contains("in another cluster"));
        assert_eq!(start().refusal(&other, &file("version = 4\nbase = 3", &["default"])), None);
        assert_eq!(start().refusal(&Catalog { restored_from: Some(catalog.cluster), ..other }, &stale), None);
        start().record(catalog.cluster, &accepted);
        assert_eq!(start().refusal(&catalog, &stale), None, "the copy was current");
    }

    #[test]
    fn a_copy_that_only_spells_out_a_default_is_current() {
        let home = tempfile::tempdir().unwrap();
        let mut baseline = Baseline::of(&home.path().join("shards.toml"));
        let catalog = Catalog::found(ClusterId(1), 0, &file("version = 1", &[]), &BTreeMap::new());
        let with_weight = |head| ShardsConfig::parse(&format!("{}weight = 1\n", file(head, &[]).text), "f").unwrap();
        assert_eq!(catalog.conflict(&with_weight("version = 1")), None);
        baseline.record(catalog.cluster, &with_weight("version = 1"));
        assert_eq!(baseline.refusal(&catalog, &with_weight("version = 2")), None);
    }
}
