//! What a replica may do in each condition that it can reach.

use raft::eraftpb::MessageType;

use super::*;
use crate::consensus::Message;
use crate::node::replica::AppliedLog;
use crate::node::replica::divergence::LEADS_MAX;
use crate::protocol::reports::poison::EntryPlace;

/// The columns on the left are the state, the role, the scripts, the store and the failure. `answers` explains the letters.
const TABLE: &str = "
present  follows  -         -        -      | . . . . . . G H I . . .
present  follows  -         -        failed | . . . . E . G . . . . .
present  follows  -         -        sealed | . . . . . . G . I . . .
present  follows  -         damaged  -      | . B C D . F . . . . . .
present  follows  -         damaged  failed | . B C D E F . . . . . .
present  follows  -         damaged  sealed | . B C D . F . . . . . .
present  follows  diverged  -        -      | . . . D E . . . . . . .
present  follows  diverged  -        failed | . . . D E . . . . . . .
present  follows  diverged  -        sealed | . . . D E . . . . . . .
present  follows  diverged  damaged  -      | . B C D . F . . . . . .
present  follows  diverged  damaged  failed | . B C D E F . . . . . .
present  follows  diverged  damaged  sealed | . B C D . F . . . . . .
present  leading  -         -        -      | . . . . . . G H I . . .
present  leading  -         -        failed | . . . . E . G . . . . .
present  leading  -         -        sealed | . . . . . . G . I . . .
present  leading  -         damaged  -      | . B C D . F G H I . . L
present  leading  -         damaged  failed | . B C D E F G . . . . L
present  leading  -         damaged  sealed | . B C D . F G . . . . L
present  leading  diverged  -        -      | . . . D E . G H I . . .
present  leading  diverged  -        failed | . . . D E . G . . . . .
present  leading  diverged  -        sealed | . . . D E . G . . . . .
present  leading  diverged  damaged  -      | . B C D . F G H I . . L
present  leading  diverged  damaged  failed | . B C D E F G . . . . L
present  leading  diverged  damaged  sealed | . B C D . F G . . . . L
present  stopped  -         -        -      | . . . . . F G . I J . .
present  stopped  -         -        failed | . . . . E F G . . J . .
present  stopped  -         -        sealed | . . . . . F G . I J . .
present  stopped  -         damaged  -      | . B C D . F . . . J . .
present  stopped  -         damaged  failed | . B C D E F . . . J . .
present  stopped  -         damaged  sealed | . B C D . F . . . J . .
present  stopped  diverged  -        -      | . . . D E F . . . J . .
present  stopped  diverged  -        failed | . . . D E F . . . J . .
present  stopped  diverged  -        sealed | . . . D E F . . . J . .
present  stopped  diverged  damaged  -      | . B C D . F . . . J . .
present  stopped  diverged  damaged  failed | . B C D E F . . . J . .
present  stopped  diverged  damaged  sealed | . B C D . F . . . J . .
lost     follows  -         -        -      | A B C D . F G . . J K .
lost     follows  -         -        failed | A B C D E F G . . J . .
lost     follows  -         -        sealed | A B C D . F G . . J . .
lost     stopped  -         -        -      | A B . D . F G . . J . .
lost     stopped  -         -        failed | A B . D E F G . . J . .
lost     stopped  -         -        sealed | A B . D . F G . . J . .
lost     stopped  -         damaged  -      | A B C D . F . . . J . .
lost     stopped  -         damaged  failed | A B C D E F . . . J . .
lost     stopped  -         damaged  sealed | A B C D . F . . . J . .
lost     stopped  diverged  -        -      | A B . D . F . . . J . .
lost     stopped  diverged  -        failed | A B . D E F . . . J . .
lost     stopped  diverged  -        sealed | A B . D . F . . . J . .
lost     stopped  diverged  damaged  -      | A B C D . F . . . J . .
lost     stopped  diverged  damaged  failed | A B C D E F . . . J . .
lost     stopped  diverged  damaged  sealed | A B C D . F . . . J . .
awaited  follows  -         -        -      | . . . . . . G . . . . .
awaited  follows  -         -        failed | . . . . E . G . . . . .
awaited  follows  -         -        sealed | . . . . . . G . . . . .
";

fn answers(log: &AppliedLog, later: Moment) -> [(char, bool); 12] {
    let mut response = Message { msg_type: MessageType::MsgHeartbeatResponse, ..Message::default() };
    log.group().annotate(&mut response);
    [
        ('A', log.health().has_lost_state()),
        ('B', log.health().is_damaged()),
        ('C', log.health().has_damaged_store()),
        ('D', log.health().needs_snapshot()),
        ('E', log.health().differs()),
        // Whether its heartbeats report damage.
        ('F', response.reject),
        ('G', log.health().is_trusted()),
        ('H', log.health().is_readable()),
        ('I', log.intact_state().is_ok()),
        ('J', log.health().must_not_lead()),
        ('K', log.health().may_relay(log.group().members())),
        ('L', log.health().is_last_resort(log.group().members(), later)),
    ]
}

/// A replica that joins the group of a trio, and has no snapshot yet.
fn newcomer() -> AppliedLog {
    let options = GroupOptions {
        heartbeat_ticks: 2,
        lease_ticks: LEASE_TICKS,
        election_ticks: 24,
        append_bytes_max: 1 << 20,
        appends_in_flight_max: 256,
        uncommitted_bytes_max: 1 << 20,
        committed_bytes_max: 1 << 20,
        quiet_ticks: 0,
        keeps_leases: false,
        boot_nonce: 1,
    };
    let id = ReplicaId(99);
    AppliedLog::new(SHARD, id, Group::restore(id, options, Restored::default()).unwrap(), Machine::Empty)
}

fn inflict(condition: &str, log: &mut AppliedLog, now: Moment) {
    match condition {
        "present" | "awaited" | "follows" | "leading" | "-" => {}
        "lost" => log.discard_state(),
        "stopped" => {
            let place = EntryPlace { index: log.state_index().next(), part: 0 };
            let is_starting = false;
            log.quarantine_mut().note_panic(place, None, is_starting);
        }
        "diverged" => log.divergence_mut().assume_found(now),
        "damaged" => log.note_damage(now),
        "failed" => log.fail("an entry cannot be decoded".to_owned()),
        "sealed" => log.seal(),
        other => panic!("unknown condition `{other}`"),
    }
}

#[test]
fn each_condition_allows_what_the_table_says() {
    for row in TABLE.trim().lines() {
        let (conditions, expected) = row.split_once("| ").unwrap();
        let mut trio = Trio::new(second(), true);
        let now = trio.now();
        let is_leading = conditions.contains("leading");
        if is_leading {
            trio.ticks(60);
        }
        let mut newcomer = newcomer();
        let member = trio.engines[0].replica_mut(SHARD).unwrap().log_mut();
        let log = if conditions.contains("awaited") { &mut newcomer } else { member };
        assert_eq!(log.is_leading(), is_leading);
        for condition in conditions.split_whitespace() {
            inflict(condition, log, now);
        }
        log.adopt_level(Level::NEWEST);
        let letters = answers(log, now + LEADS_MAX).map(|(letter, holds)| if holds { letter } else { '.' });
        assert_eq!(letters.map(String::from).join(" "), expected, "{conditions}");
    }
}
