//! Raft groups without disks or nodes, in event orders that those rarely produce.

mod copied;
mod distance;
mod history;
mod relay;
mod term_checks;
mod transfer;

use raft::{GetEntriesContext, Storage};

use super::*;
use crate::consensus::MemberChange;
use crate::topology::Revision;

#[test]
fn an_answered_entry_is_on_a_majority_before_and_after_a_change() {
    let of = |voters: &[u64], outgoing: &[u64]| {
        let ids = |numbers: &[u64]| numbers.iter().copied().map(ReplicaId).collect();
        Members { voters: ids(voters), voters_outgoing: ids(outgoing), ..Members::default() }.acknowledging()
    };
    assert_eq!([of(&[1], &[]), of(&[1, 2, 3], &[]), of(&[1, 2, 3, 4, 5], &[])], [0, 1, 2]);
    assert_eq!(of(&[1, 2, 3], &[1]), 0, "what was answered before may be on one");
}

const LEASE_TICKS: usize = 18;
/// Longer than any election timeout.
const ELECTION: usize = 80;

/// Three replicas whose messages arrive at once.
struct Trio {
    groups: Vec<Group>,
    /// The isolated replica.
    cut_off: Option<u64>,
    /// The replica whose disk hangs, and its pending writes.
    slow_disk: Option<u64>,
    unsynced: Vec<PendingMessages>,
    /// The ReadIndex requests that were answered.
    answered: Vec<u64>,
    /// How many messages went to each.
    sent_to: [usize; 5],
    /// If set, snapshots wait here for the test to deliver them.
    snapshots: Option<Vec<Message>>,
}

const WRITE: Bytes = Bytes::from_static(b"x");

fn id(number: u64) -> ReplicaId {
    ReplicaId(number)
}

fn group(number: u64) -> Group {
    group_with(number, 20 + 4 * number as usize)
}

fn options(number: u64, election_ticks: usize) -> GroupOptions {
    GroupOptions {
        heartbeat_ticks: 2,
        lease_ticks: LEASE_TICKS,
        election_ticks,
        append_bytes_max: 1 << 20,
        appends_in_flight_max: 256,
        uncommitted_bytes_max: 1 << 20,
        committed_bytes_max: 1 << 20,
        quiet_ticks: 0,
        keeps_leases: false,
        boot_nonce: number,
    }
}

fn group_with(number: u64, election_ticks: usize) -> Group {
    let start = SnapshotPoint::birth([1, 2, 3].map(ReplicaId));
    Group::restore(id(number), options(number, election_ticks), Restored { start, ..Restored::default() }).unwrap()
}

impl Trio {
    fn of_groups(groups: Vec<Group>) -> Self {
        let (unsynced, answered) = (Vec::new(), Vec::new());
        Self { groups, cut_off: None, slow_disk: None, unsynced, answered, sent_to: [0; 5], snapshots: None }
    }

    /// The first replica leads.
    fn led() -> Self {
        let mut trio = Self::of_groups((1..=3).map(group).collect());
        trio.tick(ELECTION);
        assert!(trio.of(1).leads_surely());
        trio
    }

    fn of(&mut self, number: u64) -> &mut Group {
        &mut self.groups[number as usize - 1]
    }

    fn tick(&mut self, times: usize) {
        for _ in 0..times {
            self.groups.iter_mut().for_each(Group::tick);
            self.exchange();
        }
    }

    /// Delivers messages until there are none.
    fn exchange(&mut self) {
        loop {
            let mut said = Vec::new();
            let mut group_actions = GroupActions::default();
            for (group, number) in self.groups.iter_mut().zip(1..) {
                while group.collect(&mut group_actions) {
                    let held = group_actions.held.iter_mut().flat_map(|held| &mut held.messages);
                    group_actions.messages.iter_mut().chain(held).for_each(|message| group.annotate(message));
                    said.append(&mut group_actions.messages);
                    for held in group_actions.held.drain(..) {
                        if self.slow_disk == Some(number) {
                            self.unsynced.push(held);
                            continue;
                        }
                        group.persisted(held.number);
                        said.extend(held.messages);
                    }
                }
            }
            self.answered.extend(group_actions.reads.iter().map(|read| read.context));
            said.iter().for_each(|message| self.sent_to[message.to as usize - 1] += 1);
            said.retain(|message| ![message.from, message.to].map(Some).contains(&self.cut_off));
            if let Some(snapshots) = &mut self.snapshots {
                snapshots.extend(said.extract_if(.., |message| message.get_msg_type() == MessageType::MsgSnapshot));
            }
            if said.is_empty() {
                return;
            }
            for message in said {
                self.of(message.to).step(message);
            }
        }
    }

