//! `SELECT` of databases other than 0.
//!
//! Each database in use has a per-database pool (a *twin*) for every group: separate connections to the same servers, with that database
//! selected. A client's requests go to the pools of its database (`launch`), which otherwise work like any group. So a client needs no
//! connection of its own. A request cannot reach the wrong database, because a connection is used only after its `SELECT` has succeeded.

use std::time::Duration;

use super::RedisShards;
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::routing::request::RequestKey;
use crate::frontend::{ClientId, Frontend, Taken};
use crate::net::Moment;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

/// The maximum number of databases in use at once. Each has its own connections.
const DATABASES_MAX: usize = 64;
/// An unused database, or a server's refusal of one, is forgotten after this time.
const UNUSED_MAX: Duration = Duration::from_secs(60);
const TOO_MANY: &str = "ERR too many databases are in use through this proxy";

#[derive(Debug)]
pub struct UsedDatabase {
    number: u32,
    /// The pool for each group, by group index.
    twins: Vec<usize>,
    clients: usize,
    used: Moment,
    /// The error from a server that does not have this database.
    refusal: Option<String>,
}

impl RedisShards {
    /// The pool that serves `shard` for this database.
    pub(super) fn of_database(&self, database: Option<usize>, shard: ShardIndex) -> ShardIndex {
        database.map_or(shard, |database| ShardIndex(self.databases[database].twins[shard.at()] as u32))
    }
}

impl Frontend<RedisShards> {
    /// Records whether a client's requests need special routing, so that other clients pay nothing for it.
    pub(super) fn mark_aside(&mut self, id: ClientId) {
        let has_database = self.clients[id].backend.database.is_some();
        let is_aside = has_database || self.only_listens(id);
        self.clients[id].backend.is_aside = is_aside;
        self.backend.had_asides |= is_aside;
    }

    /// Dispatches a request that needs special routing.
    #[cold]
    pub(super) fn launch_aside(&mut self, key: RequestKey) {
        let client = self.requests[key].client;
        if self.only_listens(client) {
            return self.refuse_listener(key);
        }
        let (database, request) = (self.clients[client].backend.database, &mut self.requests[key]);
        request.shard = self.backend.of_database(database, request.shard);
        self.dispatch(key);
    }

    /// Accepts `SELECT`. Returns `None`, leaving it to the frontend, if it is invalid or selects database 0.
    pub(super) fn take_select(&mut self, id: ClientId, args: Args<'_>) -> Option<Taken> {
        if self.clients.must_drain(id) {
            return Some(Taken::Later);
        }
        let number = i32::try_from(parse_i64(args.get(1))?).ok().and_then(|number| u32::try_from(number).ok())?;
        if number == 0 {
            self.leave_database(id);
            return None;
        }
        let known = self.backend.databases.iter().find(|(_, database)| database.number == number).map(|(at, _)| at);
        let selected = match known {
            None if self.backend.databases.len() >= DATABASES_MAX => Err(TOO_MANY.to_owned()),
            known => {
                let database = known.unwrap_or_else(|| self.add_database(number));
                match self.is_selected(database) {
                    Some(selected) => selected.map(|()| database),
                    None => {
                        let since = *self.clients[id].waits_since.get_or_insert(self.now);
                        if self.now.since(since) < self.settings.limits.request_deadline {
                            return Some(self.clients.postpone(id));
                        }
                        Err(errors::not_sent("no server could be asked for this database"))
                    }
                }
            }
        };
        self.clients[id].waits_since = None;
        self.stats.answered_here.add(1);
        match selected {
            Ok(database) => {
                self.leave_database(id);
                self.clients[id].backend.database = Some(database);
                self.mark_aside(id);
                self.backend.databases[database].clients += 1;
                self.reply_unless_muted(id, |out| ReplyWriter::new(out, false).ok());
            }
            Err(text) => self.error_here(id, &text),
        }
        Some(Taken::Yes)
    }

    fn add_database(&mut self, number: u32) -> usize {
        let (twins, clients, used, refusal) = (Vec::new(), 0, self.now, None);
        let database = self.backend.databases.insert(UsedDatabase { number, twins, clients, used, refusal });
        self.place_twins(database);
        self.recheck = true;
        database
    }

    /// Whether all reachable groups have selected a database, or the error of one that refused. `None` while that is still unknown.
    fn is_selected(&mut self, database: usize) -> Option<Result<(), String>> {
        if let Some(text) = &self.backend.databases[database].refusal {
            return Some(Err(text.clone()));
        }
        self.backend.databases[database].used = self.now;
        let has_leader = |shard: usize| {
            self.backend.shards[shard].leader.is_some_and(|leader| self.lane_of(leader, false).is_some())
        };
        let twins = &self.backend.databases[database].twins;
        let wanted = self.backend.order.iter().filter(|shard| self.is_beginning() || has_leader(**shard));
        let selected: Vec<bool> = wanted.map(|shard| has_leader(twins[*shard])).collect();
        (!selected.is_empty() && selected.iter().all(|it| *it)).then_some(Ok(()))
    }

    /// Creates or updates a database's pool for each group in the file.
    fn place_twins(&mut self, database: usize) {
        let number = self.backend.databases[database].number;
        let groups = self.backend.shards.iter().enumerate().filter(|(_, shard)| shard.listed && shard.database == 0);
        let groups: Vec<_> = groups.map(|(at, shard)| (at, shard.config.clone())).collect();
        for (at, config) in groups {
            let twin = self.place_shard(&config, number);
            self.backend.shards[twin].group = at;
            let twins = &mut self.backend.databases[database].twins;
            twins.resize(twins.len().max(at + 1), twin);
            twins[at] = twin;
        }
    }

    /// Updates the pools of all databases in use after the file changes.
    pub(super) fn place_all_twins(&mut self) {
        let known = self.backend.databases.iter().filter(|(_, database)| database.refusal.is_none());
        for database in known.map(|(at, _)| at).collect::<Vec<_>>() {
            self.place_twins(database);
        }
    }

    /// Handles a server that does not have this pool's database.
    pub(super) fn refuse_database(&mut self, twin: usize, text: String) {
        let number = self.backend.shards[twin].database;
        let known = self.backend.databases.iter_mut().find(|(_, database)| database.number == number);
        if let Some((at, database)) = known.filter(|(_, database)| database.clients == 0) {
            database.refusal = Some(text);
            self.close_twins(at);
            // These include the clients that wait for this result.
            self.clients.wake_postponed();
        }
    }

    fn close_twins(&mut self, database: usize) {
        let number = self.backend.databases[database].number;
        for shard in 0..self.backend.shards.len() {
            if self.backend.shards[shard].database == number && std::mem::take(&mut self.backend.shards[shard].listed) {
                self.close_shard(shard);
            }
        }
    }

    /// Handles a client that returns to database 0 or disconnects.
    pub(super) fn leave_database(&mut self, id: ClientId) {
        if let Some(database) = self.clients[id].backend.database.take() {
            let database = &mut self.backend.databases[database];
            (database.clients, database.used) = (database.clients - 1, self.now);
        }
    }

    /// Drops databases that are no longer in use.
    pub(super) fn forget_databases(&mut self) {
        let now = self.now;
        let is_unused = |database: &UsedDatabase| database.clients == 0 && now.since(database.used) >= UNUSED_MAX;
        let unused = self.backend.databases.iter().filter(|(_, database)| is_unused(database)).map(|(at, _)| at);
        for database in unused.collect::<Vec<_>>() {
            self.close_twins(database);
            self.backend.databases.remove(database);
        }
    }
}
