//! Who a client is, and whether its request may be taken (docs/operations/users.md).
//!
//! [`AccessControl`] is what all workers of a process share: the newest [`Users`], what was refused (`audit`), who came without a login
//! (`visitors`). Each worker has a `guard`, which judges its clients by the users that it has heard of.
//!
//! A connection is nobody until it logs in. With its first request that needs a login it becomes `default`, if that user has no password.
//! So a client that is about to log in neither counts as `default` nor is closed with that user.
//!
//! Invariants: while the users are not known, no request reaches a shard. A connection lives as long as its user is on and the password
//! counts by which it came. Requests of a user without restrictions are not looked at.

pub mod audit;
pub(super) mod guard;
mod rate;
#[cfg(test)]
mod tests;
mod users;
pub mod visitors;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use users::{Seat, User, Users, UsersSource};

use self::audit::AclLog;
use self::visitors::Visitors;
use crate::net::{Entropy, Moment};
use crate::protocol::reports::users::UsersReport;
use crate::topology::config::UserList;

/// What the workers of a process share about users. By default there are none.
#[derive(Debug)]
pub struct AccessControl {
    users: Mutex<Arc<Users>>,
    /// Whether other machines can reach the clients' port.
    pub is_exposed: bool,
    /// What was refused.
    pub log: AclLog,
    /// Who came without a login.
    pub without_login: Visitors,
    /// Where `ACL GENPASS` takes its bits from.
    pub entropy: Entropy,
}

impl Default for AccessControl {
    fn default() -> Self {
        Self::of(Users::awaited(&UserList::default()).next(0, Some(&UserList::default())), false)
    }
}

impl AccessControl {
    /// Of a process that has yet to hear which users are accepted. Its own file has `filed`.
    pub fn awaiting(filed: &UserList, is_exposed: bool) -> Self {
        Self::of(Users::awaited(filed), is_exposed)
    }

    fn of(users: Users, is_exposed: bool) -> Self {
        let (log, without_login) = Default::default();
        Self { users: Mutex::new(Arc::new(users)), is_exposed, log, without_login, entropy: Entropy::system() }
    }

    /// The newest users.
    pub fn users(&self) -> Arc<Users> {
        locked(&self.users).clone()
    }

    /// Whether clients on other machines get in without a login.
    pub fn admits_strangers(&self) -> bool {
        self.is_exposed && !self.users().needs_login
    }

    /// The users of this version of the file, or of a newer one. The first worker that asks calls `read`, for all.
    pub fn adopt(&self, version: u64, read: impl FnOnce() -> Option<UserList>) -> Arc<Users> {
        let mut users = locked(&self.users);
        if version > users.version {
            let next = users.next(version, read().as_ref());
            audit::tell_changes(&users, &next, self.is_exposed);
            *users = Arc::new(next);
        }
        users.clone()
    }

    /// Who uses this process.
    pub fn report(&self, now: Moment) -> UsersReport {
        let users = self.users();
        let usage = users.listed().map(|user| (user.config.name.clone(), user.usage()));
        UsersReport {
            version: users.version,
            usage: usage.filter(|(_, usage)| !usage.is_nothing()).collect(),
            without_login: self.without_login.recent(now),
        }
    }

    /// The same, as lines of `INFO`.
    pub fn lines(&self, now: Moment) -> Vec<(String, String)> {
        let UsersReport { usage, without_login, .. } = self.report(now);
        let addresses: Vec<String> = without_login.keys().map(ToString::to_string).collect();
        let mut lines = vec![
            ("login_required".to_owned(), u8::from(self.users().needs_login).to_string()),
            ("without_login".to_owned(), addresses.join(",")),
        ];
        for (name, usage) in usage {
            let fields = usage.fields().map(|(field, count)| format!("{field}={count}"));
            lines.push((format!("user_{name}"), fields.join(",")));
        }
        lines
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
