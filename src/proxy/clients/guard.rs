//! One worker's access control state: the users that it knows, the clients that it throttles, and the incidents that it records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::client::Client;
use super::core::{BackendState, Core};
use super::session::{PortRole, Session};
use super::table::ClientTable;
use crate::cluster::AUDIT;
use crate::net::Moment;
use crate::protocol::access::{Denial, denial_in_script};
use crate::protocol::command::{CommandSpec, Flag};
use crate::protocol::errors;
use crate::protocol::internal::pubsub::{KEY_CHANNELS, event_subject};
use crate::protocol::resp::reply_scan::{array, bulk};
use crate::protocol::resp::request::{Args, request_of};
use crate::proxy::process::{
    AccessControl, ClientId, ClientRef, Credential, Env, FailedLogins, Incident, Users, UsersSource, tell_incident,
};
use crate::topology::Level;
use crate::topology::config::{DEFAULT_USER, UserList};

/// How often the addresses of clients that are still connected without a login are recorded.
const VISITOR_SCAN: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Guard {
    users: Arc<Users>,
    /// Each with the time at which it may resume.
    throttled: BTreeMap<ClientRef, Moment>,
    failed_logins: FailedLogins,
    next_visitor_scan: Moment,
}

impl Guard {
    pub fn new(users: Arc<Users>, now: Moment) -> Self {
        Self { users, throttled: BTreeMap::new(), failed_logins: FailedLogins::default(), next_visitor_scan: now }
    }

    #[inline]
    pub fn users(&self) -> &Users {
        &self.users
    }

    pub fn has_users(&self) -> bool {
        self.users.source == UsersSource::Listed
    }

    /// Whether a client has to log in before it may do anything.
    #[inline]
    pub fn lacks_login(&self, session: &Session) -> bool {
        session.seat().is_none()
            && (self.users.needs_login_of(session.is_stranger()) || session.role() == PortRole::Sentinel)
            && !session.awaits_certificate_login()
    }

    /// Whether a client lacks a login only because it is on another machine, and so is told `DENIED`.
    pub fn is_denied(&self, session: &Session) -> bool {
        self.lacks_login(session)
            && self.users.denies_anonymous(session.is_stranger())
            && session.role() != PortRole::Sentinel
    }

    /// Whether any client is throttled, and so waits for a tick.
    pub fn throttles_any(&self) -> bool {
        !self.throttled.is_empty()
    }

    pub fn throttles(&self, client: ClientRef) -> bool {
        self.throttled.contains_key(&client)
    }

    pub(crate) fn throttle(&mut self, client: ClientRef, until: Moment) {
        self.throttled.insert(client, until);
    }

    /// Records a failed login, and throttles the client if failures are too frequent.
    pub fn login_failed<B: BackendState>(&mut self, id: ClientId, client: &Client<B>, incident: Incident, env: &Env) {
        self.record(client, incident, env);
        if client.session.seat().is_none()
            && let Some(turn) = self.failed_logins.count(env.now())
        {
            self.throttle(client.reference(id), turn);
        }
    }

    /// Records a script's error reply if it is an ACL denial.
    #[cold]
    pub fn script_failed<B: BackendState>(&self, client: &Client<B>, reply: &[u8], env: &Env) {
        if let (Some(seat), Some((reason, object))) = (client.session.seat(), denial_in_script(reply)) {
            seat.user.count_denial();
            self.record(client, Incident::new(reason, "lua", object, seat.user.config.name.as_bytes()), env);
        }
    }

    /// Adds an incident to the ACL log and the audit log.
    pub(crate) fn record<B: BackendState>(&self, client: &Client<B>, incident: Incident, env: &Env) {
        let view = client.view(env.now());
        let entries_max = env.server_state().parameters.value("acllog-max-len").parse().unwrap_or(usize::MAX);
        if let Some(entry) = env.process().access.log.push(incident, &view.line, env.wall(), entries_max) {
            tell_incident(&entry, &self.users, &view.address);
        }
    }

