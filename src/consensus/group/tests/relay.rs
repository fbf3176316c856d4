//! A replica without state that leads only to pass on its log.

use super::*;

/// The leader is gone. The second replica has lost its state, and alone has the last write. Returns that write's index.
fn without_leader() -> (Trio, LogIndex) {
    let mut trio = Trio::led();
    trio.cut_off = Some(3);
    let (last, _) = trio.of(1).propose([WRITE]).unwrap();
    trio.tick(2);
    trio.cut_off = Some(1);
    trio.of(2).announce_damage(true);
    trio.of(2).relay_only(true);
    (trio, last)
}

fn tick_without_serving(trio: &mut Trio) {
    trio.tick(1);
    assert!(!trio.of(2).leads_surely() && trio.of(2).propose([WRITE]).is_err());
}

#[test]
fn a_relay_passes_on_its_log_and_its_leadership_and_serves_nothing() {
    let (mut trio, last) = without_leader();
    (0..4 * LEASE_TICKS + ELECTION).for_each(|_| tick_without_serving(&mut trio));
    assert!(trio.of(3).leads_surely() && trio.of(3).committed() > last);
    assert!(!trio.of(3).leads_by_transfer(), "it must treat the time without a leader as an outage");
}

#[test]
fn a_relay_steps_down_if_no_voter_takes_over() {
    let (mut trio, last) = without_leader();
    trio.of(3).announce_damage(true);
    trio.of(3).decline(true);
    (0..15 * LEASE_TICKS + 2 * ELECTION).for_each(|_| tick_without_serving(&mut trio));
    assert!(trio.of(3).leads_surely() && trio.of(3).committed() > last);
}
