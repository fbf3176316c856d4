//! Client authentication and authorization (docs/operations/users.md).
//!
//! [`AccessControl`] is shared by all workers of a process. It holds the latest [`Users`], the denials (`audit`), and the addresses of
//! clients without a login (`visitors`). Each worker `checks` its clients against the users that its `guard` holds.
//!
//! A connection has no user until it logs in. At its first request that needs a login it becomes `default`, if that user has no password.
//! So a client that is about to log in neither counts as `default` nor is disconnected along with that user.
//!
//! A *stranger* is a client on another machine that has presented no certificate. From feature level 9 on, it cannot act as a user
//! without a password, unless the process has `--open`.
//!
//! Invariants: no request reaches a shard while the users are unknown. A connection lives only while its user is enabled and any password
//! that it used is valid. Requests of an unrestricted user are not checked.

pub mod audit;
pub mod rate;
pub mod users;
pub mod visitors;

use std::sync::{Arc, Mutex};

use self::audit::AclLog;
use self::users::{Users, UsersSource};
use self::visitors::Visitors;
use crate::net::{Entropy, Moment, lock};
use crate::protocol::reports::users::UsersReport;
use crate::topology::Level;
use crate::topology::compact::CollectMap;
use crate::topology::config::UserList;
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;

/// The access control state that a process's workers share. By default no users are configured.
#[derive(Debug)]
pub struct AccessControl {
    users: Mutex<Arc<Users>>,
    /// Whether other machines can reach the clients' port.
    pub is_exposed: bool,
    /// Whether the process has `--open`.
    pub is_open: bool,
    pub log: AclLog,
    /// The addresses of clients without a login.
    pub without_login: Visitors,
    /// The addresses of strangers that got in without a password.
    pub strangers: Visitors,
    /// The random source for `ACL GENPASS`.
    pub entropy: Entropy,
}

impl Default for AccessControl {
    fn default() -> Self {
        Self::of(Users::awaited(&UserList::default()).next(0, Some(&UserList::default()), false), false)
    }
}

impl AccessControl {
    /// The state of a process that does not know the accepted users yet. `filed` holds the users in its own file.
    pub fn awaiting(filed: &UserList, is_exposed: bool) -> Self {
        Self::of(Users::awaited(filed), is_exposed)
    }

    fn of(users: Users, is_exposed: bool) -> Self {
        Self {
            users: Mutex::new(Arc::new(users)),
            is_exposed,
            is_open: false,
            log: AclLog::default(),
            without_login: Visitors::default(),
            strangers: Visitors::default(),
            entropy: Entropy::system(),
        }
    }

    /// The newest users.
    pub fn users(&self) -> Arc<Users> {
        lock(&self.users).clone()
    }

    /// Whether clients on other machines get in without a login.
    pub fn admits_strangers(&self) -> bool {
        let users = self.users();
        let is_known = !matches!(users.source, UsersSource::Awaited { .. });
        self.is_exposed && !users.needs_login_of(true) && (is_known || self.is_open)
    }

    /// Whether strangers need a password at this feature level.
    pub fn denies_strangers_at(&self, level: Level) -> bool {
        level >= CLOSED_BY_DEFAULT_FROM && !self.is_open
    }

    /// The users of this file version, or of a newer one. Only the first worker to ask calls `read`.
    pub fn adopt(&self, version: u64, level: Level, read: impl FnOnce() -> Option<UserList>) -> Arc<Users> {
        let mut users = lock(&self.users);
        let denies_strangers = self.denies_strangers_at(level);
        if users.precede(version, denies_strangers) {
            let next = users.next(version, read().as_ref(), denies_strangers);
            audit::tell_changes(&users, &next, self.is_exposed);
            *users = Arc::new(next);
        }
        users.clone()
    }

    /// Per-user usage, and the recent clients without a login.
    pub fn report(&self, now: Moment) -> UsersReport {
        let users = self.users();
        let usage = users.listed().map(|user| (user.config.name.clone(), user.usage()));
        UsersReport {
            version: users.version,
            usage: usage.filter(|(_, usage)| !usage.is_nothing()).collect_map(),
            without_login: self.without_login.recent(now),
            strangers: self.strangers.recent(now),
        }
    }

    /// The same report as `INFO` fields.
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
