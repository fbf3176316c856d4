//! Backups of made-up logs whose clocks disagree, on a disk that crashes. Real clusters are in `tests/cluster/backup/`.

mod follow;
mod recovery;
#[cfg(debug_assertions)]
mod skips;

use std::collections::BTreeMap;
use std::path::Path;

use super::losses::Losses;
use super::manifest::{BackupSpan, FullCopy, StoredState};
use super::restore_points::RestorePoint;
use super::segment::{self, EntryRun, SegmentHead};
use super::*;
use crate::consensus::BIRTH_INDEX;
use crate::keyspace::{Entry, ExportEndHow, ExportReader, Keyspace, Loader, Next, ReadAt, Step, VERSIONS_SKIPPED};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::key_locks::KeyLock;
use crate::protocol::internal::round::{Choice, Item, Settled, StagedPart};
use crate::protocol::internal::txn::{DecidedWrite, LockDecision, LockName, Operation, SlotList, TxnStep};
use crate::protocol::resp::request::{Args, parse_array, write_array};
use crate::protocol::wire::Wire;
use crate::storage::SimulatedDisk;
use crate::tools::workspace::{WorkOptions, Workspace};
use crate::topology::{
    ClusterId, Epoch, Level, LogIndex, LogTime, Revision, SLOT_COUNT, Selection, SessionId, ShardId, Slot, Spread,
    Term, WriteId,
};

const SEED: u64 = 7;
const BEGIN_MS: u64 = 1_000_000;
const A: ShardId = ShardId(1);
const B: ShardId = ShardId(2);
/// It is added later.
const C: ShardId = ShardId(3);

struct Shard {
    keyspace: Keyspace,
    /// How far its clock is ahead.
    ahead_ms: i64,
    last: LogIndex,
    stored: LogIndex,
    entries: Vec<u8>,
}

/// A cluster, and its backup. `{x}` and `{z}` are in shard A, `{y}` in B.
struct World {
    now_ms: u64,
    shards: BTreeMap<ShardId, Shard>,
    machine: SimulatedDisk,
    archive: Archive,
    manifest: Manifest,
}

fn request(line: &str) -> Vec<u8> {
    let mut request = Vec::new();
    write_array(&mut request, Vec::from_iter(line.split(' ').map(str::as_bytes)).into_iter());
    request
}

fn read(keyspace: &Keyspace, line: &str) -> String {
    let (request, mut spans, mut out) = (request(line), Vec::new(), Vec::new());
    parse_array(&request, &mut spans).unwrap();
    let at = ReadAt::new(LogTime(0), Selection::DEFAULT);
    keyspace.read(Args::new(&request, &spans), at, &mut out);
    String::from_utf8(out).unwrap().split_whitespace().last().unwrap().to_owned()
}

/// Calls `work` with a workspace that drops every key after every entry.
fn with_workspace<R>(work: impl FnOnce(&mut Workspace) -> R) -> R {
    let dir = tempfile::tempdir().unwrap();
    work(&mut Workspace::new(&WorkOptions { parent: dir.path().to_owned(), memory_bytes: 0 }))
}

fn checked(world: &World) -> BackupCheck {
    with_workspace(|workspace| check(&world.archive, workspace, &mut Skips::default())).unwrap()
}

impl World {
    fn new(ahead_ms: [i64; 3]) -> Self {
        let mut shards = BTreeMap::new();
        for (id, ahead_ms) in [A, B, C].into_iter().zip(ahead_ms) {
            let mut keyspace = Keyspace::new(SEED);
            let owner = |slot| if slot == Slot::of_key(b"y") { B } else { A };
            Slot::all().filter(|slot| owner(*slot) == id).for_each(|slot| keyspace.own(slot, Epoch(1)));
            shards
                .insert(id, Shard { keyspace, ahead_ms, last: BIRTH_INDEX, stored: BIRTH_INDEX, entries: Vec::new() });
        }
        let machine = SimulatedDisk::new(1);
        let store = BackupStore::directory(machine.disk(), Path::new("/backup"));
        store.0.claim().unwrap();
        let manifest = Manifest { writers: vec![(0, 1)], ..Manifest::new(1, ClusterId(1), SEED, Spread::DEFAULT) };
        Self { now_ms: BEGIN_MS, shards, machine, archive: Archive::new(store, None), manifest }
    }

