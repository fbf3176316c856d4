//! The server groups that act as shards: their members, leaders, connections and health checks.
//!
//! Each worker sends each server `ROLE` on the connection that carries its requests: once a second, or ten times as often while there is no
//! leader. It polls the sentinels too. `roles` derives the leader from the replies.
//!
//! Invariant: a shard's lanes go to a leader that was confirmed since it was last doubted. They stay closed while a request on an earlier
//! lane is unanswered, so no request overtakes another from the same client.

mod address_probe;
mod backoff;
mod identity;
mod members;
mod probe;
pub mod roles;
mod sentinels;

use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use self::address_probe::AddressProbe;
use self::backoff::Backoff;
use self::roles::{Choice, NamedServer, ServerRole, choose};
use super::advertised::{CachedInfo, Resp3};
use super::link::{AnswerTo, Link, Stage, Use};
use super::refusal::{ServerRefusal, refuses_connection};
use super::request::QUEUES;
use super::{Core, NO_LINK, RedisShards};
use crate::cluster::readiness::Reach;
use crate::net::Moment;
use crate::proxy::clients::{Action, Actions, RequestKey};
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{Env, NodeIndex, NodeStats, ReadStats, ShardStats};
use crate::topology::{GroupConfig, NodeName};

/// The interval between `ROLE` polls.
const POLL: Duration = Duration::from_secs(1);
/// The poll interval while the group has no leader.
pub const POLL_SOON: Duration = Duration::from_millis(100);
/// After a refusal, the leader is not confirmed again before this time.
const DOUBT: Duration = Duration::from_millis(20);
/// How long a replica gets no reads after it refused one.
const UNFIT: Duration = Duration::from_secs(1);

/// A group of servers.
#[derive(Debug)]
pub struct Shard {
    /// Its section of the file.
    pub config: GroupConfig,
    /// Whether the file lists it.
    pub listed: bool,
    /// The database that is selected on its connections.
    pub database: u32,
    /// The group for which this is a per-database pool, or its own index for database 0.
    pub group: usize,
    /// Its servers, including those that only sentinels report.
    pub servers: Vec<usize>,
    pub sentinels: Vec<usize>,
    pub leader: Option<usize>,
    /// The most recent leader, kept while there is none.
    pub last_leader: Option<usize>,
    /// The connections to the leader, by protocol version. `NO_LINK` while requests must wait.
    pub lanes: [usize; 2],
    /// The replicas that may currently serve reads.
    pub replicas: Vec<usize>,
    /// Requests that wait for the leader, by [`Request::queue`](super::Request::queue).
    pub parked: [Vec<RequestKey>; QUEUES],
    /// Roles that were reported before this time are ignored.
    pub doubted: Moment,
    /// The last logged result of leader discovery.
    pub told: Choice,
    pub stats: Arc<ShardStats>,
    /// Read counters, by the server that answered.
    pub reads: Vec<(usize, Arc<ReadStats>)>,
}

/// One server, or one sentinel of one shard.
#[derive(Debug)]
pub struct Server {
    /// `host:port`.
    pub addr: String,
    pub shard: usize,
    pub sentinel: bool,
    pub listed: bool,
    /// Its shared connections, by protocol version. The RESP2 one is the primary connection.
    pub lanes: [usize; 2],
    pub resp3: Resp3,
    /// Its cached `INFO`.
    pub info: CachedInfo,
    /// Its idle dedicated connections, by protocol version.
    pub idle: [Vec<usize>; 2],
    /// Its last reported role, and when it reported it.
    pub role: Option<(ServerRole, Moment)>,
    /// For a sentinel: the leader that it last reported, and when.
    pub named: Option<(NamedServer, Moment)>,
    /// For a sentinel: its last reply to `SENTINEL MASTER`.
    pub watched: Vec<u8>,
    /// When it is polled next.
    pub poll_at: Moment,
    /// Whether a reply is overdue.
    pub silent: bool,
    /// When the primary connection is next attempted.
    pub retry_at: Moment,
    pub retry_delay: Duration,
    /// The backoff for secondary connections, by protocol version.
    pub backoffs: [Backoff; 2],
    pub address: AddressProbe,
    pub rival: Option<identity::Rival>,
    /// The run ID that its last primary connection has found.
    pub checked_run: Option<String>,
    /// It gets no replica reads before this time.
    pub unfit_until: Moment,
    /// The last logged reason why it cannot be used.
    pub trouble: Option<String>,
    pub stats: Arc<NodeStats>,
}

