//! The server groups that act as shards: their members, leaders, connections and health checks.
//!
//! Each worker sends each server `ROLE` on the connection that carries its requests: once a second, or ten times as often while there is no
//! leader. It polls the sentinels too. `roles` derives the leader from the replies.
//!
//! Invariant: a shard's lanes go to a leader that was confirmed since it was last doubted. They stay closed while a request on an earlier
//! lane is unanswered, so no request overtakes another from the same client.

mod address_probe;
mod pause;
mod probe;
pub mod roles;
mod sentinels;

use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use super::link::{AnswerTo, Link, Stage, Use};
use super::promises::{Facts, Resp3};
use super::refusal::{ServerRefusal, refuses_connection};
use super::request::QUEUES;
use super::{NO_LINK, RedisShards};
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::routing::request::RequestKey;
use crate::frontend::stats::metrics::{NodeStats, ReadStats, ShardStats};
use crate::frontend::{Action, Frontend};
use crate::net::Moment;
use crate::protocol::resp::request::write_array;
use crate::proxy::raft::LinkError;
use crate::topology::{NodeName, RedisConfig, RedisShard, SLOT_COUNT};
use address_probe::Address;
use pause::RetryPause;
use roles::{Choice, NamedServer, ServerRole, choose};

/// The interval between `ROLE` polls.
const ASK: Duration = Duration::from_secs(1);
/// The poll interval while the group has no leader.
pub const ASK_SOON: Duration = Duration::from_millis(100);
/// After a refusal, the leader is not confirmed again before this time.
const DOUBT: Duration = Duration::from_millis(20);
/// How long a replica gets no reads after it refused one.
const UNFIT: Duration = Duration::from_secs(1);

/// A group of servers.
#[derive(Debug)]
pub struct Shard {
    /// Its section of the file.
    pub config: RedisShard,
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
    pub facts: Facts,
    /// Its idle dedicated connections, by protocol version.
    pub idle: [Vec<usize>; 2],
    /// Its last reported role, and when it reported it.
    pub role: Option<(ServerRole, Moment)>,
    /// For a sentinel: the leader that it last reported, and when.
    pub named: Option<(NamedServer, Moment)>,
    /// For a sentinel: its last reply to `SENTINEL MASTER`.
    pub watched: Vec<u8>,
    /// When it is polled next.
    pub ask_at: Moment,
    /// Whether a reply is overdue.
    pub silent: bool,
    /// When the primary connection is next attempted.
    pub retry_at: Moment,
    pub backoff: Duration,
    /// The backoff for secondary connections, by protocol version.
    pub pauses: [RetryPause; 2],
    pub address: Address,
    /// It gets no replica reads before this time.
    pub unfit_until: Moment,
    /// The last logged reason why it cannot be used.
    pub trouble: Option<String>,
    pub stats: Arc<NodeStats>,
}

impl RedisShards {
    /// Whether every shard has a leader that can be reached.
    pub(super) fn is_ready(&self) -> bool {
        !self.order.is_empty() && self.order.iter().all(|at| self.shards[*at].lanes[0] != NO_LINK)
    }
}

impl Frontend<RedisShards> {
    /// Applies a new version of the file.
    pub fn follow(&mut self, config: &Arc<RedisConfig>) {
        for shard in &mut self.backend.shards {
            shard.listed = false;
        }
        let places: Vec<usize> = config.shards.iter().map(|shard| self.place_shard(shard, 0)).collect();
        self.place_all_twins();
        self.backend.owners = vec![super::NO_OWNER; SLOT_COUNT];
        self.backend.order.clear();
        for run in config.slots() {
            self.backend.order.push(places[run.shard]);
            self.backend.owners[usize::from(run.first)..=usize::from(run.last)].fill(places[run.shard] as u16);
        }
        self.end_moved_waits();
        for at in 0..self.backend.shards.len() {
            if !self.backend.shards[at].listed {
                self.close_shard(at);
            }
        }
        self.backend.followed = self.now;
        self.stats.revision.set(config.version);
        self.review_watches();
        self.tell_facts();
        self.end_moved_subscriptions();
        self.follow_users(config.version, || Some(config.users.clone()));
        self.reroute_parked();
        self.recheck = true;
        self.clients.wake_postponed();
    }

    /// Closes a group that is no longer used.
    pub(super) fn close_shard(&mut self, at: usize) {
        self.shut(at);
        let shard = &mut self.backend.shards[at];
        let members = [std::mem::take(&mut shard.servers), std::mem::take(&mut shard.sentinels)];
        members.into_iter().flatten().for_each(|server| self.unlist(server));
    }