    /// Writes an admin command to the audit log, without its arguments, which may be secrets.
    pub fn audit_command<B: BackendState>(&self, client: &Client<B>, spec: &CommandSpec) {
        if spec.flags.has(Flag::Admin) && self.has_users() {
            let (user, address) = (client.session.user_name(), client.address());
            tracing::info!(target: AUDIT, user, client = address, command = spec.name, "admin command");
        }
    }

    pub fn forget(&mut self, client: ClientRef) {
        self.throttled.remove(&client);
    }

    /// Resumes throttled clients whose delay has passed, and records the clients without a login.
    pub fn tick<B: BackendState>(&mut self, clients: &mut ClientTable<B>, access: &AccessControl, now: Moment) {
        self.throttled.retain(|client, turn| {
            clients.wake_all((*turn <= now).then_some(*client));
            now < *turn
        });
        if now >= self.next_visitor_scan {
            self.next_visitor_scan = now + VISITOR_SCAN;
            if self.users.iter().any(|user| user.config.rules.admits(None)) {
                note_visitors(|| clients.connected().map(|(_, client)| client), access, now);
            }
        }
    }

    /// Switches to the users of this file version and ends all throttling, if the version is new. Returns whether it is.
    pub(crate) fn adopt<B: BackendState>(
        &mut self,
        version: u64,
        level: Level,
        access: &AccessControl,
        read: impl FnOnce() -> Option<UserList>,
        clients: &mut ClientTable<B>,
    ) -> bool {
        let is_new = self.users.precede(version, access.denies_strangers_at(level));
        if is_new {
            self.users = access.adopt(version, level, read);
            clients.wake_all(std::mem::take(&mut self.throttled).into_keys());
        }
        is_new
    }
}

/// Records the addresses of those clients that got in without a login, or as strangers without a password.
fn note_visitors<'a, B: BackendState + 'a, I: Iterator<Item = &'a Client<B>>>(
    clients: impl Fn() -> I,
    access: &AccessControl,
    now: Moment,
) {
    let unnamed = clients().filter(|it| it.session.seat().is_some_and(|seat| seat.credential == Credential::None));
    access.without_login.note(unnamed.filter_map(Client::ip), now);
    let strangers = clients().filter(|it| it.session.is_stranger());
    let strangers = strangers.filter(|it| it.session.seat().is_some_and(|seat| seat.user.config.rules.nopass));
    access.strangers.note(strangers.filter_map(Client::ip), now);
}

impl<B: BackendState> Core<B> {
    /// Records the address of a client that has just logged in, if it needed no password.
    #[cold]
    pub fn note_visitor(&self, id: ClientId) {
        note_visitors(|| std::iter::once(&self.clients[id]), &self.env.process().access, self.env.now());
    }

    /// Whether a subscriber may receive an event that names this key.
    pub fn may_hear_of(&self, id: ClientId, database: u8, key: &[u8]) -> bool {
        let seat = self.clients[id].session.seat();
        seat.map_or(!self.guard.has_users(), |seat| seat.user.rights.allows_reading(database, key))
    }

    /// Removes from a reply to `PUBSUB CHANNELS` the channels that are named after keys which the client may not read. `None` if there
    /// are none, or if it is another reply.
    pub fn hide_key_channels(&self, id: ClientId, reply: &[u8]) -> Option<Vec<u8>> {
        memchr::memmem::find(reply, KEY_CHANNELS).filter(|_| self.guard.has_users())?;
        let channels: Vec<&[u8]> = array(reply)?.into_iter().map(bulk).collect::<Option<_>>()?;
        let is_shown = |channel: &&&[u8]| {
            let subject = event_subject(channel, b"").filter(|_| channel.starts_with(KEY_CHANNELS));
            subject.is_none_or(|(database, key)| self.may_hear_of(id, database, key))
        };
        let shown = Vec::from_iter(channels.iter().filter(is_shown).copied());
        (shown.len() < channels.len()).then(|| request_of(&shown))
    }

    /// Records that a stranger without a login is told `DENIED`.
    #[cold]
    pub fn record_stranger(&self, id: ClientId, command: &[u8]) {
        let incident = Incident::new("no-password", "toplevel", command, DEFAULT_USER.as_bytes());
        self.guard.record(&self.clients[id], incident, &self.env);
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
}
