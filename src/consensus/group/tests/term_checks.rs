//! Term checks and commit notices, the two ways in which many groups save messages.

use super::distance::{Spread, voters, with_learner};
use super::*;

/// A check on its way from the first replica.
#[derive(Clone, Copy, Debug)]
struct Check {
    to: ReplicaId,
    term: Term,
    round: u64,
}

impl Spread {
    /// Begins a ReadIndex request at the first replica.
    fn begin_checks(&mut self, context: u64, spares: bool) -> Vec<Check> {
        self.of(1).read_index_by_term_checks(context, spares);
        self.unsent_checks()
    }

    fn unsent_checks(&mut self) -> Vec<Check> {
        let mut checks = Vec::new();
        self.of(1).take_term_checks(|to, term, round| checks.push(Check { to, term, round }));
        checks
    }

    /// Delivers a check and its response, if there is one. Returns the context that this confirms.
    fn deliver_check(&mut self, check: Check) -> Option<u64> {
        if !self.of(check.to.0).passes_term_check(check.term) {
            return None;
        }
        self.of(1).note_term_check(check.to, check.term, check.round).map(|answer| answer.context)
    }

    fn deliver_checks(&mut self, checks: &[Check]) -> Vec<Option<u64>> {
        checks.iter().map(|check| self.deliver_check(*check)).collect()
    }
}

#[test]
fn a_term_check_needs_a_majority_of_the_voters() {
    for (members, count, expected) in [
        (voters(3), 3, &[Some(7), None][..]),
        (voters(5), 5, &[None, Some(7), None, None]),
        (with_learner(3), 4, &[Some(7), None]),
    ] {
        let mut spread = Spread::led(&members, &vec![0; count]);
        let checks = spread.begin_checks(7, false);
        assert!(spread.of(1).raw.raft.msgs.is_empty(), "no heartbeat is sent");
        assert_eq!(spread.deliver_checks(&checks), expected, "{members:?}");
    }
}

#[test]
fn a_repeated_term_check_counts_once() {
    let mut spread = Spread::led(&voters(5), &[0; 5]);
    let checks = spread.begin_checks(7, false);
    assert_eq!(spread.deliver_checks(&[checks[0], checks[0], checks[1]]), [None, None, Some(7)]);
}

#[test]
fn a_deposed_leader_passes_no_term_check() {
    let mut spread = Spread::led(&voters(3), &[0; 3]);
    spread.isolated = vec![1];
    (2..=3).for_each(|number| spread.of(number).shorten_election_timeout(2));
    spread.ticks_until(|spread| spread.has_new_leader());
    assert!(spread.of(1).leads_surely(), "it has not noticed");
    let checks = spread.begin_checks(7, false);
    assert_eq!(spread.deliver_checks(&checks), [None, None]);
}

#[test]
fn a_term_check_confirms_earlier_rounds_but_no_later_one() {
    let mut spread = Spread::led(&voters(3), &[0; 3]);
    let [first, _, third, fourth] = [7, 8, 9, 10].map(|context| spread.begin_checks(context, false)[0]);
    assert_eq!(spread.deliver_checks(&[first, third, first, fourth]), [Some(7), Some(9), None, Some(10)]);
}

#[test]
fn a_term_check_answers_with_the_commit_index_at_its_start() {
    let mut spread = Spread::led(&voters(3), &[0; 3]);
    let (index, _) = spread.of(1).propose([WRITE]).unwrap();
    spread.exchange();
    let check = spread.begin_checks(7, false)[0];
    spread.of(1).propose([WRITE]).unwrap();
    spread.exchange();
    assert_eq!(spread.of(1).note_term_check(check.to, check.term, check.round), Some(ReadAnswer { context: 7, index }));
}

#[test]
fn a_term_check_of_an_earlier_term_is_ignored() {
    let mut spread = Spread::led(&voters(3), &[0; 3]);
    let old = spread.begin_checks(7, false)[0];
    for (from, to) in [(1, 2), (2, 1)] {
        spread.of(from).raw.transfer_leader(to);
        spread.ticks_until(|spread| spread.of(to).leads_surely());
    }
    let new = spread.begin_checks(8, false)[0];
    assert_eq!(spread.of(1).note_term_check(old.to, old.term, new.round), None);
    assert_eq!(spread.deliver_check(new), Some(8));
}

#[test]
fn a_term_check_that_went_to_one_voter_goes_to_all_at_the_next_tick() {
    let mut spread = Spread::led(&voters(3), &[0; 3]);
    let quickest = spread.begin_checks(7, true)[1];
    assert_eq!(spread.deliver_check(quickest), Some(7));
    let lost = spread.begin_checks(8, true);
    assert_eq!(Vec::from_iter(lost.iter().map(|check| check.to)), [quickest.to]);
    spread.of(1).tick();
    let checks = spread.unsent_checks();
    assert_eq!(spread.deliver_checks(&checks), [Some(8), None]);
}

#[test]
fn followers_learn_of_a_commit_at_once_unless_writes_keep_coming() {
    let mut trio = Trio::led();
    trio.of(1).defer_commit_notices(true);
    let write = |trio: &mut Trio| {
        let (index, _) = trio.of(1).propose([WRITE]).unwrap();
        trio.exchange();
        assert_eq!(trio.of(1).committed(), index);
        index
    };
    let first = write(&mut trio);
    assert_eq!(trio.of(2).committed(), first);
    let sent_before = trio.sent_to[1];
    let second = write(&mut trio);
    let third = write(&mut trio);
    assert_eq!((trio.sent_to[1] - sent_before, trio.of(2).committed()), (2, second));
    trio.tick(2);
    assert_eq!(trio.of(2).committed(), third, "a heartbeat tells it");
    let after_pause = write(&mut trio);
    assert_eq!(trio.of(2).committed(), after_pause);
}