    /// Creates or updates a shard's entry for a database, with the servers that the file lists. Returns its index.
    pub(super) fn place_shard(&mut self, config: &RedisShard, database: u32) -> usize {
        let named = |shard: &Shard| shard.config.name == config.name;
        let is_free = |shard: &Shard| shard.database != 0 && database != 0 && !shard.listed;
        let shards = &self.backend.shards;
        let known = shards.iter().position(|shard| named(shard) && shard.database == database);
        let at = match known.or_else(|| shards.iter().position(|shard| named(shard) && is_free(shard))) {
            Some(at) => at,
            None => {
                self.backend.shards.push(self.new_shard(config));
                self.backend.shards.len() - 1
            }
        };
        (self.backend.shards[at].database, self.backend.shards[at].group) = (database, at);
        let before = std::mem::replace(&mut self.backend.shards[at].config, config.clone());
        self.backend.shards[at].listed = true;
        let sentinels_login = |of: &RedisShard| of.sentinels.as_ref().and_then(|sentinels| sentinels.login.clone());
        let other_login = [before.login != config.login, sentinels_login(&before) != sentinels_login(config)];
        let wanted: Vec<String> = config.servers.iter().map(ToString::to_string).collect();
        let watched: Vec<String> =
            config.sentinels.iter().flat_map(|s| s.addrs.iter().map(ToString::to_string)).collect();
        for (sentinel, wanted) in [(false, wanted), (true, watched)] {
            let known = if sentinel { &self.backend.shards[at].sentinels } else { &self.backend.shards[at].servers };
            let logs_in_otherwise = other_login[usize::from(sentinel)];
            let (stay, go): (Vec<usize>, Vec<usize>) = known
                .iter()
                .partition(|server| wanted.contains(&self.backend.servers[**server].addr) && !logs_in_otherwise);
            go.into_iter().for_each(|server| self.unlist(server));
            let mut members = Vec::new();
            for addr in wanted {
                let known = stay.iter().copied().find(|server| self.backend.servers[*server].addr == addr);
                members.push(known.unwrap_or_else(|| self.list(at, addr, sentinel)));
            }
            if sentinel {
                self.backend.shards[at].sentinels = members
            } else {
                self.backend.shards[at].servers = members
            }
        }
        at
    }

    fn new_shard(&self, config: &RedisShard) -> Shard {
        Shard {
            config: config.clone(),
            listed: true,
            database: 0,
            group: 0,
            servers: Vec::new(),
            sentinels: Vec::new(),
            leader: None,
            last_leader: None,
            lanes: [NO_LINK; 2],
            replicas: Vec::new(),
            parked: Default::default(),
            doubted: Moment::default(),
            told: Choice::None,
            stats: self.stats.add_shard(config.name.clone()),
            reads: Vec::new(),
        }
    }

    /// Adds a server, and returns its index.
    pub(super) fn list(&mut self, shard: usize, addr: String, sentinel: bool) -> usize {
        let stats = match self.backend.servers.iter().find(|server| server.addr == addr) {
            Some(server) => server.stats.clone(),
            None => self.stats.add_node(NodeName::new(&addr)),
        };
        let server = Server {
            addr,
            shard,
            sentinel,
            listed: true,
            lanes: [NO_LINK; 2],
            resp3: Resp3::Unknown,
            facts: Facts::default(),
            idle: Default::default(),
            role: None,
            named: None,
            watched: Vec::new(),
            ask_at: self.now,
            silent: false,
            retry_at: self.now,
            backoff: Duration::ZERO,
            pauses: Default::default(),
            address: Address::default(),
            unfit_until: Moment::default(),
            trouble: None,
            stats,
        };
        let free = self.backend.servers.iter().position(|s| !s.listed && s.lanes == [NO_LINK; 2] && !self.has_links(s));
        match free.filter(|free| self.backend.links.iter().all(|(_, link)| link.server != *free)) {
            Some(free) => {
                // Drop references to the server that had this index before.
                for shard in &mut self.backend.shards {
                    shard.reads.retain(|(known, _)| *known != free);
                    shard.replicas.retain(|known| *known != free);
                    shard.last_leader = shard.last_leader.filter(|known| *known != free);
                }
                self.backend.servers[free] = server;
                free
            }
            None => {
                self.backend.servers.push(server);
                self.backend.servers.len() - 1
            }
        }
    }

