//! The leases of tasks stand still while their slot is frozen, and go on wherever it is served next.

use super::*;
use crate::topology::Epoch;

const T: u64 = 1_000_000;

/// A task was taken for a second, and its slot frozen 400 ms later. Returns the number of the export too.
fn frozen_with_a_lease() -> (Keyspace, Keyspace, u64) {
    let (mut source, mut target) = pair();
    source.rise(Level::NEWEST);
    ["TASK.PUT t job", "TASK.TAKE t LEASE 1000"].iter().for_each(|line| drop(apply(&mut source, T, line)));
    let number = export(&mut source, TARGET, &[slot("t")]);
    import(&source, &mut target, number);
    send(&source, &mut target, number, PIECE_BYTES);
    tick(&mut source, T + 400);
    freeze(&mut source, number);
    tick(&mut source, T + 9000);
    tick(&mut target, T + 9000);
    (source, target, number)
}

fn assert_rest_of_lease(keyspace: &mut Keyspace) {
    let now = keyspace.log_time().get();
    assert_eq!(apply(keyspace, now + 599, "TASK.TAKE t"), "*0\r\n");
    assert!(apply(keyspace, now + 600, "TASK.TAKE t").contains("job"));
}

#[test]
fn a_lease_continues_at_the_target() {
    let (source, mut target, number) = frozen_with_a_lease();
    send(&source, &mut target, number, PIECE_BYTES);
    assert_rest_of_lease(&mut target);
}

#[test]
fn a_lease_continues_when_the_move_is_undone() {
    let (mut source, _, number) = frozen_with_a_lease();
    end(&mut source, number, ExportEndHow::UndoRefused);
    assert_rest_of_lease(&mut source);
}

#[test]
fn a_lease_is_over_when_a_backup_is_restored() {
    let slots = frozen_with_a_lease().0.restored_slots().into_iter().map(|slot| (slot, Epoch(1))).collect();
    let mut restored = Keyspace::of_slots(SEED, slots, LogTime(T + 9000));
    assert!(apply(&mut restored, T + 9000, "TASK.TAKE t").contains("job"));
}
