//! Invariants that are checked at every step, independently of clients. Each shard has one leader per term, one
//! committed log and one state per index, and a replica that the catalog has dropped never becomes a member again.

use std::collections::BTreeMap;

use pontoon::consensus::{Message, snapshot_point};
use pontoon::node::machine::{Machine, MachineLoader};
use pontoon::node::replica::Replica;
use pontoon::topology::{Epoch, LogIndex, ReplicaId, ShardId, Slot, Term};

use super::random::mixed;
use super::scenarios::catch_up::SpoolRule;
use super::tiering::store_of;
use super::tiering::stores::INJECTED_DAMAGE;

/// States are compared at one in this many indexes, the same on all replicas, because reading a whole state is slow.
const COMPARED_ONE_IN: u64 = 4;
/// The same where the shards own all slots.
const LARGE_COMPARED_ONE_IN: u64 = 128;

#[derive(Default)]
pub struct Invariants {
    leaders: BTreeMap<(ShardId, Term), usize>,
    /// The term and hash of the entry at each index, from the first replica to apply it.
    committed: BTreeMap<(ShardId, u64), (u64, u64)>,
    /// The state at the indexes at which some replica ended a turn.
    states: BTreeMap<(ShardId, u64), u64>,
    applied: BTreeMap<(ShardId, ReplicaId), (usize, u64)>,
    /// The owner of each slot in each epoch.
    owners: BTreeMap<(Slot, Epoch), ShardId>,
    /// The replicas that the catalog dropped, each with the log position of the membership report that omitted it.
    dropped: BTreeMap<ShardId, Vec<(ReplicaId, LogIndex)>>,
    /// The ownerships that were seen.
    pub ownerships: usize,
    /// The slots whose owners are checked, in a run that has too many to check them all at every step.
    pub watched_slots: Option<Vec<Slot>>,
    pub spools: SpoolRule,
    pub snapshots: u64,
    pub states_sent: u64,
    pub states_installed: u64,
    /// Entries that were compared with those applied by another replica, or before a restart.
    pub compared: u64,
}

impl Invariants {
    /// How many terms had a leader.
    pub fn terms_led(&self) -> usize {
        self.leaders.len()
    }

    /// A node starts over from its disk.
    pub fn started(&mut self, node: usize) {
        self.applied.retain(|_, (of, _)| *of != node);
        self.spools.started(node);
    }

    /// The catalog dropped a replica, as it was no member at this position. Its node destroys it.
    pub fn dropped(&mut self, shard: ShardId, replica: ReplicaId, at: LogIndex) {
        self.dropped.entry(shard).or_default().push((replica, at));
    }

    /// Checks a replica after its turn. Returns a fingerprint of what it observed.
    pub fn observe(&mut self, node: usize, now_us: u64, replica: &Replica) -> u64 {
        assert!(replica.failure().is_none(), "node {node} at {now_us} us: replica stopped: {:?}", replica.failure());
        let damage = store_of(replica).and_then(|store| store.damage());
        assert!(damage.is_none_or(|it| it.contains(INJECTED_DAMAGE)), "node {node} at {now_us} us: {damage:?}");
        let (shard, term) = (replica.shard(), replica.group().term());
        if replica.group().leads() {
            let leader = *self.leaders.entry((shard, term)).or_insert(node);
            assert_eq!(leader, node, "at {now_us} us: two leaders of shard {shard} in term {term}");
        }
        let applied = replica.applied().0;
        let before = self.applied.insert((shard, replica.id()), (node, applied)).map_or(0, |(_, before)| before);
        assert!(before <= applied, "node {node} at {now_us} us: applied went from {before} back to {applied}");
        if before != applied {
            self.note_owned(node, now_us, replica);
            let dropped = self.dropped.get(&shard).into_iter().flatten();
            for (id, _) in dropped.filter(|(_, at)| applied > at.0) {
                let again = replica.group().members().contains(*id);
                assert!(
                    !again,
                    "node {node} at {now_us} us: replica {id} of shard {shard} was dropped, and is a member at {applied}"
                );
            }
            self.compare_entries(node, before + 1..=applied, replica);
            // A replica that has freed its state to make room for a snapshot needs one too, and has neither fault.
            let health = replica.log().health();
            assert!(!health.differs(), "node {node} at {now_us} us: scripts of shard {shard} ran differently");
            assert!(
                !health.has_damaged_store() || damage.is_some() || replica.log().quarantine().is_stopped(),
                "node {node} at {now_us} us: the replica of shard {shard} has lost its state"
            );
            let one_in = if self.watched_slots.is_some() { LARGE_COMPARED_ONE_IN } else { COMPARED_ONE_IN };
            if mixed(applied).is_multiple_of(one_in) && replica.log().backlog().is_empty() {
                self.compare_state(&format!("node {node} at {now_us} us"), shard, applied, replica.machine());
            }
        }
        mixed(applied) ^ mixed(term.0 << 16 | shard.0 << 8 | node as u64)
    }