    fn has_links(&self, server: &Server) -> bool {
        !server.idle[0].is_empty() || !server.idle[1].is_empty()
    }

    /// Removes a server. Its connections are closed once their requests are answered.
    pub(super) fn unlist(&mut self, server: usize) {
        self.backend.servers[server].listed = false;
        self.backend.servers[server].role = None;
        // Connections for other databases come and go while a server is up.
        if self.backend.shards[self.backend.servers[server].shard].database == 0 {
            self.backend.servers[server].stats.up.set(0);
        }
        let links: Vec<usize> =
            self.backend.links.iter().filter(|(_, link)| link.server == server).map(|(key, _)| key).collect();
        for key in links {
            self.backend.links[key].leaving = true;
            let client_has_it = matches!(self.backend.links[key].usage, Use::Own(Some(_)));
            if self.backend.links[key].due.iter().all(|e| !matches!(e.due, AnswerTo::Request(..))) && !client_has_it {
                self.give_up_link(key, &LinkError::Moved);
            }
        }
        self.recheck = true;
    }

    pub(super) fn tick_servers(&mut self) {
        for server in 0..self.backend.servers.len() {
            if self.backend.servers[server].listed {
                self.tick_server(server);
                self.probe_second(server);
            }
        }
        self.give_up_stuck();
    }

    fn tick_server(&mut self, at: usize) {
        let lane = self.backend.servers[at].lanes[0];
        if lane == NO_LINK {
            if self.now >= self.backend.servers[at].retry_at {
                self.open_lane(at, false);
            }
            return;
        }
        let link = &self.backend.links[lane];
        if link.stage != Stage::Open {
            return;
        }
        let asked = link.due.iter().find_map(|e| if let AnswerTo::Role(asked) = e.due { Some(asked) } else { None });
        match asked {
            None if self.now >= self.backend.servers[at].ask_at => {
                self.ask_for_facts(at, lane);
                self.ask(at, lane);
            }
            Some(asked) if !self.backend.servers[at].silent && self.is_silent(link, asked) => {
                self.backend.servers[at].silent = true;
                self.ask_others(lane);
                // Another server can answer a silent replica's requests.
                if matches!(self.backend.servers[at].role, Some((ServerRole::Replica { .. }, _))) {
                    return self.give_up_link(lane, &LinkError::Silent);
                }
                self.seek(self.backend.servers[at].shard);
                self.recheck = true;
            }
            _ => {}
        }
        if !self.backend.servers[at].sentinel {
            self.scout(at);
        }
    }

    /// Drops a silent server's command lookups, so that they are retried on other servers.
    fn ask_others(&mut self, lane: usize) {
        let due = self.backend.links[lane].due.iter();
        let asked = due.filter_map(|e| if let AnswerTo::Layout(number) = e.due { Some(number) } else { None });
        asked.collect::<Vec<_>>().into_iter().for_each(|number| self.forget_layout(number));
    }

    /// The connection for command lookups, if the server is responsive.
    pub(super) fn lane_to_ask(&self, server: usize) -> Option<usize> {
        let it = &self.backend.servers[server];
        self.lane_of(server, false).filter(|_| !it.silent && self.now >= it.unfit_until)
    }

    pub(super) fn open_lane(&mut self, server: usize, resp3: bool) {
        let usage = if self.backend.servers[server].sentinel { Use::Sentinel } else { Use::Shared };
        let key = self.open_link(server, usage, resp3);
        self.backend.servers[server].lanes[usize::from(resp3)] = key;
    }

    pub(super) fn open_link(&mut self, server: usize, usage: Use, resp3: bool) -> usize {
        let key = self.backend.links.insert(Link::new(server, usage, resp3, self.now));
        if resp3 || matches!(usage, Use::Own(_) | Use::Feed) {
            self.backend.servers[server].pauses[usize::from(resp3)].begun(key);
        }
        let (node, server) = (NodeIndex(key as u32), &self.backend.servers[server]);
        self.actions.push(Action::ConnectInTurn(node, server.addr.clone(), server.address.turn(usage)));
        key
    }

