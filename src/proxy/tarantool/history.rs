//! What a server's earlier heartbeats have shown, as far as its role and its links depend on that.

use std::time::Duration;

use super::roles::{Heartbeat, ServerFacts};
use crate::net::Moment;
use crate::protocol::tarantool::info::{ServerInfo, Upstream};

/// A replica may notice the loss of its leader this long before the leader's last heartbeat.
const NOTICED_EARLIER_MAX: Duration = Duration::from_secs(2);
/// How long a server may take to follow a new leader. After that, its pending synchronous writes may wait for a whole partition.
pub const CUT_OFF_AFTER: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, Default)]
pub struct ServerHistory {
    replica_set: Option<String>,
    earlier_answer: Option<ServerInfo>,
    /// When it last was the most recent leader, or followed that.
    in_sync_at: Option<Moment>,
    /// Since when another server leads without being followed by this one.
    apart_since: Option<Moment>,
    is_cut_off: bool,
}

impl ServerHistory {
    pub fn note_replica_set(&mut self, info: &ServerInfo) {
        if info.replica_set.is_some() {
            self.replica_set.clone_from(&info.replica_set);
        }
    }

    pub fn note_earlier_answer(&mut self, info: ServerInfo) {
        self.earlier_answer = Some(info);
    }

    /// Records how the server relates to the most recent leader. Returns whether [`Self::is_cut_off`] has changed.
    pub fn note_leader(&mut self, info: &ServerInfo, leader: &ServerInfo, still_leads: bool, now: Moment) -> bool {
        let is_in_sync = info.uuid == leader.uuid || info.follows(&leader.uuid);
        if is_in_sync {
            self.in_sync_at = Some(now);
        } else if still_leads && info.upstream(&leader.uuid) == Upstream::Off {
            // The loss of a leader does not stop replication, so this server has a fault of its own.
            self.in_sync_at = None;
        }
        self.apart_since = (still_leads && !is_in_sync).then(|| self.apart_since.unwrap_or(now));
        let is_cut_off = self.apart_since.is_some_and(|since| now.since(since) >= CUT_OFF_AFTER);
        std::mem::replace(&mut self.is_cut_off, is_cut_off) != is_cut_off
    }

    pub const fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// `leader_seen` is the time of the last heartbeat of a leader.
    pub fn facts<'a>(&'a self, heartbeat: &'a Heartbeat, leader_seen: Moment) -> ServerFacts<'a> {
        let was_in_sync = self.in_sync_at.is_some_and(|at| at + NOTICED_EARLIER_MAX >= leader_seen);
        let last_answer = heartbeat.info().or(self.earlier_answer.as_ref());
        ServerFacts { heartbeat, last_answer, replica_set: self.replica_set.as_deref(), was_in_sync }
    }
}
