//! The mirror: acts as the master of one Redis or Valkey server, and sends it each batch as a transaction (docs/guides/way-back.md).
//!
//! The follower runs on the caller's thread, and each connection on one of its own. They share only the `link`.

mod backlog;
mod connection;
mod drain;
mod link;
mod logins;
mod probe;
mod refusals;
mod replica;
mod stream_id;

use std::convert::Infallible;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use self::backlog::StreamFormat;
use self::link::Link;
use self::logins::Logins;
use super::{FollowedCut, Follower, FollowerMetrics, Progress};
use crate::keyspace::{BatchError, Cut, ReplicaTarget};
use crate::net::{Clock, Entropy};
use crate::protocol::internal::export::{ExportDialect, LoadedModules};
use crate::tools::backup::{Archive, BackupError, Manifest};
use crate::tools::workspace::WorkError;
use crate::topology::ShardsFile;
use crate::topology::password::PasswordHash;

/// A replica buffers a whole transaction, and by default accepts no more than this.
const BATCH_BYTES_MAX: usize = 1 << 30;
/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub struct MirrorOptions {
    /// `None` stands for the best that the replica can load.
    pub dialect: Option<ExportDialect>,
    /// `None` stands for those that the replica has.
    pub modules: Option<LoadedModules>,
    /// The password of the mirror's own port.
    pub password: Option<PasswordHash>,
    /// The arguments of `AUTH` at the replica, if any.
    pub replica_login: Vec<Vec<u8>>,
    /// Where to log in, whatever address a replica announces.
    pub replica_address: Option<String>,
    /// Whether a full sync may replace data that a mirror of another cluster has sent.
    pub allows_other_cluster: bool,
}

impl MirrorOptions {
    /// Fails if the mirror would give out without a password what its cluster gives out only after a login.
    pub fn check_password(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let is_open = |text: &str| {
            ShardsFile::parse_known(text, "").is_ok_and(|file| !file.demands_login() && !file.users().guards_anything())
        };
        if self.password.is_some() || manifest.config.as_deref().is_none_or(is_open) {
            return Ok(());
        }
        let reason = "its cluster needs a login, so the mirror needs a password too: add --password-file, and set that \
                      password as the replica's `masterauth`";
        Err(BackupError::Refused(reason.to_owned()))
    }
}

pub struct Mirror {
    archive: Archive,
    options: MirrorOptions,
    logins: Arc<Logins>,
    link: Link,
    /// Held during a check of the replica, so that readings of its counters stay in order.
    checking: Mutex<()>,
    clock: Clock,
    entropy: Entropy,
}

impl Mirror {
    pub fn new(archive: Archive, options: MirrorOptions, metrics: Arc<FollowerMetrics>) -> Self {
        let clock = Clock::system();
        Self {
            archive,
            logins: Arc::new(Logins::new(options.password, clock.clone())),
            options,
            link: Link::new(metrics),
            checking: Mutex::default(),
            clock,
            entropy: Entropy::system(),
        }
    }

    /// Accepts connections, for as long as the process runs.
    pub fn accept(self: Arc<Self>, listener: &TcpListener) {
        if let Err(refusal) =
            probe::Probe::new(self.options.replica_address.clone(), &self.options.replica_login).applicant()
        {
            tracing::error!("{refusal}");
        }
        loop {
            let Ok((socket, _)) = listener.accept() else {
                std::thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            let Some(admission) = self.logins.admit(&socket) else { continue };
            let mirror = Arc::clone(&self);
            let thread = std::thread::Builder::new().name("pontoon-mirror".to_owned());
            if let Err(error) = thread.spawn(move || mirror.serve(&socket, admission)) {
                tracing::warn!("a connection is closed, because no thread could be started: {error}");
            }
        }
    }

    /// Reads the manifest on another thread, because a silent store would hold up the caller for minutes.
    fn read_manifest(&self, timeout: Duration) -> Option<Manifest> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let archive = self.archive.clone();
        let thread = std::thread::Builder::new().name("pontoon-mirror".to_owned());
        thread.spawn(move || drop(sender.send(Manifest::read(&archive)))).ok()?;
        receiver.recv_timeout(timeout).ok()?.ok()
    }

    /// Whether the follower refuses the backup that is in the store now.
    fn sees_other_cluster(&self) -> bool {
        self.link.metrics.other_cluster.get() != 0
    }

    /// What to send to this replica. One that cannot be asked gets what every server loads.
    fn format_for(&self, applicant: Option<&probe::Applicant>) -> StreamFormat {
        let best = applicant.map(probe::Applicant::best_format).unwrap_or_default();
        StreamFormat {
            dialect: self.options.dialect.unwrap_or(best.dialect),
            modules: self.options.modules.unwrap_or(best.modules),
        }
    }

    /// Counts the keys that the replica does not get, and warns when there begin to be any.
    fn report_left_out(&self, cut: &Cut, modules: LoadedModules) {
        let keys = cut.keys_needing_other_than(modules).cast_signed();
        if self.link.metrics.module_keys_left_out.set(keys) == 0 && keys > 0 {
            tracing::warn!(
                keys,
                "JSON documents or Bloom filters are left out, because the replica is not known to have their modules"
            );
        }
    }

    /// Counts and names the libraries that the replica does not get.
    fn report_libraries(&self, cut: &Cut, dialect: ExportDialect) {
        let libraries = cut.libraries_for(dialect);
        self.link.metrics.libraries_left_out.set(libraries.left_out.len() as i64);
        libraries.log_left_out();
    }

    /// The cluster may have begun to need a login since the mirror started.
    fn next_cut(&self, follower: &mut Follower<'_>) -> Result<FollowedCut, BackupError> {
        let cut = follower.take_cut(true)?;
        self.options.check_password(&cut.manifest)?;
        Ok(cut)
    }

    /// Follows the backup, and makes a batch of each cut that a replica needs.
    ///
    /// # Errors
    /// The working directory has failed, an entry cannot be applied, or the mirror lacks a password that it needs now.
    pub fn follow(&self, mut follower: Follower<'_>) -> Result<Infallible, BackupError> {
        let marker = format!("pontoon-mirror-{}", self.entropy.hex(128));
        let marker = marker.as_bytes();
        loop {
            self.link.wait_for_room();
            match follower.poll()? {
                Progress::Cut(_) if follower.is_behind() && self.link.forget_unless_needed() => {
                    follower.forget_changes()
                }
                Progress::Cut(_) => self.link.publish(self.next_cut(&mut follower)?, |cut, before, format| {
                    let StreamFormat { dialect, modules } = format;
                    let difference = cut.since(Some(before));
                    self.report_left_out(&cut.cut, modules);
                    if difference.adds_indexes() {
                        tracing::warn!("{}", crate::protocol::search::INDEXES_NOT_COPIED);
                    }
                    if difference.changes_libraries() {
                        self.report_libraries(&cut.cut, dialect);
                    }
                    match difference.batch(ReplicaTarget { dialect, modules, marker, batch_bytes_max: BATCH_BYTES_MAX })
                    {
                        Ok(batch) => Ok(Some(batch)),
                        Err(BatchError::TooLarge) => Ok(None),
                        Err(BatchError::Read(error)) => Err(WorkError::from(error)),
                    }
                })?,
                Progress::Wait(pause) => std::thread::sleep(pause),
                Progress::Broken(reason) => {
                    tracing::warn!(
                        "the mirror starts over from a later full copy, and its replica keeps its data until then: {reason}"
                    );
                    self.link.forget(&reason.to_string());
                }
            }
        }
    }
}
