//! Replicas that restart from disk snapshots of different times.

use super::*;
use crate::topology::LogTime;

const NOW: LogTime = LogTime(1_800_000_000_000);

/// A replica that restarts with committed entries of these terms, from index 6 on.
pub(super) fn restarted(number: u64, voters: &[u64], terms: &[u64]) -> Group {
    let entry =
        |(term, index): (&u64, u64)| LogEntry { index: LogIndex(index), term: Term(*term), kind: 0, data: WRITE };
    let entries: Vec<_> = terms.iter().zip(6..).map(entry).collect();
    let last = entries.last().unwrap();
    let hard_state = HardState { term: last.term, vote: id(1), commit: last.index };
    let start = SnapshotPoint::birth(voters.iter().copied().map(ReplicaId));
    let options = options(number, 20 + 4 * number as usize);
    let mut group = Group::restore(id(number), options, Restored { start, hard_state, entries }).unwrap();
    group.note_restart();
    group.set_wall_clock(NOW);
    group
}

fn append(previous: (u64, u64), terms: &[u64], commit: u64) -> Message {
    let (index, log_term) = previous;
    let mut message = Message { from: 1, to: 3, term: 100, index, log_term, commit, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    message.set_entries(
        terms.iter().zip(index + 1..).map(|(&term, index)| Entry { index, term, ..Entry::default() }).collect(),
    );
    message
}

#[test]
fn a_replica_from_a_later_snapshot_finds_the_conflict_and_is_never_proven() {
    let logs: [&[u64]; 3] = [&[6], &[6], &[6, 7, 7, 7]];
    let mut trio =
        Trio::of_groups(logs.iter().zip(1..).map(|(log, number)| restarted(number, &[1, 2, 3], log)).collect());
    trio.cut_off = Some(3);
    trio.tick(ELECTION);
    trio.cut_off = None;
    trio.tick(ELECTION);
    let term = trio.of(1).term();
    assert_eq!(trio.of(3).conflict(), Some((LogIndex(7), term)));
    assert_eq!([1, 2, 3].map(|number| trio.of(number).is_proven()), [true, true, false]);

    trio.of(1).transfer(id(2));
    trio.tick(1);
    assert_eq!(trio.of(2).term().0, term.0 + 1, "only the first election jumps");
}

#[test]
fn a_restart_of_a_follower_changes_no_term() {
    let mut trio = Trio::led();
    trio.groups[2] = restarted(3, &[1, 2, 3], &[6]);
    trio.cut_off = Some(3);
    trio.tick(ELECTION);
    trio.cut_off = None;
    trio.tick(ELECTION);
    assert_eq!([1, 2, 3].map(|number| trio.of(number).term()), [Term(6); 3]);
    assert!(trio.of(3).is_proven());
}

#[test]
fn a_sole_voter_takes_a_fresh_term() {
    let mut alone = Trio::of_groups(vec![restarted(1, &[1], &[6])]);
    alone.tick(ELECTION);
    assert!(alone.of(1).leads_surely() && alone.of(1).term().0 >= NOW.0 * 1000);
}

#[test]
fn only_compared_entries_are_acknowledged_and_only_committed_ones_prove_a_conflict() {
    let mut late = restarted(3, &[1, 2, 3], &[6, 6, 7, 7]);
    late.step(append((5, 5), &[6], 6));
    assert_eq!(late.raw.raft.msgs.pop().map(|response| response.index), Some(6));
    late.step(append((6, 6), &[6, 100], 7));
    assert!(late.raw.raft.msgs.is_empty() && late.conflict().is_none());
    late.step(append((9, 6), &[], 9));
    assert_eq!(late.conflict(), Some((LogIndex(9), Term(6))));
}

#[test]
fn a_snapshot_conflicts_unless_it_replaces_the_whole_committed_log() {
    for (index, conflicts) in [(7, true), (8, true), (9, false)] {
        let mut late = restarted(3, &[1, 2, 3], &[6, 7, 7]);
        let point = SnapshotPoint { index: LogIndex(index), term: Term(100), members: late.members().clone() };
        late.check_snapshot(&crate::consensus::snapshot_message(id(1), id(3), &point));
        assert_eq!(late.conflict().is_some(), conflicts, "at {index}");
    }
}