    /// Whether several shards have owned a slot. The catalog learns that only later.
    pub fn has_moved(&self, slot: Slot) -> bool {
        let mut owners = self.owners.range((slot, Epoch(0))..=(slot, Epoch(u64::MAX))).map(|(_, owner)| owner);
        owners.next().is_some_and(|first| owners.any(|owner| owner != first))
    }

    /// A slot has one owner per epoch, on every replica and at all times.
    fn note_owned(&mut self, node: usize, now_us: u64, replica: &Replica) {
        let Some(keyspace) = replica.keyspace() else { return };
        for slot in self.watched_slots.clone().unwrap_or_else(|| keyspace.owned().iter().collect()) {
            let Some(epoch) = keyspace.owns(slot) else { continue };
            let owner = *self.owners.entry((slot, epoch)).or_insert(replica.shard());
            assert_eq!(
                owner,
                replica.shard(),
                "node {node} at {now_us} us: slot {slot} has two owners under epoch {epoch}"
            );
        }
        self.ownerships = self.owners.len();
    }

    fn compare_entries(&mut self, node: usize, indexes: std::ops::RangeInclusive<u64>, replica: &Replica) {
        let shard = replica.shard();
        for index in indexes {
            // The state comparison covers entries that came in a snapshot or have since been compacted.
            let Some((term, data)) = replica.group().entry(LogIndex(index)) else { continue };
            let found = (term.0, hash(&data));
            match self.committed.get(&(shard, index)) {
                Some(known) => {
                    assert_eq!(*known, found, "node {node}: another entry of shard {shard} was committed at {index}");
                    self.compared += 1;
                }
                None => drop(self.committed.insert((shard, index), found)),
            }
        }
    }

    fn compare_state(&mut self, who: &str, shard: ShardId, index: u64, machine: &Machine) {
        let Machine::Data(keyspace) = machine else { return };
        let slots = keyspace.digest().into_iter().map(|s| s.digest ^ u64::from(s.slot.number()));
        let digest = slots.fold(mixed(keyspace.log_time().0), |sum, slot| mixed(sum.rotate_left(9) ^ slot));
        let known = *self.states.entry((shard, index)).or_insert(digest);
        assert_eq!(known, digest, "{who}: another state of shard {shard} at index {index}");
    }

    /// Checks that an outgoing snapshot is the state at the index that its message names.
    pub fn state_leaves(&mut self, shard: ShardId, message: &Message, pieces: &[Vec<u8>]) {
        let point = snapshot_point(message).expect("a state's message");
        let mut loader = MachineLoader::new(shard);
        pieces.iter().for_each(|piece| loader.push(piece).expect("a piece of a state"));
        let machine = loader.finish().expect("a whole state");
        self.compare_state("a state that was sent", shard, point.index.0, &machine);
    }
}

fn hash(data: &[u8]) -> u64 {
    data.iter().fold(data.len() as u64, |sum, byte| mixed(sum.rotate_left(7) ^ u64::from(*byte)))
}

/// The complete state, serialized as in a snapshot.
pub fn whole(machine: &Machine) -> Vec<Vec<u8>> {
    machine.freeze().map_or(Vec::new(), |state| state.pieces().collect())
}
