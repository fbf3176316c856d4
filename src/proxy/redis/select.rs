//! `SELECT`: moves a client to the pools of its database, and opens and closes those pools as `databases` requires.

use super::RedisShards;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::RequestKey;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{ClientId, Env, ShardIndex};
use crate::proxy::routing::{Acceptance, ShardMap};

impl RedisShards {
    /// Whether all reachable groups have selected a database.
    fn is_selected(&self, database: usize, env: &Env) -> bool {
        let has_leader = |shard: ShardIndex| self.connected_leader(shard.at()).is_some();
        let mut wanted = self.shards().filter(|shard| self.is_discovering(env) || has_leader(*shard)).peekable();
        wanted.peek().is_some() && wanted.all(|shard| has_leader(self.databases.pool(Some(database), shard)))
    }
}

impl Frontend<RedisShards> {
    /// Records whether a client's requests need special routing, so that other clients pay nothing for it.
    pub(super) fn update_special_routing(&mut self, id: ClientId) {
        let has_database = self.clients[id].backend.database.is_some();
        let has_special_routing = has_database || self.clients[id].is_resp2_subscriber();
        self.clients[id].backend.has_special_routing = has_special_routing;
        self.backend.had_special_routing |= has_special_routing;
    }

    /// Dispatches a request that needs special routing.
    #[cold]
    pub(super) fn enqueue_specially(&mut self, key: RequestKey) {
        let client = self.requests[key].client;
        if self.clients[client].is_resp2_subscriber() {
            return self.refuse_subscriber(key);
        }
        let (database, request) = (self.clients[client].backend.database, &mut self.requests[key]);
        request.shard = self.backend.databases.pool(database, request.shard);
        self.dispatch(key);
    }

    /// Accepts `SELECT`. Returns `None`, leaving it to the frontend, if it is invalid or selects database 0.
    pub(super) fn handle_select(&mut self, id: ClientId, args: Args<'_>) -> Option<Acceptance> {
        if self.clients.wait_for_replies(id) {
            return Some(Acceptance::Later);
        }
        let number = i32::try_from(parse_i64(args.get(1))?).ok().and_then(|number| u32::try_from(number).ok())?;
        if number == 0 {
            self.leave_database(id);
            return None;
        }
        let mut selected = self.backend.databases.open(number, self.env.now());
        if let Ok((database, is_new)) = selected {
            if is_new {
                self.place_pools(database, number);
                self.backend.recheck = true;
            }
            if !self.backend.is_selected(database, &self.env) {
                if let Some(postponed) = self.postpone_within(id, self.env.settings().limits.request_deadline) {
                    return Some(postponed);
                }
                selected = Err(errors::not_sent("no server could be asked for this database"));
            }
        }
        self.clients[id].stop_waiting();
        self.env.stats().answered_locally.add(1);
        match selected {
            Ok((database, _)) => {
                self.backend.databases.select(&mut self.clients[id].backend.database, Some(database), self.env.now());
                self.update_special_routing(id);
                self.reply_unless_muted(id, |out| ReplyWriter::new(out, false).ok());
            }
            Err(text) => self.fail_locally(id, &text),
        }
        Some(Acceptance::Accepted)
    }

    /// Creates or updates a database's pool for each group in the file.
    fn place_pools(&mut self, database: usize, number: u32) {
        let groups = self.backend.shards.iter().enumerate().filter(|(_, shard)| shard.listed && shard.database == 0);
        let groups: Vec<_> = groups.map(|(at, shard)| (at, shard.config.clone())).collect();
        for (at, config) in groups {
            let pool = self.place_shard(&config, number);
            self.backend.shards[pool].group = at;
            self.backend.databases.set_pool(database, at, pool);
        }
    }

    /// Updates the pools of all databases in use after the file changes.
    pub(super) fn place_all_pools(&mut self) {
        for (database, number) in self.backend.databases.accepted() {
            self.place_pools(database, number);
        }
    }

    /// Handles a server that does not have this pool's database.
    pub(super) fn refuse_database(&mut self, pool: usize, text: String) {
        let number = self.backend.shards[pool].database;
        if self.backend.databases.refuse(number, text) {
            self.close_pools(number);
            // These include the clients that wait for this result.
            self.clients.wake_postponed();
        }
    }

    fn close_pools(&mut self, number: u32) {
        for shard in 0..self.backend.shards.len() {
            if self.backend.shards[shard].database == number && std::mem::take(&mut self.backend.shards[shard].listed) {
                self.close_shard(shard);
            }
        }
    }

    /// Handles a client that returns to database 0 or disconnects.
    pub(super) fn leave_database(&mut self, id: ClientId) {
        self.backend.databases.select(&mut self.clients[id].backend.database, None, self.env.now());
    }

    /// Closes the pools of databases that are no longer in use.
    pub(super) fn forget_databases(&mut self) {
        while let Some(number) = self.backend.databases.pop_unused(self.env.now()) {
            self.close_pools(number);
        }
    }
}