    fn log<'a>(&mut self, shard: ShardId, entry: impl FnOnce(LogTime) -> Entry<'a>) {
        self.now_ms += 10;
        let shard = self.shards.get_mut(&shard).unwrap();
        let (entry, mut bytes) = (entry(LogTime(self.now_ms.saturating_add_signed(shard.ahead_ms))), Vec::new());
        entry.encode(Level::NEWEST, &mut bytes);
        shard.keyspace.rise(Level::NEWEST);
        shard.keyspace.apply(&entry, &mut Vec::new()).unwrap();
        bytes.as_slice().put(&mut shard.entries);
        shard.last = shard.last.next();
    }

    fn write(&mut self, shard: ShardId, line: &str) {
        let (request, selection) = (&request(line), Selection::DEFAULT);
        let (resp3, identity, seen) = (false, None, u64::MAX);
        self.log(shard, |time| Entry::Write { time, seed: 0, resp3, identity, seen, selection, request });
    }

    fn txn(&mut self, shard: ShardId, step: TxnStep<'_>) {
        let step = &step.encoded();
        self.log(shard, |time| Entry::CrossShard { time, step });
    }

    /// Takes one from a key of the coordinator, and adds it to a key of a participant.
    fn transfer(&mut self, (coordinator, from): (ShardId, &str), (shard, to): (ShardId, &str)) {
        let name = LockName { coordinator, term: Term(1), attempt: self.now_ms, part: 0 };
        let [own, lock] = [(coordinator, from), (shard, to)].map(|(shard, key)| {
            let lock = self.shards[&shard].keyspace.ledger().last_lock() + 1;
            let mut room = Vec::new();
            let slots = SlotList::new(&[Slot::of_key(key.as_bytes())], &mut room);
            self.txn(shard, TxnStep::Lock { lock, name, slots });
            lock
        });
        let [take, work] = &[format!("DECR {from}"), format!("INCR {to}")].map(|line| {
            Operation::Command { selection: Selection::DEFAULT, resp3: false, seed: 0, request: &request(&line) }
                .encoded()
        });
        let (here, there) = (LockDecision::Here { lock: own, work: take }, LockDecision::There { shard, lock, work });
        let id = WriteId { session: SessionId(1), sequence: self.now_ms };
        let (identity, slot) = (Identity { id, low: 0, born: LogTime(self.now_ms) }, Slot::of_key(from.as_bytes()));
        let decisions = &[here.encoded(), there.encoded()].concat();
        let reply = &b"+OK\r\n"[..];
        // Both kinds of commit record take turns.
        if own % 2 == 0 {
            let members = &DecidedWrite { identity, slot, reply }.encoded();
            self.txn(coordinator, TxnStep::DecideGroup { attempt: 0, members, decisions });
        } else {
            self.txn(coordinator, TxnStep::Decide { attempt: 0, identity, slot, reply, decisions });
        }
        self.txn(shard, TxnStep::Finish { lock, work });
        self.txn(coordinator, TxnStep::Forget { decisions: &there.encoded() });
    }

    /// The same in a round, which the first shard runs first.
    fn transfer_in_round(&mut self, from: (ShardId, &str), to: (ShardId, &str)) {
        let id = WriteId { session: SessionId(2), sequence: self.now_ms };
        let (identity, mut verdict) = (Identity { id, low: 0, born: LogTime(self.now_ms) }, Vec::new());
        for ((shard, key), command, other) in [(from, "DECR", to.0), (to, "INCR", from.0)] {
            let (request, selection) = (&request(&format!("{command} {key}")), Selection::DEFAULT);
            let lock = KeyLock::of_key(selection.database, key.as_bytes(), true);
            let items = &Item { number: 0, flags: Item::SHARE, slot: lock.slot(), selection, request }.encoded();
            let part =
                &StagedPart { identity, seed: 0, others: &other.encoded(), locks: &lock.encoded(), items }.encoded();
            let lock = self.shards[&shard].keyspace.ledger().last_lock() + 1;
            self.txn(shard, TxnStep::Stage { lock, settled: Settled { from: 0, until: id.sequence }, part });
            Choice { shard, lock, chosen: &[1] }.put(&mut verdict);
        }
        for shard in [from.0, to.0] {
            self.txn(shard, TxnStep::Run { identity, counts: false, chosen: &[1], verdict: &verdict });
        }
    }

    /// Moves the slot of a key. `meanwhile` happens before the freeze.
    fn move_slot(&mut self, key: &str, source: ShardId, to: ShardId, meanwhile: impl FnOnce(&mut Self)) {
        let step = |world: &mut Self, shard, step: Step<'_>| world.log(shard, |time| Entry::Move { time, step });
        let slots = vec![Slot::of_key(key.as_bytes())];
        step(self, source, Step::ExportStart { to, revision: Revision(1), slots });
        let export = self.shards[&source].keyspace.exports().last().unwrap().clone();
        let (id, number, mut sequence) = (export.id(source), export.number, 0);
        step(self, to, Step::ImportStart { id, slots: export.slots });
        let (mut reader, mut meanwhile) = (ExportReader::default(), Some(meanwhile));
        loop {
            let piece = self.shards[&source].keyspace.read_export(number, &mut reader, 1 << 16).unwrap();
            let (cursor, body) = (piece.cursor.into(), piece.body);
            if let Next::Finish(seals) = piece.next {
                let log_time = self.shards[&source].keyspace.log_time();
                step(self, to, Step::ImportFinish { id, sequence, log_time, seals, body: body.into() });
                return step(self, source, Step::ExportEnd { number, how: ExportEndHow::Gone });
            }
            if !body.is_empty() {
                step(self, to, Step::ImportPiece { id, sequence, cursor, body: body.into() });
                sequence += 1;
            }
            if let Some(meanwhile) = meanwhile.take_if(|_| piece.next == Next::RoundDone) {
                meanwhile(self);
                step(self, source, Step::Freeze { number, round: 1 });
            }
        }
    }

    fn restore_point(&mut self) -> RestorePoint {
        self.now_ms += 10;
        let positions = self.shards.iter().map(|(id, shard)| (*id, shard.last)).collect();
        RestorePoint { complete_ms: self.now_ms, noted_ms: self.now_ms, positions, next_shard: C.next() }
    }

    /// Takes a full copy. `meanwhile` runs between the snapshots of B and A.
    fn copy(&mut self, meanwhile: impl FnOnce(&mut Self)) -> Result<(), BackupError> {
        let first_segment = self.manifest.next_segment;
        let take = |world: &Self, id| {
            let shard = &world.shards[&id];
            let bytes = Vec::from_iter(shard.keyspace.freeze().pieces(1 << 20).flatten());
            world.archive.write(&objects::part_name(first_segment, id, 0, 1), &bytes)?;
            Ok::<_, BackupError>((id, StoredState { index: shard.last, parts: 1, bytes: bytes.len() as u64, taken: 1 }))
        };
        let first = take(self, B)?;
        meanwhile(self);
        let (states, settled) = ([first, take(self, A)?].into(), self.restore_point());
        let copy = FullCopy { first_segment, next_shard: C, states, floor: settled.clone(), settled };
        if self.manifest.spans.is_empty() {
            self.manifest.spans.push(BackupSpan { copies: Vec::new(), until_ms: 0, end_segment: 0 });
        }
        self.manifest.spans.last_mut().unwrap().copies.push(copy);
        self.segment()
    }

    fn segment(&mut self) -> Result<(), BackupError> {
        let point = self.restore_point();
        self.segment_at(point)
    }

    fn segment_at(&mut self, point: RestorePoint) -> Result<(), BackupError> {
        let (sealed, mut runs) = (Some(point), Vec::new());
        for (id, shard) in self.shards.iter_mut().filter(|(_, shard)| shard.stored < shard.last) {
            EntryRun { shard: *id, after: shard.stored, entries: &std::mem::take(&mut shard.entries) }.put(&mut runs);
            shard.stored = shard.last;
        }
        let bytes = segment::encode(&SegmentHead { written_ms: self.now_ms, sealed }, &runs);
        self.archive.write(&self.manifest.segment_name(self.manifest.next_segment), &bytes)?;
        self.manifest.next_segment += 1;
        let span = self.manifest.spans.last_mut().unwrap();
        (span.until_ms, span.end_segment) = (self.now_ms, self.manifest.next_segment);
        self.manifest.replace(&self.archive)
    }

    /// All slots in one shard, as if it were that moment.
    fn restored(&self, at_ms: Option<u64>) -> Result<Keyspace, BackupError> {
        self.restored_with(at_ms, &mut Skips::default())
    }

    fn restored_with(&self, at_ms: Option<u64>, skips: &mut Skips) -> Result<Keyspace, BackupError> {
        self.restored_to(at_ms.map_or(RestoreTarget::Latest, RestoreTarget::At), skips)
    }

    fn restored_to(&self, target: RestoreTarget, skips: &mut Skips) -> Result<Keyspace, BackupError> {
        with_workspace(|workspace| {
            let restored = restore(&self.archive, &Manifest::read(&self.archive)?, target, workspace, skips)?;
            let slots = restored.slots.into_iter().map(|slot| (slot, Epoch(1))).collect();
            let keyspace = Keyspace::of_slots(SEED, slots, LogTime(restored.at_ms));
            if keyspace.view().is_none() {
                return Ok(keyspace);
            }
            let mut loader = Loader::new();
            keyspace.freeze().pieces(1 << 20).for_each(|piece| loader.push(&piece).unwrap());
            Ok(loader.finish().unwrap())
        })
    }

    fn tier(&mut self, shard: ShardId) {
        self.log(shard, |time| Entry::Tier { time, working_set_bytes: 64 << 20 });
    }

    /// Logs transactions and slot moves. Returns the amounts that are restored at intervals of `step_ms`, which must always total 30.
    fn trade_and_restore(&mut self, step_ms: usize) -> Vec<[i64; 3]> {
        let from_ms = self.manifest.times()[0].from_ms;
        self.transfer((B, "y"), (A, "x"));
        self.move_slot("z", A, C, |world| world.transfer((B, "y"), (A, "z")));
        self.transfer((C, "z"), (A, "x"));
        self.move_slot("z", C, B, |world| world.transfer((A, "x"), (C, "z")));
        self.now_ms += 200;
        self.segment().unwrap();
        let (mut seen, ahead_ms) = (Vec::new(), Vec::from_iter(self.shards.values().map(|shard| shard.ahead_ms)));
        for at_ms in (from_ms..=self.now_ms).step_by(step_ms) {
            let keyspace = self.restored(Some(at_ms)).unwrap();
            let amounts = ["GET x", "GET y", "GET z"].map(|line| read(&keyspace, line).parse::<i64>().unwrap());
            assert_eq!((amounts.iter().sum::<i64>(), keyspace.owned().len()), (30, SLOT_COUNT), "{ahead_ms:?} {at_ms}");
            seen.push(amounts);
        }
        seen.dedup();
        seen
    }

    fn with_accounts(ahead_ms: [i64; 3]) -> Self {
        let mut world = Self::new(ahead_ms);
        [(A, "SET x 10"), (B, "SET y 10"), (A, "SET z 10")].into_iter().for_each(|(id, line)| world.write(id, line));
        world
    }
}

