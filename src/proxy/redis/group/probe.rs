//! Detects dead connections: those that receive nothing although neither side has closed them. Also opens the connections that
//! `address_probe` asks for, and switches to one that reaches a leader.
//!
//! A server's primary connection is polled with `ROLE` continuously (`group`). The RESP3 connection is sent a `PING` when idle. If the
//! server answers on the primary connection but not on this one, this one is dead and is closed. Dedicated connections cannot be polled
//! while their clients are blocked, so they rely on TCP keepalive.

use crate::proxy::redis::Core;
use std::time::Duration;

use tracing::info;

use super::roles::ServerRole;
use crate::net::Moment;
use crate::protocol::deadlines;
use crate::proxy::clients::{Actions, Answer, RequestKey};
use crate::proxy::leaders::LinkError;
use crate::proxy::process::Env;
use crate::proxy::redis::advertised::Resp3;
use crate::proxy::redis::link::{AnswerTo, Link, Stage, Use};
use crate::proxy::redis::{NO_LINK, RedisShards, Requests};

/// The grace period for a former leader's last replies, including the errors that unblock its clients.
pub const GRACE_PERIOD: Duration = Duration::from_millis(200);
/// A connection is closed if it receives nothing for this long while a reply is outstanding.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A connection that is idle for this long is sent a `PING`.
const QUIET: Duration = Duration::from_secs(1);
/// How long `INFO` waits for servers to count their keys. It is short because many clients send `INFO` on connect.
const COUNTED_WITHIN: Duration = Duration::from_millis(200);

impl RedisShards {
    fn is_stuck(&self, link: &Link, env: &Env) -> bool {
        let connect_max = env.settings().health.connect_max;
        match link.stage {
            Stage::Closed => false,
            _ if link.leaves_by.is_some_and(|by| env.now() >= by) => true,
            Stage::Opening | Stage::Handshake => env.now().since(link.began) >= connect_max,
            // A client may block on a dedicated connection for days.
            Stage::Open if matches!(link.usage, Use::Own(_)) => false,
            Stage::Open => {
                !link.due.is_empty() && env.now().since(link.heard) >= SILENCE_MAX && self.is_overdue(link, env)
            }
        }
    }

    /// Whether a connection has received nothing since `asked`, for longer than its outstanding bytes can explain.
    pub(super) fn is_silent(&self, link: &Link, asked: Moment, requests: &Requests, env: &Env) -> bool {
        let (quiet, silence_max) = (env.now().since(asked.max(link.heard)), env.settings().health.silence_max);
        quiet >= silence_max && quiet >= silence_max + deadlines::for_bytes(self.unanswered_bytes(link, requests))
    }

    fn unanswered_bytes(&self, link: &Link, requests: &Requests) -> usize {
        let due =
            link.due.iter().filter_map(|e| if let AnswerTo::Request(id) = e.due { requests.find(id) } else { None });
        due.map(|request| requests[request].body().len()).sum()
    }

    fn is_overdue(&self, link: &Link, env: &Env) -> bool {
        link.due.iter().any(|e| matches!(e.due, AnswerTo::Role(asked) if env.now().since(asked) >= SILENCE_MAX))
    }

    /// Probes a server's address, if that might find a leader.
    pub(super) fn probe(&mut self, at: usize, env: &Env, actions: &mut Actions) {
        let server = &self.servers[at];
        let follows = matches!(server.role, Some((ServerRole::Replica { .. }, _)));
        let may_find_leader = match self.shards[server.shard].leader {
            None => follows || server.silent,
            Some(leader) => server.silent && leader == at,
        };
        let address = &mut self.servers[at].address;
        if !may_find_leader && !address.is_doubted() {
            address.reset(env.now());
        } else if address.advance_if_due(&mut self.rng, env) {
            let probe = self.open_link(at, Use::Probe, false, env, actions);
            self.servers[at].address.begun(probe);
        }
    }

    /// Whether a probe has certainly reached another server than the old connection.
    fn has_other_run(&self, key: usize) -> bool {
        let link = &self.links[key];
        self.run(link.server).zip(link.run.as_deref()).is_some_and(|(old, new)| old != new)
    }

    /// Fails if a secondary connection has reached a replica at the leader's address.
    pub(super) fn check_role_at_address(&mut self, key: usize, role: Option<ServerRole>) -> Result<(), LinkError> {
        let link = &self.links[key];
        let deciding = self.in_database_zero(link.server);
        let server = &mut self.servers[link.server];
        let is_secondary = server.lanes[0] != key && link.usage != Use::Probe;
        let has_led = matches!(server.role, Some((ServerRole::Leader { .. }, _)));
        if is_secondary && has_led && matches!(role, Some(ServerRole::Replica { .. })) {
            // Either it was just demoted, or its name resolves to several servers.
            server.poll_at = Moment::default();
            self.servers[deciding].address.rotate();
            return Err(LinkError::Socket("a replica answers at the address of the leader".to_owned()));
        }
        Ok(())
    }

    pub(super) fn give_up_stuck(&mut self, core: &mut Core) {
        for key in self.links.select(|link| self.is_stuck(link, &core.env)) {
            self.give_up_link(core, key, &LinkError::Silent);
        }
    }

