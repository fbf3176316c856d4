//! Slot moves between two sets of twins, under writes.

use pontoon::keyspace::{Entry, ExportEndHow, ExportReader, Next, Step};
use pontoon::topology::{Revision, ShardId, Slot};

use super::commands::LargeValues;
use super::seed;
use super::twins::{Twins, eval};

const PIECE_BYTES: usize = 200_000;
const FROZEN_ROUND: u32 = 4;

fn slots() -> Vec<Slot> {
    vec![Slot::of_key(b"t"), Slot::of_key(b"u")]
}

fn log(twins: &mut Twins, step: Step<'_>) {
    twins.apply(&Entry::Move { time: twins.time, step });
}

/// Moves `slots()`, and calls `write` before each piece.
fn move_slots(source: &mut Twins, target: &mut Twins, mut write: impl FnMut(&mut Twins)) {
    (source.takes_slots, target.takes_slots) = (false, false);
    log(source, Step::ExportStart { to: ShardId(2), revision: Revision(1), slots: slots() });
    let export = source.resident().exports().next().unwrap().clone();
    let (number, id) = (export.number, export.id(ShardId(source.resident().ownership() + 1)));
    log(target, Step::ImportStart { id, slots: export.slots });
    let (mut readers, mut round, mut sequence) = ([(); 3].map(|()| ExportReader::default()), 0, 0);
    loop {
        write(source);
        let mut readers = readers.iter_mut();
        let piece = source.agree("a piece", |replica| {
            let reader = readers.next().unwrap();
            let pieces =
                replica.keyspace.fork().disk_mut().read_export_blocking(number, reader.clone(), (PIECE_BYTES, 1));
            let piece;
            (piece, *reader) = pieces.unwrap().swap_remove(0);
            piece
        });
        let (cursor, body) = (piece.cursor[..].into(), piece.body[..].into());
        if let Next::Finish(seals) = piece.next {
            log(target, Step::ImportFinish { id, sequence, log_time: source.resident().log_time(), seals, body });
            break;
        }
        if !piece.body.is_empty() {
            log(target, Step::ImportPiece { id, sequence, cursor, body });
            sequence += 1;
        }
        if piece.next == Next::RoundDone {
            round += 1;
            log(
                source,
                if round < FROZEN_ROUND { Step::ExportRound { number, round } } else { Step::Freeze { number, round } },
            );
        }
    }
    assert!(slots().into_iter().all(|slot| target.resident().owns(slot).is_some()), "the seals match");
    log(source, Step::ExportEnd { number, how: ExportEndHow::Gone });
    target.time = source.time.max(target.time);
}

#[test]
fn slots_move_back_and_forth_under_writes() {
    let seed = seed();
    let (mut one, mut other, mut large) = (Twins::new(seed), Twins::new(!seed), LargeValues::new(seed));
    one.own(slots());
    for _ in 0..6 {
        (0..30).for_each(|_| large.step(&mut one));
        let write = |twins: &mut Twins| {
            let is_served = twins.resident().owns(slots()[0]).is_some();
            (0..6).filter(|_| is_served).for_each(|_| large.step(twins));
        };
        move_slots(&mut one, &mut other, write);
        std::mem::swap(&mut one, &mut other);
    }
    one.check_stores();
    other.check_stores();
}

#[test]
fn d2_a_script_that_misses_keeps_the_base_of_a_moving_value() {
    let (mut source, mut target) = (Twins::new(1), Twins::new(2));
    source.own(slots());
    source.log(&format!("MSET {{t}}large {} {{t}}other 1", "x".repeat(70_000)));
    let script = eval("redis.call('APPEND', KEYS[1], 'y') return redis.call('INCR', '{t}other')", &["{t}large"]);
    move_slots(&mut source, &mut target, |twins| drop(twins.run(&script, true)));
    assert_eq!(source.eager().misses, u64::from(FROZEN_ROUND));
    assert_eq!(target.log("STRLEN {t}large"), ":70004\\r\\n");
}