#[test]
fn no_moment_has_half_a_transaction_or_half_a_move_whatever_the_clocks_say() {
    let clocks = [[0, 0, 0], [150, 0, -150], [-150, 0, 150], [0, 150, 0], [0, -150, 0]];
    for ahead_ms in clocks.into_iter().step_by(crate::test_size::sampled_or(2, 1)) {
        let mut world = World::with_accounts(ahead_ms);
        // The state of the coordinator has forgotten what that of the participant has not begun.
        world.copy(|world| world.transfer((A, "x"), (B, "y"))).unwrap();
        let seen = world.trade_and_restore(30);
        assert_eq!(seen.last(), Some(&[10, 9, 11]), "{ahead_ms:?}");
        assert!(seen.len() == 5 || ahead_ms != [0; 3], "{seen:?}");
    }
}

#[test]
fn no_moment_has_half_a_round_whatever_the_clocks_say() {
    for ahead_ms in [[0, 0, 0], [150, 0, 0], [0, 150, 0]] {
        let mut world = World::with_accounts(ahead_ms);
        world.copy(|world| world.transfer_in_round((A, "x"), (B, "y"))).unwrap();
        let from_ms = world.manifest.times()[0].from_ms;
        world.transfer_in_round((A, "x"), (B, "y"));
        world.transfer_in_round((B, "y"), (A, "z"));
        world.transfer_in_round((A, "x"), (B, "y"));
        world.now_ms += 200;
        world.segment().unwrap();
        let mut seen = Vec::new();
        for at_ms in (from_ms..=world.now_ms).step_by(10) {
            let keyspace = world.restored(Some(at_ms)).unwrap();
            seen.push(["GET x", "GET y", "GET z"].map(|line| read(&keyspace, line).parse::<i64>().unwrap()));
        }
        seen.dedup();
        assert_eq!(seen, [[9, 11, 10], [8, 12, 10], [8, 11, 11], [7, 12, 11]][4 - seen.len()..], "{ahead_ms:?}");
    }
}

