//! Hot reload of a process's copy of `shards.toml`. A valid file with a higher version is proposed to the catalog. Anything else is logged
//! in one line with the reason, and changes nothing.
//!
//! A file is only a proposal: no process acts on it before the catalog has accepted it. The file at startup is treated as an edit, since it
//! may have been edited while the process was down.
//!
//! A [draft](WatchEvent::Draft) that removes or weakens something of the accepted file is proposed only once it has rested.
//!
//! A proposal that cannot be applied yet, because a node does not respond or the feature level is too low, is retried until it can.
//!
//! An edit of a stale copy that would undo an accepted change is [refused](Baseline). It stays pending, because the same file may be
//! accepted from a copy that was current.
//!
//! Invariants: at most one proposal is in flight; a newer edit replaces an undecided one; each problem is logged once.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use crate::cluster::client::census::{Confirmation, UNCONFIRMED};
use crate::cluster::client::operator::{Operator, OperatorError, Target};
use crate::cluster::reload::baseline::Baseline;
use crate::cluster::reload::config_file::is_fresh;
use crate::cluster::reload::watcher::{ConfigWatcher, WatchEvent, log_wait};
use crate::net::lock;
use crate::net::tls::Keyring;
use crate::topology::config::REDO_AND_RAISE;
use crate::topology::{Catalog, CatalogOutcome, ConfigError, NodeConfig, ShardsConfig, ShardsFile};

/// The delay before an undecided proposal is retried.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often a proxy checks that its file names a node of the cluster.
const REACH_INTERVAL: Duration = Duration::from_secs(2);
/// A proxy that has not found the cluster at this check logs a warning.
const REACH_CHECKS_MAX: u64 = 5;

/// The advice for a process that reaches none of its file's nodes.
pub const REPLACED_NODES: &str = "If the cluster has replaced all nodes that the file names, use a current copy of it";

/// The log target of the warnings about an edit that has no effect.
const VERDICT: &str = "pontoon::cluster::reload::verdict";

/// How a file relates to the catalog that this process knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileStanding {
    /// The catalog must decide.
    Propose,
    /// The outcome is already known.
    Decided(CatalogOutcome),
}

/// Why a process's file differs from the accepted one, shared with the code that reports it.
#[derive(Clone, Debug, Default)]
pub struct FileTrouble(Arc<Mutex<Troubles>>);

/// Why a process's file is not in effect, with the text for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileProblem {
    /// The edit is retried, and may still be accepted.
    Waiting(String),
    /// An operator has to change the file.
    Refused(String),
    /// The file's version is not above the accepted one, so the edit has to be repeated on the accepted file.
    Behind(String),
}

#[derive(Debug, Default)]
struct Troubles {
    /// The problem of an edit, with the file version that it applies to.
    of_edit: Option<(u64, FileProblem)>,
    /// Why the process could not start again with its file.
    outdated: Option<String>,
    checksum: Option<u32>,
}

/// Identifies a file's text, so that a command can tell whether any process has the same.
pub fn checksum(file: &ShardsConfig) -> u32 {
    crc32fast::hash(file.text.as_bytes())
}

impl FileTrouble {
    /// The [`checksum`] of the last valid contents.
    pub fn checksum(&self) -> Option<u32> {
        lock(&self.0).checksum
    }

    fn set_contents(&self, file: &ShardsConfig) {
        lock(&self.0).checksum = Some(checksum(file));
    }

    /// The problem, given the accepted version. A problem with a file that is older than that version no longer matters.
    pub fn problem(&self, accepted: u64) -> Option<FileProblem> {
        let troubles = lock(&self.0);
        let of_edit = troubles.of_edit.as_ref().filter(|(version, _)| *version >= accepted);
        troubles.outdated.clone().map(FileProblem::Refused).or_else(|| of_edit.map(|(_, problem)| problem.clone()))
    }

