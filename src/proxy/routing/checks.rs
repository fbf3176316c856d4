//! One worker's authentication, ACL and rate limit checks. They run before each request, and when the users change.

use std::sync::Arc;

use super::backend::{Acceptance, Backend};
use super::capabilities::{Capabilities, Capability, Subscribers};
use crate::cluster::AUDIT;
use crate::net::Moment;
use crate::protocol::access::Denial;
use crate::protocol::command::{Category, CommandId, CommandSpec, Flag, Route};
use crate::protocol::errors;
use crate::protocol::resp::request::{Args, parse_array};
use crate::proxy::clients::{Client, PortRole};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{ClientId, Credential, Incident, Seat, User, UsersSource};
use crate::topology::config::{DEFAULT_USER, UserList};

/// An unauthenticated client with more unread output than this is no longer read.
const UNREAD_BYTES_MAX: usize = 16 * 1024;

impl<B: Backend> Frontend<B> {
    pub fn has_users(&self) -> bool {
        self.guard.has_users()
    }

    /// Checks a request. Returns `None` if it may proceed, and otherwise whether it was refused or postponed.
    #[inline(never)]
    pub(crate) fn intercept(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Option<Acceptance> {
        let client = &mut self.clients[id];
        let role = client.session.role();
        if role == PortRole::Sentinel {
            return Some(self.handle_sentinel_request(id, spec, args));
        }
        let Some(seat) = client.session.seat_mut() else { return self.intercept_anonymous(id, spec, args) };
        if let Some(turn) = seat.waits_until(self.env.now()) {
            self.guard.throttle(client.reference(id), turn);
            return Some(Acceptance::Later);
        }
        match seat.user.rights.check(spec, args) {
            Ok(()) if B::HAS_EXTERNAL_SERVERS && escapes_rules(&seat.user, spec) => {
                Some(self.deny(id, spec, args, None))
            }
            Ok(()) if role == PortRole::Replica && spec.is_write() => {
                let moved = self.redirect_to_master(id, spec, args);
                Some(self.refuse(id, spec, moved.as_deref().unwrap_or(errors::READ_ONLY_PORT)))
            }
            Ok(()) => None,
            Err(denial) => Some(self.deny(id, spec, args, Some(denial))),
        }
    }

    #[cold]
    fn intercept_anonymous(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Option<Acceptance> {
        let (users, client) = (self.guard.users(), &mut self.clients[id]);
        if let UsersSource::Awaited { expected } = users.source {
            return (spec.id != CommandId::Quit && (expected || depends_on_users(spec, args)))
                .then(|| self.block_unrouted(id, spec, args).unwrap_or_else(|| self.await_users(id, spec)));
        }
        if self.guard.throttles(client.reference(id)) {
            return Some(Acceptance::Later);
        }
        if spec.flags.has(Flag::NoAuth) {
            return None;
        }
        let Some(user) = users.admit(DEFAULT_USER.as_bytes(), Credential::None) else {
            return Some(self.refuse(id, spec, errors::NO_AUTH));
        };
        let Some(seat) = Seat::take(user, Credential::None, None) else {
            return Some(self.refuse(id, spec, errors::TOO_MANY_CLIENTS));
        };
        client.session.set_seat(Some(seat));
        self.env.process().access.without_login.note(client.ip(), self.env.now());
        self.intercept(id, spec, args)
    }

    /// Waits for the user list as a request waits for a leader, because `WRONGPASS` would make the client give up.
    fn await_users(&mut self, id: ClientId, spec: &'static CommandSpec) -> Acceptance {
        if self.wait_for_owner(id) == Acceptance::Later {
            return Acceptance::Later;
        }
        if spec.id == CommandId::Watch {
            self.clients[id].session.transaction_mut().watch_failed();
        }
        let error = if spec.route == Route::Connection { errors::USERS_UNKNOWN } else { errors::NO_OWNER };
        let acceptance = self.refuse(id, spec, error);
        // Requests pipelined after the failed `SELECT` must not run in the wrong database.
        if spec.id == CommandId::Select {
            self.clients.close_after_replies(id);
        }
        acceptance
    }

    /// Refuses and records a request. A `denial` of `None` means a script that would bypass the ACL rules.
    #[cold]
    fn deny(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>, denial: Option<Denial>) -> Acceptance {
        self.clients[id].session.note(spec, self.env.now());
        let error = self.record_denial(id, spec, args, denial);
        self.refuse(id, spec, &error)
    }

    /// Returns the error for the client.
    pub fn record_denial(&self, id: ClientId, spec: &CommandSpec, args: Args<'_>, denial: Option<Denial>) -> String {
        let session = &self.clients[id].session;
        let user = &session.seat().expect("only a user is denied").user;
        user.count_denial();
        let error =
            denial.map_or_else(|| errors::UNCHECKED_SCRIPT.to_owned(), |denial| user.rights.error(denial, spec));
        let (reason, object) = denial.unwrap_or(Denial::Command).object(spec, args);
        let context = if session.in_multi() { "multi" } else { "toplevel" };
        let incident = Incident::new(reason, context, object, user.config.name.as_bytes());
        self.guard.record(&self.clients[id], incident, &self.env);
        error
    }

    /// Refuses a request. If it is `EXEC`, the transaction is discarded.
    pub(crate) fn refuse(&mut self, id: ClientId, spec: &'static CommandSpec, error: &str) -> Acceptance {
        self.clients[id].session.note(spec, self.env.now());
        self.env.stats().command_stats.refused(spec.row());
        if spec.id != CommandId::Exec {
            return self.refuse_known(id, error);
        }
        self.clients[id].session.drop_transaction();
        self.refuse_known(id, &errors::exec_abort(error))
    }

    /// Switches to the users of this file version. `read` returns them, or `None` if they cannot be parsed.
    pub fn follow_users(&mut self, version: u64, read: impl FnOnce() -> Option<UserList>) {
        if !self.guard.adopt(version, &self.env.process().access, read, &mut self.clients) {
            return;
        }
        let ousted: Vec<ClientId> = self.clients.select(|_| true).into_iter().filter(|id| !self.reseat(*id)).collect();
        if !ousted.is_empty() {
            tracing::info!(target: AUDIT, version, connections = ousted.len(), "connections closed because the user configuration no longer allows them");
        }
        ousted.into_iter().for_each(|id| self.end_input(id));
    }

    /// Revalidates a client against the new users. Returns whether it may stay connected.
    fn reseat(&mut self, id: ClientId) -> bool {
        let has_users = self.has_users();
        let session = &mut self.clients[id].session;
        let Some(held) = session.seat() else {
            // Commands that it queued before the users were known were never checked.
            if has_users {
                session.break_transaction();
            }
            if session.awaits_certificate_login()
                && let Some(name) = session.labels_mut().certified_name.take()
            {
                self.log_in_by_certificate(id, &name);
            }
            return true;
        };
        let Some(user) = self.guard.users().admit(held.user.config.name.as_bytes(), held.credential).cloned() else {
            return false;
        };
        if Arc::ptr_eq(&user, &held.user) {
            return true;
        }
        let is_same = user.script_rights == held.user.script_rights
            && user.config.unchecked_scripts == held.user.config.unchecked_scripts;
        session.set_seat(Seat::take(&user, held.credential, Some(held)));
        if is_same {
            return true;
        }
        session.break_transaction();
        self.account_transaction(id);
        self.may_stay(id, &user)
    }

    /// Whether the user's rights still allow the client's blocking command, tracked prefixes and subscriptions.
    fn may_stay(&self, id: ClientId, user: &User) -> bool {
        let may_wait = self.clients[id].blocked().is_none_or(|request| {
            let (body, mut spans) = (self.requests[request].body(), Vec::new());
            parse_array(body, &mut spans).is_ok() && {
                let args = Args::new(body, &spans);
                self.backend.resolve(args).is_ok_and(|spec| user.rights.check(spec, args).is_ok())
            }
        });
        let tracking = self.clients[id].session.tracking();
        let may_track = tracking.iter().flat_map(|it| &it.prefixes).all(|prefix| user.rights.allows_prefix(prefix));
        may_wait && may_track && B::Subscribers::SUPPORT.is_none_or(|it| it.may_listen(self, id, &user.rights))
    }
}

/// Keeps the rate limit reservation of a postponed request, so that it counts only once although it is checked again.
#[cold]
pub fn keep_turn<B: Backend>(client: &mut Client<B>, now: Moment) {
    if let Some(seat) = client.session.seat_mut() {
        seat.turn.get_or_insert(now);
    }
}

/// Whether an unauthenticated client must read its replies before more requests are accepted. It is rechecked when it does.
#[cold]
pub fn must_read_first<B: Backend>(client: &Client<B>) -> bool {
    client.output().waiting_bytes() > UNREAD_BYTES_MAX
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
