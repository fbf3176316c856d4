//! One worker's authentication, ACL and rate limit checks. They run before each request, and when the users change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::audit::{Incident, tell_incident};
use super::rate::RateLimiter;
use super::{Seat, User, Users, UsersSource};
use crate::cluster_view::AUDIT;
use crate::frontend::commands::local::connection_info;
use crate::frontend::connection::client::Client;
use crate::frontend::{Backend, Frontend, Taken};
use crate::net::Moment;
use crate::protocol::access::{Denial, denial_in_script};
use crate::protocol::command::{Category, CommandId, CommandSpec, Flag, Route};
use crate::protocol::errors;
use crate::protocol::resp::request::{Args, parse_array};
use crate::topology::config::{DEFAULT_USER, UserList};

/// Above this rate, a connection whose login failed is throttled. Other connections are not affected.
const FAILED_LOGINS_PER_SECOND: u64 = 2_000;
/// An unauthenticated client with more unread output than this is no longer read.
const UNREAD_BYTES_MAX: usize = 16 * 1024;
/// How often the addresses of clients that are still connected without a login are recorded.
const VISITOR_SCAN: Duration = Duration::from_secs(30);

/// A worker's access control state.
#[derive(Debug)]
pub struct Guard {
    /// The users that its clients are checked against.
    pub users: Arc<Users>,
    /// Throttled clients (key, ID), each with the time at which it may resume.
    held: BTreeMap<(u32, u64), Moment>,
    failed_logins: RateLimiter,
    next_visitor_scan: Moment,
}

impl Guard {
    pub fn new(users: Arc<Users>, now: Moment) -> Self {
        Self { users, held: BTreeMap::new(), failed_logins: RateLimiter::default(), next_visitor_scan: now }
    }

    /// Whether any client is throttled, and so waits for a tick.
    pub fn holds_clients(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether this client is throttled.
    pub fn holds(&self, key: u32, id: u64) -> bool {
        self.held.contains_key(&(key, id))
    }

    /// Removes a disconnected client.
    pub fn forget(&mut self, key: u32, id: u64) {
        self.held.remove(&(key, id));
    }
}

impl<B: Backend> Frontend<B> {
    /// Whether the file names users.
    pub fn has_users(&self) -> bool {
        self.guard.users.source == UsersSource::Listed
    }

    /// Whether a client has to log in before it may do anything.
    #[inline]
    pub(in crate::frontend) fn lacks_login(&self, key: u32) -> bool {
        self.clients[key as usize].session.seat().is_none() && self.guard.users.needs_login
    }