    /// The text of the [problem](Self::problem).
    pub fn reason(&self, accepted: u64) -> Option<String> {
        let (FileProblem::Waiting(reason) | FileProblem::Refused(reason) | FileProblem::Behind(reason)) =
            self.problem(accepted)?;
        Some(reason)
    }

    /// Sets a refusal, with the file version that it applies to, or clears the problem.
    pub fn set(&self, refusal: Option<(u64, String)>) {
        self.set_problem(refusal.map(|(version, reason)| (version, FileProblem::Refused(reason))));
    }

    fn set_waiting(&self, version: u64, reason: String) {
        self.set_problem(Some((version, FileProblem::Waiting(reason))));
    }

    fn set_problem(&self, problem: Option<(u64, FileProblem)>) {
        lock(&self.0).of_edit = problem;
    }

    /// Sets the result of [`outdated`]. Returns whether it has changed.
    fn set_outdated(&self, reason: Option<String>) -> bool {
        let mut troubles = lock(&self.0);
        let has_changed = troubles.outdated != reason;
        troubles.outdated = reason;
        has_changed
    }
}

/// Why a process without a data directory could not find the cluster with this file. An older file does no other harm.
pub fn outdated(catalog: &Catalog, file: &ShardsConfig) -> Option<String> {
    let stays = |node: &NodeConfig| {
        catalog.nodes.get(&node.name).is_some_and(|it| !it.leaving && it.addr == node.addr.to_string())
    };
    let is_outdated = file.version < catalog.version && !file.nodes.iter().any(stays);
    is_outdated
        .then(|| format!("version {} names no node of the cluster, so the process could not start again", file.version))
}

/// Runs for ever beside a proxy's [`Reload`], and reports when its file does not lead to the cluster.
pub async fn watch_reach(
    path: &Path,
    file: watch::Receiver<ShardsConfig>,
    trouble: FileTrouble,
    catalog: impl Fn() -> Option<Arc<Catalog>>,
) {
    let path = path.display();
    for check in 1..u64::MAX {
        tokio::time::sleep(REACH_INTERVAL).await;
        let Some(catalog) = catalog() else {
            if check == REACH_CHECKS_MAX {
                tracing::warn!(
                    "no node in {path} answers for a cluster, so nothing is served: start the nodes, and run `pontoon init` \
                     or `pontoon restore` if the cluster is new. {REPLACED_NODES}"
                );
            }
            continue;
        };
        let reason = outdated(&catalog, &file.borrow());
        if trouble.set_outdated(reason.clone())
            && let Some(reason) = reason
        {
            tracing::warn!("{path}: {reason}. Replace it with the output of `pontoon reshard show`");
        }
    }
}

/// Compares a file with the accepted one.
pub fn standing(catalog: &Catalog, file: &ShardsConfig) -> FileStanding {
    let version = catalog.version;
    if file.version > version {
        return FileStanding::Propose;
    }
    if file.version < version {
        return FileStanding::Decided(CatalogOutcome::Stale { version });
    }
    FileStanding::Decided(match catalog.conflict(file) {
        None => CatalogOutcome::Same { version },
        Some(reason) => CatalogOutcome::Conflict { version, reason },
    })
}

/// Watches and proposes one process's file for as long as it is polled. Run it in its own task.
pub struct Reload<C> {
    path: String,
    watcher: ConfigWatcher,
    operator: Operator,
    /// Returns the newest catalog that the process knows, if any.
    catalog: C,
    /// The edit that is not decided yet.
    pending: Option<ShardsConfig>,
    /// Whether that edit may be only the first part of the file.
    is_draft: bool,
    /// Why that edit would undo a change. A command may record a newer baseline before it replaces the copy, so the refusal is kept.
    undoing: Option<String>,
    last_trouble: Option<String>,
    /// The last valid contents, which provide fallback addresses for nodes that are not at their accepted ones.
    file: watch::Sender<ShardsConfig>,
    /// Whether those contents were written while the process was running.
    is_edit: bool,
    trouble: FileTrouble,
    baseline: Baseline,
    /// `None` on a node, whose data directory names its cluster.
    confirmation: Option<Confirmation>,
}

