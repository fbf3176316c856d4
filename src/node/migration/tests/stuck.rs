//! An unresponsive target does not use up the migration batches of responsive ones.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::source::{Source, SourceContext};
use super::super::{Bucket, MoveAction, MoveOptions};
use crate::keyspace::{Entry, ExportEndHow, Keyspace, Step};
use crate::net::Moment;
use crate::protocol::internal::migration::{
    ImportState, MOVE_SLOTS_MAX, MoveBody, MoveMessage, ReserveKind, RoomAnswer,
};
use crate::protocol::resp::request::write_array;
use crate::topology::assignment::TargetRange;
use crate::topology::{Catalog, ClusterId, Epoch, LogTime, ReplicaId, Selection, ShardId, ShardsConfig, Slot};

const A: ShardId = ShardId(1);
const DEAD: ShardId = ShardId(2);
const SLOTS_EACH: u16 = 300;

/// The state of a shard that must move its first slots to that many other shards.
fn shard_that_gives_to(others: u16) -> Keyspace {
    let mut shard = Keyspace::new(1);
    (0..others * SLOTS_EACH).filter_map(Slot::new).for_each(|slot| shard.own(slot, Epoch(1)));
    shard
}

fn apply(shard: &mut Keyspace, entry: &Entry<'_>) {
    shard.apply(entry, &mut Vec::new()).unwrap();
}

/// Puts a value of that many bytes into a slot.
fn fill(shard: &mut Keyspace, slot: Slot, bytes: usize) {
    let key = (0..).map(|n| format!("{n}")).find(|key| Slot::of_key(key.as_bytes()) == slot).unwrap();
    let (mut request, time) = (Vec::new(), LogTime(1));
    write_array(&mut request, [b"SET", key.as_bytes(), &vec![b'x'; bytes]].into_iter());
    apply(
        shard,
        &Entry::Write {
            time,
            seed: 0,
            selection: Selection::DEFAULT,
            resp3: false,
            identity: None,
            seen: 0,
            request: &request,
        },
    );
}

/// Shard A owns all slots, and the next `others` shards are assigned some each.
fn catalog(others: u16) -> Catalog {
    let numbers = || 1..=u64::from(others) + 1;
    let nodes: String = numbers().map(|n| format!("[[node]]\nname = 'n{n}'\naddr = 'h:{n}'\n")).collect();
    let shards: String = numbers().map(|n| format!("[[shard]]\nname = 's{n}'\nnodes = ['n{n}']\n")).collect();
    let config = ShardsConfig::parse(&format!("version = 1\n{nodes}{shards}"), "test").unwrap();
    let mut catalog = Catalog::found(ClusterId(7), 1, &config, &BTreeMap::new());
    let target = |first, last, shard| TargetRange { first, last, shard };
    let of_other = |n: u16| target(n * SLOTS_EACH, (n + 1) * SLOTS_EACH - 1, ShardId(u64::from(n) + 2));
    catalog.targets = (0..others).map(of_other).chain([target(others * SLOTS_EACH, 16383, A)]).collect();
    for range in &mut catalog.slots {
        (range.owner, range.epoch) = (A, Epoch(1));
    }
    catalog
}

/// The immediate response of an idle target.
fn answer(message: &MoveMessage<'_>) -> ImportState {
    match message.body {
        MoveBody::Finish { .. } => ImportState::Taken,
        MoveBody::Piece { sequence, cursor, .. } => {
            ImportState::Importing { next: sequence + 1, cursor: cursor.to_vec() }
        }
        _ => ImportState::Importing { next: 0, cursor: Vec::new() },
    }
}

