//! Matches the leaders that sentinels report to a group's servers. Sentinels may use other addresses than the file does.
//!
//! A server is identified by its run ID, which both the server and the sentinels report. So it is recognized even if the file has a host
//! name for it, or an address that works only from this proxy. An unknown server belongs to the group for as long as a sentinel reports it.

use std::time::Duration;

use tracing::info;

use super::roles::{NamedServer, Seen};
use crate::proxy::process::Env;
use crate::proxy::redis::RedisShards;
use crate::proxy::redis::link::Stage;

/// How long a sentinel's report stays valid.
const NAMED_MAX: Duration = Duration::from_secs(5);

impl RedisShards {
    /// Handles a sentinel's report of the leader. Returns the servers that have left the group.
    pub(super) fn receive_named(&mut self, sentinel: usize, reply: &[u8], env: &Env) -> Vec<usize> {
        let it = &mut self.servers[sentinel];
        let shard = it.shard;
        it.named = NamedServer::parse(reply, &it.watched).map(|named| (named, env.now()));
        self.learn_named(sentinel, env);
        self.recheck = true;
        self.forget_unnamed(shard, env)
    }

    /// Adds the server that a sentinel reports to the group, even if the file does not list it.
    fn learn_named(&mut self, sentinel: usize, env: &Env) {
        let Some((named, _)) = self.servers[sentinel].named.clone() else { return };
        let shard = self.servers[sentinel].shard;
        if !self.shards[shard].servers.iter().any(|server| self.is_named(*server, &named)) {
            info!(shard = %self.shards[shard].config.name, server = named.addr, "a sentinel reports a server that is not in the file");
            let server = self.list(shard, named.addr, false, env);
            self.shards[shard].servers.push(server);
        }
    }

    /// Removes servers that only sentinels reported, once none does any more. Another group may reuse the address.
    fn forget_unnamed(&mut self, at: usize, env: &Env) -> Vec<usize> {
        // Let an old leader drain first. A hang is detected only while the server is listed.
        if self.is_draining(at) {
            return Vec::new();
        }
        let (shard, named) = (&self.shards[at], self.named(at, env));
        let of_file: Vec<String> = shard.config.servers.iter().map(ToString::to_string).collect();
        let is_of_file = |server: usize| of_file.contains(&self.servers[server].addr);
        let by_file =
            |named: &&&NamedServer| shard.servers.iter().any(|it| is_of_file(*it) && self.is_named(*it, named));
        let (stay, go): (Vec<usize>, Vec<usize>) = shard.servers.iter().partition(|server| {
            let is_needed = named.iter().any(|named| self.is_named(**server, named) && !by_file(&named));
            shard.last_leader == Some(**server) || is_of_file(**server) || is_needed
        });
        self.shards[at].servers = stay;
        for &server in &go {
            let (shard, addr) = (&self.shards[at].config.name, &self.servers[server].addr);
            info!(%shard, server = addr, "no sentinel reports this server any more, or the file lists it under another name");
        }
        go
    }

    /// The leaders that sentinels reported recently.
    fn named(&self, at: usize, env: &Env) -> Vec<&NamedServer> {
        let sentinels = self.shards[at].sentinels.iter();
        let heard = sentinels.filter_map(|sentinel| self.servers[*sentinel].named.as_ref());
        heard.filter(|(_, when)| env.now().since(*when) < NAMED_MAX).map(|(named, _)| named).collect()
    }

    fn is_named(&self, server: usize, named: &NamedServer) -> bool {
        named.means(&self.servers[server].addr, self.run(server))
    }

    /// The input for leader discovery. Each server appears once, even if it is listed under several addresses.
    pub(super) fn seen(&self, at: usize, env: &Env) -> Vec<Seen> {
        let (shard, named, servers) = (&self.shards[at], self.named(at, env), &self.servers);
        let is_same = |one, other| one == other || self.run(one).is_some() && self.run(one) == self.run(other);
        let speaks = |server: usize| {
            let same = || shard.servers.iter().copied().filter(|other| is_same(server, *other));
            same().find(|other| shard.leader == Some(*other)).or_else(|| same().next()) == Some(server)
        };
        let seen = shard.servers.iter().copied().filter(|server| speaks(*server)).map(|server| {
            let it = &servers[server];
            let reachable = self.links.get(it.lanes[0]).is_some_and(|link| link.stage == Stage::Open);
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