impl<C: Fn() -> Option<Arc<Catalog>>> Reload<C> {
    /// Starts watching. `config` is the file as read at startup, and `name` is a label for the nodes' logs. A file that was modified just
    /// before may be incomplete, so it is proposed only once the watcher has confirmed that it is complete.
    pub fn start(
        path: &Path,
        config: ShardsConfig,
        baseline: Baseline,
        name: &str,
        catalog: C,
    ) -> std::io::Result<Self> {
        let may_be_half = is_fresh(path);
        let trouble = FileTrouble::default();
        trouble.set_contents(&config);
        trouble.set(config.beyond.as_ref().map(|error| (u64::MAX, error.to_string())));
        Ok(Self {
            path: path.display().to_string(),
            watcher: ConfigWatcher::start(path, (!may_be_half).then_some(&*config.text))?,
            operator: Operator::new(name),
            catalog,
            file: watch::Sender::new(config.clone()),
            pending: Some(config).filter(|config| config.beyond.is_none() && !may_be_half),
            is_draft: false,
            undoing: None,
            last_trouble: None,
            is_edit: false,
            trouble,
            baseline,
            confirmation: None,
        })
    }

    pub fn with_keyring(mut self, keyring: Keyring) -> Self {
        self.operator.keyring = keyring;
        self
    }

    /// Makes proposals wait until the choice of the cluster is confirmed.
    pub fn with_confirmation(mut self, confirmation: Confirmation) -> Self {
        self.confirmation = Some(confirmation);
        self
    }

    /// A live handle to the reason why the file differs from the accepted one.
    pub fn trouble(&self) -> FileTrouble {
        self.trouble.clone()
    }

    /// The newest valid content of the file.
    pub fn file(&self) -> watch::Receiver<ShardsConfig> {
        self.file.subscribe()
    }

    /// Runs until the watcher stops.
    pub async fn run(mut self) {
        loop {
            let undecided = self.pending.is_some() && !self.advance().await;
            let event = if undecided {
                tokio::select! {
                    event = self.watcher.next() => event,
                    () = tokio::time::sleep(RETRY_INTERVAL) => continue,
                }
            } else {
                self.watcher.next().await
            };
            match event {
                Some(event) => self.take(event),
                None => return,
            }
        }
    }

    fn take(&mut self, event: WatchEvent) {
        let file = &self.path;
        let is_draft = matches!(event, WatchEvent::Draft(_));
        match event {
            WatchEvent::Changed(changed) | WatchEvent::Draft(changed) => match changed.cluster(file) {
                Ok(config) => {
                    self.is_draft = is_draft;
                    self.last_trouble = None;
                    // The same text is reported again if the file was unreadable for a while, or recently modified at startup.
                    if config.text != self.file.borrow().text {
                        tracing::info!(version = config.version, "{file} changed");
                        self.is_edit = true;
                        self.undoing = None;
                    }
                    self.file.send_replace(config.clone());
                    self.trouble.set(None);
                    self.trouble.set_contents(&config);
                    self.pending = Some(config);
                }
                Err(error) => self.take(WatchEvent::Rejected(error)),
            },
            WatchEvent::Rested => self.is_draft = false,
            WatchEvent::Rejected(error) => {
                self.pending = None;
                // An invalid file has no version, so the problem never becomes outdated.
                self.trouble.set(Some((u64::MAX, error.to_string())));
                rejected(&error);
            }
            WatchEvent::Gone => tracing::warn!("{file} is gone; keeping the accepted configuration"),
            WatchEvent::Back => tracing::info!("{file} is back"),
        }
    }

