//! One worker's checks of logins, ACL rules, rate limits, sizes and pauses. They run before each request, and when the users change.

use std::sync::Arc;

use super::backend::Backend;
use super::oversize;
use super::router::Router;
use crate::net::Moment;
use crate::protocol::access::{Denial, Rights};
use crate::protocol::command::{Category, CommandId, CommandSpec, Flag, Route, command_of};
use crate::protocol::errors;
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::proxy::clients::{Acceptance, Client, PortRole};
use crate::proxy::process::{ClientId, Credential, Seat, User, UsersSource};
use crate::topology::config::DEFAULT_USER;

/// An unauthenticated client with more unread output than this is no longer read.
const UNREAD_BYTES_MAX: usize = 16 * 1024;

impl<B: Backend> Router<B> {
    /// Checks the client's login, its user's rate limit and rights, and the role of its port.
    #[inline(never)]
    pub fn authorize(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Acceptance> {
        let client = &mut self.core.clients[id];
        let (role, database) = (client.session.role(), client.session.next_database());

        let Some(seat) = client.session.seat_mut() else { return self.authorize_anonymous(id, spec, args) };
        if let Some(turn) = seat.waits_until(self.core.env.now()) {
            self.core.guard.throttle(client.reference(id), turn);
            return Err(Acceptance::Later);
        }
        match seat.user.rights.check(spec, args, database) {
            Ok(()) if B::HAS_EXTERNAL_SERVERS && escapes_rules(&seat.user, spec) => {
                Err(self.deny(id, spec, args, None))
            }
            Ok(()) if role == PortRole::Replica && spec.is_write() => {
                let moved = self.redirect_to_master(id, spec, args);
                Err(self.refuse(id, spec, moved.as_deref().unwrap_or(errors::READ_ONLY_PORT)))
            }
            Ok(()) => Ok(()),
            Err(denial) => Err(self.deny(id, spec, args, Some(denial))),
        }
    }

    #[cold]
    fn authorize_anonymous(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        let (users, client) = (self.core.guard.users(), &mut self.core.clients[id]);
        if let UsersSource::Awaited { expected } = users.source {
            // The feature level is not known either, so a stranger may turn out to need a password.
            let may_need_login = expected || client.session.is_stranger() && !self.core.env.process().access.is_open;
            if spec.id == CommandId::Quit || !may_need_login && !depends_on_users(spec, args) {
                return Ok(());
            }
            return Err(self.block_unrouted(id, spec, args).unwrap_or_else(|| self.await_users(id, spec)));
        }
        if self.core.guard.throttles(client.reference(id)) {
            return Err(Acceptance::Later);
        }
        if spec.flags.has(Flag::NoAuth) {
            return Ok(());
        }
        let Some(user) = users.admit(DEFAULT_USER.as_bytes(), Credential::None) else {
            return Err(self.refuse(id, spec, errors::NO_AUTH));
        };
        if users.denies(client.session.is_stranger(), user) {
            self.core.record_stranger(id, spec.name.as_bytes());
            return Err(self.refuse(id, spec, errors::DENIED));
        }
        let Some(seat) = Seat::take(user, Credential::None, None) else {
            return Err(self.refuse(id, spec, errors::TOO_MANY_CLIENTS));
        };
        client.session.set_seat(Some(seat));
        self.core.note_visitor(id);
        self.authorize(id, spec, args)
    }

    /// Waits for the user list as a request waits for a leader, because `WRONGPASS` would make the client give up.
    fn await_users(&mut self, id: ClientId, spec: &'static CommandSpec) -> Acceptance {
        if self.wait_for_owner(id) == Acceptance::Later {
            return Acceptance::Later;
        }
        if spec.id == CommandId::Watch {
            self.core.clients[id].session.transaction_mut().watch_failed();
        }
        let error = if spec.route == Route::Connection { errors::USERS_UNKNOWN } else { errors::NO_OWNER };
        let acceptance = self.refuse(id, spec, error);
        // Requests pipelined after the failed `SELECT` must not run in the wrong database.
        if spec.id == CommandId::Select {
            self.core.clients.close_after_replies(id);
        }
        acceptance
    }

    /// Refuses and records a request. A `denial` of `None` means a script that would bypass the ACL rules.
    #[cold]
    fn deny(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>, denial: Option<Denial>) -> Acceptance {
        self.core.clients[id].session.note(spec, self.core.env.now());
        let error = self.core.record_denial(id, spec, args, denial);
        self.refuse(id, spec, &error)
    }

    /// Refuses most commands from a RESP2 subscriber, which could not distinguish their replies from messages.
    #[inline]
    pub fn check_subscriber(&mut self, id: ClientId, spec: &CommandSpec) -> Result<(), Acceptance> {
        let is_refused = self.core.clients[id].session.only_listens()
            && !matches!(spec.id, CommandId::Ping | CommandId::Quit | CommandId::Reset)
            && !spec.name.ends_with("subscribe");
        if is_refused { Err(self.refuse_known(id, &errors::only_listens(spec.name))) } else { Ok(()) }
    }

    /// Refuses a request that is too large to be worth sending.
    #[inline(always)]
    pub fn check_size(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Result<(), Acceptance> {
        if args.bytes().len() <= oversize::CHECKED_BYTES_MIN {
            return Ok(());
        }
        let checks_values = !B::HAS_EXTERNAL_SERVERS && self.core.clients[id].session.transaction().is_none();
        oversize::refusal(spec, args, checks_values).map_or(Ok(()), |error| Err(self.refuse_known(id, &error)))
    }

    /// Postpones a request until `CLIENT PAUSE` ends.
    #[inline(always)]
    pub fn check_pause(&mut self, id: ClientId, spec: &CommandSpec) -> Result<(), Acceptance> {
        if self.core.is_paused(id, spec) {
            Err(self.core.clients.hold_for_pause(id, self.core.env.stats()))
        } else {
            Ok(())
        }
    }

    /// Refuses a request. If it is `EXEC`, the transaction is discarded.
    pub(super) fn refuse(&mut self, id: ClientId, spec: &'static CommandSpec, error: &str) -> Acceptance {
        self.core.clients[id].session.note(spec, self.core.env.now());
        if spec.id != CommandId::Exec {
            return self.refuse_known(id, error);
        }
        self.core.clients[id].session.drop_transaction();
        self.refuse_known(id, &errors::exec_abort(error))
    }

    /// Revalidates a client against the new users. Returns whether it may stay connected. `may_listen` checks the
    /// subscriptions that the frontend holds.
    pub fn reseat(&mut self, id: ClientId, may_listen: impl FnOnce(&Rights) -> bool) -> bool {
        let has_users = self.core.guard.has_users();
        let session = &mut self.core.clients[id].session;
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
        let Some(user) = self.core.guard.users().admit(held.user.config.name.as_bytes(), held.credential).cloned()
        else {
            return false;
        };
        if self.core.guard.users().denies(session.is_stranger(), &user) {
            return false;
        }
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
        self.may_stay(id, &user) && may_listen(&user.rights)
    }

    /// Whether the user's rights still allow the client's blocking command, tracked prefixes, `MONITOR` and subscriptions.
    fn may_stay(&self, id: ClientId, user: &User) -> bool {
        let database = self.core.clients[id].session.database();
        let may_wait = self.core.clients[id].blocked().is_none_or(|request| {
            let (body, mut spans) = (self.core.requests[request].body(), Vec::new());
            parse_array(body, &mut spans).is_ok() && {
                let args = Args::new(body, &spans);
                self.backend.resolve(args).is_ok_and(|spec| user.rights.check(spec, args, database).is_ok())
            }
        });
        let tracking = self.core.clients[id].session.tracking();
        let may_track = tracking.iter().flat_map(|it| &it.prefixes).all(|prefix| user.rights.allows_prefix(prefix));
        let may_monitor = !self.core.clients[id].session.is_monitor() || {
            let (request, mut spans) = (request_of(&[b"MONITOR"]), Vec::new());
            command_of(&request, &mut spans).is_some_and(|(spec, args)| user.rights.check(spec, args, database).is_ok())
        };
        may_wait && may_track && may_monitor && self.backend.may_listen(&self.core, id, &user.rights)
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