#[test]
fn cold_keys_are_restored_from_several_stores_whenever_their_shards_became_tiered() {
    for (ahead_ms, before_copy, after_copy) in [([0, 150, 0], &[A, B][..], &[C][..]), ([150, 0, -150], &[], &[A, B])] {
        let (mut world, large) = (World::with_accounts(ahead_ms), "v".repeat(5000));
        world.write(B, &format!("SET {{y}}large {large}"));
        before_copy.iter().for_each(|shard| world.tier(*shard));
        world.copy(|world| world.transfer((A, "x"), (B, "y"))).unwrap();
        after_copy.iter().for_each(|shard| world.tier(*shard));
        world.write(B, "APPEND {y}large tail");
        assert_eq!(world.trade_and_restore(70).last(), Some(&[10, 9, 11]), "{ahead_ms:?}");
        assert_eq!(read(&world.restored(None).unwrap(), "GET {y}large"), large + "tail");
        assert_eq!(checked(&world).keys, Some(4));
    }
}

#[test]
fn a_partial_restore_has_what_the_other_shards_stored_while_one_was_unreadable() {
    for is_tiered in [false, true] {
        let mut world = World::with_accounts([0; 3]);
        if is_tiered {
            world.tier(A);
        }
        world.copy(|_| ()).unwrap();
        let point = world.restore_point();
        world.transfer((A, "x"), (B, "y"));
        world.move_slot("z", A, B, |world| world.write(A, "INCR z"));
        let unreadable = world.shards.get_mut(&B).unwrap();
        unreadable.last = unreadable.stored;
        world.segment_at(point).unwrap();

        let restored = world.restored_to(RestoreTarget::EndOfLogs, &mut Skips::default()).unwrap();
        assert_eq!(["GET x", "GET y", "GET z"].map(|line| read(&restored, line)), ["9", "10", "11"]);
    }
}

