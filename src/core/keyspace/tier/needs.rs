//! What a request or a log entry must have in memory before it runs.
//!
//! The answer is a superset: it ignores ownership, locks and cached replies, and covers all commands of a transaction. It does not cover
//! the keys that a script uses without declaring them.
//!
//! New keys cost no read, because the store's filters exclude them. Heads suffice for `DEL`, `EXISTS`, `TYPE`, `TTL`,
//! `WATCH`, `SET` without `GET`, and their relatives. That also holds in a transaction, but not in a script, which pays
//! for the size of its values. A script that uses an undeclared cold key is undone, and runs once more on a fork that
//! blocks on the disk.

use super::DiskView;
use crate::keyspace::call::replace::SWAPPED_KEYS_MAX;
use crate::keyspace::context::ReadAt;
use crate::keyspace::entry::Victim;
use crate::keyspace::store::address::Address;
use crate::keyspace::store::cold::Depth;
use crate::keyspace::store::cold::layout::Section;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::table::SMALL_BYTES_MAX;
use crate::keyspace::{Entry, Keyspace, QueueStep, Step, Store};
use crate::planted::{self, Bug};
use crate::protocol::command::{
    CommandGroup, CommandId, CommandSpec, Flag, Route, resolve, set_reads_value, swapped_databases,
};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::round::Item;
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::{Directive, LockDecision, Operation, TxnStep};
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::wire::Wire;
use crate::protocol::wire::take_if_present;
use crate::topology::history::REQUEST_BOUNDS_FROM;
use crate::topology::{Database, LogTime, Selection, Slot};

/// Up to this much of [`Needs::value_bytes`] may come from keys that are named more than once.
const REPEATED_BYTES_MAX: u64 = 1 << 20;

/// An address to fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    pub address: Address,
    pub depth: Depth,
}

/// What has to happen before a request runs. Fetch what is missing, and ask again until nothing is.
#[derive(Debug, Default)]
pub struct Needs {
    /// In order, and each address once.
    pub missing: Vec<Need>,
    /// The addresses that the request names, if any is missing. Pin them while it waits.
    pub used: Vec<Address>,
    /// The size of the values that it uses, and of the largest. Cold keys count once their heads are in memory, and queues never.
    pub value_bytes: u64,
    pub largest_bytes: u64,
    pub uses_queue: bool,
    /// Whether it may read or copy whole values.
    pub(super) is_bulky: bool,
    /// Whether it must run on a fork with blocking reads, because it finds its keys only as it runs.
    pub blocks: bool,
    /// The whole databases that it uses. The fork fetches them.
    pub(super) databases: Vec<(Database, Depth)>,
    pub(super) database_bytes: u64,
    /// Each address with the size of its values. Most requests lack nothing, so this is listed only in a second pass.
    pub(super) listed: Option<Vec<(Address, u64)>>,
    /// Set by [`Self::add_sizes`].
    is_sizing: bool,
}

impl Needs {
    /// Whether the request can run in place now.
    pub const fn is_ready(&self) -> bool {
        self.missing.is_empty() && !self.blocks
    }

    /// Adds only what is needed to learn the sizes of the values that `add` names, and lists the large ones.
    pub(super) fn add_sizes(&mut self, add: impl FnOnce(&mut Self)) {
        (self.is_sizing, self.listed) = (true, Some(Vec::new()));
        add(self);
        (self.blocks, self.databases) = (false, Vec::new());
    }

    fn add(&mut self, store: &Store, address: Address, depth: Depth) {
        let table = store.slot(address.slot).and_then(|data| data.table(address.database));
        let (lacking, bytes) = table.map_or((None, 0), |table| table.survey(address.position, depth));
        let bytes = if depth == Depth::Value { bytes } else { 0 };
        if self.is_sizing {
            let is_unknown = lacking.is_some() && table.is_some_and(|table| !table.knows(address.position));
            self.missing.extend(is_unknown.then_some(Need { address, depth: Depth::Head }));
            if bytes <= SMALL_BYTES_MAX as u64 {
                return;
            }
        } else {
            self.missing.extend(lacking.map(|depth| Need { address, depth }));
        }
        (self.value_bytes, self.largest_bytes) = (self.value_bytes + bytes, self.largest_bytes.max(bytes));
        self.listed.iter_mut().for_each(|listed| listed.push((address, bytes)));
    }

