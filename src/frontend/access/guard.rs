//! One worker's access control state: the users that it knows, and the clients that it throttles.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::rate::RateLimiter;
use super::{AccessControl, Users};
use crate::frontend::connection::table::ClientTable;
use crate::frontend::{Backend, ClientRef};
use crate::net::Moment;
use crate::topology::config::UserList;

/// Above this rate, a connection whose login failed is throttled. Other connections are not affected.
const FAILED_LOGINS_PER_SECOND: u64 = 2_000;
/// How often the addresses of clients that are still connected without a login are recorded.
const VISITOR_SCAN: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Guard {
    users: Arc<Users>,
    /// Each with the time at which it may resume.
    throttled: BTreeMap<ClientRef, Moment>,
    failed_logins: RateLimiter,
    next_visitor_scan: Moment,
}

impl Guard {
    pub fn new(users: Arc<Users>, now: Moment) -> Self {
        Self { users, throttled: BTreeMap::new(), failed_logins: RateLimiter::default(), next_visitor_scan: now }
    }

    #[inline]
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// Whether any client is throttled, and so waits for a tick.
    pub fn throttles_any(&self) -> bool {
        !self.throttled.is_empty()
    }

    pub fn throttles(&self, client: ClientRef) -> bool {
        self.throttled.contains_key(&client)
    }

    pub(super) fn throttle(&mut self, client: ClientRef, until: Moment) {
        self.throttled.insert(client, until);
    }

    /// Throttles the client if logins fail too frequently.
    pub(super) fn count_failed_login(&mut self, client: ClientRef, now: Moment) {
        if let Some(turn) = self.failed_logins.reserve(FAILED_LOGINS_PER_SECOND, now) {
            // Cap the delay: connections that close instead of waiting would push the reservations far into the future.
            self.throttle(client, turn.min(now + Duration::from_secs(1)));
        }
    }

    pub fn forget(&mut self, client: ClientRef) {
        self.throttled.remove(&client);
    }

    /// Resumes throttled clients whose delay has passed, and records the clients without a login.
    pub fn tick<B: Backend>(&mut self, clients: &mut ClientTable<B>, access: &AccessControl, now: Moment) {
        self.throttled.retain(|client, turn| {
            clients.wake_all((*turn <= now).then_some(*client));
            now < *turn
        });
        if now >= self.next_visitor_scan && !self.users.needs_login {
            self.next_visitor_scan = now + VISITOR_SCAN;
            let clients = clients.connected().map(|(_, client)| client);
            let unnamed = clients.filter(|client| client.session.seat().is_some_and(|seat| seat.password.is_none()));
            access.without_login.note(unnamed.filter_map(|client| Some(client.address?.ip())), now);
        }
    }

    /// Switches to the users of this file version and ends all throttling, if the version is new. Returns whether it is.
    pub(super) fn adopt<B: Backend>(
        &mut self,
        version: u64,
        access: &AccessControl,
        read: impl FnOnce() -> Option<UserList>,
        clients: &mut ClientTable<B>,
    ) -> bool {
        let is_new = version > self.users.version;
        if is_new {
            self.users = access.adopt(version, read);
            clients.wake_all(std::mem::take(&mut self.throttled).into_keys());
        }
        is_new
    }
}