/// Runs a shard's migrations for a while, two batches at a time. `hears` decides whether a message is answered, and `look` inspects the
/// shard after each step.
fn give_away(
    shard: &mut Keyspace,
    catalog: &Catalog,
    bytes_per_second: u64,
    hears: impl Fn(&MoveMessage<'_>) -> bool,
    mut look: impl FnMut(&Keyspace),
) -> Source {
    let mut source = Source::new(MoveOptions { parallel: Some(2), ..MoveOptions::default() });
    let bucket = &Bucket::new(bytes_per_second);
    let replica = |shard| catalog.shard(shard).unwrap().all_replicas().next().unwrap().id;
    let (me, mut steps) = ((A, replica(A)), 0);
    for ms in (0..20_000).step_by(20) {
        let now = Moment::at(Duration::from_millis(10_000 + ms));
        bucket.tick(now);
        let mut actions = Vec::new();
        source.work(&SourceContext { me, keyspace: shard, steps, catalog, now, bucket }, &mut actions);
        while let Some(action) = actions.pop() {
            match action {
                MoveAction::Log(step) => {
                    let gives_up = matches!(step, Step::ExportEnd { how, .. } if how != ExportEndHow::Gone);
                    assert!(!gives_up && !matches!(step, Step::ExportRound { .. }), "{step:?}");
                    apply(shard, &Entry::Move { time: LogTime(1), step });
                    steps += 1;
                }
                MoveAction::Read(_) => unreachable!("no key is cold"),
                MoveAction::Send { message, .. } => {
                    let message = MoveMessage::decode(&message).unwrap();
                    if !hears(&message) {
                        continue;
                    }
                    let body = match message.body {
                        MoveBody::Reserve { .. } => MoveBody::Room(RoomAnswer::Reserved),
                        _ => MoveBody::State { leads: true, state: answer(&message) },
                    };
                    let (to, from, replica) = (A, message.to, ReplicaId(replica(message.to).0));
                    let said = MoveMessage { to, from, replica, id: message.id, body, stamps: None };
                    source.hear(
                        &said,
                        &SourceContext { me, keyspace: shard, steps, catalog, now, bucket },
                        &mut actions,
                    );
                }
            }
        }
        source.look(&SourceContext { me, keyspace: shard, steps, catalog, now, bucket });
        look(shard);
    }
    source
}

#[test]
fn a_dead_shard_holds_up_no_other_and_is_named() {
    // It dies at once, or when slots are frozen for it.
    for dies_frozen in [false, true] {
        let (catalog, mut shard, mut most) = (catalog(2), shard_that_gives_to(2), 0);
        let is_last = |message: &MoveMessage<'_>| matches!(message.body, MoveBody::Finish { .. });
        let hears = |message: &MoveMessage<'_>| message.to != DEAD || dies_frozen && !is_last(message);
        let source = give_away(&mut shard, &catalog, 1 << 30, hears, |shard| most = most.max(shard.exports().count()));
        let is_left = |slot: &u16| Slot::new(*slot).is_some_and(|slot| shard.owns(slot).is_some());
        assert_eq!((SLOTS_EACH..2 * SLOTS_EACH).filter(is_left).count(), 0, "all that can go has gone");
        assert!(shard.exports().all(|export| export.to == DEAD) && shard.exports().count() > 0);
        assert!(most <= 4, "{most} at one time");
        let (me, now, bucket) = ((A, ReplicaId(1)), Moment::at(Duration::from_secs(30)), Bucket::new(1));
        let reports =
            source.report(&SourceContext { me, keyspace: &shard, steps: 0, catalog: &catalog, now, bucket: &bucket });
        let dead = reports.iter().find(|report| report.peer == DEAD).unwrap();
        let reason = &dead.stall.as_ref().unwrap().reason;
        assert!(reason.contains("other shard"), "{reason}");
        assert!(dead.copying + dead.frozen <= 2);
    }
}

#[test]
fn shards_that_die_one_after_the_other_do_not_leave_more_and_more_slots_frozen() {
    let (catalog, mut shard, mut most) = (catalog(6), shard_that_gives_to(6), 0);
    let hears = |message: &MoveMessage<'_>| !matches!(message.body, MoveBody::Finish { .. });
    let frozen = |shard: &Keyspace| shard.exports().filter(|export| export.is_frozen()).count();
    give_away(&mut shard, &catalog, 1 << 30, hears, |shard| most = most.max(frozen(shard)));
    assert!((2..=4).contains(&most), "{most}");
}

#[test]
fn a_shard_that_waits_for_its_share_of_the_rate_is_not_taken_for_dead() {
    let (catalog, mut shard, mut most) = (catalog(2), shard_that_gives_to(2), 0);
    // One batch takes two seconds to send.
    let firsts = [0, SLOTS_EACH].into_iter().flat_map(|first| (first..first + SLOTS_EACH).step_by(MOVE_SLOTS_MAX));
    firsts.filter_map(Slot::new).for_each(|slot| fill(&mut shard, slot, 32 * 1024));
    let alive = |_: &MoveMessage<'_>| true;
    let source = give_away(&mut shard, &catalog, 16 * 1024, alive, |shard| most = most.max(shard.exports().count()));
    assert!(source.moved().slots > u64::from(SLOTS_EACH), "they do go: {}", source.moved().slots);
    assert_eq!(most, 2, "more than were to go at one time");
}

#[test]
fn a_confirmed_edit_skips_the_wait_for_room_but_the_autopilots_later_moves_do_not() {
    use crate::topology::Level;
    for (moved_slots_at, level) in [(None, Level::OLDEST), (None, Level::NEWEST), (Some(1), Level::NEWEST)] {
        let mut catalog = catalog(1);
        catalog.level = level;
        catalog.config_text.insert_str(0, "confirm_over_limit = 1\n");
        catalog.autopilot.moved_slots_at = moved_slots_at;
        let mut shard = shard_that_gives_to(1);
        let slot = Slot::new(0).unwrap();
        fill(&mut shard, slot, 100_000);
        // A forced move asks for memory alone.
        let hears = |message: &MoveMessage<'_>| {
            !matches!(message.body, MoveBody::Reserve { kind: ReserveKind::Ordinary | ReserveKind::Evicting, .. })
        };
        give_away(&mut shard, &catalog, 1 << 30, hears, |_| {});
        assert_eq!(shard.owns(slot).is_some(), moved_slots_at.is_some());
    }
}
