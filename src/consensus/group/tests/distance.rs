//! Groups whose messages take several ticks to arrive.

use super::*;
use crate::consensus::{MembershipStep, Standstill};

/// Half of a round trip of 200 ms.
const FAR: usize = 4;

/// Replicas numbered from one. A message has the delay of the more distant of its two ends.
pub(super) struct Spread {
    groups: Vec<Group>,
    one_way_ticks: Vec<usize>,
    now: usize,
    /// By the tick of their arrival.
    on_way: Vec<(usize, Message)>,
    /// These replicas exchange messages only among themselves.
    pub(super) isolated: Vec<u64>,
    /// The ReadIndex requests that were answered.
    answered: Vec<ReadAnswer>,
}

impl Spread {
    /// The first replica leads.
    pub(super) fn led(members: &Members, one_way_ticks: &[usize]) -> Self {
        let restore = |number: u64| {
            let start = SnapshotPoint { members: members.clone(), ..SnapshotPoint::birth([]) };
            let options = options(number, 20 + 4 * number as usize);
            Group::restore(id(number), options, Restored { start, ..Restored::default() }).unwrap()
        };
        let groups = (1..=one_way_ticks.len() as u64).map(restore).collect();
        let (one_way_ticks, on_way, isolated, answered) = (one_way_ticks.into(), Vec::new(), Vec::new(), Vec::new());
        let mut spread = Self { groups, one_way_ticks, now: 0, on_way, isolated, answered };
        spread.of(1).campaign();
        spread.tick(ELECTION);
        assert!(spread.of(1).leads_surely());
        spread
    }

    pub(super) fn of(&mut self, number: u64) -> &mut Group {
        &mut self.groups[number as usize - 1]
    }

    pub(super) fn tick(&mut self, times: usize) {
        for _ in 0..times {
            self.exchange();
            self.now += 1;
            self.groups.iter_mut().for_each(Group::tick);
            self.exchange();
        }
    }

    /// Delivers what is due, until nothing is.
    pub(super) fn exchange(&mut self) {
        loop {
            let (mut actions, mut sent) = (GroupActions::default(), Vec::new());
            for group in &mut self.groups {
                while group.collect(&mut actions) {
                    sent.append(&mut actions.messages);
                    for held in actions.held.drain(..) {
                        group.persisted(held.number);
                        sent.extend(held.messages);
                    }
                }
            }
            self.answered.append(&mut actions.reads);
            for mut message in sent {
                self.of(message.from).annotate(&mut message);
                let [from, to] = [message.from, message.to].map(|end| self.one_way_ticks[end as usize - 1]);
                if self.isolated.contains(&message.from) == self.isolated.contains(&message.to) {
                    self.on_way.push((self.now + from.max(to), message));
                }
            }
            let due: Vec<_> = self.on_way.extract_if(.., |(at, _)| *at <= self.now).collect();
            if due.is_empty() {
                return;
            }
            due.into_iter().for_each(|(_, message)| self.of(message.to).step(message));
        }
    }

    /// The ticks that pass until `is_done` holds. It is checked once per tick.
    #[track_caller]
    pub(super) fn ticks_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) -> usize {
        let began = self.now;
        while !is_done(self) {
            assert!(self.now < began + 4 * ELECTION, "it does not happen");
            self.tick(1);
        }
        self.now - began
    }

    pub(super) fn has_new_leader(&self) -> bool {
        self.groups[1..].iter().any(Group::leads_surely)
    }
}

pub(super) fn voters(count: u64) -> Members {
    Members::of_voters((1..=count).map(id))
}

pub(super) fn with_learner(count: u64) -> Members {
    Members { learners: vec![id(count + 1)], ..voters(count) }
}

#[test]
fn a_follower_that_is_a_majority_with_its_leader_reads_in_one_round_trip() {
    for (members, reader, round_trips) in
        [(voters(2), 2, 1), (voters(3), 2, 1), (voters(4), 2, 2), (voters(5), 2, 2), (with_learner(3), 4, 2)]
    {
        let mut spread = Spread::led(&members, &vec![FAR; members.all().count()]);
        let (index, _) = spread.of(1).propose([WRITE]).unwrap();
        spread.ticks_until(|spread| spread.of(1).committed() == index);
        spread.of(reader).read_index(7, false);
        assert_eq!(spread.ticks_until(|spread| !spread.answered.is_empty()), round_trips * 2 * FAR, "{members:?}");
        assert_eq!(spread.answered, [ReadAnswer { context: 7, index }]);
        assert_eq!(spread.of(reader).committed(), index, "the follower can apply it without another message");
    }
}