    fn add_key(&mut self, store: &Store, database: Database, key: &[u8], depth: Depth) {
        self.add(store, store.address_of(FullKey::new(database, key)), depth);
    }

    fn add_database(&mut self, store: &Store, database: Database, depth: Depth) {
        let table = database.home().and_then(|home| store.slot(home)?.table(database));
        // A larger database is refused without a look at its keys. Only its heads are needed once a swap has been decided.
        let Some(table) = table.filter(|table| depth == Depth::Head || table.sums().keys <= SWAPPED_KEYS_MAX) else {
            return;
        };
        self.is_bulky = true;
        self.database_bytes += if depth == Depth::Value { table.sums().held.bytes() } else { 0 };
        if !table.has_all_values() {
            self.databases.push((database, depth));
            self.blocks = true;
        }
    }

    /// `least` is [`Depth::Value`] for a command that is priced, since prices depend on values.
    pub(in crate::keyspace) fn add_command(
        &mut self,
        store: &Store,
        args: Args<'_>,
        selection: Selection,
        least: Depth,
    ) {
        let Ok(spec) = resolve(args) else { return };
        let depth = depth_of(spec, args).max(least);
        self.uses_queue |= spec.queue.is_some();
        let bytes_before = self.value_bytes;
        for (database, key, _) in spec.full_keys(args, selection) {
            self.add_key(store, database, key, depth);
            // Before a command runs, each of its keys is checked for expiry in the selected database, even the target of `COPY ... DB`.
            if database != selection.database {
                self.add_key(store, selection.database, key, Depth::Head);
            }
        }
        let uses_large = self.value_bytes - bytes_before > SMALL_BYTES_MAX as u64;
        self.is_bulky |= least == Depth::Value || uses_large && !is_frugal(spec);
        match spec.id {
            CommandId::Scan | CommandId::Keys | CommandId::RandomKey => self.blocks = true,
            // Rolling one of these back during a slot move visits every key of the slot.
            CommandId::FlushAll | CommandId::FlushDb => self.blocks |= least == Depth::Value,
            CommandId::SwapDb => {
                self.blocks = true;
                let databases = swapped_databases(args, selection).ok().flatten().into_iter().flatten();
                databases.for_each(|database| self.add_database(store, database, Depth::Value));
            }
            _ if spec.is_sort() && (2..args.len()).any(|at| args.is(at, "by") || args.is(at, "get")) => {
                self.blocks = true;
            }
            _ => {}
        }
    }

    /// Returns whether the body calls a script.
    fn add_body(&mut self, store: &Store, body: RequestBody<'_>, selection: Selection, least: Depth) -> bool {
        let (mut has_script, mut flushes) = (false, false);
        body.any_selected(selection, &mut Vec::new(), |args, selection| {
            if let Ok(spec) = resolve(args) {
                has_script |= spec.route == Route::Script;
                flushes |= matches!(spec.id, CommandId::FlushAll | CommandId::FlushDb);
            }
            self.add_command(store, args, selection, least);
            false
        });
        let is_bounded = matches!(body, RequestBody::Transaction(_)) && store.level() >= REQUEST_BOUNDS_FROM;
        let may_roll_back = has_script || is_bounded;
        self.blocks |= may_roll_back && flushes;
        has_script
    }

    fn add_transaction(&mut self, store: &Store, body: &[u8], selection: Selection, time: LogTime) {
        let has_script = self.add_body(store, RequestBody::Transaction(body), selection, Depth::Head);
        let watched = transaction::split(body, &mut Vec::new()).map(|transaction| transaction.watched());
        for (database, key, _) in watched.into_iter().flatten() {
            self.add_key(store, database, key, Depth::Head);
            self.blocks |= has_script && store.is_watched_key_due(FullKey::new(database, key), time);
        }
    }

