//! Matches the leaders that sentinels report to a group's servers. Sentinels may use other addresses than the file does.
//!
//! A server is identified by its run ID, which both the server and the sentinels report. So it is recognized even if the file has a host
//! name for it, or an address that works only from this proxy. An unknown server belongs to the group for as long as a sentinel reports it.

use std::time::Duration;

use tracing::info;

use super::roles::{NamedServer, Seen};
use crate::frontend::Frontend;
use crate::proxy::redis::RedisShards;
use crate::proxy::redis::link::Stage;

/// How long a sentinel's report stays valid.
const NAMED_MAX: Duration = Duration::from_secs(5);

impl Frontend<RedisShards> {
    /// Handles a sentinel's report of the leader.
    pub(super) fn take_named(&mut self, sentinel: usize, reply: &[u8]) {
        let it = &mut self.backend.servers[sentinel];
        let shard = it.shard;
        it.named = NamedServer::parse(reply, &it.watched).map(|named| (named, self.now));
        self.learn_named(sentinel);
        self.forget_unnamed(shard);
        self.recheck = true;
    }

    /// Adds the server that a sentinel reports to the group, even if the file does not list it.
    fn learn_named(&mut self, sentinel: usize) {
        let Some((named, _)) = self.backend.servers[sentinel].named.clone() else { return };
        let shard = self.backend.servers[sentinel].shard;
        if !self.backend.shards[shard].servers.iter().any(|server| self.is_named(*server, &named)) {
            info!(shard = %self.backend.shards[shard].config.name, server = named.addr, "a sentinel reports a server that is not in the file");
            let server = self.list(shard, named.addr, false);
            self.backend.shards[shard].servers.push(server);
        }
    }

    /// Removes servers that only sentinels reported, once none does any more. Another group may reuse the address.
    fn forget_unnamed(&mut self, at: usize) {
        // Let an old leader drain first. A hang is detected only while the server is listed.
        if self.is_draining(at) {
            return;
        }
        let (shard, named) = (&self.backend.shards[at], self.named(at));
        let of_file: Vec<String> = shard.config.servers.iter().map(ToString::to_string).collect();
        let is_of_file = |server: usize| of_file.contains(&self.backend.servers[server].addr);
        let by_file =
            |named: &&&NamedServer| shard.servers.iter().any(|it| is_of_file(*it) && self.is_named(*it, named));
        let (stay, go): (Vec<usize>, Vec<usize>) = shard.servers.iter().partition(|server| {
            let is_needed = named.iter().any(|named| self.is_named(**server, named) && !by_file(&named));
            shard.last_leader == Some(**server) || is_of_file(**server) || is_needed
        });
        self.backend.shards[at].servers = stay;
        for server in go {
            let (shard, addr) = (&self.backend.shards[at].config.name, &self.backend.servers[server].addr);
            info!(%shard, server = addr, "no sentinel reports this server any more, or the file lists it under another name");
            self.unlist(server);
        }
    }

    /// The leaders that sentinels reported recently.
    fn named(&self, at: usize) -> Vec<&NamedServer> {
        let sentinels = self.backend.shards[at].sentinels.iter();
        let heard = sentinels.filter_map(|sentinel| self.backend.servers[*sentinel].named.as_ref());
        heard.filter(|(_, when)| self.now.since(*when) < NAMED_MAX).map(|(named, _)| named).collect()
    }

    fn is_named(&self, server: usize, named: &NamedServer) -> bool {
        named.means(&self.backend.servers[server].addr, self.run(server))
    }

    /// The run ID of a reachable server.
    fn run(&self, server: usize) -> Option<&str> {
        self.backend.links.get(self.backend.servers[server].lanes[0])?.run.as_deref()
    }

    /// The input for leader discovery. Each server appears once, even if it is listed under several addresses.
    pub(super) fn seen(&self, at: usize) -> Vec<Seen> {
        let (shard, named, servers) = (&self.backend.shards[at], self.named(at), &self.backend.servers);
        let is_same = |one, other| one == other || self.run(one).is_some() && self.run(one) == self.run(other);
        let speaks = |server: usize| {
            let same = || shard.servers.iter().copied().filter(|other| is_same(server, *other));
            same().find(|other| shard.leader == Some(*other)).or_else(|| same().next()) == Some(server)
        };
        let seen = shard.servers.iter().copied().filter(|server| speaks(*server)).map(|server| {
            let it = &servers[server];
            let reachable = self.backend.links.get(it.lanes[0]).is_some_and(|link| link.stage == Stage::Open);
            let role = it.role.filter(|(_, when)| reachable && *when > shard.doubted).map(|(role, _)| role);
            let is_meant = |named: &&&NamedServer| {
                shard.servers.iter().any(|other| is_same(server, *other) && self.is_named(*other, named))
            };
            let votes = (!named.is_empty()).then(|| named.iter().filter(is_meant).count());
            Seen { server, role, silent: it.silent, votes }
        });
        seen.collect()
    }
}