    /// Completes the slow disk's oldest write.
    fn sync(&mut self) {
        let (number, held) = (self.slow_disk.unwrap(), self.unsynced.remove(0));
        self.of(number).persisted(held.number);
        self.exchange();
    }
}

#[test]
fn a_link_that_breaks_between_a_commit_and_a_write_makes_nobody_acknowledge_what_he_lacks() {
    let mut trio = Trio::led();
    // Both followers get an entry, and the leader receives one acknowledgement.
    trio.of(1).propose([WRITE]).unwrap();
    let mut sent = GroupActions::default();
    trio.of(1).collect(&mut sent);
    trio.of(1).persisted(sent.held[0].number);
    sent.messages.drain(..).for_each(|message| trio.of(message.to).step(message));
    let acknowledgment = trio.of(2).raw.raft.msgs.pop().unwrap();
    trio.of(3).raw.raft.msgs.clear();
    trio.of(1).step(acknowledgment);
    trio.of(1).report_unreachable(id(3));
    let (last, _) = trio.of(1).propose([WRITE]).unwrap();
    let wrong = trio.of(1).raw.raft.msgs.iter().find(|message| ready::is_misnumbered(message)).cloned();
    trio.of(3).step(wrong.expect("the library makes it"));
    assert!(trio.of(3).raw.raft.msgs.is_empty(), "it is not answered");
    trio.of(1).collect(&mut sent);
    assert!(sent.messages.iter().all(|message| message.to != 3), "it is not sent");
    trio.of(1).persisted(sent.held[1].number);
    trio.tick(6);
    assert_eq!((trio.of(3).last_index(), trio.of(3).committed()), (last, last));
}

#[test]
fn heartbeats_take_the_shortcut_unless_they_bring_news() {
    const WINDOW_BYTES: usize = 1 << 20;
    let mut trio = Trio::led();
    let beat = |trio: &mut Trio| {
        (0..2).for_each(|_| trio.of(1).tick());
        let heartbeats = trio.of(1).take_heartbeats(WINDOW_BYTES).expect("the leader has nothing else to do");
        heartbeats.into_iter().find(|message| message.to == 2).unwrap()
    };
    let heartbeat = beat(&mut trio);
    trio.of(2).step(heartbeat.clone());
    let [response] = <[Message; 1]>::try_from(trio.of(2).take_heartbeats(WINDOW_BYTES).unwrap()).unwrap();
    trio.of(1).step(response);
    assert_eq!(trio.of(1).take_heartbeats(WINDOW_BYTES), Some(Vec::new()));

    trio.of(1).propose([WRITE]).unwrap();
    assert_eq!(trio.of(1).take_heartbeats(WINDOW_BYTES), None, "an entry has to be written");
    trio.exchange();
    assert_eq!(trio.of(1).take_heartbeats(0), None, "the window has to be compacted");

    trio.of(2).step(Message { term: heartbeat.term + 1, ..heartbeat });
    assert_eq!(trio.of(2).take_heartbeats(WINDOW_BYTES), None, "the term has to be written");
    let mut actions = GroupActions::default();
    trio.of(2).collect(&mut actions);
    assert_eq!((actions.messages.len(), actions.held[0].messages.len()), (0, 1));
}

#[test]
fn replicas_that_stand_for_election_at_the_same_moment_elect_one_of_them() {
    let mut trio = Trio::of_groups((1..=3).map(|number| group_with(number, 24)).collect());
    trio.tick(24);
    assert_eq!(trio.groups.iter().filter(|group| group.leads_surely()).count(), 1);
}