    /// `is_metered` means that a script pays for it.
    pub(in crate::keyspace) fn add_operation(&mut self, store: &Store, operation: Operation<'_>, is_metered: bool) {
        match operation {
            Operation::Command { selection, request, .. } if !is_metered => {
                self.blocks |= self.add_body(store, RequestBody::Command(request), selection, Depth::Head);
            }
            Operation::Command { selection, request, .. }
            | Operation::Probe { selection, request, .. }
            | Operation::Survey { selection, request, .. }
            | Operation::Host { selection, request, .. } => {
                // An operation cannot be repeated, so a script in it must not miss.
                self.blocks |= self.add_body(store, RequestBody::Command(request), selection, Depth::Value);
            }
            Operation::Lend { database, key, .. } => {
                self.is_bulky = true;
                self.add_key(store, database, key, Depth::Value);
            }
            Operation::Put { database, key, .. }
            | Operation::Remove { database, key }
            | Operation::Version { database, key } => self.add_key(store, database, key, Depth::Head),
            Operation::LendDatabase { database } => self.add_database(store, database, Depth::Value),
            Operation::PutDatabase { database, .. } => self.add_database(store, database, Depth::Head),
            Operation::Scan { .. } => self.blocks = true,
            Operation::Event { .. } | Operation::Publish { .. } | Operation::Flush { .. } => {}
        }
    }

    fn add_items<'a>(&mut self, store: &Store, items: impl Iterator<Item = Item<'a>>) {
        for item in items {
            self.add_body(store, RequestBody::Command(item.request), item.selection, Depth::Head);
        }
    }

    fn add_txn_step(&mut self, keyspace: &Keyspace, step: TxnStep<'_>) {
        let store = &keyspace.store;
        let mut add_work = |work: &[u8]| Operation::all_in(work).for_each(|it| self.add_operation(store, it, false));
        match step {
            TxnStep::Finish { work, .. } => add_work(work),
            TxnStep::Decide { decisions, .. } | TxnStep::DecideGroup { decisions, .. } => {
                for decision in LockDecision::all_in(decisions) {
                    if let LockDecision::Here { work, .. } = decision {
                        add_work(work);
                    }
                }
            }
            TxnStep::Run { identity, counts, chosen, .. } => {
                if let Some((_, part)) = keyspace.ledger.rounds().ended_by(identity.id, counts) {
                    self.add_items(store, part.contents().chosen(chosen));
                }
            }
            TxnStep::Lock { .. }
            | TxnStep::Forget { .. }
            | TxnStep::Stage { .. }
            | TxnStep::Fence { .. }
            | TxnStep::ForgetVerdict { .. } => {}
        }
    }

    fn add_entry(&mut self, keyspace: &Keyspace, entry: &Entry<'_>) {
        let (store, selection) = (&keyspace.store, entry.selection());
        match *entry {
            Entry::Write { request, .. } | Entry::Block { request, .. } => {
                self.add_body(store, RequestBody::Command(request), selection, Depth::Head);
            }
            Entry::Split { body, .. } => {
                self.blocks |= self.add_body(store, RequestBody::Split(body), selection, Depth::Head)
            }
            Entry::Cover { body, .. } => _ = self.add_body(store, RequestBody::Cover(body), selection, Depth::Head),
            Entry::Exec { body, time, .. } => self.add_transaction(store, body, selection, time),
            Entry::CrossShard { step, .. } => {
                TxnStep::decoded(step).into_iter().for_each(|it| self.add_txn_step(keyspace, it))
            }
            Entry::Evict { victims, .. } => {
                Victim::decode_all(victims).flatten().for_each(|victim| self.add(store, victim.address(), Depth::Head));
            }
            Entry::Expire { addresses, .. } => {
                Address::decode_all(addresses).flatten().for_each(|address| self.add(store, address, Depth::Head));
            }
            // Queues are resident, but a step may name a key that is not a queue any more.
            Entry::Queue { step, .. } => match QueueStep::decoded(step) {
                Some(
                    QueueStep::Wake { database, key }
                    | QueueStep::Plan { database, key, .. }
                    | QueueStep::Merge { database, key, .. }
                    | QueueStep::Advance { database, key },
                ) => self.add_key(store, database, key, Depth::Head),
                Some(QueueStep::Lead {}) | None => {}
            },
            // A piece can be parsed only by applying it.
            Entry::Move { step: Step::ImportPiece { id, .. } | Step::ImportFinish { id, .. }, .. } => {
                self.blocks |= keyspace.imports().any(|import| import.id == id && !import.has_all_values());
            }
            // These use no keys, or only queues and the keys of blocked clients.
            Entry::Move { .. }
            | Entry::Reject { .. }
            | Entry::Guard { .. }
            | Entry::Tick { .. }
            | Entry::Clock { .. }
            | Entry::Sweep { .. }
            | Entry::Tier { .. }
            | Entry::Ceiling { .. }
            | Entry::Resume { .. }
            | Entry::Mark { .. }
            | Entry::Source { .. }
            | Entry::ScriptSum { .. }
            | Entry::Detach { .. }
            | Entry::Cancel { .. } => {}
        }
    }
}