#[test]
fn a_deposed_leader_confirms_no_read_of_a_member_that_is_no_majority_with_it() {
    let joint = Members { voters_outgoing: [1, 2, 3, 4, 5].map(id).into(), ..Members::of_voters([1, 2, 3].map(id)) };
    for (members, count, reader) in [(voters(5), 5, 2), (with_learner(3), 4, 4), (joint, 5, 2)] {
        let mut spread = Spread::led(&members, &vec![0; count]);
        spread.isolated = vec![1, reader];
        if members.voters_outgoing.is_empty() {
            (2..=count as u64).filter(|it| *it != reader).for_each(|it| spread.of(it).shorten_election_timeout(2));
            spread.ticks_until(|spread| spread.has_new_leader());
        }
        assert!(spread.of(1).leads_surely(), "it has not noticed");
        spread.of(reader).read_index(7, false);
        spread.tick(ELECTION);
        assert_eq!(spread.answered, [], "{members:?}");
    }
}

#[test]
fn a_follower_that_has_voted_in_a_later_term_drops_the_answer_of_its_former_leader() {
    let mut spread = Spread::led(&voters(3), &[0; 3]);
    // The request is held up, for example behind the follower's disk, while the two followers elect one of them.
    spread.of(2).read_index(7, false);
    let request = spread.of(2).raw.raft.msgs.pop().unwrap();
    spread.isolated = vec![1];
    [2, 3].into_iter().for_each(|it| spread.of(it).shorten_election_timeout(7 - 2 * it as usize));
    spread.ticks_until(|spread| spread.of(3).leads_surely());
    spread.of(1).step(request);
    let answer = spread.of(1).raw.raft.msgs.pop().unwrap();
    assert_eq!(answer.get_msg_type(), MessageType::MsgReadIndexResp);
    spread.of(2).step(answer);
    spread.exchange();
    assert_eq!(spread.answered, []);
}

#[test]
fn one_election_replaces_a_leader_that_hangs_or_is_gone_however_long_the_round_trip_is() {
    // If the leader is gone: how many ticks after the first follower the others notice that.
    let failures = || std::iter::once(None).chain((0..6).map(Some));
    let distances = [3, 5].into_iter().flat_map(|count| (0..=6).map(move |one_way| (count, one_way)));
    for ((count, one_way), lag) in distances.flat_map(|distance| failures().map(move |lag| (distance, lag))) {
        let mut spread = Spread::led(&voters(count), &vec![one_way; count as usize]);
        let (term, began) = (spread.of(1).term(), spread.now + one_way);
        spread.isolated = vec![1];
        spread.tick(one_way);
        let took = spread.ticks_until(|spread| {
            // As the engine does while the leader's node refuses connections.
            for (order, group) in spread.groups[1..].iter_mut().enumerate() {
                let is_due = lag.is_some_and(|lag| (spread.now - began) % 6 == lag * order.min(1));
                if is_due && group.leader().is_none_or(|it| it == id(1)) {
                    group.shorten_election_timeout(1 + 2 * order);
                }
            }
            spread.has_new_leader()
        });
        let case = format!("{count} voters, {one_way} ticks apart, lag: {lag:?}");
        assert_eq!(spread.of(2).term().0, term.0 + 1, "{case}");
        let waiting = match lag {
            Some(0) => 1,
            Some(_) => 12,
            None => 28,
        };
        // A pre-vote, a vote and a commit take a round trip each.
        assert!(took <= waiting + 6 * one_way, "{case}: {took} ticks");
    }
}

#[test]
fn a_distant_learner_is_promoted_while_a_near_majority_commits_writes() {
    let mut spread = Spread::led(&with_learner(3), &[0, 0, 0, FAR]);
    let wanted = [1, 2, 4].map(id);
    let mut steps = Vec::new();
    for _ in 0..2 * LEASE_TICKS {
        spread.of(1).propose([WRITE; 100]).unwrap();
        spread.tick(1);
        steps.push(spread.of(1).next_step(&wanted));
    }
    let exchange = MembershipStep::Change(MemberChange::Exchange { add: id(4), remove: id(3) });
    assert!(steps[LEASE_TICKS..].contains(&Some(exchange)), "{steps:?}");
}

#[test]
fn a_follower_that_is_a_round_trip_behind_is_caught_up_and_one_that_is_further_is_not() {
    // Round trips of 200 and 400 ms.
    let mut spread = Spread::led(&voters(5), &[0, 0, 0, FAR, 2 * FAR]);
    let mut caught_up = Vec::new();
    for tick in 0..4 * LEASE_TICKS {
        spread.of(1).propose([WRITE; 10]).unwrap();
        spread.tick(1);
        if tick >= LEASE_TICKS {
            caught_up.extend(spread.of(1).caught_up().unwrap());
        }
    }
    caught_up.sort_unstable();
    caught_up.dedup();
    assert_eq!(caught_up, [1, 2, 3, 4].map(id));
    assert_eq!(spread.of(2).caught_up(), None, "only a leader knows");
}

