//! Several processes propose the same file to the catalog.

use super::*;

/// Gives a node the catalog, as its only voter.
fn give_catalog(trio: &mut Trio, node: usize) {
    let id = trio.catalog.catalog_shard().birth[0].id;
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
    let (start, hard_state) = (SnapshotPoint::birth([id]), HardState::default());
    let group = Group::restore(id, options, Restored { start, hard_state, entries: Vec::new() }).unwrap();
    let machine = Machine::Catalog(Arc::clone(&trio.catalog));
    trio.engines[node].add_replica(Replica::new(ShardId::CATALOG, id, group, machine, 0));
    trio.ticks(60);
}

#[test]
fn all_who_propose_a_file_hear_that_it_is_refused() {
    let mut trio = Trio::new(second(), true);
    give_catalog(&mut trio, 0);
    // Another proposal won, so this one's base is no longer the accepted version.
    let text = trio.catalog.config_text.replace("version = 1", "version = 3\nbase = 2");
    let file = trio.catalog.proposal(text, "f");
    let (connection, connection_generation, client, generation, shard) = (0, 0, 0, 0, ShardId::CATALOG);
    let ticket = |id| Ticket { connection, connection_generation, id, client, generation, shard };
    let (now, wall, tickets) = (trio.now(), trio.wall(), [1001, 1002, 1003]);
    trio.engines[0].catalog_commands(&[file], &tickets.map(ticket), now, wall, &mut trio.told);
    trio.exchange();
    for id in tickets {
        let reply = trio.reply(id).unwrap_or_default();
        assert!(reply.contains("the edit was made from version 2"), "{id}: {reply}");
    }
}
