//! The server capabilities that the proxy advertises to clients: version, eviction policy and RESP3.
//!
//! Each server is sent `INFO` on its first connection, and then once a minute. Clients see what all servers have in common ([`Behind`]).
//!
//! The proxy does not translate between protocol versions. `HELLO 3` therefore succeeds once every reachable leader is known to support
//! RESP3. Otherwise it fails with that server's error, and client libraries fall back to RESP2. If such a server becomes a leader later,
//! the RESP3 clients that need it are disconnected, and negotiate again.

use std::sync::Arc;
use std::time::Duration;

use super::group::Server;
use super::{NO_LINK, RedisShards};
use crate::net::Moment;
use crate::protocol::errors;
use crate::proxy::clients::Actions;
use crate::proxy::process::{Behind, Env, ServerState};

/// How long a server's `INFO` is cached.
const CACHE_TTL: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resp3 {
    /// Not checked since its primary connection was opened.
    Unknown,
    Supported,
    /// It rejected `HELLO 3` with this error.
    Refused(String),
}

/// A server's cached `INFO`.
#[derive(Debug, Default)]
pub struct CachedInfo {
    poll_at: Moment,
    reported: Option<Behind>,
}

impl CachedInfo {
    /// Whether `INFO` is due. If so, the caller sends it.
    pub fn begin_refresh(&mut self, now: Moment) -> bool {
        let is_due = now >= self.poll_at;
        if is_due {
            self.poll_at = now + CACHE_TTL;
        }
        is_due
    }

    /// If `INFO` is denied, the server is left out of what clients see.
    pub fn of_reply(reply: &[u8], now: Moment) -> Self {
        Self { poll_at: now + CACHE_TTL, reported: (reply[0] != b'-').then(|| Behind::of_info(reply)) }
    }
}

/// Publishes what all servers have in common, for the clients of all workers.
pub fn advertise(servers: &[Server], server_state: &ServerState) {
    let reported = servers.iter().filter(|server| server.listed).filter_map(|server| server.info.reported.clone());
    let behind = reported.reduce(Behind::and).unwrap_or_default();
    if server_state.behind.load().as_deref() != Some(&behind) {
        server_state.behind.store(Some(Arc::new(behind)));
    }
}

impl RedisShards {
    /// Whether initial leader discovery is still running, so that a group without a leader must not be skipped yet.
    pub(super) fn is_discovering(&self, env: &Env) -> bool {
        env.now().since(self.followed) < env.settings().limits.request_deadline
    }

    /// Whether all reachable leaders support RESP3, or the error of one that does not. `None` while that is still unknown.
    pub(super) fn resp3_support(&mut self, env: &Env, actions: &mut Actions) -> Option<Result<(), String>> {
        let (mut is_supported, mut is_asked) = (false, false);
        for shard in self.order.clone() {
            let Some(leader) = self.connected_leader(shard) else {
                is_asked |= self.is_discovering(env);
                continue;
            };
            match &self.servers[leader].resp3 {
                Resp3::Supported => is_supported = true,
                Resp3::Refused(text) => return Some(Err(text.clone())),
                Resp3::Unknown if self.servers[leader].lanes[1] != NO_LINK => is_asked = true,
                Resp3::Unknown if self.servers[leader].may_open(true, env.now()) => {
                    self.open_lane(leader, true, env, actions);
                    is_asked = true;
                }
                // The server or an intermediary refused the RESP3 connection, but RESP2 works.
                Resp3::Unknown => return Some(Err(errors::NO_PROTOCOL.to_owned())),
            }
        }
        (is_supported && !is_asked).then_some(Ok(()))
    }
}