#[test]
fn a_new_leader_does_not_measure_followers_against_what_it_knew_as_a_follower() {
    let mut spread = Spread::led(&voters(3), &[0, 0, 0]);
    spread.isolated = vec![3];
    spread.of(1).propose([WRITE; 10]).unwrap();
    spread.tick(1);
    spread.of(1).transfer(id(2));
    spread.exchange();
    let committed = spread.of(2).committed();
    assert_eq!(spread.of(2).leader_view().earlier_commit, committed);
    spread.of(2).propose([WRITE; 10]).unwrap();
    spread.tick(1);
    assert!(spread.of(2).leader_view().earlier_commit >= committed);
}

#[test]
fn a_voter_that_is_a_round_trip_behind_is_not_named_as_an_obstacle() {
    let mut spread = Spread::led(&voters(3), &[0, 0, FAR]);
    let wanted = [1, 3].map(id);
    let mut possible_steps = 0;
    for _ in 0..4 * LEASE_TICKS {
        spread.of(1).propose([WRITE; 100]).unwrap();
        spread.tick(1);
        if spread.of(1).next_step(&wanted).is_some() {
            possible_steps += 1;
            assert_eq!(spread.of(1).left_to_do(&wanted), [Standstill::Leaves(id(2))]);
        }
    }
    assert!(possible_steps > LEASE_TICKS, "{possible_steps}");
}

#[test]
fn the_progress_of_a_learner_is_reported_against_the_present_commit_index() {
    let mut spread = Spread::led(&with_learner(3), &[0, 0, 0, FAR]);
    let wanted = [1, 2, 3, 4].map(id);
    for _ in 0..LEASE_TICKS {
        spread.of(1).propose([WRITE; 100]).unwrap();
        spread.tick(1);
    }
    spread.ticks_until(|spread| {
        spread.of(1).propose([WRITE; 100]).unwrap();
        let present = spread.of(1).committed();
        matches!(spread.of(1).left_to_do(&wanted)[..], [Standstill::Learns { committed, .. }] if committed == present)
    });
}

#[test]
fn an_intact_voter_is_dropped_only_if_the_remaining_majority_is_intact() {
    let removal = |number| Some(MembershipStep::Change(MemberChange::Remove(id(number))));
    for (damaged, towards_one_voter) in [(1, None), (3, removal(3))] {
        let mut spread = Spread::led(&voters(3), &[0, 0, FAR]);
        spread.of(damaged).announce_damage(true);
        spread.tick(ELECTION);
        for _ in 0..ELECTION {
            spread.tick(1);
            assert_eq!(spread.of(1).next_step(&[1, 3].map(id)), None);
        }
        spread.ticks_until(|spread| spread.of(1).next_step(&[id(1)]) == towards_one_voter);
        spread.of(damaged).announce_damage(false);
        spread.ticks_until(|spread| spread.of(1).next_step(&[1, 3].map(id)) == removal(2));
    }
}

#[test]
fn an_intact_voter_stays_until_a_new_leader_has_heard_of_the_others() {
    let mut spread = Spread::led(&voters(3), &[0, 0, 0]);
    spread.of(3).announce_damage(true);
    spread.of(1).transfer(id(2));
    spread.exchange();
    assert!(spread.of(2).leads_surely());
    for _ in 0..ELECTION {
        assert_eq!(spread.of(2).next_step(&[2, 3].map(id)), None);
        spread.tick(1);
    }
    spread.of(3).announce_damage(false);
    spread.ticks_until(|spread| spread.of(2).next_step(&[2, 3].map(id)).is_some());
}

#[test]
fn a_leader_that_is_replaced_finds_the_voter_that_takes_over() {
    for is_dead in [false, true] {
        let mut spread = Spread::led(&with_learner(3), &[0; 4]);
        let wanted = [2, 3, 4].map(id);
        if is_dead {
            spread.isolated = vec![2];
        } else {
            spread.of(2).decline(true);
        }
        spread.ticks_until(|spread| {
            for group in &mut spread.groups {
                match group.next_step(&wanted) {
                    Some(MembershipStep::Transfer(to)) => group.transfer(to),
                    Some(MembershipStep::Change(change)) => _ = group.propose_members(change, Revision(0)).unwrap(),
                    None => {}
                }
                assert_eq!(group.members().voters.len(), 3);
            }
            *spread.of(3).members() == Members::of_voters(wanted)
        });
        assert!(spread.of(3).leads_surely());
    }
}
