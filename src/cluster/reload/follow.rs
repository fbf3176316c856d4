//! Hot reload of a proxy's own `shards.toml` for server groups. A permitted edit is applied; any other is logged in one line with the
//! reason.
//!
//! The proxy decides alone, since there is no catalog. Invariants: the applied configuration is the valid file of this kind with the
//! highest version so far; slots are remapped to other servers only if the file sets `remap = true`, and that is logged. The applied
//! configuration is [saved](super::accepted) for the next start.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::accepted::AcceptedFile;
use super::watcher::{ConfigWatcher, WatchEvent, log_wait};
use crate::cluster::security::ServerCertificates;
use crate::net::tls::Keyring;
use crate::topology::config::listed;
use crate::topology::{GroupsConfig, ShardsFile};

/// How often the TLS files for the servers are checked for changes.
const CERTIFICATES_POLL: Duration = Duration::from_secs(2);

/// The applied configuration and its reload status, for reporting.
#[derive(Clone, Debug)]
pub struct Followed {
    pub config: Arc<GroupsConfig>,
    /// What the last edit re-mapped, if it did.
    pub remapped: Option<String>,
    /// Why the file on disk is not applied.
    pub trouble: Option<String>,
}

/// Watches and applies one process's file for as long as it is polled.
pub struct Follow<F> {
    path: PathBuf,
    file: String,
    accepted: AcceptedFile,
    watcher: ConfigWatcher,
    followed: Followed,
    /// A draft that is not applied until it has rested.
    waiting: Option<GroupsConfig>,
    /// An edit that is refused only until its certificates can be loaded.
    uncertified: Option<GroupsConfig>,
    keyring: Keyring,
    certificates: ServerCertificates,
    report: F,
}

impl<F: Fn(&Followed)> Follow<F> {
    /// Starts watching. `config` is the configuration at startup, which may differ from the file. `report` is called once now, and after
    /// every change.
    pub fn start(
        path: &Path,
        config: Arc<GroupsConfig>,
        accepted: AcceptedFile,
        keyring: Keyring,
        certificates: ServerCertificates,
        report: F,
    ) -> std::io::Result<Self> {
        let watcher = ConfigWatcher::start(path, Some(&config.text))?;
        accepted.keep(&config, path);
        let followed = Followed { config, remapped: None, trouble: None };
        report(&followed);
        let (path, file) = (path.to_owned(), path.display().to_string());
        Ok(Self {
            path,
            file,
            accepted,
            watcher,
            followed,
            waiting: None,
            uncertified: None,
            keyring,
            certificates,
            report,
        })
    }

    /// Runs until the watcher stops.
    pub async fn run(mut self) {
        loop {
            match tokio::time::timeout(CERTIFICATES_POLL, self.watcher.next()).await {
                Ok(Some(event)) => self.take(event),
                Ok(None) => return,
                Err(_) => match self.uncertified.take_if(|config| self.certificates.load(config).is_ok()) {
                    Some(config) => self.judge(config),
                    None => self.certificates.refresh(&self.followed.config),
                },
            }
        }
    }

    fn take(&mut self, event: WatchEvent) {
        let file = &self.file;
        match event {
            WatchEvent::Changed(changed) => return self.take_edit(*changed, false),
            WatchEvent::Draft(draft) => return self.take_edit(*draft, true),
            WatchEvent::Rested => {
                if let Some(config) = self.waiting.take() {
                    return self.judge(config);
                }
            }
            WatchEvent::Rejected(error) => {
                (self.waiting, self.uncertified) = (None, None);
                self.refuse(&error.to_string());
            }
            WatchEvent::Gone => tracing::warn!("{file} is gone; keeping the current configuration"),
            WatchEvent::Back => tracing::info!("{file} is back"),
        }
        (self.report)(&self.followed);
    }

    fn take_edit(&mut self, edit: ShardsFile, is_draft: bool) {
        let current = ShardsFile::Groups(GroupsConfig::clone(&self.followed.config));
        let reduction = edit.reduction_of(&current).filter(|_| is_draft);
        (self.waiting, self.uncertified) = (None, None);
        match (edit, reduction) {
            (ShardsFile::Groups(config), Some(reduction)) => {
                log_wait(&self.file, config.version, &reduction);
                self.waiting = Some(config);
            }
            (ShardsFile::Groups(config), None) => self.judge(config),
            (ShardsFile::Cluster(_), _) => {
                let kind = &self.followed.config.kind;
                self.refuse(&format!(
                    "its shards are no longer groups of {kind} servers: restart the proxy to use shards on nodes"
                ));
                (self.report)(&self.followed);
            }
        }
    }

    fn judge(&mut self, config: GroupsConfig) {
        let version = config.version;
        let lack = self.keyring.load().report().lack(config.access, "this proxy");
        let allowed = lack.map_or_else(|| config.may_follow(&self.followed.config), Err);
        let is_allowed = allowed.is_ok();
        match allowed.and_then(|remapped| self.certificates.load(&config).map(|()| remapped)) {
            Err(reason) => {
                self.refuse(&format!("version {version} is refused: {reason}"));
                self.uncertified = is_allowed.then_some(config);
            }
            Ok(remapped) => {
                self.keyring.update(|credentials| credentials.access = config.access);
                if remapped.is_empty() {
                    tracing::info!(version, "{} is applied", self.file);
                } else {
                    let what = listed(&remapped);
                    tracing::warn!(
                        version,
                        "{} is applied, and re-maps {what}: their keys are unreachable unless they have been moved",
                        self.file
                    );
                    self.followed.remapped = Some(format!("version {version}: {what}"));
                }
                self.accepted.keep(&config, &self.path);
                self.followed.config = Arc::new(config);
                self.followed.trouble = None;
            }
        }
        (self.report)(&self.followed);
    }

    fn refuse(&mut self, reason: &str) {
        tracing::warn!("{} is not applied, keeping the previous configuration: {reason}", self.file);
        self.followed.trouble = Some(reason.to_owned());
    }
}
