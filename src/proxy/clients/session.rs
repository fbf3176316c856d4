//! The state that a connection keeps between requests. It stays small unless the client sets a name.

use std::fmt::Write;

use super::subscriptions::{Listening, Tracking, TrackingMode};
use super::transaction::Transaction;
use crate::net::clock::Moment;
use crate::protocol::command::{CommandId, CommandRow, CommandSpec};
use crate::protocol::internal::frame::ReadLevel;
use crate::proxy::process::{ClientView, ConnectionInfo, OrderLimit, Seat};
use crate::topology::config::DEFAULT_USER;
use crate::topology::{Selection, Spread};

#[derive(Debug)]
pub struct Session {
    id: u64,
    created: Moment,
    last_request: Moment,
    last_command: Option<&'static CommandSpec>,
    resp3: bool,
    database: u8,
    replies: Replies,
    reads: ReadLevel,
    reads_at_start: ReadLevel,
    /// Whether `READONLY` lets its reads fall back to a weaker level during an outage.
    falls_back: bool,
    /// What `CLIENT ORDER` has set.
    chosen_order: Option<OrderLimit>,
    default_order: OrderLimit,
    role: PortRole,
    /// Whether it is on another machine, and has presented no certificate.
    is_stranger: bool,
    is_import_source: bool,
    is_monitor: bool,
    /// Whether its requests need extra checks: it is not authenticated, its user or its port is restricted, or it
    /// subscribes or tracks keys.
    is_checked: bool,
    seat: Option<Box<Seat>>,
    labels: Option<Box<Labels>>,
    listening: Option<Box<Listening>>,
    transaction: Option<Box<Transaction>>,
}

/// What a port for RESP clients presents itself as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortRole {
    Master,
    /// It refuses writes.
    Replica,
    /// It only tells where the proxies are, and needs no login.
    Sentinel,
}

/// What a client has reported about itself.
#[derive(Debug, Default)]
pub(crate) struct Labels {
    pub(crate) name: Vec<u8>,
    pub(crate) library_name: Vec<u8>,
    pub(crate) library_version: Vec<u8>,
    pub(crate) sync_wish: SyncWish,
    /// `CLIENT NO-EVICT` and `NO-TOUCH`, which are only reported.
    no_evict: bool,
    no_touch: bool,
    /// The common name in its certificate, until the users are known.
    pub(crate) certified_name: Option<String>,
}

/// Which replies a client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replies {
    On,
    Off,
    /// All but the next.
    SkipNext,
}

impl Session {
    pub const fn new(id: u64, reads: ReadLevel, now: Moment) -> Self {
        Self {
            id,
            created: now,
            last_request: now,
            last_command: None,
            resp3: false,
            database: 0,
            replies: Replies::On,
            reads,
            reads_at_start: reads,
            falls_back: false,
            chosen_order: None,
            default_order: OrderLimit::OFF,
            role: PortRole::Master,
            is_stranger: false,
            is_import_source: false,
            is_monitor: false,
            is_checked: true,
            seat: None,
            labels: None,
            listening: None,
            transaction: None,
        }
    }

    /// The same session, on a port with this role.
    #[must_use]
    pub fn on_port(self, role: PortRole) -> Self {
        Self { role, ..self }
    }

    #[inline]
    pub const fn role(&self) -> PortRole {
        self.role
    }

    #[inline]
    pub const fn is_stranger(&self) -> bool {
        self.is_stranger
    }

    pub(crate) const fn set_stranger(&mut self, is_stranger: bool) {
        self.is_stranger = is_stranger;
    }

    /// Sets whether the reply to the next request is suppressed.
    pub(crate) const fn skip_next_reply(&mut self, skips: bool) {
        self.replies = if skips { Replies::SkipNext } else { Replies::On };
    }

    /// The command of the last request that was accepted or refused.
    pub(crate) fn last_command(&self) -> CommandId {
        self.last_command.map_or(CommandId::Foreign, |spec| spec.id)
    }