    /// Tries to get a decision on the pending edit. Returns whether it is decided.
    async fn advance(&mut self) -> bool {
        let (Some(config), Some(catalog)) = (&self.pending, (self.catalog)()) else { return false };
        if self.is_draft
            && config.version > catalog.version
            && let Some(reduction) = reduction_of(&catalog, config)
        {
            if self.last_trouble.as_ref() != Some(&reduction) {
                log_wait(&self.path, config.version, &reduction);
                self.last_trouble = Some(reduction);
            }
            return false;
        }
        let earlier = self.undoing.take().filter(|_| config.version > catalog.version);
        self.undoing = self.baseline.refusal(&catalog, config).or(earlier);
        if let Some(reason) = self.undoing.clone() {
            if self.last_trouble.as_ref() != Some(&reason) {
                let outcome = CatalogOutcome::Refused { version: catalog.version, reason: reason.clone() };
                self.trouble.set_problem(trouble_of(config.version, &outcome, self.is_edit));
                self.tell(config.version, &outcome);
                self.last_trouble = Some(reason);
            }
            return false;
        }
        let outcome = match standing(&catalog, config) {
            FileStanding::Decided(outcome) => outcome,
            FileStanding::Propose => {
                self.operator.cluster = Some(catalog.cluster);
                // If nodes have moved, only the newer file may have their addresses.
                let targets = Target::of_both(&catalog, config);
                let is_confirmed = match &self.confirmation {
                    Some(confirmation) => confirmation.check(&self.operator, config, &catalog).await,
                    None => true,
                };
                // A leader of the previous release would refuse such a file for good.
                let proposed = match catalog.lacks_level_for(config) {
                    Some(reason) => Ok(CatalogOutcome::Unready { version: catalog.version, reason }),
                    None if !is_confirmed => Err(OperatorError::NoLeader(UNCONFIRMED.to_owned())),
                    None => self.operator.propose(&targets, &config.text, &self.origin()).await,
                };
                let decided = match proposed {
                    Ok(CatalogOutcome::Unready { reason, .. }) => {
                        Err(format!("is waiting until it can be applied: {reason}"))
                    }
                    Ok(outcome) => Ok(outcome),
                    Err(error) => Err(format!("is waiting to be proposed: {error}")),
                };
                match decided {
                    Ok(outcome) => outcome,
                    Err(trouble) => {
                        if self.last_trouble.as_ref() != Some(&trouble) {
                            tracing::warn!(target: VERDICT, version = config.version, "{} {trouble}", self.path);
                            let reason = format!("version {} {trouble}", config.version);
                            self.trouble.set_waiting(config.version, reason);
                            self.last_trouble = Some(trouble);
                        }
                        return false;
                    }
                }
            }
        };
        match outcome {
            CatalogOutcome::Accepted { .. } | CatalogOutcome::Same { .. } => {
                self.baseline.record(catalog.cluster, config)
            }
            CatalogOutcome::Stale { .. } => self.baseline.record_if_first(&catalog, config),
            _ => {}
        }
        self.trouble.set_problem(trouble_of(config.version, &outcome, self.is_edit));
        self.tell(config.version, &outcome);
        self.pending = None;
        true
    }

    fn origin(&self) -> String {
        let name = Path::new(&self.path).file_name().unwrap_or_default();
        format!("{}:{}", self.operator.name, name.display())
    }

    fn tell(&self, version: u64, outcome: &CatalogOutcome) {
        let file = &self.path;
        match outcome {
            CatalogOutcome::Accepted { .. } => tracing::info!(version, "{file} is accepted"),
            CatalogOutcome::Same { .. } => tracing::debug!(version, "{file} matches the accepted configuration"),
            CatalogOutcome::Stale { version: accepted } => {
                tracing::warn!(
                    target: VERDICT,
                    version,
                    accepted,
                    "{file} is older than the accepted version, and has no effect: to change it, {REDO_AND_RAISE}"
                );
            }
            CatalogOutcome::Conflict { reason, .. } => {
                tracing::warn!(
                    target: VERDICT,
                    version,
                    "{file} has the accepted version but different content ({reason}), and has no effect: {REDO_AND_RAISE}"
                );
            }
            CatalogOutcome::Refused { reason, .. } | CatalogOutcome::Unready { reason, .. } => {
                tracing::warn!(target: VERDICT, version, "{file} is refused: {reason}");
            }
        }
    }
}