/// Whether a command uses only a few elements of its collections.
fn is_frugal(spec: &CommandSpec) -> bool {
    use CommandGroup::{Bloom, Hash, List, Set, SortedSet, Stream};
    spec.flags.has(Flag::Fast) && matches!(spec.group, Hash | List | Set | SortedSet | Stream | Bloom)
        || spec.taking.is_some()
}

fn depth_of(spec: &CommandSpec, args: Args<'_>) -> Depth {
    match spec.name {
        _ if spec.ignores_values => Depth::Head,
        "set" if !set_reads_value(args) => Depth::Head,
        "mc.store" if matches!(args.get(2), b"S" | b"E" | b"R") => Depth::Head,
        "expire" | "pexpire" if planted::is(Bug::HeadChangedInPlace) => Depth::Head,
        _ => Depth::Value,
    }
}

impl DiskView<&Keyspace> {
    /// Whether an entry may need anything.
    #[inline]
    pub fn may_lack(&self) -> bool {
        self.keyspace.view().is_some() && (self.keyspace.has_cold_keys() || self.keyspace.imports().next().is_some())
    }

    /// Whether a read has to go to [`Keyspace::read_blocking`], or else must not be executed at all.
    #[inline]
    pub fn is_cold_read(&self, args: Args<'_>, selection: Selection) -> bool {
        self.keyspace.has_cold_keys() && self.lacks_for(args, selection)
    }

    #[inline(never)]
    fn lacks_for(&self, args: Args<'_>, selection: Selection) -> bool {
        let mut needs = Needs::default();
        needs.add_command(self.keyspace, args, selection, Depth::Head);
        !needs.is_ready()
    }

    /// Reduces all needs to heads, if any of their addresses is unknown.
    pub fn ask_for_heads_first(&self, missing: &mut [Need]) {
        let is_unknown =
            |need: &Need| self.keyspace.table_at(need.address).is_some_and(|table| !table.knows(need.address.position));
        if missing.iter().any(is_unknown) {
            missing.iter_mut().for_each(|need| need.depth = Depth::Head);
        }
    }

    /// The first slot of a read that is not served here, if any.
    pub fn foreign_slot_of(&self, args: Args<'_>, at: ReadAt) -> Option<Slot> {
        self.keyspace.foreign_slot(resolve(args).ok()?, args, at.selection, u64::MAX, at.is_weak)
    }

    /// The addresses of all keys that blocked clients name, including destinations.
    pub(super) fn awaited_addresses(&self) -> Vec<Address> {
        let (mut addresses, mut spans) = (Vec::new(), Vec::new());
        for waiter in self.keyspace.blocking.waiters_after(None) {
            if parse_array(&waiter.request, &mut spans).is_ok() {
                let args = Args::new(&waiter.request, &spans);
                let keys = resolve(args).into_iter().flat_map(|spec| spec.key_positions(args));
                addresses.extend(keys.map(|at| self.keyspace.address_of(FullKey::new(waiter.database, args.get(at)))));
            }
        }
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }
}