    /// Gives a request's parts a short deadline, and does not wait for unresponsive servers at all.
    pub fn hurry_parts(&mut self, core: &mut Core, parent: RequestKey) {
        let Answer::Scatter(scatter) = &core.requests[parent].answer else { return };
        for part in scatter.parts.clone() {
            let leader = self.shards[core.requests[part].shard.at()].leader;
            let is_silent = leader.is_none_or(|leader| self.servers[leader].silent);
            let deadline = &mut core.requests[part].deadline;
            if is_silent {
                deadline.expire(core.env.now());
            } else {
                deadline.restart(core.env.now(), COUNTED_WITHIN);
            }
        }
    }

    /// Checks that a server's RESP3 connection is alive.
    pub(super) fn ping_secondary(&mut self, core: &mut Core, server: usize) {
        let [first, second] = self.servers[server].lanes;
        let (Some(first), Some(link)) = (self.links.get(first), self.links.get(second)) else { return };
        if link.stage != Stage::Open {
            return;
        }
        let asked = link.due.iter().find_map(|e| if let AnswerTo::Alive(asked) = e.due { Some(asked) } else { None });
        let timeout = core.env.settings().health.silence_max;
        match asked {
            None if core.env.now().since(link.heard) >= QUIET => {
                self.links.writer(second).put_command(&["PING"], AnswerTo::Alive(core.env.now()));
            }
            Some(asked) => {
                let is_quiet = core.env.now().since(asked.max(link.heard)) >= timeout;
                if is_quiet && first.heard.since(asked) >= timeout / 2 {
                    self.give_up_link(core, second, &LinkError::Silent);
                }
            }
            None => {}
        }
    }

    /// Handles a role reported on a connection that is not the primary one. Returns whether it becomes that, which only a probe can.
    pub(super) fn receive_probe(
        &mut self,
        core: &mut Core,
        key: usize,
        role: Option<ServerRole>,
    ) -> Result<bool, LinkError> {
        if self.links[key].usage != Use::Probe {
            return Ok(false);
        }
        let at = self.links[key].server;
        let has_other_run = self.has_other_run(key);
        let server = &mut self.servers[at];
        let follows = matches!(server.role, Some((ServerRole::Replica { .. }, _)));
        // A leader is not the server on the old connection if that has reported that it is a replica.
        let is_elsewhere = has_other_run || follows && !server.silent;
        let may_replace = match role {
            Some(ServerRole::Leader { .. }) => is_elsewhere || server.silent,
            Some(ServerRole::Replica { .. }) => has_other_run && follows && server.address.is_doubted(),
            None => false,
        };
        if !may_replace || !server.address.reached_leader(is_elsewhere, core.env.now()) {
            return Err(LinkError::Moved);
        }
        self.lead_through(core, at, key, is_elsewhere);
        Ok(true)
    }

    /// Replaces a connection once its requests are answered. Later requests wait for that, so they keep their order.
    pub fn renew_link(&mut self, core: &mut Core, key: usize) {
        self.replace_link(core, key, SILENCE_MAX);
    }

    pub(super) fn replace_link(&mut self, core: &mut Core, key: usize, timeout: Duration) {
        let Some(link) = self.links.get(key).filter(|link| link.stage != Stage::Closed) else { return };
        let at = link.server;
        let shard = self.servers[at].shard;
        if self.shards[shard].lanes.contains(&key) {
            self.shut(shard);
        }
        let server = &mut self.servers[at];
        server.lanes.iter_mut().filter(|lane| **lane == key).for_each(|lane| *lane = NO_LINK);
        self.leave(core, key, timeout);
        self.recheck = true;
    }

    /// Makes a probe the server's primary connection, and closes all others if they go to a different server.
    fn lead_through(&mut self, core: &mut Core, at: usize, key: usize, is_elsewhere: bool) {
        let shard = self.servers[at].shard;
        if self.shards[shard].leader == Some(at) {
            self.shut(shard);
        }
        if is_elsewhere {
            self.close_own_links(core, Some(at));
        }
        self.links[key].usage = Use::Shared;
        let server = &mut self.servers[at];
        // A silent server may only have stalled, in which case it answers as soon as the new connection does.
        let timeout = if server.silent { GRACE_PERIOD } else { core.env.settings().health.silence_max };
        info!(shard = %self.shards[shard].config.name, server = server.addr, "a leader answers at this address on a new connection");
        server.resp3 = Resp3::Unknown;
        let second = if is_elsewhere { NO_LINK } else { server.lanes[1] };
        for lane in std::mem::replace(&mut server.lanes, [key, second]) {
            if lane != second {
                self.leave(core, lane, timeout);
            }
        }
        self.recheck = true;
    }

    /// Drains a connection: closes it once its requests are answered, or after `timeout`.
    fn leave(&mut self, core: &mut Core, key: usize, timeout: Duration) {
        let Some(link) = self.links.get_mut(key) else { return };
        (link.leaving, link.leaves_by) = (true, Some(core.env.now() + timeout));
        if link.due.iter().all(|expected| !matches!(expected.due, AnswerTo::Request(_))) {
            self.give_up_link(core, key, &LinkError::Moved);
        }
    }

    /// Drains a dedicated connection whose server lost leadership.
    pub fn leave_own_link(&mut self, core: &mut Core, key: usize) {
        self.leave(core, key, GRACE_PERIOD);
    }
}
