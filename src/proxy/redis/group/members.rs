//! Applies the file: adds and removes groups, and their servers and sentinels.

use std::time::Duration;

use super::address_probe::AddressProbe;
use super::roles::Choice;
use super::{Server, Shard};
use crate::net::Moment;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::Env;
use crate::proxy::redis::advertised::{CachedInfo, Resp3, advertise};
use crate::proxy::redis::link::{AnswerTo, Use};
use crate::proxy::redis::{Core, NO_LINK, NO_OWNER, RedisShards};
use crate::topology::{GroupConfig, GroupsConfig, NodeName, SLOT_COUNT};

impl Shard {
    fn new(config: &GroupConfig, env: &Env) -> Self {
        Self {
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
            stats: env.stats().add_shard(config.name.clone()),
            reads: Vec::new(),
        }
    }
}

impl RedisShards {
    /// Hides the metrics of the shards and servers that are no longer listed.
    fn hide_removed(&self) {
        for shard in &self.shards {
            shard.stats.is_removed.set(u64::from(!shard.listed));
        }
        for server in &self.servers {
            let is_listed = self.servers.iter().any(|other| other.listed && other.addr == server.addr);
            server.stats.is_removed.set(u64::from(!is_listed));
        }
    }

    /// Adds a server, and returns its index.
    pub(super) fn list(&mut self, shard: usize, addr: String, sentinel: bool, env: &Env) -> usize {
        let stats = match self.servers.iter().find(|server| server.addr == addr) {
            Some(server) => server.stats.clone(),
            None => env.stats().add_node(NodeName::new(&addr)),
        };
        stats.is_removed.set(0);
        let server = Server {
            addr,
            shard,
            sentinel,
            listed: true,
            lanes: [NO_LINK; 2],
            resp3: Resp3::Unknown,
            info: CachedInfo::default(),
            idle: Default::default(),
            role: None,
            named: None,
            watched: Vec::new(),
            poll_at: env.now(),
            silent: false,
            retry_at: env.now(),
            retry_delay: Duration::ZERO,
            backoffs: Default::default(),
            address: AddressProbe::default(),
            rival: None,
            checked_run: None,
            unfit_until: Moment::default(),
            trouble: None,
            stats,
        };
        let free =
            self.servers.iter().position(|s| !s.listed && s.lanes == [NO_LINK; 2] && s.idle.iter().all(Vec::is_empty));
        match free.filter(|free| !self.links.any(|link| link.server == *free)) {
            Some(free) => {
                // Drop references to the server that had this index before.
                for shard in &mut self.shards {
                    shard.reads.retain(|(known, _)| *known != free);
                    shard.replicas.retain(|known| *known != free);
                    shard.last_leader = shard.last_leader.filter(|known| *known != free);
                }
                self.servers[free] = server;
                free
            }
            None => {
                self.servers.push(server);
                self.servers.len() - 1
            }
        }
    }

    /// Applies a new version of the file.
    pub fn follow_file(&mut self, core: &mut Core, config: &GroupsConfig) {
        for shard in &mut self.shards {
            shard.listed = false;
        }
        let places: Vec<usize> = config.shards.iter().map(|shard| self.place_shard(core, shard, 0)).collect();
        self.place_all_pools(core);
        self.owners = vec![NO_OWNER; SLOT_COUNT];
        self.order.clear();
        for run in config.slots() {
            self.order.push(places[run.shard]);
            self.owners[usize::from(run.first)..=usize::from(run.last)].fill(places[run.shard] as u16);
        }
        self.end_moved_waits(core);
        for at in 0..self.shards.len() {
            if !self.shards[at].listed {
                self.close_shard(core, at);
            }
        }
        self.hide_removed();
        self.followed = core.env.now();
        core.env.stats().revision.set(config.version);
        self.review_watches(core);
        advertise(&self.servers, core.env.server_state());
        self.end_moved_subscriptions(core);
        self.reroute_parked(core);
        self.recheck = true;
        core.clients.wake_postponed();
    }

    /// Closes a group that is no longer used.
    pub fn close_shard(&mut self, core: &mut Core, at: usize) {
        self.shut(at);
        let shard = &mut self.shards[at];
        let members = [std::mem::take(&mut shard.servers), std::mem::take(&mut shard.sentinels)];
        members.into_iter().flatten().for_each(|server| self.unlist(core, server));
    }

    /// Creates or updates a shard's entry for a database, with the servers that the file lists. Returns its index.
    pub fn place_shard(&mut self, core: &mut Core, config: &GroupConfig, database: u32) -> usize {
        let named = |shard: &Shard| shard.config.name == config.name;
        let is_free = |shard: &Shard| shard.database != 0 && database != 0 && !shard.listed;
        let shards = &self.shards;
        let known = shards.iter().position(|shard| named(shard) && shard.database == database);
        let at = match known.or_else(|| shards.iter().position(|shard| named(shard) && is_free(shard))) {
            Some(at) => at,
            None => {
                self.shards.push(Shard::new(config, &core.env));
                self.shards.len() - 1
            }
        };
        (self.shards[at].database, self.shards[at].group) = (database, at);
        let before = std::mem::replace(&mut self.shards[at].config, config.clone());
        self.shards[at].listed = true;
        let sentinels_login = |of: &GroupConfig| of.sentinels.as_ref().map(|it| (it.login.clone(), it.tls.clone()));
        let servers_differ = before.login != config.login || before.tls != config.tls;
        let other_login = [servers_differ, sentinels_login(&before) != sentinels_login(config)];
        let wanted: Vec<String> = config.servers.iter().map(ToString::to_string).collect();
        let watched: Vec<String> =
            config.sentinels.iter().flat_map(|s| s.addrs.iter().map(ToString::to_string)).collect();
        for (sentinel, wanted) in [(false, wanted), (true, watched)] {
            let known = if sentinel { &self.shards[at].sentinels } else { &self.shards[at].servers };
            let logs_in_otherwise = other_login[usize::from(sentinel)];
            let (stay, go): (Vec<usize>, Vec<usize>) =
                known.iter().partition(|server| wanted.contains(&self.servers[**server].addr) && !logs_in_otherwise);
            go.into_iter().for_each(|server| self.unlist(core, server));
            let mut members = Vec::new();
            for addr in wanted {
                let known = stay.iter().copied().find(|server| self.servers[*server].addr == addr);
                members.push(known.unwrap_or_else(|| self.list(at, addr, sentinel, &core.env)));
            }
            if sentinel { self.shards[at].sentinels = members } else { self.shards[at].servers = members }
        }
        at
    }

    /// Removes a server. Its connections are closed once their requests are answered.
    pub(super) fn unlist(&mut self, core: &mut Core, server: usize) {
        self.servers[server].listed = false;
        self.servers[server].role = None;
        // Connections for other databases come and go while a server is up.
        if self.shards[self.servers[server].shard].database == 0 {
            self.servers[server].stats.up.set(0);
        }
        for key in self.links.select(|link| link.server == server) {
            self.links[key].leaving = true;
            let client_has_it = matches!(self.links[key].usage, Use::Own(Some(_)));
            if self.links[key].due.iter().all(|e| !matches!(e.due, AnswerTo::Request(..))) && !client_has_it {
                self.give_up_link(core, key, &LinkError::Moved);
            }
        }
        self.recheck = true;
    }
}