impl DiskView<&mut Keyspace> {
    /// What an entry needs. Call it before each entry, in the state to which the entry is applied. Never blocks.
    #[inline]
    pub fn needs(&mut self, entry: &Entry<'_>) -> Needs {
        if self.keyspace.disk().may_lack() { self.needs_of_entry(entry) } else { Needs::default() }
    }

    /// What a later entry would need now. Never blocks.
    pub fn needs_ahead(&mut self, entry: &Entry<'_>) -> Needs {
        self.keyspace.gather(|needs, it| needs.add_entry(it, entry))
    }

    /// What the operations of a cross-shard transaction need. Never blocks.
    pub fn needs_of_operations(&mut self, operations: &[u8]) -> Needs {
        self.keyspace.gather(|needs, it| {
            let mut rest = operations;
            loop {
                let directive = take_if_present::<Directive<'_>>(&mut rest);
                if matches!(directive, None | Some(Directive::Meter { .. })) {
                    let Some(operation) = Operation::take(&mut rest) else { return };
                    needs.add_operation(it, operation, directive.is_some());
                }
            }
        })
    }

    /// What the items of a round's part need. Never blocks.
    pub fn needs_of_items(&mut self, items: &[u8]) -> Needs {
        self.keyspace.gather(|needs, it| needs.add_items(it, Item::all_in(items)))
    }

    /// What a read needs. Never blocks.
    pub fn needs_of_read(&mut self, args: Args<'_>, selection: Selection) -> Needs {
        self.keyspace.gather(|needs, it| needs.add_command(it, args, selection, Depth::Head))
    }

    fn needs_of_entry(&mut self, entry: &Entry<'_>) -> Needs {
        // Any entry may serve blocked clients. Their keys are never dropped, so they can be cold only after a start or a slot's arrival.
        let has_new_waiters = self.keyspace.tiering.waiters_fetched_at != Some(self.keyspace.ownership());
        let needs = self.keyspace.gather(|needs, it| {
            needs.add_entry(it, entry);
            if has_new_waiters {
                it.disk().awaited_addresses().into_iter().for_each(|address| needs.add(it, address, Depth::Value));
            }
        });
        if needs.missing.is_empty() {
            self.keyspace.tiering.waiters_fetched_at = Some(self.keyspace.ownership());
        }
        needs
    }
}

impl Keyspace {
    /// Collects needs. Positions that the view's filters exclude become vacant, so that they stay absent until the request has run.
    pub(in crate::keyspace) fn gather(&mut self, add: impl Fn(&mut Needs, &Self)) -> Needs {
        let mut needs = Needs::default();
        add(&mut needs, self);
        needs.missing.sort_unstable_by_key(|need| (need.address, std::cmp::Reverse(need.depth)));
        needs.missing.dedup_by_key(|need| need.address);
        needs.missing.retain(|&Need { address, .. }| {
            let table = self.table_at(address).filter(|table| !table.knows(address.position));
            let key = table.and_then(|table| table.id()).map(|id| id.key(Section::Addresses, address.position));
            let mut is_absent = self.view().zip(key.as_ref()).is_some_and(|(view, key)| view.is_surely_absent(key));
            if planted::is(Bug::MissIsAbsence) {
                is_absent = key.is_some();
            }
            if planted::is(Bug::EngineReadsStore) {
                is_absent = self.view().zip(key.as_ref()).is_some_and(|(view, key)| view.get(key) == Ok(None));
            }
            if is_absent {
                self.change_table(address.slot, address.database, |table| table.install(address.position, Vec::new()));
            }
            !is_absent
        });
        if !needs.missing.is_empty() || needs.value_bytes > needs.largest_bytes + REPEATED_BYTES_MAX {
            let mut again = Needs { listed: Some(Vec::new()), ..Needs::default() };
            add(&mut again, self);
            let mut listed = again.listed.unwrap_or_default();
            listed.sort_unstable_by_key(|&(address, bytes)| (address, std::cmp::Reverse(bytes)));
            listed.dedup_by_key(|(address, _)| *address);
            needs.value_bytes = listed.iter().map(|(_, bytes)| bytes).sum();
            needs.used = listed.into_iter().map(|(address, _)| address).collect();
        }
        needs.value_bytes += needs.database_bytes;
        needs
    }
}