impl Server {
    /// Whether it may support RESP3.
    pub const fn supports_resp3(&self) -> bool {
        !matches!(self.resp3, Resp3::Refused(_))
    }

    /// Whether a secondary connection may be opened now.
    pub fn may_open(&self, resp3: bool, now: Moment) -> bool {
        self.backoffs[usize::from(resp3)].allows_attempt(now)
    }
}

impl RedisShards {
    /// Whether every shard has a leader that can be reached.
    pub fn is_ready(&self) -> bool {
        !self.order.is_empty() && self.order.iter().all(|at| self.shards[*at].lanes[0] != NO_LINK)
    }

    /// A replica takes up to a minute to notice that its leader hangs, so unlike a Raft follower it does not prove that the leader lives.
    pub(super) fn reach_of_groups(&self) -> Reach {
        let responds = |at: &usize| self.lane_of(*at, false).is_some() && !self.servers[*at].silent;
        let is_served = |at: &&usize| {
            let shard = &self.shards[**at];
            shard.lanes[0] != NO_LINK && shard.leader.as_ref().is_some_and(responds)
        };
        // Such a server shows that its group, and not this proxy, is at fault.
        let is_unled =
            |at: usize| self.servers[at].role.is_some_and(|(role, _)| role != ServerRole::Replica { connected: true });
        match self.order.iter().filter(is_served).count() {
            _ if self.order.is_empty() => Reach::Starting,
            served if served == self.order.len() => Reach::All,
            0 if !(0..self.servers.len()).filter(responds).any(is_unled) => Reach::NoShard,
            _ => Reach::AllThatLead,
        }
    }

    /// The connection for command lookups: to any responsive server, preferably a leader.
    pub(super) fn lookup_lane(&self, env: &Env) -> Option<usize> {
        let servers = &self.servers;
        let leaders = self.order.iter().filter_map(|shard| self.shards[*shard].leader);
        let candidates = leaders.chain((0..servers.len()).filter(|at| !servers[*at].sentinel));
        let is_responsive = |at: &usize| !servers[*at].silent && env.now() >= servers[*at].unfit_until;
        candidates.filter(is_responsive).find_map(|server| self.lane_of(server, false))
    }

    pub(super) fn open_lane(&mut self, server: usize, resp3: bool, env: &Env, actions: &mut Actions) {
        let usage = if self.servers[server].sentinel { Use::Sentinel } else { Use::Shared };
        let key = self.open_link(server, usage, resp3, env, actions);
        self.servers[server].lanes[usize::from(resp3)] = key;
    }

    pub(super) fn open_link(
        &mut self,
        server: usize,
        usage: Use,
        resp3: bool,
        env: &Env,
        actions: &mut Actions,
    ) -> usize {
        let key = self.links.insert(Link::new(server, usage, resp3, env.now()));
        if resp3 || matches!(usage, Use::Own(_) | Use::Feed) {
            self.servers[server].backoffs[usize::from(resp3)].begun(key);
        }
        // All databases use the same one of a name's addresses.
        let chooser = if usage == Use::Probe { server } else { self.in_database_zero(server) };
        let turn = self.servers[chooser].address.turn(usage);
        let (node, server) = (NodeIndex(key as u32), &self.servers[server]);
        let tls = self.shards[server.shard].config.tls_target(&server.addr, server.sentinel).map(Box::new);
        actions.push(Action::ConnectInTurn(node, server.addr.clone(), turn, tls));
        key
    }

