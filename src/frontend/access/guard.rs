//! One worker's checks of its clients: before each request, and when the users change.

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

/// Beyond so many, a connection whose login failed waits for its turn. Other connections do not.
const FAILED_LOGINS_PER_SECOND: u64 = 2_000;
/// Nothing more is taken of a client without a login that has not read so much.
const UNREAD_BYTES_MAX: usize = 16 * 1024;
/// How often it is noted who is still here without a login.
const VISITOR_SCAN: Duration = Duration::from_secs(30);

/// What a worker keeps for its checks.
#[derive(Debug)]
pub struct Guard {
    /// The users that its clients are judged by.
    pub users: Arc<Users>,
    /// Clients (place and id) that are not read before a moment.
    held: BTreeMap<(u32, u64), Moment>,
    failed_logins: RateLimiter,
    next_visitor_scan: Moment,
}

impl Guard {
    pub fn new(users: Arc<Users>, now: Moment) -> Self {
        Self { users, held: BTreeMap::new(), failed_logins: RateLimiter::default(), next_visitor_scan: now }
    }

    /// Whether a client waits for a tick.
    pub fn holds_clients(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether this one does.
    pub fn holds(&self, key: u32, id: u64) -> bool {
        self.held.contains_key(&(key, id))
    }

    /// A client has gone.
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

    /// Checks a request: what became of it, or none if it may be taken.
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

    /// A request has to wait, and will be checked again. It counts against the rate once.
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

    /// Waits as for a leader: `WRONGPASS` would make a client give up.
    fn await_users(&mut self, key: u32, spec: &'static CommandSpec) -> Taken {
        if self.wait_for_owner(key) == Taken::Later {
            return Taken::Later;
        }
        if spec.id == CommandId::Watch {
            self.clients[key as usize].session.transaction_mut().watch_failed();
        }
        let error = if spec.route == Route::Connection { errors::USERS_UNKNOWN } else { errors::NO_OWNER };
        let taken = self.refuse(key, spec, error);
        // What was piped behind it must not go to another database.
        if spec.id == CommandId::Select {
            self.end_client(key);
        }
        taken
    }

    /// Without a denial it is a script that would escape the rules.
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

    /// A client's script ended with this error, which may be that of a denial.
    #[cold]
    pub(in crate::frontend) fn script_failed(&self, key: u32, reply: &[u8]) {
        if let (Some(seat), Some((reason, object))) =
            (self.clients[key as usize].session.seat(), denial_in_script(reply))
        {
            seat.user.count_denial();
            self.record(key, Incident::new(reason, "lua", object, seat.user.config.name.as_bytes()));
        }
    }

    /// A client gave a wrong name or password.
    pub(in crate::frontend) fn login_failed(&mut self, key: u32, incident: Incident) {
        self.record(key, incident);
        let client = &self.clients[key as usize];
        if client.session.seat().is_none()
            && let Some(turn) = self.guard.failed_logins.reserve(FAILED_LOGINS_PER_SECOND, self.now)
        {
            // Connections that close instead of waiting would push the turns far ahead.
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

    /// Tells the audit log of an administrator's command. Its arguments may be secrets.
    pub(in crate::frontend) fn audit_command(&self, key: u32, spec: &CommandSpec) {
        if spec.flags.has(Flag::Admin) && self.has_users() {
            let client = &self.clients[key as usize];
            let (user, address) = (client.session.user_name(), connection_info(client).address);
            tracing::info!(target: AUDIT, user, client = address, command = spec.name, "admin command");
        }
    }

    /// Lets clients go on whose turn has come.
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

    /// Judges by the users of this version of the file from now on. `read` gives them, or none if they cannot be read.
    pub fn follow_users(&mut self, version: u64, read: impl FnOnce() -> Option<UserList>) {
        if version <= self.guard.users.version {
            return;
        }
        self.guard.users = self.process.access.adopt(version, read);
        self.resumable.extend(std::mem::take(&mut self.guard.held).into_keys());
        let keys: Vec<u32> = self.real_clients().map(|(key, _)| key).collect();
        let ousted: Vec<u32> = keys.into_iter().filter(|key| !self.reseat(*key)).collect();
        if !ousted.is_empty() {
            tracing::info!(target: AUDIT, version, connections = ousted.len(), "connections closed that the users do not allow any more");
        }
        ousted.into_iter().for_each(|key| self.client_ended(key));
    }

    /// Brings a client in line with new users; returns whether it may stay.
    fn reseat(&mut self, key: u32) -> bool {
        let has_users = self.has_users();
        let session = &mut self.clients[key as usize].session;
        let Some(held) = session.seat() else {
            // What it queued while the users were not known was never checked.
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

    /// Whether a user may have what a client waits for, and hear what it listens to.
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

/// Whether a client without a login has to read its replies first. It is looked at again when it has.
#[cold]
pub fn must_read_first<B: Backend>(client: &Client<B>) -> bool {
    client.output.waiting_bytes() > UNREAD_BYTES_MAX
}

/// Whether a request has to wait for the accepted users even where the process's own file has none: that file may be old.
fn depends_on_users(spec: &CommandSpec, args: Args<'_>) -> bool {
    let logs_in =
        spec.id == CommandId::Auth || spec.id == CommandId::Hello && (2..args.len()).any(|at| args.is(at, "auth"));
    logs_in || spec.route != Route::Connection || spec.is_write() || spec.flags.has(Flag::Admin)
}

/// Whether a request runs a script that could do more than its user may, where nobody checks what it calls.
#[inline]
fn escapes_rules(user: &User, spec: &CommandSpec) -> bool {
    let runs_script = spec.categories.has(Category::Scripting) && !spec.keys.is_empty();
    runs_script && !user.config.unchecked_scripts && !user.rights.is_unrestricted()
}
