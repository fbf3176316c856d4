//! Databases besides number 0, which clients select.
//!
//! Each that is in use has *twins* of the groups: the same servers, over connections on which it is selected. A client's requests go to the twins of its
//! database (`launch`); all else is as for any group. So a client costs no connection, and a request cannot reach another database: a connection is
//! used only when its server has selected the right one.

use std::time::Duration;

use super::RedisShards;
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::routing::request::RequestKey;
use crate::frontend::{Frontend, Taken};
use crate::net::Moment;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

/// Databases that may be in use at a time, each with connections of its own.
const DATABASES_MAX: usize = 64;
/// One that nobody uses is forgotten after so long, and so is a server's refusal.
const UNUSED_MAX: Duration = Duration::from_secs(60);
const TOO_MANY: &str = "ERR too many databases are in use through this proxy";

/// A database that clients use.
#[derive(Debug)]
pub struct UsedDatabase {
    number: u32,
    /// The twin of each group, by the group's place.
    twins: Vec<usize>,
    clients: usize,
    /// When it was last asked for.
    used: Moment,
    /// What a server said that does not have it.
    refusal: Option<String>,
}

impl RedisShards {
    /// The group that serves a client in the place of this one.
    pub(super) fn of_database(&self, database: Option<usize>, shard: ShardIndex) -> ShardIndex {
        database.map_or(shard, |database| ShardIndex(self.databases[database].twins[shard.at()] as u32))
    }
}

impl Frontend<RedisShards> {
    /// Notes whether a client's requests simply go to the groups, so that all others pay nothing for this.
    pub(super) fn mark_aside(&mut self, key: u32) {
        let has_database = self.clients[key as usize].backend.database.is_some();
        let is_aside = has_database || self.only_listens(key);
        self.clients[key as usize].backend.is_aside = is_aside;
        self.backend.had_asides |= is_aside;
    }

    /// Sends a request on its way that does not simply go to its group.
    #[cold]
    pub(super) fn launch_aside(&mut self, key: RequestKey) {
        let client = self.requests[key].client;
        if self.only_listens(client) {
            return self.refuse_listener(key);
        }
        let (database, request) = (self.clients[client as usize].backend.database, &mut self.requests[key]);
        request.shard = self.backend.of_database(database, request.shard);
        self.dispatch(key);
    }

    /// Takes `SELECT`, which is answered as elsewhere (`None`) if it is wrong or about number 0.
    pub(super) fn take_select(&mut self, key: u32, args: Args<'_>) -> Option<Taken> {
        if self.must_drain(key) {
            return Some(Taken::Later);
        }
        let number = i32::try_from(parse_i64(args.get(1))?).ok().and_then(|number| u32::try_from(number).ok())?;
        if number == 0 {
            self.leave_database(key);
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
                        let since = *self.clients[key as usize].waits_since.get_or_insert(self.now);
                        if self.now.since(since) < self.settings.limits.request_deadline {
                            return Some(self.postpone(key));
                        }
                        Err(errors::not_sent("no server could be asked for this database"))
                    }
                }
            }
        };
        self.clients[key as usize].waits_since = None;
        self.stats.answered_here.add(1);
        match selected {
            Ok(database) => {
                self.leave_database(key);
                self.clients[key as usize].backend.database = Some(database);
                self.mark_aside(key);
                self.backend.databases[database].clients += 1;
                self.complain_here(key, |out| ReplyWriter::new(out, false).ok());
            }
            Err(text) => self.error_here(key, &text),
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

    /// Whether all groups that can be reached have selected a database, or what one that refuses says; none while that is being found out.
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

    /// Gives a database its twins of the groups that the file has.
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

    /// Follows a file with the databases that are in use.
    pub(super) fn place_all_twins(&mut self) {
        let known = self.backend.databases.iter().filter(|(_, database)| database.refusal.is_none());
        for database in known.map(|(at, _)| at).collect::<Vec<_>>() {
            self.place_twins(database);
        }
    }

    /// A server does not have the database of this twin.
    pub(super) fn refuse_database(&mut self, twin: usize, text: String) {
        let number = self.backend.shards[twin].database;
        let known = self.backend.databases.iter_mut().find(|(_, database)| database.number == number);
        if let Some((at, database)) = known.filter(|(_, database)| database.clients == 0) {
            database.refusal = Some(text);
            self.close_twins(at);
            // Among them are those that wait for this.
            self.resumable.append(&mut self.postponed);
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

    /// A client uses number 0 again, or none.
    pub(super) fn leave_database(&mut self, key: u32) {
        if let Some(database) = self.clients[key as usize].backend.database.take() {
            let database = &mut self.backend.databases[database];
            (database.clients, database.used) = (database.clients - 1, self.now);
        }
    }

    /// Forgets databases that nobody uses any more.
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