    /// The same, with its subcommand.
    pub(crate) const fn last_spec(&self) -> Option<&'static CommandSpec> {
        self.last_command
    }

    /// The connection's ID, as returned by `CLIENT ID`.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// The options that the client has set with `REPLCONF`.
    pub fn sync_wish(&self) -> SyncWish {
        self.labels.as_ref().map(|labels| labels.sync_wish).unwrap_or_default()
    }

    pub const fn resp3(&self) -> bool {
        self.resp3
    }

    pub const fn database(&self) -> u8 {
        self.database
    }

    /// The database of its next request, which a `SELECT` in its transaction may have changed.
    #[inline]
    pub fn next_database(&self) -> u8 {
        self.transaction().and_then(Transaction::selection).map_or(self.database, |queued| queued.database.number())
    }

    pub const fn reads(&self) -> ReadLevel {
        self.reads
    }

    pub fn order(&self) -> OrderLimit {
        self.chosen_order.unwrap_or(self.default_order)
    }

    pub const fn set_order(&mut self, order: OrderLimit) {
        self.chosen_order = Some(order);
    }

    /// Sets the order limit that applies unless the client chooses one.
    pub(crate) const fn set_default_order(&mut self, order: OrderLimit) {
        self.default_order = order;
    }

    /// The effective read level: a read must not be older than the client's watched keys (docs/internals/consistency.md: floors, R3).
    pub fn reads_now(&self) -> ReadLevel {
        if self.reads == ReadLevel::Any { self.weakest_reads() } else { self.reads }
    }

    /// The read level while a shard has no reachable leader, if that differs.
    #[inline]
    pub fn fallback(&self) -> Option<ReadLevel> {
        self.falls_back.then(|| self.weakest_reads()).filter(|weakest| *weakest != self.reads_now())
    }

    fn weakest_reads(&self) -> ReadLevel {
        if self.transaction().is_some_and(Transaction::is_watching) { ReadLevel::Session } else { ReadLevel::Any }
    }

    /// Whether the client is between `MULTI` and `EXEC` or `DISCARD`.
    pub fn in_multi(&self) -> bool {
        self.transaction().is_some_and(Transaction::is_open)
    }

    pub fn transaction(&self) -> Option<&Transaction> {
        self.transaction.as_deref()
    }

    /// The client's transaction, which is created if there is none.
    pub fn transaction_mut(&mut self) -> &mut Transaction {
        self.transaction.get_or_insert_default()
    }

    /// Takes the transaction out, to be sent; nothing is watched any more.
    pub fn take_transaction(&mut self) -> Transaction {
        self.transaction.take().map_or_else(Transaction::default, |transaction| *transaction)
    }

    pub fn drop_transaction(&mut self) {
        self.transaction = None;
    }

    /// Marks the open transaction, if any, so that `EXEC` aborts. Called when a request could not be queued.
    pub fn break_transaction(&mut self) {
        self.transaction.iter_mut().for_each(|transaction| transaction.make_broken());
    }

    /// Whether its requests need extra checks before they are accepted.
    #[inline]
    pub(crate) const fn is_checked(&self) -> bool {
        self.is_checked
    }

    /// The connection's login, if it is authenticated.
    #[inline]
    pub fn seat(&self) -> Option<&Seat> {
        self.seat.as_deref()
    }

    #[inline]
    pub(crate) fn seat_mut(&mut self) -> Option<&mut Seat> {
        self.seat.as_deref_mut()
    }

    pub(crate) fn set_seat(&mut self, seat: Option<Seat>) {
        self.seat = seat.map(Box::new);
        self.review_checks();
    }

    fn review_checks(&mut self) {
        self.is_checked =
            self.listens() || self.role != PortRole::Master || self.seat().is_none_or(|seat| seat.user.is_checked());
    }

    /// Whether it subscribes or tracks keys.
    #[inline]
    pub const fn listens(&self) -> bool {
        self.listening.is_some()
    }

    /// Updates its subscription and tracking state.
    pub fn listen(&mut self, change: impl FnOnce(&mut Listening)) {
        change(self.listening.get_or_insert_default());
        self.listening.take_if(|listening| listening.counts == [0; 3] && listening.tracking.is_none());
        self.review_checks();
    }

    #[inline]
    pub fn is_subscriber(&self) -> bool {
        self.listening.as_ref().is_some_and(|listening| listening.counts != [0; 3])
    }

    /// Whether it is in RESP2 subscriber mode, which restricts the commands that it may send.
    #[inline]
    pub fn only_listens(&self) -> bool {
        self.is_subscriber() && !self.resp3
    }

    /// Its key tracking options, if tracking is on.
    pub fn tracking(&self) -> Option<&Tracking> {
        self.listening.as_ref()?.tracking.as_ref()
    }

    /// Whether `CLIENT CACHING` applies to the next command.
    pub fn is_caching(&self) -> bool {
        self.tracking().is_some_and(|tracking| tracking.is_caching)
    }

    pub fn tracking_mut(&mut self) -> Option<&mut Tracking> {
        self.listening.as_mut()?.tracking.as_mut()
    }

    /// The reply to `CLIENT GETREDIR`.
    pub fn redirect(&self) -> i64 {
        self.tracking().map_or(-1, |tracking| tracking.redirect.unwrap_or(0) as i64)
    }

    /// Clears `CLIENT CACHING`, which applies to one command or one transaction.
    #[inline]
    pub(crate) fn end_caching(&mut self) {
        if self.listens() && !self.in_multi() {
            self.tracking_mut().into_iter().for_each(|tracking| tracking.is_caching = false);
        }
    }

    pub fn user_name(&self) -> &str {
        self.seat().map_or(DEFAULT_USER, |seat| &seat.user.config.name)
    }

    /// The name that the client has set, or empty.
    pub fn name(&self) -> &[u8] {
        self.labels.as_ref().map_or(&[], |labels| &labels.name)
    }

    /// The name that its library has reported, or empty.
    pub fn library_name(&self) -> &[u8] {
        self.labels.as_ref().map_or(&[], |labels| &labels.library_name)
    }

    /// Whether it has sent `READONLY`, as cluster clients do.
    pub(crate) const fn is_read_only(&self) -> bool {
        self.falls_back
    }

    /// Whether its certificate names a user, who cannot be looked up yet.
    pub(crate) fn awaits_certificate_login(&self) -> bool {
        self.labels.as_ref().is_some_and(|labels| labels.certified_name.is_some())
    }

    /// Notes a request, for `CLIENT LIST`.
    pub const fn note(&mut self, spec: &'static CommandSpec, now: Moment) {
        self.last_command = Some(spec);
        self.last_request = now;
    }

    /// Records the command of the request that an open transaction has just queued, if any.
    pub fn label_queued(&mut self, command: CommandRow) {
        if self.in_multi() {
            self.transaction_mut().label_queued(command);
        }
    }

    /// Whether the client wants a reply to the request that starts now. Call this once per request, in order;
    /// [`answer`](crate::proxy::commands::answer) calls it itself.
    pub fn starts_request(&mut self) -> bool {
        match self.replies {
            Replies::On => true,
            Replies::Off => false,
            Replies::SkipNext => {
                self.replies = Replies::On;
                false
            }
        }
    }

    pub(crate) const fn is_monitor(&self) -> bool {
        self.is_monitor
    }

    pub(crate) const fn created(&self) -> Moment {
        self.created
    }

    /// When its last request came. None for a monitor, which is never idle.
    pub(super) fn idle_since(&self) -> Option<Moment> {
        (!self.is_monitor).then_some(self.last_request)
    }

    /// Enters `MONITOR` mode. Returns `false` if it was already on.
    pub(crate) const fn start_monitoring(&mut self) -> bool {
        !std::mem::replace(&mut self.is_monitor, true)
    }

    /// The connection's entry for `CLIENT LIST`.
    pub fn view(&self, connection_info: &ConnectionInfo, now: Moment) -> ClientView {
        let mut line = format!(
            "id={} addr={} laddr={} fd={} name=",
            self.id, connection_info.address, connection_info.local_address, connection_info.descriptor
        );
        let labels = self.labels.as_deref();
        let transaction = self.transaction();
        let transaction_bytes = transaction.map_or(0, Transaction::bytes);
        let text = |label: Option<&Vec<u8>>| String::from_utf8_lossy(label.map_or(&[], Vec::as_slice)).into_owned();
        line.push_str(&text(labels.map(|labels| &labels.name)));
        let [sub, psub, ssub] = self.listening.as_ref().map_or([0; 3], |listening| listening.counts);
        let redirect = self.redirect();
        write!(
            line,
            " age={} idle={} flags={} db={} sub={sub} psub={psub} ssub={ssub} multi={} qbuf={} qbuf-free=0 argv-mem=0 multi-mem={} \
             rbs=0 rbp=0 obl=0 oll=0 omem={} tot-mem={} events=r cmd={} user={} redir={redirect} resp={} lib-name={} \
             lib-ver={} watch={}",
            now.since(self.created).as_secs(),
            now.since(self.last_request).as_secs(),
            self.flags(connection_info.is_blocked),
            self.database,
            transaction.and_then(Transaction::queued).map_or(-1, |count| count as i64),
            connection_info.input_bytes,
            transaction_bytes,
            connection_info.output_bytes,
            connection_info.input_bytes + connection_info.output_bytes + transaction_bytes + size_of::<Self>(),
            self.last_command.map_or("NULL", |spec| spec.name),
            self.user_name(),
            if self.resp3 { 3 } else { 2 },
            text(labels.map(|labels| &labels.library_name)),
            text(labels.map(|labels| &labels.library_version)),
            transaction.map_or(0, Transaction::watched),
        )
        .expect("a String takes all text");
        let (address, local_address) = (connection_info.address.clone(), connection_info.local_address.clone());
        let user = self.user_name().to_owned();
        let (is_blocked, is_subscriber) = (connection_info.is_blocked, self.is_subscriber());
        ClientView { id: self.id, user, address, local_address, is_blocked, is_subscriber, line }
    }

    fn flags(&self, is_blocked: bool) -> String {
        let set = [
            (self.is_monitor, 'O'),
            (self.is_subscriber(), 'P'),
            (self.in_multi(), 'x'),
            (is_blocked, 'b'),
            (self.tracking().is_some(), 't'),
            (self.tracking().is_some_and(|tracking| tracking.is_broken), 'R'),
            (self.tracking().is_some_and(|tracking| tracking.mode == TrackingMode::Broadcast), 'B'),
            (self.reads == ReadLevel::Any || self.falls_back, 'r'),
            (self.labels.as_ref().is_some_and(|labels| labels.no_evict), 'e'),
            (self.labels.as_ref().is_some_and(|labels| labels.no_touch), 'T'),
        ];
        let flags: String = set.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
        if flags.is_empty() { "N".into() } else { flags }
    }

    pub(crate) const fn set_resp3(&mut self, resp3: bool) {
        self.resp3 = resp3;
    }

    pub(crate) const fn select(&mut self, number: u8) {
        self.database = number;
    }

    pub(crate) const fn set_reads(&mut self, reads: ReadLevel) {
        self.reads = reads;
        self.falls_back = false;
    }

    pub(crate) const fn allow_fallback(&mut self) {
        self.falls_back = true;
    }

    pub(crate) fn set_no_evict(&mut self, on: bool) {
        self.labels_mut().no_evict = on;
    }

    pub(crate) const fn set_import_source(&mut self, on: bool) {
        self.is_import_source = on;
    }

    /// The selection of its next request, unless a transaction has queued a `SELECT`.
    #[inline]
    pub const fn selection(&self, spread: Spread) -> Selection {
        Selection { is_import: self.is_import_source, ..spread.selection(self.database) }
    }

    pub(crate) fn set_no_touch(&mut self, on: bool) {
        self.labels_mut().no_touch = on;
    }

    /// Whether replies are off until they are switched on.
    pub fn has_replies_off(&self) -> bool {
        self.replies == Replies::Off
    }

    /// Applies `CLIENT REPLY`. `SKIP` has no effect while replies are off.
    pub(crate) fn set_replies(&mut self, replies: Replies) {
        if replies != Replies::SkipNext || self.replies != Replies::Off {
            self.replies = replies;
        }
    }

    pub(crate) fn labels_mut(&mut self) -> &mut Labels {
        self.labels.get_or_insert_default()
    }

    /// Restores the initial state, but keeps the client library's name and version.
    pub(crate) fn reset(&mut self) {
        self.resp3 = false;
        self.database = 0;
        self.replies = Replies::On;
        self.set_reads(self.reads_at_start);
        self.chosen_order = None;
        self.is_import_source = false;
        self.is_monitor = false;
        self.set_seat(None);
        self.transaction = None;
        if let Some(labels) = &mut self.labels {
            labels.name = Vec::new();
            labels.certified_name = None;
            labels.no_evict = false;
            labels.no_touch = false;
        }
    }
}

/// The `REPLCONF` options that a client sent before `SYNC`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncWish {
    /// It accepts a file that ends with an EOF marker, so the length need not be known in advance.
    pub takes_mark: bool,
    /// It wants only the function libraries.
    pub functions_only: bool,
    /// It has announced a listening port, as a replica does.
    pub listens: bool,
    /// It wants no replication stream after the file.
    pub file_only: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_session_is_small() {
        assert!(size_of::<Session>() <= 96, "{} bytes", size_of::<Session>());
    }
}