    /// Starts the handshake on a new connection: authenticates, and asks for the server's identity and role.
    pub fn node_connected(&mut self, node: NodeIndex) {
        let Some(link) = self.backend.links.get_mut(node.at()) else { return };
        if link.stage != Stage::Opening {
            return;
        }
        link.stage = Stage::Greeting;
        link.heard = self.now;
        let server = &self.backend.servers[link.server];
        let config = &self.backend.shards[server.shard].config;
        let sentinels = config.sentinels.as_ref().and_then(|sentinels| sentinels.login.as_ref());
        if let Some(login) = if server.sentinel { sentinels } else { config.login.as_ref() } {
            put_words(link, &login.words(), AnswerTo::Auth);
        }
        if link.resp3 {
            put_words(link, &["HELLO", "3"], AnswerTo::Hello);
        }
        let database = self.backend.shards[server.shard].database;
        if database != 0 && !server.sentinel {
            put_words(link, &["SELECT", &database.to_string()], AnswerTo::Select);
        }
        match link.usage {
            Use::Own(_) | Use::Feed => put_words(link, &["CLIENT", "ID"], AnswerTo::Id),
            Use::Shared | Use::Scout if !link.resp3 => put_words(link, &["INFO"], AnswerTo::Identity),
            Use::Shared | Use::Scout | Use::Sentinel => {}
        }
        self.ask(self.backend.links[node.at()].server, node.at());
    }