#[test]
fn a_leader_that_applied_its_own_removal_steps_down_when_what_it_wrote_later_is_on_disk() {
    let mut trio = Trio::led();
    trio.slow_disk = Some(1);
    trio.of(1).propose_members(MemberChange::Remove(id(1)), Revision(1)).unwrap();
    trio.exchange();
    trio.of(1).propose([WRITE]).unwrap();
    trio.exchange();
    assert!(
        trio.of(1).members().contains(id(1)),
        "the others have it on disk, which commits it; it is applied when it is here"
    );
    while trio.of(1).members().contains(id(1)) {
        trio.sync();
    }
    assert!(!trio.unsynced.is_empty() && trio.of(1).leads());
    while !trio.unsynced.is_empty() {
        trio.sync();
    }
    assert!(!trio.of(1).leads() && trio.of(1).leader().is_none());
    assert_eq!(trio.of(1).propose([WRITE]), Err(ProposeError::NotLeader));
    trio.slow_disk = None;
    trio.tick(ELECTION);
    assert!(trio.of(2).leads_surely() && trio.of(2).propose([WRITE]).is_ok());
}

#[test]
fn a_leader_whose_transfer_failed_settles_its_members_all_the_same() {
    let mut trio = Trio::led();
    assert!(trio.of(1).reign().is_some() && trio.of(1).members_are_settled());
    trio.cut_off = Some(3);
    trio.of(1).transfer(id(3));
    assert!(!trio.of(1).leads());
    trio.tick(LEASE_TICKS + 1);
    assert!(trio.of(1).leads_surely(), "given up");
    assert_eq!(trio.of(1).reign(), None, "the message that makes the other stand may still arrive");
    trio.of(1).propose_members(MemberChange::Remove(id(3)), Revision(1)).unwrap();
    trio.exchange();
    let told_after = trio.of(1).last_index();
    assert_eq!(trio.of(1).members().voters, [1, 2].map(ReplicaId));
    assert!(!trio.of(1).members_are_settled(), "nobody else knows durably that it is so");
    trio.of(1).settle_members();
    assert!(!trio.of(1).members_are_settled(), "proposed and not committed");
    trio.exchange();
    assert!(trio.of(1).members_are_settled() && trio.of(1).reign().is_none());
    trio.of(1).settle_members();
    trio.exchange();
    assert_eq!(trio.of(1).last_index(), told_after.next(), "once is enough");
}

#[test]
fn to_confirm_the_members_changes_nothing_but_the_revision() {
    let mut trio = Trio::led();
    let before = trio.of(1).members().clone();
    trio.of(1).propose_members(MemberChange::Confirm(id(1)), Revision(7)).unwrap();
    trio.exchange();
    for number in 1..=3 {
        assert_eq!(trio.of(number).members(), &Members { revision: Revision(7), ..before.clone() });
    }
    trio.of(1).settle_members();
    trio.exchange();
    assert!(trio.of(1).members_are_settled() && trio.of(1).leads_surely());
}

/// Transfers the leadership to a replica that all can reach.
fn hand_to(trio: &mut Trio, from: u64, to: u64) {
    trio.of(from).transfer(id(to));
    trio.exchange();
    assert!(trio.of(to).leads_surely());
}

#[test]
fn a_leader_knows_whether_it_was_elected_by_a_transfer() {
    let mut trio = Trio::led();
    assert!(!trio.of(1).leads_by_transfer());
    hand_to(&mut trio, 1, 2);
    assert!(trio.of(2).leads_by_transfer());
    hand_to(&mut trio, 2, 3);
    assert!(!trio.of(2).leads_by_transfer() && trio.of(3).leads_by_transfer());
}

