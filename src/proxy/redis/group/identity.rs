//! Checks by its run ID that a new connection has reached the right server, because a name or an address can move to another one.
//!
//! The primary connection for database 0 decides which server an address means. Invariants: no other connection to that address opens if
//! it reaches a different server, and no primary connection opens to a server that another shard uses. Either conflict makes the
//! established connection [probe](super::address_probe) its address, since that one may be the outdated one.
//!
//! A replica's address may be a reader endpoint, so any replica of the same leader is accepted there. If a name no longer resolves, its
//! last address must still have the server that was last checked, or such a replica.
//!
//! A server that reports no run ID is not checked, and so cannot be used while its name does not resolve.

use super::probe::GRACE_PERIOD;
use super::roles::ServerRole;
use crate::net::Moment;
use crate::net::resolver::UNKNOWN_AT_STALE_ADDRESS;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{Env, NodeIndex};
use crate::proxy::redis::link::{Stage, Use};
use crate::proxy::redis::{Core, RedisShards};

/// The server of another shard that was last found at a server's address. After a restart, it gets the first chance to reconnect.
#[derive(Debug)]
pub struct Rival {
    server: usize,
    /// The run ID that has been found there while the rival is disconnected, and since when.
    unclaimed: Option<(String, Moment)>,
}

impl Rival {
    /// Whether it has not yet had the time to connect to the server with this run ID.
    fn may_claim(&mut self, run: &str, env: &Env) -> bool {
        self.unclaimed.take_if(|(known, _)| known != run);
        let (_, since) = self.unclaimed.get_or_insert_with(|| (run.to_owned(), env.now()));
        env.now().since(*since) < 2 * env.settings().health.backoff_max
    }
}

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
    pub(super) fn in_database_zero(&self, server: usize) -> usize {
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

    /// Fails if a connection in its handshake has reached the wrong server, or that cannot be told yet.
    pub(super) fn check_identity(&mut self, key: usize, role: Option<ServerRole>, env: &Env) -> Result<(), LinkError> {
        let link = &self.links[key];
        let deciding = self.in_database_zero(link.server);
        let is_fellow_replica = role == Some(ServerRole::Replica { connected: true }) && self.shares_history(key);
        let is_last_checked = link.run.is_some() && link.run == self.servers[deciding].checked_run;
        if link.has_stale_address && !is_last_checked && !is_fellow_replica {
            return Err(LinkError::Socket(UNKNOWN_AT_STALE_ADDRESS.to_owned()));
        }
        let Some(run) = link.run.clone() else { return Ok(()) };
        if deciding == link.server && (self.servers[deciding].lanes[0] == key || link.usage == Use::Probe) {
            return self.check_unclaimed(deciding, &run, env).map_err(LinkError::Socket);
        }
        if !self.is_connected(deciding) {
            return Err(LinkError::Socket("its server has not been checked yet".to_owned()));
        }
        let may_differ = is_fellow_replica && self.is_replica_address(deciding);
        if !may_differ && self.run(deciding).is_some_and(|expected| expected != run) {
            // Either the name has moved, or it resolves to several servers.
            self.servers[deciding].address.doubt();
            self.servers[deciding].address.rotate();
            return Err(LinkError::Socket("another server answers at its address".to_owned()));
        }
        Ok(())
    }

    pub(in crate::proxy) fn note_stale_address(&mut self, link: NodeIndex) {
        if let Some(link) = self.links.get_mut(link.at()) {
            link.has_stale_address = true;
        }
    }

    /// Whether the server that decides what this address means is a replica.
    pub(super) fn is_replica_address(&self, server: usize) -> bool {
        matches!(self.servers[self.in_database_zero(server)].role, Some((ServerRole::Replica { .. }, _)))
    }

    /// Whether a connection's server has the replication ID of its group's leader, or of the server that was checked at its address.
    fn shares_history(&self, key: usize) -> bool {
        let link = &self.links[key];
        let deciding = self.in_database_zero(link.server);
        let known = self.shards[self.servers[deciding].shard].leader.into_iter().chain([deciding]);
        let mut primaries = known.filter(|at| self.is_connected(*at)).map(|at| &self.links[self.servers[at].lanes[0]]);
        link.history.is_some() && primaries.any(|primary| primary.history == link.history)
    }

    fn is_connected(&self, server: usize) -> bool {
        self.links.get(self.servers[server].lanes[0]).is_some_and(|link| link.stage == Stage::Open)
    }

    /// Fails if another shard uses the server with this run ID, or may be about to reconnect to it.
    fn check_unclaimed(&mut self, server: usize, run: &str, env: &Env) -> Result<(), String> {
        let owner = if let Some(owner) = self.used_elsewhere(run, self.servers[server].shard) {
            self.servers[owner].address.doubt();
            self.servers[server].rival = Some(Rival { server: owner, unclaimed: None });
            owner
        } else {
            let Some(mut rival) = self.servers[server].rival.take() else { return Ok(()) };
            if !self.servers[rival.server].listed || self.is_connected(rival.server) || !rival.may_claim(run, env) {
                return Ok(());
            }
            self.servers[server].rival.insert(rival).server
        };
        Err(format!("a server of shard {} answers at its address", self.shards[self.servers[owner].shard].config.name))
    }

    /// After a server has got a new primary connection or has been promoted, moves its other connections that go to another server.
    pub(super) fn follow_primary(&mut self, core: &mut Core, server: usize, leads: bool) {
        self.servers[server].checked_run = self.run(server).map(str::to_owned);
        let backend = &self;
        let Some(run) = backend.run(server) else { return };
        let outdated = backend.links.select(|link| {
            link.run.as_deref().is_some_and(|other| other != run)
                && !link.leaving
                && (backend.in_database_zero(link.server) == server || leads && link.server == server)
        });
        for key in outdated {
            let is_silent = self.servers[self.links[key].server].silent;
            self.replace_link(core, key, if is_silent { GRACE_PERIOD } else { core.env.settings().health.silence_max });
        }
    }
}
