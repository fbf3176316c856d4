//! The databases other than 0 that clients have selected.
//!
//! Each database in use has a per-database pool for every group: separate connections to the same servers, with that
//! database selected. A client's requests go to the pools of its database (`enqueue_specially`), which otherwise work
//! like any group. So a client needs no connection of its own. A request cannot reach the wrong database, because a
//! connection is used only after its `SELECT` has succeeded.

use std::time::Duration;

use slab::Slab;

use crate::net::Moment;
use crate::proxy::process::ShardIndex;

/// The maximum number of databases in use at once. Each has its own connections.
const DATABASES_MAX: usize = 64;
/// An unused database, or a server's refusal of one, is forgotten after this time.
const UNUSED_MAX: Duration = Duration::from_secs(60);
const TOO_MANY: &str = "ERR too many databases are in use through this proxy";

#[derive(Debug)]
struct UsedDatabase {
    number: u32,
    /// The pool for each group, by group index.
    pools: Vec<usize>,
    clients: usize,
    used: Moment,
    /// The error from a server that does not have this database.
    refusal: Option<String>,
}

/// The databases in use. An index stays valid while a client has the database selected.
#[derive(Debug, Default)]
pub struct Databases(Slab<UsedDatabase>);

impl Databases {
    /// The pool that serves `shard` for this database.
    pub fn pool(&self, database: Option<usize>, shard: ShardIndex) -> ShardIndex {
        database.map_or(shard, |database| ShardIndex(self.0[database].pools[shard.at()] as u32))
    }

    pub fn set_pool(&mut self, database: usize, group: usize, pool: usize) {
        let pools = &mut self.0[database].pools;
        pools.resize(pools.len().max(group + 1), pool);
        pools[group] = pool;
    }

    /// Returns the index of a database that a client wants to select, and whether it is new and so has no pools yet.
    ///
    /// # Errors
    /// A server has refused it, or too many are in use. The text is the error reply.
    pub fn open(&mut self, number: u32, now: Moment) -> Result<(usize, bool), String> {
        if let Some((at, database)) = self.0.iter_mut().find(|(_, database)| database.number == number) {
            database.refusal.clone().map_or(Ok(()), Err)?;
            database.used = now;
            return Ok((at, false));
        }
        if self.0.len() >= DATABASES_MAX {
            return Err(TOO_MANY.to_owned());
        }
        Ok((self.0.insert(UsedDatabase { number, pools: Vec::new(), clients: 0, used: now, refusal: None }), true))
    }

    /// The index and number of each database that no server has refused.
    pub fn accepted(&self) -> Vec<(usize, u32)> {
        self.0.iter().filter(|(_, it)| it.refusal.is_none()).map(|(at, it)| (at, it.number)).collect()
    }

    /// Records that a server does not have a database, unless clients use it. Returns whether its pools must be closed.
    pub fn refuse(&mut self, number: u32, text: String) -> bool {
        let unused = self.0.iter_mut().find(|(_, it)| it.number == number && it.clients == 0);
        unused.map(|(_, database)| database.refusal = Some(text)).is_some()
    }

    /// Changes a client's selection to `database`. `None` is database 0.
    pub fn select(&mut self, selection: &mut Option<usize>, database: Option<usize>, now: Moment) {
        if let Some(left) = std::mem::replace(selection, database) {
            self.0[left].clients -= 1;
            self.0[left].used = now;
        }
        if let Some(database) = database {
            self.0[database].clients += 1;
        }
    }

    /// Drops a database that is no longer in use, and returns its number.
    pub fn pop_unused(&mut self, now: Moment) -> Option<u32> {
        let (at, _) = self.0.iter().find(|(_, it)| it.clients == 0 && now.since(it.used) >= UNUSED_MAX)?;
        Some(self.0.remove(at).number)
    }
}