#[test]
fn only_tiered_shards_need_the_working_directory_and_its_failure_is_no_damage() {
    let (mut world, dir) = (World::with_accounts([0; 3]), tempfile::tempdir().unwrap());
    let mut workspace = Workspace::new(&WorkOptions { parent: dir.path().join("missing"), memory_bytes: 0 });
    world.copy(|_| ()).unwrap();
    assert_eq!(check(&world.archive, &mut workspace, &mut Skips::default()).unwrap().keys, Some(3));
    world.tier(A);
    world.segment().unwrap();
    let error = check(&world.archive, &mut workspace, &mut Skips::default()).unwrap_err();
    assert!(matches!(&error, BackupError::Unavailable(what) if what.contains("--work-dir")), "{error}");
}

#[test]
fn expiries_keep_their_dates_and_versions_go_on_higher() {
    let mut world = World::with_accounts([5000, -5000, 0]);
    world.log(A, |time| Entry::Clock { time, distance_ms: -5000 });
    world.log(B, |time| Entry::Clock { time, distance_ms: 5000 });
    [(A, "PEXPIREAT x 2000000"), (B, "PEXPIREAT y 3000000")].into_iter().for_each(|(id, line)| world.write(id, line));
    world.copy(|_| ()).unwrap();
    let keyspace = world.restored(None).unwrap();
    assert_eq!(["PEXPIRETIME x", "PEXPIRETIME y"].map(|line| read(&keyspace, line)), [":2000000", ":3000000"]);
    assert_eq!(read(&keyspace, "PTTL y"), format!(":{}", 3_000_000 - world.now_ms));
    assert_eq!(keyspace.slot_version(Slot::of_key(b"x")), Some(2 + VERSIONS_SKIPPED));
}

