//! The users of one version of `shards.toml`, ready to judge by, and what is counted of each through all versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::rate::RateLimiter;
use crate::frontend::stats::metrics::UserStats;
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::reports::users::UserUsage;
use crate::topology::config::{DEFAULT_USER, UserConfig, UserList};
use crate::topology::password::PasswordHash;

/// All users.
#[derive(Debug)]
pub struct Users {
    /// The version of the file.
    pub version: u64,
    /// Where they come from.
    pub source: UsersSource,
    /// Whether a client has to log in.
    pub needs_login: bool,
    by_name: BTreeMap<Vec<u8>, Arc<User>>,
}

/// Where users come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsersSource {
    /// The accepted file is not known yet, so there are none.
    Awaited {
        /// Whether the process's own file has some.
        expected: bool,
    },
    /// The file has none, so everybody is `default` and may do all.
    Implied,
    /// The file has them.
    Listed,
}

/// One user. It stays the same value through versions of the file that do not change it.
#[derive(Debug)]
pub struct User {
    /// What the file says.
    pub config: UserConfig,
    /// What the rules allow.
    pub rights: Rights,
    /// The rights as they go along with a script; empty where all is allowed.
    pub script_rights: Vec<u8>,
    rate: RateLimiter,
    counts: Arc<Counts>,
}

/// As [`UserUsage`].
#[derive(Debug, Default)]
struct Counts {
    connections: AtomicU64,
    old_password: AtomicU64,
    rejected: AtomicU64,
    throttled: AtomicU64,
    denied: AtomicU64,
}

/// A connection's place among those of its user. Dropped, it is free again.
#[derive(Debug)]
pub struct Seat {
    /// The user.
    pub user: Arc<User>,
    /// The password by which the connection came; none: it never logged in.
    pub(super) password: Option<PasswordHash>,
    /// When the request may be taken for which a turn is reserved.
    pub(super) turn: Option<Moment>,
    /// Where its worker counts the user's requests, from the first on.
    pub stats: Option<Arc<UserStats>>,
}

impl Users {
    pub(super) fn awaited(filed: &UserList) -> Self {
        let source = UsersSource::Awaited { expected: !filed.is_empty() };
        Self { version: 0, source, needs_login: !filed.is_open(), by_name: BTreeMap::new() }
    }

    /// Those of a later version. Where they cannot be read, nobody gets in.
    pub(super) fn next(&self, version: u64, list: Option<&UserList>) -> Self {
        if list.is_none() {
            tracing::error!(version, "this release cannot read the accepted file, so nobody can log in");
        }
        let implied = list.is_some_and(UserList::is_empty).then(UserConfig::open_default);
        let configs = list.into_iter().flat_map(UserList::iter).chain(&implied);
        let by_name = configs.filter_map(|config| Some((config.name.clone().into_bytes(), self.renewed(config)?)));
        let source = if implied.is_some() { UsersSource::Implied } else { UsersSource::Listed };
        let mut next = Self { version, source, needs_login: true, by_name: by_name.collect() };
        next.needs_login = next.admit(DEFAULT_USER.as_bytes(), None).is_none();
        next
    }

    fn renewed(&self, config: &UserConfig) -> Option<Arc<User>> {
        let known = self.get(config.name.as_bytes());
        if let Some(same) = known.filter(|known| known.config == *config) {
            return Some(same.clone());
        }
        let Some(rights) = Rights::new(&config.name, &config.rules) else {
            tracing::error!(user = config.name, "this release cannot read the rules of a user, who cannot log in");
            return None;
        };
        Some(Arc::new(User {
            config: config.clone(),
            script_rights: if rights.is_unrestricted() {
                Vec::new()
            } else {
                Rights::encode(&config.name, &config.rules)
            },
            rights: rights.indexed(),
            rate: RateLimiter::default(),
            counts: known.map(|known| known.counts.clone()).unwrap_or_default(),
        }))
    }

    /// The user of this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// The user of this name, if a client gets in that gave this password, or none.
    pub fn admit(&self, name: &[u8], password: Option<&PasswordHash>) -> Option<&Arc<User>> {
        self.get(name).filter(|user| user.config.rules.admits(password))
    }

    /// All, by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Those that the file names.
    pub fn listed(&self) -> impl Iterator<Item = &Arc<User>> {
        self.iter().filter(|_| self.source == UsersSource::Listed)
    }
}

impl User {
    /// Whether each request needs a look.
    pub fn is_checked(&self) -> bool {
        !self.rights.is_unrestricted() || self.config.requests_per_second.is_some()
    }

    /// What is counted of the user.
    pub fn usage(&self) -> UserUsage {
        let counts = &self.counts;
        UserUsage {
            connections: counts.connections.load(Relaxed),
            old_password: counts.old_password.load(Relaxed),
            rejected: counts.rejected.load(Relaxed),
            throttled: counts.throttled.load(Relaxed),
            denied: counts.denied.load(Relaxed),
        }
    }

    pub(super) fn count_denial(&self) {
        self.counts.denied.fetch_add(1, Relaxed);
    }
}

impl Seat {
    /// A seat for a connection that has `held` so far; none if all are taken. Who stays the same user always gets one.
    pub fn take(user: &Arc<User>, password: Option<PasswordHash>, held: Option<&Self>) -> Option<Self> {
        let counts = &user.counts;
        let stays = held.is_some_and(|held| held.user.config.name == user.config.name);
        let most = user.config.connections.filter(|_| !stays).unwrap_or(u64::MAX);
        if counts.connections.fetch_update(Relaxed, Relaxed, |taken| (taken < most).then_some(taken + 1)).is_err() {
            counts.rejected.fetch_add(1, Relaxed);
            return None;
        }
        let seat = Self { user: user.clone(), password, turn: None, stats: None };
        counts.old_password.fetch_add(seat.has_old_password().into(), Relaxed);
        Some(seat)
    }

    fn has_old_password(&self) -> bool {
        self.user.config.rules.passwords.last().is_some_and(|newest| self.password != Some(*newest))
    }

    /// Until when the next request has to wait because of the user's rate, if it has to.
    #[inline]
    pub(super) fn waits_until(&mut self, now: Moment) -> Option<Moment> {
        let per_second = self.user.config.requests_per_second?;
        self.turn = match self.turn {
            Some(turn) => Some(turn).filter(|turn| now < *turn),
            None => self.user.rate.reserve(per_second, now).inspect(|_| {
                self.user.counts.throttled.fetch_add(1, Relaxed);
            }),
        };
        self.turn
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.user.counts.connections.fetch_sub(1, Relaxed);
        self.user.counts.old_password.fetch_sub(self.has_old_password().into(), Relaxed);
    }
}
