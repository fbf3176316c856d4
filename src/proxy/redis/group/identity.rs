//! Checks by its run ID that a new connection has reached the right server, because a name or an address can move to another one.
//!
//! The primary connection for database 0 decides which server an address means. Invariants: no other connection to that address opens if
//! it reaches a different server, and no primary connection opens to a server that another shard uses. Either conflict makes the
//! established connection [probe](super::address_probe) its address, since that one may be the outdated one.
//!
//! A server that reports no run ID is not checked.

use crate::frontend::Frontend;
use crate::proxy::raft::LinkError;
use crate::proxy::redis::RedisShards;
use crate::proxy::redis::link::Use;

impl RedisShards {
    /// The run ID of a reachable server.
    pub(super) fn run(&self, server: usize) -> Option<&str> {
        self.links.get(self.servers[server].lanes[0])?.run.as_deref()
    }

    /// The run ID that a new connection to this server must find.
    pub(super) fn expected_run(&self, server: usize) -> Option<&str> {
        self.run(self.in_database_zero(server))
    }

    /// A server appears again for each database other than 0.
    fn in_database_zero(&self, server: usize) -> usize {
        let it = &self.servers[server];
        let mut group = self.shards[self.shards[it.shard].group].servers.iter().copied();
        group.find(|other| self.servers[*other].addr == it.addr).unwrap_or(server)
    }

    /// The server with this run ID in a shard other than `shard`.
    fn used_elsewhere(&self, run: &str, shard: usize) -> Option<usize> {
        let others = self.shards.iter().enumerate().filter(|(at, it)| *at != shard && it.listed && it.database == 0);
        let mut servers = others.flat_map(|(_, it)| &it.servers).copied();
        servers.find(|server| self.servers[*server].listed && self.run(*server) == Some(run))
    }

    /// Fails if a connection in its handshake has reached the wrong server.
    pub(super) fn check_identity(&mut self, key: usize) -> Result<(), LinkError> {
        let link = &self.links[key];
        let Some(run) = link.run.as_deref() else { return Ok(()) };
        let server = &self.servers[link.server];
        let deciding = self.in_database_zero(link.server);
        let decides = deciding == link.server && (server.lanes[0] == key || link.usage == Use::Probe);
        let (doubted, reason) = if decides {
            let Some(other) = self.used_elsewhere(run, server.shard) else { return Ok(()) };
            let shard = &self.shards[self.servers[other].shard].config.name;
            (other, format!("a server of shard {shard} answers at its address"))
        } else if self.run(deciding).is_some_and(|expected| expected != run) {
            (deciding, "another server answers at its address".to_owned())
        } else {
            return Ok(());
        };
        self.servers[doubted].address.doubt();
        Err(LinkError::Socket(reason))
    }
}

impl Frontend<RedisShards> {
    /// After a server has got a new primary connection, moves its other connections that still go to another server.
    pub(super) fn follow_primary(&mut self, server: usize) {
        let backend = &self.backend;
        let Some(run) = backend.run(server) else { return };
        let outdated = backend.links.select(|link| {
            link.run.as_deref().is_some_and(|other| other != run)
                && !link.leaving
                && backend.in_database_zero(link.server) == server
        });
        outdated.into_iter().for_each(|key| self.renew_link(key));
    }
}
