//! `SELECT`: moves a client to the pools of its database, and opens and closes those pools as `databases` requires.

use super::{Core, RedisShards, Router};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, RequestKey};
use crate::proxy::process::{ClientId, Env, ShardIndex};
use crate::proxy::routing::ShardMap;

impl RedisShards {
    /// Whether all reachable groups have selected a database.
    fn is_selected(&self, database: usize, env: &Env) -> bool {
        let has_leader = |shard: ShardIndex| self.connected_leader(shard.at()).is_some();
        let mut wanted = self.shards().filter(|shard| self.is_discovering(env) || has_leader(*shard)).peekable();
        wanted.peek().is_some() && wanted.all(|shard| has_leader(self.databases.pool(Some(database), shard)))
    }

    /// Records whether a client's requests need special routing, so that other clients pay nothing for it.
    pub(super) fn update_special_routing(&mut self, core: &mut Core, id: ClientId) {
        let has_database = core.clients[id].backend.database.is_some();
        let has_special_routing = has_database || core.clients[id].is_resp2_subscriber();
        core.clients[id].backend.has_special_routing = has_special_routing;
        self.had_special_routing |= has_special_routing;
    }

    /// Dispatches a request that needs special routing.
    #[cold]
    pub(super) fn enqueue_specially(&mut self, core: &mut Core, key: RequestKey) {
        let client = core.requests[key].client;
        if core.clients[client].is_resp2_subscriber() {
            return self.refuse_subscriber(core, key);
        }
        let (database, request) = (core.clients[client].backend.database, &mut core.requests[key]);
        request.shard = self.databases.pool(database, request.shard);
        self.dispatch(core, key);
    }

    /// Creates or updates a database's pool for each group in the file.
    fn place_pools(&mut self, core: &mut Core, database: usize, number: u32) {
        let groups = self.shards.iter().enumerate().filter(|(_, shard)| shard.listed && shard.database == 0);
        let groups: Vec<_> = groups.map(|(at, shard)| (at, shard.config.clone())).collect();
        for (at, config) in groups {
            let pool = self.place_shard(core, &config, number);
            self.shards[pool].group = at;
            self.databases.set_pool(database, at, pool);
        }
    }

    /// Updates the pools of all databases in use after the file changes.
    pub(super) fn place_all_pools(&mut self, core: &mut Core) {
        for (database, number) in self.databases.accepted() {
            self.place_pools(core, database, number);
        }
    }

    /// Handles a server that does not have this pool's database.
    pub(super) fn refuse_database(&mut self, core: &mut Core, pool: usize, text: String) {
        let number = self.shards[pool].database;
        if self.databases.refuse(number, text) {
            self.close_pools(core, number);
            // These include the clients that wait for this result.
            core.clients.wake_postponed();
        }
    }

    fn close_pools(&mut self, core: &mut Core, number: u32) {
        for shard in 0..self.shards.len() {
            if self.shards[shard].database == number && std::mem::take(&mut self.shards[shard].listed) {
                self.close_shard(core, shard);
            }
        }
    }

    /// Handles a client that returns to database 0 or disconnects.
    pub(super) fn leave_database(&mut self, core: &mut Core, id: ClientId) {
        self.databases.select(&mut core.clients[id].backend.database, None, core.env.now());
    }

    /// Closes the pools of databases that are no longer in use.
    pub(super) fn forget_databases(&mut self, core: &mut Core) {
        while let Some(number) = self.databases.pop_unused(core.env.now()) {
            self.close_pools(core, number);
        }
    }
}

impl Router {
    /// Accepts `SELECT`. Returns `Ok`, leaving it to the frontend, if it is invalid or selects database 0.
    pub(super) fn handle_select(&mut self, id: ClientId, args: Args<'_>) -> Result<(), Acceptance> {
        self.core.clients.await_replies(id)?;
        let number = parse_i64(args.get(1)).and_then(|number| i32::try_from(number).ok());
        let Some(number) = number.and_then(|number| u32::try_from(number).ok()) else { return Ok(()) };
        if number == 0 {
            self.backend.leave_database(&mut self.core, id);
            return Ok(());
        }
        let mut selected = self.backend.databases.open(number, self.core.env.now());
        if let Ok((database, is_new)) = selected {
            if is_new {
                self.backend.place_pools(&mut self.core, database, number);
                self.backend.recheck = true;
            }
            if !self.backend.is_selected(database, &self.core.env) {
                self.core.postpone_within(id, self.core.env.settings().limits.request_deadline)?;
                selected = Err(errors::not_sent("no server could be asked for this database"));
            }
        }
        self.core.clients[id].stop_waiting();
        self.core.env.stats().answered_locally.add(1);
        match selected {
            Ok((database, _)) => {
                let selection = &mut self.core.clients[id].backend.database;
                self.backend.databases.select(selection, Some(database), self.core.env.now());
                self.backend.update_special_routing(&mut self.core, id);
                self.reply_unless_muted(id, |out| ReplyWriter::new(out, false).ok());
            }
            Err(text) => self.fail_locally(id, &text),
        }
        Err(Acceptance::Accepted)
    }
}