#[test]
fn a_check_names_each_damaged_object_and_the_moments_that_are_left() {
    let (mut world, mut ends) = (World::with_accounts([0; 3]), Vec::new());
    for number in 0..5 {
        world.write(B, "INCR y");
        if number % 3 == 0 { world.copy(|_| ()) } else { world.segment() }.unwrap();
        ends.push(world.now_ms);
    }
    let [first, second] = [0, 1].map(|copy| world.manifest.spans[0].copies[copy].first_ms());
    let whole = vec![(first, ends[4])];
    for (name, left) in [
        ("manifest".to_owned(), whole.clone()),
        ("manifest-2".to_owned(), whole.clone()),
        (objects::part_name(3, A, 0, 1), whole),
        (objects::part_name(0, B, 0, 1), vec![(second, ends[4])]),
        (world.manifest.segment_name(2), vec![(first, ends[1]), (second, ends[4])]),
        (world.manifest.segment_name(4), vec![(first, ends[3])]),
    ] {
        let path = Path::new("/backup").join(&name);
        world.machine.flip(&path, 30, 4);
        let found = checked(&world);
        assert_eq!(Vec::from_iter(found.damaged.keys()), [&name]);
        assert_eq!(Vec::from_iter(found.spans.iter().map(|span| (span.from_ms, span.until_ms))), left, "{name}");
        assert_eq!(world.restored(None).is_ok(), found.keys == Some(3), "{name}");
        world.machine.flip(&path, 30, 4);
    }
    world.manifest.keep_from(second - 1);
    assert_eq!(world.manifest.times()[0].from_ms, first);
    world.manifest.keep_from(u64::MAX);
    world.manifest.replace(&world.archive).unwrap();
    let (store, orphans_until_ms) = (world.archive.store(), Some(1));
    assert!(Manifest { orphans_until_ms, ..world.manifest.clone() }.others(store.list().unwrap(), 0).is_empty());
    world.manifest.others(store.list().unwrap(), 0).iter().for_each(|name| store.remove(name).unwrap());
    assert_eq!(store.list().unwrap().iter().filter(|name| objects::is_data(name)).count(), 4);
    let found = checked(&world);
    assert_eq!((found.spans, found.damaged.len()), (vec![TimeSpan { from_ms: second, until_ms: ends[4] }], 0));
}

#[test]
fn the_manifest_a_check_and_a_restore_agree_on_what_is_left_after_any_two_losses() {
    let mut world = World::with_accounts([0; 3]);
    for number in 0..4 {
        world.write(B, "INCR y");
        if number % 2 == 0 { world.copy(|_| ()) } else { world.segment() }.unwrap();
    }
    world.manifest.ends = Some(Default::default());
    let names = Vec::from_iter(world.manifest.objects().into_iter().filter(|name| !name.contains("-2-")));
    assert_eq!(names.len(), 6);
    for lost in (0..names.len()).flat_map(|one| (0..=one).map(move |other| [one, other])) {
        let mut lost = Vec::from_iter(lost.map(|at| &names[at]));
        lost.dedup();
        let flip =
            |world: &World| lost.iter().for_each(|name| world.machine.flip(&Path::new("/backup").join(name), 30, 4));
        flip(&world);
        world.manifest.lost =
            Losses::of(&world.archive, &world.manifest, |name| lost.iter().any(|it| *it == name)).unwrap();
        world.manifest.replace(&world.archive).unwrap();
        let (found, is_current) = (checked(&world), world.manifest.is_current());
        assert_eq!(found.spans, world.manifest.times(), "{lost:?}");
        assert_eq!(
            with_workspace(|it| restore(
                &world.archive,
                &world.manifest,
                RestoreTarget::Latest,
                it,
                &mut Skips::default()
            ))
            .is_ok(),
            is_current,
            "{lost:?}"
        );
        assert_eq!(Vec::from_iter(if is_current { found.lost.keys() } else { found.damaged.keys() }).len(), lost.len());
        flip(&world);
    }

    // Expiry keeps the older copy for as long as the newer one cannot replace it.
    let newer = objects::part_name(2, A, 0, 1);
    world.manifest.lost = Losses::of(&world.archive, &world.manifest, |name| name == newer).unwrap();
    world.manifest.keep_from(u64::MAX);
    assert!(world.manifest.is_current());
}

