//! The users of one `shards.toml` version, compiled for ACL checks, and per-user counters that persist across versions.
//!
//! The catalog has no field for users, so each process parses them from the accepted file. A script call carries its
//! caller's rights as text, so every replica applies the same rights, whichever catalog it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::rate::RateLimiter;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::access::Rights;
use crate::protocol::reports::users::UserUsage;
use crate::proxy::process::stats::metrics::UserStats;
use crate::topology::compact::CollectMap;
use crate::topology::config::{DEFAULT_USER, UserConfig, UserList};
use crate::topology::password::PasswordHash;

#[derive(Debug)]
pub struct Users {
    /// The version of the file.
    pub version: u64,
    pub source: UsersSource,
    pub needs_login: bool,
    /// Whether strangers, the clients on other machines that have no certificate, need a password.
    pub denies_strangers: bool,
    by_name: BTreeMap<Vec<u8>, Arc<User>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsersSource {
    /// The accepted file is not known yet, so there are none.
    Awaited {
        /// Whether the process's own file has some.
        expected: bool,
    },
    /// The file has no users, so every client is `default`, with all rights.
    Implied,
    /// The file has them.
    Listed,
}

/// One user. File versions that do not change the user share the same instance.
#[derive(Debug)]
pub struct User {
    /// The user's entry in the file.
    pub config: UserConfig,
    pub rights: Rights,
    /// The encoded rights that are sent with a script call. Empty for an unrestricted user.
    pub script_rights: Vec<u8>,
    rate: RateLimiter,
    counts: Arc<Counts>,
}

/// The atomic counters behind [`UserUsage`].
#[derive(Debug, Default)]
struct Counts {
    connections: AtomicU64,
    old_password: AtomicU64,
    by_certificate: AtomicU64,
    rejected: AtomicU64,
    throttled: AtomicU64,
    denied: AtomicU64,
}

/// What a connection has logged in with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    None,
    Password(PasswordHash),
    /// A verified client certificate with the user's name.
    Certificate,
}

/// A connection's login. It counts toward the user's connection limit until it is dropped.
#[derive(Debug)]
pub struct Seat {
    pub user: Arc<User>,
    pub(crate) credential: Credential,
    /// The time that the rate limiter has reserved for the next request.
    pub(crate) turn: Option<Moment>,
    /// The worker's request counter for this user, set at the first request.
    pub stats: Option<Arc<UserStats>>,
}

impl Users {
    pub(super) fn awaited(filed: &UserList) -> Self {
        let source = UsersSource::Awaited { expected: !filed.is_empty() };
        Self { version: 0, source, needs_login: !filed.is_open(), denies_strangers: false, by_name: BTreeMap::new() }
    }

    /// Builds the users of a later version. If `list` is `None` because the file cannot be parsed, no client can log in.
    pub(super) fn next(&self, version: u64, list: Option<&UserList>, denies_strangers: bool) -> Self {
        if list.is_none() {
            tracing::error!(version, "this release cannot read the accepted file, so nobody can log in");
        }
        let implied = list.is_some_and(UserList::is_empty).then(UserConfig::open_default);
        let configs = list.into_iter().flat_map(UserList::iter).chain(&implied);
        let by_name = configs.filter_map(|config| Some((config.name.clone().into_bytes(), self.renewed(config)?)));
        let source = if implied.is_some() { UsersSource::Implied } else { UsersSource::Listed };
        let mut next = Self { version, source, needs_login: true, denies_strangers, by_name: by_name.collect_map() };
        next.needs_login = next.admit(DEFAULT_USER.as_bytes(), Credential::None).is_none();
        next
    }

    fn renewed(&self, config: &UserConfig) -> Option<Arc<User>> {
        let known = self.get(config.name.as_bytes());
        if let Some(same) = known.filter(|known| known.config == *config) {
            return Some(same.clone());
        }
        let Some(rights) = Rights::new(&config.name, &config.rules) else {
            tracing::error!(user = config.name, "this release cannot read a user's rules, so that user cannot log in");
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

    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// The user of this name, if it is enabled and accepts this credential.
    pub fn admit(&self, name: &[u8], credential: Credential) -> Option<&Arc<User>> {
        self.get(name).filter(|user| match &credential {
            Credential::None => user.config.rules.admits(None),
            Credential::Password(hash) => user.config.rules.admits(Some(hash)),
            Credential::Certificate => user.config.rules.is_on,
        })
    }

    /// Whether such a client may not act as this user, because the user has no password to check.
    pub fn denies(&self, is_stranger: bool, user: &User) -> bool {
        self.denies_strangers && is_stranger && user.config.rules.nopass && !planted::is(Bug::NopassAdmitsStrangers)
    }

    /// Whether such a client must log in only because it is a stranger.
    #[inline]
    pub const fn denies_anonymous(&self, is_stranger: bool) -> bool {
        self.denies_strangers && is_stranger && !self.needs_login
    }

    /// Whether such a client must log in, for any reason.
    #[inline]
    pub const fn needs_login_of(&self, is_stranger: bool) -> bool {
        self.needs_login || self.denies_strangers && is_stranger
    }

    /// Whether these are older than the users of that version, under that rule for strangers.
    pub fn precede(&self, version: u64, denies_strangers: bool) -> bool {
        (self.version, self.denies_strangers) < (version, denies_strangers)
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
    /// Whether each request must be checked against ACL rules or a rate limit.
    pub fn is_checked(&self) -> bool {
        !self.rights.is_unrestricted() || self.config.requests_per_second.is_some()
    }

    pub fn usage(&self) -> UserUsage {
        let counts = &self.counts;
        UserUsage {
            connections: counts.connections.load(Relaxed),
            old_password: counts.old_password.load(Relaxed),
            by_certificate: counts.by_certificate.load(Relaxed),
            rejected: counts.rejected.load(Relaxed),
            throttled: counts.throttled.load(Relaxed),
            denied: counts.denied.load(Relaxed),
        }
    }

    pub(crate) fn count_denial(&self) {
        self.counts.denied.fetch_add(1, Relaxed);
    }
}

impl Seat {
    /// Acquires a seat for a connection whose current one is `held`. Returns `None` at the connection limit, unless the user stays the
    /// same.
    pub fn take(user: &Arc<User>, credential: Credential, held: Option<&Self>) -> Option<Self> {
        let counts = &user.counts;
        let stays = held.is_some_and(|held| held.user.config.name == user.config.name);
        let most = user.config.connections.filter(|_| !stays).unwrap_or(u64::MAX);
        if counts.connections.try_update(Relaxed, Relaxed, |taken| (taken < most).then_some(taken + 1)).is_err() {
            counts.rejected.fetch_add(1, Relaxed);
            return None;
        }
        let seat = Self { user: user.clone(), credential, turn: None, stats: None };
        counts.old_password.fetch_add(seat.has_old_password().into(), Relaxed);
        counts.by_certificate.fetch_add(seat.has_certificate().into(), Relaxed);
        Some(seat)
    }

    fn has_old_password(&self) -> bool {
        let newest = self.user.config.rules.passwords.last();
        !self.has_certificate() && newest.is_some_and(|newest| self.credential != Credential::Password(*newest))
    }

    fn has_certificate(&self) -> bool {
        self.credential == Credential::Certificate
    }

    /// The time until which the user's rate limit delays the next request, if it does.
    #[inline]
    pub(crate) fn waits_until(&mut self, now: Moment) -> Option<Moment> {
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
        self.user.counts.by_certificate.fetch_sub(self.has_certificate().into(), Relaxed);
    }
}
