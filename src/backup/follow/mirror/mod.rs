//! The mirror: acts as the master of one Redis or Valkey server, and sends it each batch as a transaction (docs/guides/way-back.md).
//!
//! The follower runs on the caller's thread, and each connection on one of its own. They share only the `link`.

mod backlog;
mod connection;
mod link;
mod replica;

use std::convert::Infallible;
use std::net::TcpListener;
use std::sync::Arc;

use self::link::Link;
use super::{Follower, FollowerMetrics, Opening, POLL_PAUSE, Progress};
use crate::backup::{Archive, BackupError};
use crate::keyspace::{BatchError, Cut, ReplicaTarget};
use crate::net::{Clock, Entropy};
use crate::protocol::internal::export::{ExportDialect, LoadedModules};
use crate::topology::password::PasswordHash;
use crate::workspace::WorkError;

/// A replica buffers a whole transaction, and by default accepts no more than this.
const BATCH_BYTES_MAX: usize = 1 << 30;
const CONNECTIONS_MAX: usize = 64;

pub struct Mirror {
    archive: Archive,
    dialect: ExportDialect,
    modules: LoadedModules,
    password: Option<PasswordHash>,
    link: Link,
    clock: Clock,
    entropy: Entropy,
}

impl Mirror {
    pub fn new(
        archive: Archive,
        dialect: ExportDialect,
        modules: LoadedModules,
        password: Option<PasswordHash>,
        metrics: Arc<FollowerMetrics>,
    ) -> Self {
        Self {
            archive,
            dialect,
            modules,
            password,
            link: Link::new(metrics),
            clock: Clock::system(),
            entropy: Entropy::system(),
        }
    }

    /// Accepts connections, for as long as the process runs.
    pub fn accept(self: Arc<Self>, listener: &TcpListener) {
        loop {
            let Ok((socket, _)) = listener.accept() else {
                std::thread::sleep(POLL_PAUSE);
                continue;
            };
            // Each connection's thread has a reference.
            if Arc::strong_count(&self) > CONNECTIONS_MAX {
                continue;
            }
            let mirror = Arc::clone(&self);
            let thread = std::thread::Builder::new().name("pontoon-mirror".to_owned());
            if let Err(error) = thread.spawn(move || mirror.serve(&socket)) {
                tracing::warn!("a connection is closed, because no thread could be started: {error}");
            }
        }
    }

    /// Counts the keys that the replica does not get, and warns when there begin to be any.
    fn report_left_out(&self, cut: &Cut) {
        let keys = cut.keys_needing_other_than(self.modules).cast_signed();
        if self.link.metrics.module_keys_left_out.set(keys) == 0 && keys > 0 {
            tracing::warn!(
                keys,
                "JSON documents or Bloom filters are left out; if the replica has their modules, pass --with-modules json,bloom"
            );
        }
    }

    /// Follows the backup, and makes a batch of each cut that a replica needs.
    ///
    /// # Errors
    /// The working directory has failed, or an entry cannot be applied.
    pub fn follow(&self, mut follower: Follower<'_>) -> Result<Infallible, BackupError> {
        let marker = format!("pontoon-mirror-{}", self.entropy.hex(128));
        let target = ReplicaTarget {
            dialect: self.dialect,
            modules: self.modules,
            marker: marker.as_bytes(),
            batch_bytes_max: BATCH_BYTES_MAX,
        };
        loop {
            while !follower.reopen(Opening::Newest)? {
                std::thread::sleep(follower.pause());
            }
            let reason = loop {
                self.link.wait_for_room();
                match follower.advance_patiently()? {
                    Progress::Cut(_) if follower.is_behind() && self.link.forget_unless_needed() => {
                        follower.forget_changes()
                    }
                    Progress::Cut(_) => self.link.publish(follower.take_cut(true)?, |cut, before| {
                        self.report_left_out(&cut.cut);
                        match cut.since(Some(before)).commands(target) {
                            Ok(commands) => Ok(Some(commands)),
                            Err(BatchError::TooLarge) => Ok(None),
                            Err(BatchError::Read(error)) => Err(WorkError::from(error)),
                        }
                    })?,
                    Progress::Waiting => std::thread::sleep(follower.pause()),
                    Progress::Broken(reason) => break reason.to_string(),
                }
            };
            tracing::warn!(
                "the mirror starts over from a later full copy, and its replica keeps its data until then: {reason}"
            );
            self.link.forget(&reason);
            self.link.metrics.reopens.inc();
        }
    }
}