#[test]
fn a_crash_at_any_step_leaves_the_old_backup_or_the_new() {
    let mut seen = Vec::new();
    for step in 1..18 {
        let mut world = World::with_accounts([0; 3]);
        world.copy(|_| ()).unwrap();
        world.write(B, "INCR y");
        world.machine.stop(step);
        let stored = world.segment();
        world.machine.crash();
        seen.push(read(&world.restored(None).unwrap(), "GET y"));
        assert!(stored.is_err() || seen.last().unwrap() == "11", "{step}");
    }
    assert_eq!([&seen[0], &seen[16]], ["10", "11"]);
}

#[test]
fn an_unreadable_object_is_damage_and_an_unreadable_store_is_not() {
    let mut world = World::with_accounts([0; 3]);
    world.copy(|_| ()).unwrap();
    world.copy(|_| ()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    for name in world.manifest.objects().into_iter().chain(objects::MANIFESTS.map(str::to_owned)) {
        std::fs::write(dir.path().join(&name), world.archive.store().get(&name).unwrap().unwrap()).unwrap();
    }
    world.archive = Archive::new(BackupStore::directory(crate::storage::Disk::system(), dir.path()), None);
    let make_unreadable = |name: &str| {
        let path = dir.path().join(name);
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
    };
    let part = objects::part_name(1, A, 0, 1);
    make_unreadable("manifest");
    make_unreadable(&part);
    assert_eq!(read(&world.restored(None).unwrap(), "GET y"), "10");
    let found = checked(&world);
    assert_eq!(Vec::from_iter(found.damaged.keys()), ["manifest", part.as_str()]);
    assert_eq!(found.spans, world.manifest.times());

    // An unreadable manifest may be intact, so a backup must not start over.
    std::fs::write(dir.path().join("manifest-2"), "damaged").unwrap();
    assert!(matches!(Manifest::find(&world.archive), Err(BackupError::Unavailable(_))));
    make_unreadable("manifest-2");
    assert!(matches!(
        with_workspace(|it| restore(&world.archive, &world.manifest, RestoreTarget::Latest, it, &mut Skips::default())),
        Err(BackupError::Unavailable(_))
    ));
}

#[test]
fn objects_without_a_manifest_still_demand_their_key() {
    let world = World::new([0; 3]);
    let store = world.archive.store();
    let key_of = |byte: u8| BackupKey::of_file(&[byte; 32]).unwrap();
    let with = |key: Option<u8>| Archive::new(world.archive.store.clone(), key.map(key_of));
    let names = [0, 1].map(|number| objects::segment_name(number, 1));
    store.put(&names[1], b"damaged".to_vec()).unwrap();
    for written in [None, Some(1)] {
        with(written).write(&names[0], b"content").unwrap();
        for given in [None, Some(1), Some(2)] {
            assert_eq!(with(given).check_key(names.to_vec()).is_ok(), given == written, "{written:?} {given:?}");
        }
    }
}

#[test]
fn the_newest_restore_points_before_the_window_outlast_a_gap() {
    let span = |from_ms: u64| {
        let floor = RestorePoint { noted_ms: from_ms, ..RestorePoint::default() };
        BackupSpan { copies: vec![FullCopy { floor, ..FullCopy::default() }], until_ms: from_ms + 1, end_segment: 0 }
    };
    let mut manifest = World::new([0; 3]).manifest;
    manifest.spans = [100, 200, 900, 950].map(span).into();
    assert_eq!([700, 800].map(|keep_ms| manifest.has_kept_more_than(keep_ms)), [true, false]);
    manifest.keep_from(500);
    assert_eq!(manifest.spans, [200, 900, 950].map(span));
    manifest.keep_from(920);
    assert_eq!(manifest.spans, [900, 950].map(span));
}