    /// Checks a request. Returns `None` if it may proceed, and otherwise whether it was refused or postponed.
    #[inline(never)]
    pub(in crate::frontend) fn intercept(
        &mut self,
        key: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Taken> {
        let client = &mut self.clients[key as usize];
        let Some(seat) = client.session.seat_mut() else { return self.intercept_nobody(key, spec, args) };
        if let Some(turn) = seat.waits_until(self.now) {
            self.guard.held.insert((key, client.id), turn);
            return Some(Taken::Later);
        }
        match seat.user.rights.check(spec, args) {
            Ok(()) if !B::CHECKS_SCRIPTS && escapes_rules(&seat.user, spec) => Some(self.deny(key, spec, args, None)),
            Ok(()) => None,
            Err(denial) => Some(self.deny(key, spec, args, Some(denial))),
        }
    }

    /// Keeps the rate limit reservation of a postponed request, so that it counts only once although it is checked again.
    #[cold]
    pub(in crate::frontend) fn keep_turn(&mut self, key: u32) {
        if let Some(seat) = self.clients[key as usize].session.seat_mut() {
            seat.turn.get_or_insert(self.now);
        }
    }

    #[cold]
    fn intercept_nobody(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) -> Option<Taken> {
        let (users, client) = (&self.guard.users, &mut self.clients[key as usize]);
        if let UsersSource::Awaited { expected } = users.source {
            return (spec.id != CommandId::Quit && (expected || depends_on_users(spec, args)))
                .then(|| self.await_users(key, spec));
        }
        if self.guard.holds(key, client.id) {
            return Some(Taken::Later);
        }
        if spec.flags.has(Flag::NoAuth) {
            return None;
        }
        let Some(user) = users.admit(DEFAULT_USER.as_bytes(), None) else {
            return Some(self.refuse(key, spec, errors::NO_AUTH));
        };
        let Some(seat) = Seat::take(user, None, None) else {
            return Some(self.refuse(key, spec, errors::TOO_MANY_CLIENTS));
        };
        client.session.set_seat(Some(seat));
        self.process.access.without_login.note(client.address.map(|address| address.ip()), self.now);
        self.intercept(key, spec, args)
    }

    /// Waits for the user list as a request waits for a leader, because `WRONGPASS` would make the client give up.
    fn await_users(&mut self, key: u32, spec: &'static CommandSpec) -> Taken {
        if self.wait_for_owner(key) == Taken::Later {
            return Taken::Later;
        }
        if spec.id == CommandId::Watch {
            self.clients[key as usize].session.transaction_mut().watch_failed();
        }
        let error = if spec.route == Route::Connection { errors::USERS_UNKNOWN } else { errors::NO_OWNER };
        let taken = self.refuse(key, spec, error);
        // Requests pipelined after the failed `SELECT` must not run in the wrong database.
        if spec.id == CommandId::Select {
            self.end_client(key);
        }
        taken
    }

    /// Refuses and records a request. A `denial` of `None` means a script that would bypass the ACL rules.
    #[cold]
    fn deny(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>, denial: Option<Denial>) -> Taken {
        let session = &mut self.clients[key as usize].session;
        session.note(spec, self.now);
        let user = &session.seat().expect("only a user is denied").user;
        user.count_denial();
        let error =
            denial.map_or_else(|| errors::UNCHECKED_SCRIPT.to_owned(), |denial| user.rights.error(denial, spec));
        let (reason, object) = denial.unwrap_or(Denial::Command).object(spec, args);
        let context = if session.in_multi() { "multi" } else { "toplevel" };
        let incident = Incident::new(reason, context, object, user.config.name.as_bytes());
        self.record(key, incident);
        self.refuse(key, spec, &error)
    }

    fn refuse(&mut self, key: u32, spec: &CommandSpec, error: &str) -> Taken {
        self.stats.command_stats.refused(spec.row());
        if spec.id != CommandId::Exec {
            return self.refuse_known(key, error);
        }
        self.clients[key as usize].session.drop_transaction();
        self.refuse_known(key, &errors::exec_abort(error))
    }

    /// Records a script's error reply if it is an ACL denial.
    #[cold]
    pub(in crate::frontend) fn script_failed(&self, key: u32, reply: &[u8]) {
        if let (Some(seat), Some((reason, object))) =
            (self.clients[key as usize].session.seat(), denial_in_script(reply))
        {
            seat.user.count_denial();
            self.record(key, Incident::new(reason, "lua", object, seat.user.config.name.as_bytes()));
        }
    }

    /// Records a failed login, and throttles the client if failures are too frequent.
    pub(in crate::frontend) fn login_failed(&mut self, key: u32, incident: Incident) {
        self.record(key, incident);
        let client = &self.clients[key as usize];
        if client.session.seat().is_none()
            && let Some(turn) = self.guard.failed_logins.reserve(FAILED_LOGINS_PER_SECOND, self.now)
        {
            // Cap the delay: connections that close instead of waiting would push the reservations far into the future.
            self.guard.held.insert((key, client.id), turn.min(self.now + Duration::from_secs(1)));
        }
    }

    fn record(&self, key: u32, incident: Incident) {
        let client = &self.clients[key as usize];
        let view = client.session.view(&connection_info(client), self.now);
        let entries_max = self.server_state.parameters.value("acllog-max-len").parse().unwrap_or(usize::MAX);
        if let Some(entry) = self.process.access.log.push(incident, &view.line, self.wall(), entries_max) {
            tell_incident(&entry, &self.guard.users, &view.address);
        }
    }

    /// Writes an admin command to the audit log, without its arguments, which may be secrets.
    pub(in crate::frontend) fn audit_command(&self, key: u32, spec: &CommandSpec) {
        if spec.flags.has(Flag::Admin) && self.has_users() {
            let client = &self.clients[key as usize];
            let (user, address) = (client.session.user_name(), connection_info(client).address);
            tracing::info!(target: AUDIT, user, client = address, command = spec.name, "admin command");
        }
    }

    /// Resumes throttled clients whose delay has passed, and records the clients without a login.
    pub(in crate::frontend) fn tick_guard(&mut self) {
        let (now, resumable) = (self.now, &mut self.resumable);
        self.guard.held.retain(|client, turn| {
            resumable.extend((*turn <= now).then_some(*client));
            now < *turn
        });
        if now >= self.guard.next_visitor_scan && !self.guard.users.needs_login {
            self.guard.next_visitor_scan = now + VISITOR_SCAN;
            let clients = self.real_clients().map(|(_, client)| client);
            let unnamed = clients.filter(|client| client.session.seat().is_some_and(|seat| seat.password.is_none()));
            self.process.access.without_login.note(unnamed.filter_map(|client| Some(client.address?.ip())), now);
        }
    }

    /// Switches to the users of this file version. `read` returns them, or `None` if they cannot be parsed.
    pub fn follow_users(&mut self, version: u64, read: impl FnOnce() -> Option<UserList>) {
        if version <= self.guard.users.version {
            return;
        }
        self.guard.users = self.process.access.adopt(version, read);
        self.resumable.extend(std::mem::take(&mut self.guard.held).into_keys());
        let keys: Vec<u32> = self.real_clients().map(|(key, _)| key).collect();
        let ousted: Vec<u32> = keys.into_iter().filter(|key| !self.reseat(*key)).collect();
        if !ousted.is_empty() {
            tracing::info!(target: AUDIT, version, connections = ousted.len(), "connections closed because the user configuration no longer allows them");
        }
        ousted.into_iter().for_each(|key| self.client_ended(key));
    }

    /// Revalidates a client against the new users. Returns whether it may stay connected.
    fn reseat(&mut self, key: u32) -> bool {
        let has_users = self.has_users();
        let session = &mut self.clients[key as usize].session;
        let Some(held) = session.seat() else {
            // Commands that it queued before the users were known were never checked.
            if has_users {
                session.break_transaction();
            }
            return true;
        };
        let Some(user) = self.guard.users.admit(held.user.config.name.as_bytes(), held.password.as_ref()).cloned()
        else {
            return false;
        };
        if Arc::ptr_eq(&user, &held.user) {
            return true;
        }
        let is_same = user.script_rights == held.user.script_rights
            && user.config.unchecked_scripts == held.user.config.unchecked_scripts;
        session.set_seat(Seat::take(&user, held.password, Some(held)));
        if is_same {
            return true;
        }
        session.break_transaction();
        self.weigh_transaction(key);
        self.may_stay(key, &user)
    }

    /// Whether the user's rights still allow the client's blocking command, tracked prefixes and subscriptions.
    fn may_stay(&self, key: u32, user: &User) -> bool {
        let may_wait = self.clients[key as usize].blocked.is_none_or(|request| {
            let (body, mut spans) = (self.requests[request].body(), Vec::new());
            parse_array(body, &mut spans).is_ok() && {
                let args = Args::new(body, &spans);
                self.backend.resolve(args).is_ok_and(|spec| user.rights.check(spec, args).is_ok())
            }
        });
        let tracking = self.clients[key as usize].session.tracking();
        let may_track = tracking.iter().flat_map(|it| &it.prefixes).all(|prefix| user.rights.allows_prefix(prefix));
        may_wait && may_track && B::may_listen(self, key, &user.rights)
    }
}

/// Whether an unauthenticated client must read its replies before more requests are accepted. It is rechecked when it does.
#[cold]
pub fn must_read_first<B: Backend>(client: &Client<B>) -> bool {
    client.output.waiting_bytes() > UNREAD_BYTES_MAX
}

/// Whether a request must wait for the accepted users even if the process's own file, which may be stale, has none.
fn depends_on_users(spec: &CommandSpec, args: Args<'_>) -> bool {
    let logs_in =
        spec.id == CommandId::Auth || spec.id == CommandId::Hello && (2..args.len()).any(|at| args.is(at, "auth"));
    logs_in || spec.route != Route::Connection || spec.is_write() || spec.flags.has(Flag::Admin)
}

/// Whether a request runs a script that could exceed its user's rights, on a backend that does not check the script's commands.
#[inline]
fn escapes_rules(user: &User, spec: &CommandSpec) -> bool {
    let runs_script = spec.categories.has(Category::Scripting) && !spec.keys.is_empty();
    runs_script && !user.config.unchecked_scripts && !user.rights.is_unrestricted()
}