    /// Polls a server for its role, or a sentinel for the leader.
    fn poll(&mut self, server: usize, key: usize, env: &Env) {
        let (now, link, server) = (env.now(), self.links.writer(key), &self.servers[server]);
        let sentinels = self.shards[server.shard].config.sentinels.as_ref();
        match sentinels.filter(|_| server.sentinel) {
            Some(sentinels) => {
                link.put_command(&["SENTINEL", "MASTER", &sentinels.master], AnswerTo::Watched);
                link.put_command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &sentinels.master], AnswerTo::Role(now));
            }
            None => link.put_command(&["ROLE"], AnswerTo::Role(now)),
        }
    }

    /// Polls all servers of a group right away, and frequently from then on.
    fn seek(&mut self, shard: usize, env: &Env) {
        let members = self.shards[shard].servers.iter().chain(&self.shards[shard].sentinels);
        for server in members.copied().collect::<Vec<_>>() {
            let server = &mut self.servers[server];
            server.poll_at = server.poll_at.min(env.now() + DOUBT);
            server.retry_at = server.retry_at.min(env.now() + POLL_SOON);
        }
    }

    /// Stops trusting a shard's leader until it is confirmed again.
    pub(super) fn doubt(&mut self, shard: usize, env: &Env) {
        if self.shards[shard].lanes != [NO_LINK; 2] || self.shards[shard].leader.is_some() {
            self.shards[shard].doubted = env.now();
            if let Some(leader) = self.shards[shard].leader {
                self.servers[leader].role = None;
            }
            self.seek(shard, env);
        }
        self.shut(shard);
        self.recheck = true;
    }

    /// Closes a shard's lanes to new requests until all in-flight ones are answered.
    fn shut(&mut self, shard: usize) {
        self.shards[shard].leader = None;
        for lane in std::mem::replace(&mut self.shards[shard].lanes, [NO_LINK; 2]) {
            if let Some(link) = self.links.get_mut(lane).filter(|link| !link.due.is_empty()) {
                link.draining = true;
            }
        }
    }

    /// The shared connection to a server for this protocol version, if it accepts requests.
    pub(super) fn lane_of(&self, server: usize, resp3: bool) -> Option<usize> {
        let server = &self.servers[server];
        let lane = server.lanes[usize::from(resp3)];
        (self.links.get(lane)?.is_usable() && server.listed).then_some(lane)
    }

    /// A shard's leader, if its primary connection accepts requests.
    pub(super) fn connected_leader(&self, shard: usize) -> Option<usize> {
        self.shards[shard].leader.filter(|leader| self.lane_of(*leader, false).is_some())
    }

    fn readable(&self, at: usize, env: &Env) -> Vec<usize> {
        let fit = |server: &&usize| {
            let it = &self.servers[**server];
            let follows = matches!(it.role, Some((ServerRole::Replica { connected: true }, _)));
            follows && !it.silent && env.now() >= it.unfit_until && self.lane_of(**server, false).is_some()
        };
        self.shards[at].servers.iter().filter(fit).copied().collect()
    }

    /// Temporarily stops reading from a replica that failed a read.
    pub(super) fn mark_unfit(&mut self, server: usize, env: &Env) {
        self.servers[server].unfit_until = env.now() + UNFIT;
        self.recheck = true;
    }

    fn is_draining(&self, shard: usize) -> bool {
        self.links.any(|link| link.draining && self.servers[link.server].shard == shard)
    }

    fn log_choice(&mut self, at: usize, choice: &Choice, env: &Env) {
        if self.shards[at].told == *choice || self.shards[at].database != 0 {
            return;
        }
        let shard = &self.shards[at].config.name;
        match choice {
            Choice::Leader(leader) => {
                info!(%shard, server = self.servers[*leader].addr, "leads");
                env.stats().leader_changes.add(1);
            }
            Choice::None => info!(%shard, "no known leader: requests are waiting"),
            Choice::Several(servers) => {
                let names: Vec<&str> = servers.iter().map(|server| self.servers[*server].addr.as_str()).collect();
                warn!(%shard, servers = names.join(", "), "several servers claim to lead, and none is used: make replicas of the others");
            }
        }
        self.shards[at].told = choice.clone();
    }

    /// Counts a read for the server that answered it.
    pub(super) fn count_read(&mut self, shard: usize, server: usize, env: &Env) {
        if let Some((_, stats)) = self.shards[shard].reads.iter().find(|(known, _)| *known == server) {
            return stats.reads.add(1);
        }
        let name = NodeName::new(&self.servers[server].addr);
        let stats = env.stats().add_reads(self.shards[shard].config.name.clone(), name);
        stats.reads.add(1);
        self.shards[shard].reads.push((server, stats));
    }

    pub(super) fn tick_servers(&mut self, core: &mut Core) {
        for server in 0..self.servers.len() {
            if self.servers[server].listed {
                self.tick_server(core, server);
                self.ping_secondary(core, server);
            }
        }
        self.give_up_stuck(core);
    }

    fn tick_server(&mut self, core: &mut Core, at: usize) {
        let lane = self.servers[at].lanes[0];
        if lane == NO_LINK {
            if core.env.now() >= self.servers[at].retry_at {
                self.open_lane(at, false, &core.env, &mut core.actions);
            }
            return;
        }
        let link = &self.links[lane];
        if link.stage != Stage::Open {
            return;
        }
        let asked = link.due.iter().find_map(|e| if let AnswerTo::Role(asked) = e.due { Some(asked) } else { None });
        match asked {
            None if core.env.now() >= self.servers[at].poll_at => {
                let server = &mut self.servers[at];
                if !server.sentinel && server.info.begin_refresh(core.env.now()) {
                    self.links.writer(lane).put_command(&["INFO"], AnswerTo::Identity);
                }
                self.poll(at, lane, &core.env);
            }
            Some(asked) if !self.servers[at].silent && self.is_silent(link, asked, &core.requests, &core.env) => {
                self.servers[at].silent = true;
                self.cancel_lookups(core, lane);
                // Another server can answer a silent replica's requests.
                if matches!(self.servers[at].role, Some((ServerRole::Replica { .. }, _))) {
                    return self.give_up_link(core, lane, &LinkError::Silent);
                }
                self.seek(self.servers[at].shard, &core.env);
                self.recheck = true;
            }
            _ => {}
        }
        if !self.servers[at].sentinel {
            self.probe(at, &core.env, &mut core.actions);
        }
    }

    /// Drops a silent server's command lookups, so that they are retried on other servers.
    fn cancel_lookups(&mut self, core: &mut Core, lane: usize) {
        let due = self.links[lane].due.iter();
        let asked = due.filter_map(|e| if let AnswerTo::Layout(number) = e.due { Some(number) } else { None });
        asked.collect::<Vec<_>>().into_iter().for_each(|number| self.learned.cancel(number, &mut core.clients));
    }

    /// Starts the handshake on a new connection: authenticates, and asks for the server's identity and role.
    pub(super) fn node_connected(&mut self, core: &mut Core, node: NodeIndex) {
        let Some(link) = self.links.get(node.at()).filter(|link| link.stage == Stage::Opening) else { return };
        let has_run = self.expected_run(link.server).is_some();
        let follows = self.is_replica_address(link.server);
        let link = &mut self.links[node.at()];
        link.stage = Stage::Handshake;
        link.heard = core.env.now();
        let server = &self.servers[link.server];
        let config = &self.shards[server.shard].config;
        let sentinels = config.sentinels.as_ref().and_then(|sentinels| sentinels.login.as_ref());
        if let Some(login) = if server.sentinel { sentinels } else { config.login.as_ref() } {
            link.put_command(&login.words(), AnswerTo::Auth);
        }
        if link.resp3 {
            link.put_command(&["HELLO", "3"], AnswerTo::Hello);
        }
        let database = self.shards[server.shard].database;
        if database != 0 && !server.sentinel {
            link.put_command(&["SELECT", &database.to_string()], AnswerTo::Select);
        }
        if matches!(link.usage, Use::Own(_) | Use::Feed) {
            link.put_command(&["CLIENT", "ID"], AnswerTo::Id);
        }
        if matches!(link.usage, Use::Shared | Use::Probe) && !link.resp3 {
            link.put_command(&["INFO"], AnswerTo::Identity);
        } else if has_run && follows {
            link.put_command(&["INFO"], AnswerTo::Run);
        } else if has_run || server.sentinel {
            link.put_command(&["INFO", "server"], AnswerTo::Run);
        }
        self.poll(self.links[node.at()].server, node.at(), &core.env);
    }

    /// Handles a server's role, or the leader that a sentinel reports.
    pub(super) fn receive_role(
        &mut self,
        core: &mut Core,
        key: usize,
        asked: Moment,
        reply: &[u8],
    ) -> Result<(), LinkError> {
        if refuses_connection(reply) || reply.starts_with(b"-NOPERM") {
            return Err(LinkError::Goodbye(first_line(reply)));
        }
        let at = self.links[key].server;
        let shard = self.servers[at].shard;
        let before = self.servers[at].role.map(|(role, _)| role);
        let (mut role, mut trouble) = (ServerRole::parse(reply), None);
        if role.is_none() && self.shards[shard].servers.len() == 1 && reply.starts_with(b"-ERR") {
            // An intermediary that does not support `ROLE`.
            role = Some(ServerRole::Leader { replicas: 0 });
        } else if role.is_none() {
            trouble = Some(first_line(reply));
            // A busy server keeps its previous role.
            role = before.filter(|_| ServerRefusal::of(reply) == Some(ServerRefusal::Busy));
        }
        let is_new = self.links[key].stage == Stage::Handshake;
        if is_new {
            self.check_role_at_address(key, role)?;
            self.check_identity(key, role, &core.env)?;
        }
        if self.servers[at].lanes[0] != key && !self.receive_probe(core, key, role)? {
            return Ok(());
        }
        let leads = |role| matches!(role, Some(ServerRole::Leader { .. }));
        if is_new || leads(role) && !leads(before) {
            self.follow_primary(core, at, leads(role));
        }
        let pause = if self.shards[shard].leader.is_none() { POLL_SOON } else { POLL };
        let server = &mut self.servers[at];
        server.stats.round_trip_us.set(core.env.now().since(asked).as_micros() as u64);
        server.stats.up.set(1);
        server.silent = false;
        server.poll_at = core.env.now() + pause;
        if server.sentinel {
            server.trouble = None;
            self.receive_named(at, reply, &core.env).into_iter().for_each(|server| self.unlist(core, server));
            return Ok(());
        }
        if trouble.is_some() && server.trouble != trouble {
            let told = trouble.as_deref().unwrap_or_default();
            warn!(shard = %self.shards[shard].config.name, server = server.addr, "the server did not report its role: {told}");
        }
        // Keep the last error until the connection has lasted, so that one that recurs on each reconnect is logged once.
        if trouble.is_some() || core.env.now().since(self.links[key].began) >= core.env.settings().health.backoff_max {
            server.trouble = trouble;
        }
        server.role = role.map(|role| (role, core.env.now()));
        self.recheck |= before != role || self.shards[shard].leader.is_none();
        Ok(())
    }

    /// Reevaluates a group's leader, replicas and lanes, and releases its parked requests if possible.
    pub(super) fn review(&mut self, core: &mut Core, at: usize) {
        if !self.shards[at].listed {
            return;
        }
        let choice = choose(&self.seen(at, &core.env), self.shards[at].leader);
        self.log_choice(at, &choice, &core.env);
        let leader = if let Choice::Leader(leader) = choice { Some(leader) } else { None };
        let before = self.shards[at].leader;
        if before != leader {
            self.shut(at);
            if leader.is_none() {
                self.seek(at, &core.env);
            }
            self.close_own_links(core, before);
            self.shards[at].leader = leader;
        }
        // A leader that was only doubted keeps its blocked clients until another server takes over.
        if let Some(leader) = leader
            && let Some(last) = self.shards[at].last_leader.replace(leader).filter(|last| *last != leader)
        {
            self.close_own_links(core, Some(last));
        }
        self.shards[at].replicas = self.readable(at, &core.env);
        let Some(leader) = leader else { return self.fall_back_parked(core, at) };
        self.close_silent(core, at);
        if self.is_draining(at) {
            return;
        }
        for resp3 in [false, true] {
            self.shards[at].lanes[usize::from(resp3)] = self.lane_of(leader, resp3).unwrap_or(NO_LINK);
        }
        self.release_parked(core, at);
    }

    /// Closes the draining connections of a silent former leader. It may never answer, so its requests do not wait for it.
    fn close_silent(&mut self, core: &mut Core, shard: usize) {
        let is_hung = |link: &Link| {
            let server = &self.servers[link.server];
            link.draining && server.silent && server.shard == shard
        };
        self.links.select(is_hung).into_iter().for_each(|key| self.give_up_link(core, key, &LinkError::Silent));
    }

    /// Handles a connection that broke or could not be established.
    pub(super) fn node_lost(&mut self, core: &mut Core, node: NodeIndex, reason: &LinkError) {
        if self.links.get(node.at()).is_some_and(|link| link.stage != Stage::Closed) {
            self.lose_link(core, node.at(), reason);
            self.links.remove(node.at());
        }
    }

    pub fn give_up_link(&mut self, core: &mut Core, key: usize, reason: &LinkError) {
        if self.links.get(key).is_some_and(|link| link.stage != Stage::Closed) {
            core.actions.push(Action::Disconnect(NodeIndex(key as u32)));
            self.lose_link(core, key, reason);
            // Its slab entry is freed once the action has run.
            self.links.remove_later(key);
        }
    }

    fn lose_link(&mut self, core: &mut Core, key: usize, reason: &LinkError) {
        let link = &mut self.links[key];
        let (at, is_probe) = (link.server, link.usage == Use::Probe);
        // A connection that closes right after opening counts as a failed attempt.
        let lasted =
            link.stage == Stage::Open && core.env.now().since(link.began) >= core.env.settings().health.backoff_max;
        link.stage = Stage::Closed;
        link.draining = false;
        let left = link.leaving;
        let server = &mut self.servers[at];
        let shard = &mut self.shards[server.shard];
        // The primary connection carries the `ROLE` polls and determines the server's health. The other is opened on demand.
        let (is_first, other) = (server.lanes[0] == key, server.lanes[1]);
        shard.lanes.iter_mut().filter(|lane| **lane == key).for_each(|lane| *lane = NO_LINK);
        server.lanes.iter_mut().filter(|lane| **lane == key).for_each(|lane| *lane = NO_LINK);
        server.idle.iter_mut().for_each(|idle| idle.retain(|other| *other != key));
        server.address.lost(key);
        server.backoffs.iter_mut().for_each(|backoff| backoff.lost(key));
        let resp3 = link.resp3;
        if !left
            && !is_first
            && !is_probe
            && let Some(told) = server.backoffs[usize::from(resp3)].failed(lasted, reason, &mut self.rng, &core.env)
        {
            let what = if resp3 { "a connection that speaks RESP3" } else { "a further connection" };
            warn!(shard = %shard.config.name, server = server.addr, "{what} was refused: {told}");
        }
        if !left && is_first {
            server.resp3 = Resp3::Unknown;
            server.stats.failures.add(1);
            if self.shards[server.shard].database == 0 {
                server.stats.up.set(0);
            }
            server.silent = false;
            let times = &core.env.settings().health;
            let longer = (server.retry_delay * 2).clamp(times.backoff_min, times.backoff_max);
            server.retry_delay = if lasted { Duration::ZERO } else { longer };
            let jitter = server.retry_delay.mul_f64((self.rng.next() % 256) as f64 / 512.0);
            server.retry_at = core.env.now() + server.retry_delay - jitter;
            let told = reason.to_string();
            if server.trouble.as_ref() != Some(&told) {
                warn!(shard = %self.shards[server.shard].config.name, server = server.addr, "connection lost: {told}");
                server.trouble = Some(told);
            }
            let shard = server.shard;
            if self.shards[shard].leader == Some(at) {
                self.doubt(shard, &core.env);
            }
        }
        self.recheck = true;
        self.recover_lost(core, key);
        if is_first && other != NO_LINK {
            self.give_up_link(core, other, reason);
        }
    }
}

/// The text of an error reply.
pub fn first_line(reply: &[u8]) -> String {
    let line = reply.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
    String::from_utf8_lossy(line.strip_prefix(b"-").unwrap_or(line)).into_owned()
}
