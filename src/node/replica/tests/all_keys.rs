//! Checked reads over all keys: the locks that they wait for, and what flags them.

use super::*;
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::frame::ReplyHead;
use crate::protocol::internal::txn::{LockName, Operation, SlotList, TxnStep};
use crate::protocol::reports::memory::CgroupShare;
use crate::protocol::resp::request::request_of;
use crate::protocol::wire::Wire;

const KEYS: [&str; 2] = ["a", "b"];

impl Trio {
    /// Commits a step past the leader's own transaction logic.
    fn log_step(&mut self, step: TxnStep<'_>) {
        let mut entry = Vec::new();
        Entry::CrossShard { time: self.wall(), step: &step.encoded() }.encode(Level::NEWEST, &mut entry);
        self.engines[0].replica_mut(SHARD).unwrap().group_mut().propose([Bytes::from(entry)]).unwrap();
        self.ticks(3);
    }

    fn lock(&mut self, lock: u64, key: &str) {
        let name = LockName { coordinator: ShardId(9), term: Term(1), attempt: lock, part: 0 };
        let slots = [Slot::of_key(key.as_bytes())];
        self.log_step(TxnStep::Lock { lock, name, slots: SlotList::new(&slots, &mut Vec::new()) });
    }

    fn finish(&mut self, lock: u64, key: &str) {
        let request = &request_of(&[b"INCR", key.as_bytes()]);
        let work = Operation::Command { selection: Selection::DEFAULT, resp3: false, seed: 0, request }.encoded();
        self.log_step(TxnStep::Finish { lock, work: &work });
    }

    /// Asks a node to count the keys in the slots of [`KEYS`] and in `more`, and says that its current index is known.
    fn count(&mut self, node: usize, more: Option<Slot>) -> u64 {
        let slots = BTreeSet::from_iter(KEYS.map(|key| Slot::of_key(key.as_bytes())).into_iter().chain(more));
        let (mut body, since) = (Vec::new(), self.replica(node).applied());
        coverage::put(&mut body, &SlotRuns::of(slots));
        body.extend(request_of(&[b"DBSIZE"]));
        self.ask_body(node, &body, Slot::of_key(b"a"), |head| {
            (head.level, head.slot, head.floor) = (ReadLevel::Strong, None, since);
            head.kind = RequestKind::Read(ReadKind { after_writes: false, covers: true, is_checked: true });
        })
    }

    /// `Some(None)` if the reply is flagged.
    fn counted(&self, id: u64) -> Option<Option<&str>> {
        let (index, reply) = self.told.replies.get(&id)?;
        Some(ReplyHead { id, index: *index }.take_mark().then(|| reply.rsplit(':').next().unwrap().trim()))
    }
}

#[test]
fn a_read_waits_for_earlier_locks_and_reads_the_slots_of_later_ones() {
    for node in [0, 1] {
        let mut trio = Trio::led(second(), true);
        KEYS.iter().for_each(|key| _ = trio.ask(0, &["SET", key, "1"], |head| head.kind = WRITE));
        trio.ticks(3);
        trio.lock(1, "a");
        let read = trio.count(node, None);
        trio.exchange();
        trio.lock(2, "b");
        assert_eq!(trio.counted(read), None);
        trio.finish(1, "a");
        assert_eq!(trio.counted(read), Some(Some("2")));
    }
}

#[test]
fn a_transaction_that_creates_a_key_flags_a_read_and_so_does_a_missing_slot() {
    let mut trio = Trio::led(second(), true);
    trio.lock(1, "a");
    let read = trio.count(1, None);
    trio.finish(1, "a");
    let reads = [read, trio.count(1, None), trio.count(1, Some(arrival::elsewhere()))];
    trio.exchange();
    assert_eq!(reads.map(|read| trio.counted(read)), [Some(None), Some(Some("1")), Some(None)]);
}

#[test]
fn a_read_behind_a_lock_that_stays_is_refused() {
    let mut trio = Trio::led(second(), true);
    trio.lock(1, "a");
    let reads = [0, 1].map(|node| trio.count(node, None));
    trio.ticks(420);
    assert_eq!(reads.map(|read| trio.refusal(read)), [RefusalReason::Locked, RefusalReason::Behind].map(Some));
}

#[test]
fn a_short_node_forks_only_a_few_reads_over_all_keys_at_a_time() {
    let mut trio = forks::with_threshold(0);
    trio.write(0, "value");
    trio.ticks(2);
    trio.engines[0].memory().share_cgroup(Some(CgroupShare::new(256 << 20, 1)));
    trio.engines[0].memory().use_up();
    let list_keys = |trio: &mut Trio, client| {
        let mut body = Vec::new();
        coverage::put(&mut body, &SlotRuns::of([Slot::of_key(b"k")]));
        body.extend(request_of(&[b"KEYS", b"*"]));
        trio.ask_body(0, &body, Slot::of_key(b"k"), |head| {
            (head.client, head.level, head.slot) = (client, ReadLevel::Session, None);
            head.kind = RequestKind::Read(ReadKind { after_writes: false, covers: true, is_checked: false });
        })
    };
    trio.stalled_forks.insert(0);
    let reads = Vec::from_iter((1..=30).map(|client| list_keys(&mut trio, client)));
    trio.exchange();
    let (refused, forked): (Vec<u64>, _) = reads.into_iter().partition(|id| trio.refusal(*id).is_some());
    assert!((1..10).contains(&forked.len()), "{} forks", forked.len());
    assert!(refused.iter().all(|id| trio.refusal(*id) == Some(RefusalReason::Backpressure)));

    trio.stalled_forks.clear();
    trio.ticks(2);
    let later = list_keys(&mut trio, 31);
    trio.ticks(2);
    assert!(forked.iter().chain([&later]).all(|id| trio.reply(*id).is_some()));
    assert_eq!(trio.engines[0].memory().permits().held_bytes(), 0);
}