#[test]
fn a_change_that_was_lost_with_its_leader_hinders_no_later_one() {
    for by_snapshot in [false, true] {
        let mut trio = Trio::led();
        trio.cut_off = Some(1);
        let lost = trio.of(1).propose_members(MemberChange::Remove(id(3)), Revision(1)).unwrap();
        trio.tick(ELECTION);
        assert!(trio.of(2).leads_surely());
        trio.of(2).propose([WRITE]).unwrap();
        trio.exchange();
        if by_snapshot {
            trio.of(2).compact(0);
        }
        trio.cut_off = None;
        trio.tick(ELECTION);
        assert!(trio.of(1).applied().index > lost && trio.of(1).members().contains(id(3)));

        hand_to(&mut trio, 2, 1);
        assert!(trio.of(1).reign().is_some() && trio.of(1).members_are_settled());
        trio.of(1).propose_members(MemberChange::Remove(id(3)), Revision(1)).unwrap();
        trio.exchange();
        assert!(!trio.of(2).members().contains(id(3)));
    }
}

#[test]
fn members_are_settled_though_the_log_was_longer_when_they_changed() {
    for by_snapshot in [false, true] {
        let mut trio = Trio::led();
        trio.cut_off = Some(2);
        let at = trio.of(1).propose_members(MemberChange::Confirm(id(1)), Revision(1)).unwrap();
        trio.exchange();
        // It reaches the second replica, followed by entries that no other replica keeps.
        let store = trio.of(1).raw.store();
        let mut entries = store.entries(at.0, at.0 + 1, None, GetEntriesContext::empty(false)).unwrap();
        let (before, term) = (store.term(at.0 - 1).unwrap(), entries[0].term);
        entries.extend((1..=10).map(|more| Entry { term, index: at.0 + more, data: WRITE, ..Entry::default() }));
        let mut message = Message { from: 1, to: 2, term, index: at.0 - 1, log_term: before, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(entries.into());
        message.commit = at.0;
        trio.of(2).step(message);
        trio.exchange();
        assert!(trio.of(2).members().revision == Revision(1) && trio.of(2).last_index().0 == at.0 + 10);

        trio.of(1).transfer(id(3));
        trio.exchange();
        trio.of(3).propose([WRITE]).unwrap();
        trio.exchange();
        if by_snapshot {
            trio.of(3).compact(0);
        }
        trio.cut_off = None;
        trio.tick(LEASE_TICKS);
        let leaders = trio.of(3).applied().clone();
        assert!(trio.of(2).last_index() == leaders.index && leaders.index.0 < at.0 + 10);
        hand_to(&mut trio, 3, 2);
        trio.of(2).settle_members();
        trio.exchange();
        assert!(trio.of(2).members_are_settled(), "by snapshot: {by_snapshot}");
    }
}

#[test]
fn a_newcomer_without_a_state_stands_for_nothing() {
    let mut newcomer = Group::restore(id(1), options(1, 20), Restored::default()).unwrap();
    newcomer.campaign();
    assert!(!newcomer.leads() && newcomer.term() == Term(0));
    let mut trio = Trio::led();
    trio.of(2).stand_back(true);
    trio.of(2).campaign();
    trio.exchange();
    assert!(trio.of(1).leads(), "who is not to lead does not try");
}

/// The leader's ReadIndex request, and how many messages went to the second and the third since.
fn ask(trio: &mut Trio, context: u64) -> [usize; 2] {
    trio.sent_to = [0; 5];
    trio.of(1).read_index(context, true);
    trio.exchange();
    [trio.sent_to[1], trio.sent_to[2]]
}

#[test]
fn a_question_is_asked_of_the_quickest_alone_until_the_next_tick() {
    let mut trio = Trio::led();
    trio.tick(1);
    trio.cut_off = Some(2);
    assert_eq!(ask(&mut trio, 1), [1, 1], "who is the quickest is not known");
    trio.cut_off = None;
    assert_eq!(ask(&mut trio, 2), [0, 1]);
    assert_eq!(trio.answered, [1, 2]);
    trio.of(1).read_index(3, false);
    trio.exchange();
    assert_eq!((trio.answered.len(), trio.sent_to[1]), (3, 1), "nothing was to be saved");
    trio.tick(1);
    assert_eq!(ask(&mut trio, 4), [1, 1]);
}

#[test]
fn whoever_confirms_what_is_answered_already_is_not_the_quickest() {
    let mut trio = Trio::led();
    ask(&mut trio, 1);
    trio.tick(1);
    let (term, own, others) = (trio.of(1).term().0, 1_u64, 3_u64);
    for asked_by in [own, others] {
        let context = [asked_by.to_le_bytes(), 1_u64.to_le_bytes()].concat();
        let mut late = Message { from: 3, to: 1, term, context: context.into(), ..Message::default() };
        late.set_msg_type(MessageType::MsgHeartbeatResponse);
        trio.of(1).step(late);
    }
    assert_eq!(ask(&mut trio, 2), [1, 1]);
}

#[test]
fn a_question_to_one_who_stopped_is_asked_of_all_with_the_next_tick_or_when_its_connection_is_gone() {
    for notices in [false, true] {
        let mut trio = Trio::led();
        trio.tick(1);
        trio.cut_off = Some(2);
        ask(&mut trio, 1);
        trio.cut_off = Some(3);
        assert_eq!(ask(&mut trio, 2), [0, 1]);
        assert_eq!(trio.answered, [1]);
        if notices {
            trio.of(1).report_unreachable(id(3));
            trio.exchange();
        } else {
            trio.tick(1);
        }
        assert_eq!(trio.answered, [1, 2]);
        ask(&mut trio, 3);
        assert_eq!(trio.answered, [1, 2, 3], "the second is the quickest");
    }
}

#[test]
fn one_of_five_is_no_majority() {
    let start = SnapshotPoint::birth([1, 2, 3, 4, 5].map(ReplicaId));
    let groups = (1..=5).map(|number| {
        let restored = Restored { start: start.clone(), ..Restored::default() };
        Group::restore(id(number), options(number, 20 + 4 * number as usize), restored).unwrap()
    });
    let mut five = Trio::of_groups(groups.collect());
    five.tick(ELECTION);
    for context in 1..4 {
        ask(&mut five, context);
        assert_eq!(five.sent_to, [4, 1, 1, 1, 1]);
    }
    assert_eq!(five.answered, [1, 2, 3]);
}

#[test]
fn a_follower_keeps_in_memory_what_another_member_lacks_and_little_else() {
    const ENTRY_BYTES: usize = 200_000;
    let mut trio = Trio::led();
    trio.cut_off = Some(3);
    for _ in 0..10 {
        trio.of(1).propose([Bytes::from(vec![0; ENTRY_BYTES])]).unwrap();
        trio.exchange();
    }
    for (cut_off, kept) in [(Some(3), 10), (None, 1)] {
        trio.cut_off = cut_off;
        trio.tick(8);
        trio.of(2).compact(usize::MAX);
        assert_eq!(trio.of(2).raw.store().bytes(), kept * ENTRY_BYTES);
    }
}

#[test]
fn a_newcomer_is_a_full_voter_only_once_the_member_that_it_replaces_is_not_needed() {
    let members = Members { learners: vec![id(4)], ..SnapshotPoint::birth([1, 2, 3].map(id)).members };
    let start = SnapshotPoint { members, ..SnapshotPoint::birth([1, 2, 3].map(id)) };
    let group = |number| {
        let restored = Restored { start: start.clone(), ..Restored::default() };
        Group::restore(id(number), options(number, 20 + 4 * number as usize), restored).unwrap()
    };
    let mut trio = Trio::of_groups((1..=4).map(group).collect());
    trio.cut_off = Some(3);
    trio.tick(ELECTION);
    for change in [MemberChange::Exchange { add: id(4), remove: id(3) }, MemberChange::LeaveJoint] {
        trio.of(1).propose_members(change, Revision(1)).unwrap();
        trio.tick(4);
        assert!(trio.of(4).votes() && !trio.of(4).is_full_voter() && trio.of(2).is_full_voter(), "{change}");
    }
    trio.of(1).settle_members();
    trio.tick(4);
    assert!(trio.of(4).is_full_voter());
}