    /// Polls a server for its role, or a sentinel for the leader.
    fn ask(&mut self, server: usize, key: usize) {
        let (now, link, server) = (self.now, &mut self.backend.links[key], &self.backend.servers[server]);
        let sentinels = self.backend.shards[server.shard].config.sentinels.as_ref();
        match sentinels.filter(|_| server.sentinel) {
            Some(sentinels) => {
                put_words(link, &["SENTINEL", "MASTER", &sentinels.master], AnswerTo::Watched);
                put_words(link, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &sentinels.master], AnswerTo::Role(now));
            }
            None => put_words(link, &["ROLE"], AnswerTo::Role(now)),
        }
        self.mark_link(key);
    }

    /// Handles a server's role, or the leader that a sentinel reports.
    pub(super) fn take_role(&mut self, key: usize, asked: Moment, reply: &[u8]) -> Result<(), LinkError> {
        if refuses_connection(reply) || reply.starts_with(b"-NOPERM") {
            return Err(LinkError::Goodbye(first_line(reply)));
        }
        let at = self.backend.links[key].server;
        let shard = self.backend.servers[at].shard;
        let before = self.backend.servers[at].role.map(|(role, _)| role);
        let (mut role, mut trouble) = (ServerRole::parse(reply), None);
        if role.is_none() && self.backend.shards[shard].servers.len() == 1 && reply.starts_with(b"-ERR") {
            // An intermediary that does not support `ROLE`.
            role = Some(ServerRole::Leader { replicas: 0 });
        } else if role.is_none() {
            trouble = Some(first_line(reply));
            // A busy server keeps its previous role.
            role = before.filter(|_| ServerRefusal::of(reply) == Some(ServerRefusal::Busy));
        }
        if self.backend.servers[at].lanes[0] != key && !self.take_role_beside(key, role)? {
            return Ok(());
        }
        let pause = if self.backend.shards[shard].leader.is_none() { ASK_SOON } else { ASK };
        let server = &mut self.backend.servers[at];
        server.stats.round_trip_us.set(self.now.since(asked).as_micros() as u64);
        server.stats.up.set(1);
        server.silent = false;
        server.ask_at = self.now + pause;
        if server.sentinel {
            server.trouble = None;
            self.take_named(at, reply);
            return Ok(());
        }
        if trouble.is_some() && server.trouble != trouble {
            let told = trouble.as_deref().unwrap_or_default();
            warn!(shard = %self.backend.shards[shard].config.name, server = server.addr, "the server did not report its role: {told}");
        }
        // Keep the last error until the connection has lasted, so that one that recurs on each reconnect is logged once.
        if trouble.is_some() || self.now.since(self.backend.links[key].began) >= self.settings.health.backoff_max {
            server.trouble = trouble;
        }
        server.role = role.map(|role| (role, self.now));
        self.recheck |= before != role || self.backend.shards[shard].leader.is_none();
        Ok(())
    }

    /// Polls all servers of a group right away, and frequently from then on.
    pub(super) fn seek(&mut self, shard: usize) {
        let members = self.backend.shards[shard].servers.iter().chain(&self.backend.shards[shard].sentinels);
        for server in members.copied().collect::<Vec<_>>() {
            let server = &mut self.backend.servers[server];
            server.ask_at = server.ask_at.min(self.now + DOUBT);
            server.retry_at = server.retry_at.min(self.now + ASK_SOON);
        }
    }

    /// Stops trusting a shard's leader until it is confirmed again.
    pub(super) fn doubt(&mut self, shard: usize) {
        if self.backend.shards[shard].lanes != [NO_LINK; 2] || self.backend.shards[shard].leader.is_some() {
            self.backend.shards[shard].doubted = self.now;
            if let Some(leader) = self.backend.shards[shard].leader {
                self.backend.servers[leader].role = None;
            }
            self.seek(shard);
        }
        self.shut(shard);
        self.recheck = true;
    }

    /// Closes a shard's lanes to new requests until all in-flight ones are answered.
    pub(super) fn shut(&mut self, shard: usize) {
        self.backend.shards[shard].leader = None;
        for lane in std::mem::replace(&mut self.backend.shards[shard].lanes, [NO_LINK; 2]) {
            if let Some(link) = self.backend.links.get_mut(lane).filter(|link| !link.due.is_empty()) {
                link.draining = true;
            }
        }
    }

    /// Reevaluates a group's leader, replicas and lanes, and releases its parked requests if possible.
    pub(super) fn review(&mut self, at: usize) {
        if !self.backend.shards[at].listed {
            return;
        }
        let choice = choose(&self.seen(at), self.backend.shards[at].leader);
        self.tell(at, &choice);
        let leader = if let Choice::Leader(leader) = choice { Some(leader) } else { None };
        let before = self.backend.shards[at].leader;
        if before != leader {
            self.shut(at);
            if leader.is_none() {
                self.seek(at);
            }
            self.close_own_links(before);
            self.backend.shards[at].leader = leader;
        }
        // A leader that was only doubted keeps its blocked clients until another server takes over.
        if let Some(leader) = leader
            && let Some(last) = self.backend.shards[at].last_leader.replace(leader).filter(|last| *last != leader)
        {
            self.close_own_links(Some(last));
        }
        self.backend.shards[at].replicas = self.readable(at);
        let Some(leader) = leader else { return };
        self.close_silent(at);
        if self.is_draining(at) {
            return;
        }
        for resp3 in [false, true] {
            self.backend.shards[at].lanes[usize::from(resp3)] = self.lane_of(leader, resp3).unwrap_or(NO_LINK);
        }
        self.release_parked(at);
    }

    /// Closes the draining connections of a silent former leader. It may never answer, so its requests do not wait for it.
    fn close_silent(&mut self, shard: usize) {
        let is_hung = |link: &Link| {
            let server = &self.backend.servers[link.server];
            link.draining && server.silent && server.shard == shard
        };
        let hung: Vec<usize> =
            self.backend.links.iter().filter(|(_, link)| is_hung(link)).map(|(key, _)| key).collect();
        hung.into_iter().for_each(|key| self.give_up_link(key, &LinkError::Silent));
    }

    /// The shared connection to a server for this protocol version, if it accepts requests.
    pub(super) fn lane_of(&self, server: usize, resp3: bool) -> Option<usize> {
        let server = &self.backend.servers[server];
        let lane = server.lanes[usize::from(resp3)];
        (self.backend.links.get(lane)?.is_usable() && server.listed).then_some(lane)
    }

    fn readable(&self, at: usize) -> Vec<usize> {
        let fit = |server: &&usize| {
            let it = &self.backend.servers[**server];
            let follows = matches!(it.role, Some((ServerRole::Replica { connected: true }, _)));
            follows && !it.silent && self.now >= it.unfit_until && self.lane_of(**server, false).is_some()
        };
        self.backend.shards[at].servers.iter().filter(fit).copied().collect()
    }

    /// Temporarily stops reading from a replica that failed a read.
    pub(super) fn mark_unfit(&mut self, server: usize) {
        self.backend.servers[server].unfit_until = self.now + UNFIT;
        self.recheck = true;
    }

    pub(super) fn is_draining(&self, shard: usize) -> bool {
        self.backend.links.iter().any(|(_, link)| link.draining && self.backend.servers[link.server].shard == shard)
    }

    fn tell(&mut self, at: usize, choice: &Choice) {
        if self.backend.shards[at].told == *choice || self.backend.shards[at].database != 0 {
            return;
        }
        let shard = &self.backend.shards[at].config.name;
        match choice {
            Choice::Leader(leader) => {
                info!(%shard, server = self.backend.servers[*leader].addr, "leads");
                self.stats.leader_changes.add(1);
            }
            Choice::None => info!(%shard, "no known leader: requests are waiting"),
            Choice::Several(servers) => {
                let names: Vec<&str> =
                    servers.iter().map(|server| self.backend.servers[*server].addr.as_str()).collect();
                warn!(%shard, servers = names.join(", "), "several servers claim to lead, and none is used: make replicas of the others");
            }
        }
        self.backend.shards[at].told = choice.clone();
    }

    /// Whether every shard has a leader that can be reached.
    pub fn is_ready(&self) -> bool {
        self.backend.is_ready()
    }

    /// Handles a connection that broke or could not be established.
    pub fn node_lost(&mut self, node: NodeIndex, reason: &LinkError) {
        if self.backend.links.get(node.at()).is_some_and(|link| link.stage != Stage::Closed) {
            self.lose_link(node.at(), reason);
            self.backend.links.remove(node.at());
        }
    }

    pub(super) fn give_up_link(&mut self, key: usize, reason: &LinkError) {
        if self.backend.links.get(key).is_some_and(|link| link.stage != Stage::Closed) {
            self.actions.push(Action::Disconnect(NodeIndex(key as u32)));
            self.lose_link(key, reason);
            // Its slab entry is freed once the action has run.
            self.backend.closed.push(key);
        }
    }

    fn lose_link(&mut self, key: usize, reason: &LinkError) {
        let link = &mut self.backend.links[key];
        let (at, is_scout) = (link.server, link.usage == Use::Scout);
        // A connection that closes right after opening counts as a failed attempt.
        let lasted = link.stage == Stage::Open && self.now.since(link.began) >= self.settings.health.backoff_max;
        link.stage = Stage::Closed;
        link.draining = false;
        let left = link.leaving;
        let server = &mut self.backend.servers[at];
        let shard = &mut self.backend.shards[server.shard];
        // The primary connection carries the `ROLE` polls and determines the server's health. The other is opened on demand.
        let (is_first, other) = (server.lanes[0] == key, server.lanes[1]);
        shard.lanes.iter_mut().filter(|lane| **lane == key).for_each(|lane| *lane = NO_LINK);
        server.lanes.iter_mut().filter(|lane| **lane == key).for_each(|lane| *lane = NO_LINK);
        server.idle.iter_mut().for_each(|idle| idle.retain(|other| *other != key));
        server.address.lost(key);
        server.pauses.iter_mut().for_each(|pause| pause.lost(key));
        if !left && !is_first && !is_scout {
            let resp3 = self.backend.links[key].resp3;
            self.pause_after(at, resp3, lasted, reason);
        }
        let server = &mut self.backend.servers[at];
        if !left && is_first {
            server.resp3 = Resp3::Unknown;
            server.stats.failures.add(1);
            if self.backend.shards[server.shard].database == 0 {
                server.stats.up.set(0);
            }
            server.silent = false;
            let times = &self.settings.health;
            let longer = (server.backoff * 2).clamp(times.backoff_min, times.backoff_max);
            server.backoff = if lasted { Duration::ZERO } else { longer };
            let jitter = server.backoff.mul_f64((self.backend.rng.next() % 256) as f64 / 512.0);
            server.retry_at = self.now + server.backoff - jitter;
            let told = reason.to_string();
            if server.trouble.as_ref() != Some(&told) {
                warn!(shard = %self.backend.shards[server.shard].config.name, server = server.addr, "connection lost: {told}");
                server.trouble = Some(told);
            }
            let shard = server.shard;
            if self.backend.shards[shard].leader == Some(at) {
                self.doubt(shard);
            }
        }
        self.recheck = true;
        self.settle_lost(key);
        if is_first && other != NO_LINK {
            self.give_up_link(other, reason);
        }
    }

    /// Counts a read for the server that answered it.
    pub(super) fn count_read(&mut self, shard: usize, server: usize) {
        if let Some((_, stats)) = self.backend.shards[shard].reads.iter().find(|(known, _)| *known == server) {
            return stats.reads.add(1);
        }
        let name = NodeName::new(&self.backend.servers[server].addr);
        let stats = self.stats.add_reads(self.backend.shards[shard].config.name.clone(), name);
        stats.reads.add(1);
        self.backend.shards[shard].reads.push((server, stats));
    }
}

fn put_words(link: &mut Link, words: &[&str], due: AnswerTo) {
    let mut request = Vec::new();
    write_array(&mut request, words.iter().map(|word| word.as_bytes()));
    link.put(&request, due, 1);
}

/// The text of an error reply.
pub fn first_line(reply: &[u8]) -> String {
    let line = reply.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
    String::from_utf8_lossy(line.strip_prefix(b"-").unwrap_or(line)).into_owned()
}