/// What a file removes from the accepted one, or weakens.
fn reduction_of(catalog: &Catalog, file: &ShardsConfig) -> Option<String> {
    match catalog.accepted() {
        Some(accepted) => ShardsFile::from(file.clone()).reduction_of(&accepted.into()),
        None => Some("follows a file that this release cannot read".to_owned()),
    }
}

/// The problem to report for a file with this outcome, and the highest accepted version up to which it applies. An old copy left on disk
/// is harmless, but an old version that was just written is an edit that has no effect.
fn trouble_of(version: u64, outcome: &CatalogOutcome, is_edit: bool) -> Option<(u64, FileProblem)> {
    match outcome {
        CatalogOutcome::Stale { version: accepted } if is_edit => {
            let reason = format!("version {version} was written when {accepted} was accepted, and has no effect");
            Some((u64::MAX, FileProblem::Behind(reason)))
        }
        CatalogOutcome::Accepted { .. } | CatalogOutcome::Same { .. } | CatalogOutcome::Stale { .. } => None,
        CatalogOutcome::Conflict { reason, .. } => {
            let reason = format!("version {version} is in conflict with the accepted file of this version: {reason}");
            Some((version, FileProblem::Behind(reason)))
        }
        CatalogOutcome::Refused { reason, .. } | CatalogOutcome::Unready { reason, .. } => {
            Some((version, FileProblem::Refused(format!("version {version} is refused: {reason}"))))
        }
    }
}

fn rejected(error: &ConfigError) {
    tracing::warn!(target: VERDICT, "rejected, keeping the accepted configuration: {error}");
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::topology::ClusterId;

    fn file(version: u64) -> ShardsConfig {
        let shard = "[[node]]\nname = \"n1\"\naddr = \"h:1\"\n[[shard]]\nname = \"a\"\nnodes = [\"n1\"]\n";
        ShardsConfig::parse(&format!("version = {version}\n{shard}"), "f").unwrap()
    }

    #[tokio::test]
    async fn an_old_copy_that_could_not_be_read_for_a_while_is_no_edit() {
        let catalog = Arc::new(Catalog::found(ClusterId(1), 2, &file(4), &BTreeMap::new()));
        let known = move || Some(catalog.clone());
        let path = Path::new("/nowhere/shards.toml");
        let mut reload = Reload::start(path, file(3), Baseline::of(path), "n1", known).unwrap();
        assert!(reload.advance().await);
        reload.take(WatchEvent::Rejected(ConfigError::unreadable("f", "too many open files")));
        assert!(reload.trouble.reason(4).is_some());
        for (version, is_trouble) in [(3, false), (2, true)] {
            reload.take(WatchEvent::Changed(Box::new(ShardsFile::Cluster(file(version)))));
            assert!(reload.advance().await);
            assert_eq!(reload.trouble.reason(4).is_some(), is_trouble, "version {version}");
        }
    }

    #[test]
    fn the_kind_of_a_problem_does_not_depend_on_its_text() {
        let trouble = FileTrouble::default();
        let text = || "the name `it is waiting here` is invalid".to_owned();
        trouble.set(Some((2, text())));
        assert_eq!(trouble.problem(1), Some(FileProblem::Refused(text())));
        trouble.set_waiting(2, text());
        assert_eq!(trouble.problem(1), Some(FileProblem::Waiting(text())));
        assert_eq!(trouble.problem(3), None);
    }
}
