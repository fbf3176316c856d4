//! Tests of what reports say.

use serde_json::json;

use super::*;
use crate::cli::status::gather::NodeAnswer;
use crate::cluster::client::operator::Target;
use crate::protocol::internal::control::{LeadersReport, MoveDirection, MovesReport, StallReport};
use crate::topology::Level;
use crate::topology::{CatalogCommand, Incarnation, LogIndex, Release, ReplicaId, ShardsConfig};

pub fn catalog() -> Catalog {
    let node = |i: u32| format!("[[node]]\nname = \"n{i}\"\naddr = \"h{i}:1\"\n");
    let shard = "[[shard]]\nname = \"a\"\nnodes = [\"n1\", \"n2\", \"n3\"]\n";
    let text = format!("version = 4\n{}{}{}{shard}", node(1), node(2), node(3));
    let config = ShardsConfig::parse(&text, "f").unwrap();
    Catalog { level: Level::OLDEST, ..Catalog::found(ClusterId(1), 2, &config, &BTreeMap::new()) }
}

/// A node's report on its replica of shard `a`.
pub fn answered(catalog: &Catalog, node: &str, role: Role, term: u64, applied: u64, committed: u64) -> NodeAnswer {
    let (shard, name) = (&catalog.data_shards()[0], NodeName::new(node));
    let replica = ReplicaReport {
        shard: shard.id,
        name: shard.name.clone(),
        replica: shard.replica_on(&name).unwrap().id,
        role,
        term: Term(term),
        leader: Some(ReplicaId(1)),
        applied: LogIndex(applied),
        committed: LogIndex(committed),
        keys: applied,
        bytes: applied * 10,
        types: BTreeMap::from([("string".to_owned(), TypeReport { keys: applied, bytes: applied * 10 })]),
        databases: Vec::new(),
        activity: Default::default(),
        slots: 16384,
        readable: true,
        voters: shard.replicas.iter().map(|r| r.id).collect(),
        joint_voters: Vec::new(),
        change: None,
        failed: None,
        orphan: false,
        moves: Vec::new(),
    };
    let (cluster, revision) = (Some(catalog.cluster), catalog.revision);
    let report = NodeReport {
        tls: Default::default(),
        file_checksum: None,
        is_exposed: false,
        users: crate::protocol::reports::users::UsersReport::default(),
        node: name.clone(),
        cluster,
        incarnation: Some(Incarnation(u128::from(node.as_bytes()[1]))),
        revision,
        version: 4,
        replicas: vec![replica],
        memory_bytes: 1000,
        memory_limit_bytes: 999,
        own_limits: None,
        working_memory: None,
        process_memory: None,
        placement: Default::default(),
        store: None,
        evicted_keys: 0,
        request_panics: None,
        cpu: None,
        disk: Default::default(),
        clock: Default::default(),
        move_bytes_per_second: 0,
        file_trouble: None,
        leaders: LeadersReport::default(),
        proxies: Vec::new(),
        backups: Vec::new(),
        release: Release::own(),
        up_ms: 0,
    };
    NodeAnswer { target: Target::at(name, format!("h{}:1", &node[1..])), report: Ok(report) }
}

pub fn dead(node: &str) -> NodeAnswer {
    let target = Target::at(NodeName::new(node), format!("h{}:1", &node[1..]));
    NodeAnswer { target, report: Err("connection refused".to_owned()) }
}

/// A former leader, the current leader and a dead node.
fn gathered() -> Gathered {
    let catalog = catalog();
    let answers = vec![
        answered(&catalog, "n1", Role::Leader, 3, 90, 90),
        answered(&catalog, "n2", Role::Leader, 5, 100, 101),
        dead("n3"),
    ];
    Gathered { doubt: None, is_of_dev: false, catalog: Some(catalog), answers }
}

/// The same, where n2 leads the catalog, too.
fn led(mut gathered: Gathered) -> Gathered {
    let catalog = gathered.catalog.as_ref().unwrap().catalog_shard();
    let replicas = &mut gathered.answers[1].report.as_mut().unwrap().replicas;
    let mut leader = replicas[0].clone();
    (leader.shard, leader.replica) = (catalog.id, catalog.replica_on(&NodeName::new("n2")).unwrap().id);
    leader.voters = catalog.replicas.iter().map(|r| r.id).collect();
    replicas.push(leader);
    gathered
}

#[test]
fn json_has_the_documented_fields() {
    let report = serde_json::to_value(StatusReport::of(&gathered())).unwrap();
    assert_eq!((&report["version"], &report["revision"]), (&json!(4), &json!(1)));
    let n3 = json!({"name": "n3", "addr": "h3:1", "zone": null, "alive": false, "problem": "connection refused", "memory_bytes": null, "memory_limit_bytes": null, "release": null});
    assert_eq!(report["nodes"][2], n3);
    let replicas = json!([
        {"node": "n1", "role": "leader", "applied": 90, "lag": 11, "alive": true, "orphan": false, "leaving": false},
        {"node": "n2", "role": "leader", "applied": 100, "lag": 1, "alive": true, "orphan": false, "leaving": false},
        {"node": "n3", "role": null, "applied": null, "lag": null, "alive": false, "orphan": false, "leaving": false},
    ]);
    let shard = json!({"name": "a", "id": 1, "closing": false, "leader": "n2", "term": 5, "slots": 16384, "slots_wanted": 16384, "keys": 100, "bytes": 1000, "types": {"string": {"keys": 100, "bytes": 1000}}, "clients_blocked": 0, "clients_detached": 0, "lost": false, "voters": 3, "replicas_wanted": 3, "replicas": replicas});
    assert_eq!(report["shards"], json!([shard]));
    assert_eq!(report["catalog"]["leader"], json!(null));
}

#[test]
fn with_disk_a_node_is_full_by_its_data_and_not_by_its_memory() {
    let mut gathered = gathered();
    for (answer, data_bytes) in gathered.answers.iter_mut().zip([10_000, 30_000]) {
        let store = json!({
            "data_bytes": data_bytes, "data_limit_bytes": 20_480, "resident_bytes": 1000, "file_bytes": 15_360, "runs": 3, "hits": 9,
            "misses": 1, "fetches": 2, "fetch_us": 500,
        });
        answer.report.as_mut().unwrap().store = Some(serde_json::from_value(store).unwrap());
    }
    let report = StatusReport::of(&gathered);
    let (table, json) = (report.table(), serde_json::to_value(&report).unwrap());
    let line = "data of n1: 9.8 KiB of 20.0 KiB, 10% in memory; files 15.0 KiB, up to 3 runs; hit rate 90%; fetches take 0.25 ms\n";
    assert!(table.contains(line) && table.contains("data of n2: 29.3 KiB of 20.0 KiB (full)"), "{table}");
    assert!(table.contains("1000 bytes of 999 bytes") && !table.contains(": full"), "{table}");
    assert_eq!(
        (&json["nodes"][0]["store"]["data_bytes"], &json["nodes"][0]["store"]["hits"]),
        (&json!(10_000), &json!(9))
    );
}

#[test]
fn a_node_with_a_full_disk_is_told_of() {
    let mut gathered = gathered();
    let report = gathered.answers[0].report.as_mut().unwrap();
    (report.disk.free_bytes, report.disk.wanted_bytes, report.disk.is_full) = (Some(9 << 20), 40 << 20, true);
    let table = StatusReport::of(&gathered).table();
    assert!(table.contains("its disk is nearly full (9 MiB are free, 40 are needed)"), "{table}");
}

#[test]
fn threads_cpu_shares_and_slow_commands_are_shown_for_the_nodes_that_report_them() {
    let mut gathered = gathered();
    assert!(!StatusReport::of(&gathered).table().contains("CPU"));
    for (answer, (threads, cpu_percent)) in gathered.answers.iter_mut().zip([(1, 0), (8, 93)]) {
        let report = answer.report.as_mut().unwrap();
        let cpu = json!({"threads": threads, "longest_turn_us": 11_500, "lacks_cpus": threads == 8});
        report.cpu = serde_json::from_value(cpu).unwrap();
        report.replicas[0].activity.cpu = Some(ReplicaCpu { cpu_percent, slow_reads: 2, slow_writes: 1 });
    }
    let status = StatusReport::of(&gathered);
    let (table, json) = (status.table(), serde_json::to_value(&status).unwrap());
    let expected = "CPU of n1: 1 thread, longest turn 12 ms\nCPU of n2: 8 threads, longest turn 12 ms; by shard: a 93%\n\
                    slow commands by shard: a (4 reads, 1 write)\n";
    assert!(table.contains(expected) && table.contains("all CPUs of n2 are busy: add nodes or CPUs"), "{table}");
    assert_eq!(["threads", "longest_turn_us"].map(|it| json["nodes"][1][it].as_u64()), [8, 11_500].map(Some));
    assert_eq!(
        ["cpu_percent", "slow_reads", "slow_writes"].map(|it| json["shards"][0][it].as_u64()),
        [93, 4, 1].map(Some)
    );
}

#[test]
fn a_node_with_a_wrong_clock_is_told_of() {
    let mut gathered = gathered();
    let report = gathered.answers[0].report.as_mut().unwrap();
    (report.clock.off_ms, report.clock.is_far) = (-60_000, true);
    let table = StatusReport::of(&gathered).table();
    assert!(table.contains("yes, but its clock is 60 s behind the others: it leads no shard"), "{table}");
}

#[test]
fn grouped_and_shed_requests_are_summed_over_former_and_current_leaders() {
    let status = |counts: [(u64, u64, u64); 2]| {
        let mut gathered = gathered();
        for (answer, (decided, grouped, shed)) in gathered.answers.iter_mut().zip(counts) {
            answer.report.as_mut().unwrap().replicas[0].activity.transactions =
                Some(TransactionsReport { writes: 0, decided, grouped, shed });
        }
        StatusReport::of(&gathered)
    };
    let line = |counts| {
        let table = status(counts).table();
        table.lines().find_map(|line| line.strip_prefix("cross-shard requests of shard a: ")).map(str::to_owned)
    };
    assert_eq!(line([(5, 0, 0), (7, 0, 0)]), None);
    assert_eq!(line([(5, 4, 0), (7, 2, 0)]).unwrap(), "12 decided, 6 of them in group commits");
    assert_eq!(line([(5, 0, 3), (7, 0, 0)]).unwrap(), "12 decided; 3 shed under overload");
    let json = serde_json::to_value(status([(5, 4, 3), (7, 2, 1)])).unwrap();
    assert_eq!(json["shards"][0]["transactions"], json!({"decided": 12, "writes": 0, "grouped": 6, "shed": 4}));
}

#[test]
fn a_report_of_an_older_release_has_no_transaction_counts() {
    let activity: crate::protocol::internal::control::ActivityReport =
        serde_json::from_value(json!({"clients_blocked": 1})).unwrap();
    assert_eq!(activity.transactions, None);
}

#[test]
fn the_step_limit_is_shown_unless_it_is_the_default() {
    let mut gathered = gathered();
    assert!(serde_json::to_value(StatusReport::of(&gathered)).unwrap().get("script_steps").is_none());
    gathered.catalog.as_mut().unwrap().script_steps = Some(20_000_000);
    let report = StatusReport::of(&gathered);
    assert!(report.table().contains("\nscript step limit: 20000000 (the default is 15000000, and "));
    assert_eq!(serde_json::to_value(report).unwrap()["script_steps"], 20_000_000);
}

#[test]
fn the_table_shows_what_is_down_and_who_leads() {
    let table = StatusReport::of(&gathered()).table();
    let expected = "\
cluster 00000000000000000000000000000001, version 4, revision 1

NODE  ADDRESS  ZONE  MEMORY                         ALIVE
n1    h1:1     -     1000 bytes of 999 bytes: full  yes
n2    h2:1     -     1000 bytes of 999 bytes: full  yes
n3    h3:1     -     -                              no: connection refused

SHARD    SLOTS  KEYS  BYTES  LEADER  TERM  VOTERS  REPLICAS (LAG)                          TYPES (KEYS, BYTES)
catalog  0      ?     ?      none    ?     ? of 3  n1 down, n2 down, n3 down
a        16384  100   1000   n2      5     2 of 3  n1 leader (11), n2 leader (1), n3 down  string (100, 1000)

KEYS includes 100 internal keys, such as the script cache, which DBSIZE leaves out

HOST  ISLAND  LEADERS  SHARE  WRITES/S  NODES
h1    1       0        0      0         n1
h2    1       0        0      0         n2
h3    1       0        0      ?         n3 (does not answer)

now, losing any one host stops nothing

backup: none

open: clients get in without a login; `pontoon user add` creates the first user
";
    assert_eq!(table, expected);
}

#[test]
fn a_node_that_lost_its_disk_is_followed_until_it_votes() {
    let (mut catalog, n3) = (catalog(), NodeName::new("n3"));
    let [old, new] = [7, u128::from(b'3')].map(Incarnation);
    catalog.nodes.get_mut(&n3).unwrap().incarnation = Some(old);
    let answers = |catalog: &Catalog, applied| {
        let leader = answered(catalog, "n1", Role::Leader, 3, 90, 90);
        vec![leader, answered(catalog, "n3", Role::Learner, 3, applied, applied)]
    };
    let mut gathered =
        Gathered { doubt: None, is_of_dev: false, answers: answers(&catalog, 5), catalog: Some(catalog.clone()) };
    gathered.answers[1].report.as_mut().unwrap().replicas.clear();
    let text = StatusReport::of(&gathered).table();
    assert!(text.contains("yes, but its data directory is not the one the cluster knows"), "{text}");
    let voters: Vec<_> = catalog.data_shards()[0].replicas.iter().map(|r| r.id).collect();
    catalog.apply(&CatalogCommand::ReplaceNode { name: n3, old, new });
    for (applied, what) in [(0, "joining, waiting for a snapshot"), (40, "joins: has 40 of 90 entries")] {
        let mut gathered = Gathered {
            doubt: None,
            is_of_dev: false,
            answers: answers(&catalog, applied),
            catalog: Some(catalog.clone()),
        };
        gathered.answers[0].report.as_mut().unwrap().replicas[0].voters = voters.clone();
        let text = StatusReport::of(&gathered).table();
        let expected =
            format!("\nshard a: replica 8 on n3 {what}\nshard a: replica 6 leaves once its replacement is a voter\n");
        assert!(text.ends_with(&expected), "{text}");
    }
    let gathered = Gathered { doubt: None, is_of_dev: false, answers: answers(&catalog, 90), catalog: Some(catalog) };
    assert_eq!(StatusReport::of(&gathered).changes, []);
}

/// The same cluster with a shard `b`, which gets half of the slots; of these, 100 have moved.
fn resharded() -> Gathered {
    let mut gathered = gathered();
    let catalog = gathered.catalog.as_mut().unwrap();
    let text = catalog.config_text.replace("version = 4", "version = 5");
    let text = format!("{text}[[shard]]\nname = \"b\"\nnodes = [\"n1\", \"n2\", \"n3\"]\n");
    catalog.apply(&catalog.proposal(text, "f"));
    let moves = MovesReport {
        peer: crate::topology::ShardId(2),
        name: ShardName::new("b"),
        direction: MoveDirection::Out,
        slots_left: 8091,
        slots_done: 100,
        keys_moved: 600,
        bytes_moved: 9000,
        keys_per_second: 300,
        bytes_per_second: 4500,
        eta_ms: Some(162_000),
        copying: 2,
        frozen: 1,
        stall: Some(StallReport { reason: "shard b has no leader".to_owned(), for_ms: 1500 }),
    };
    gathered.answers[1].report.as_mut().unwrap().replicas[0].moves = vec![moves];
    gathered
}

#[test]
fn slots_on_their_way_are_told_with_speed_and_stalls() {
    let gathered = resharded();
    let report = StatusReport::of(&gathered);
    let table = report.table();
    for line in [
        "\na        16384 -> 8193 ",
        "\n0 of 8191 slots have moved, 300 keys/s, 4.4 KiB/s, 2 min 42 s to go\n",
        "\nslots a -> b: 0 moved, 8191 left, 2 batches copying, 1 frozen, 300 keys/s, 4.4 KiB/s, 2 min 42 s to go; \
         stalled for 2 s: shard b has no leader\n",
    ] {
        assert!(table.contains(line), "{line} is not in {table}");
    }
    assert!(!StatusReport::of(&led(gathered)).is_settled(0));
    let json = serde_json::to_value(&report).unwrap();
    assert_eq!(json["progress"]["moves"][0]["stall"], json!({"reason": "shard b has no leader", "for_ms": 1500}));
}

#[test]
fn nothing_is_settled_before_its_version_is_there_and_every_shard_has_a_leader() {
    let mut gathered = led(gathered());
    let settled = |gathered: &Gathered, version| StatusReport::of(gathered).is_settled(version);
    assert!(settled(&gathered, 4) && !settled(&gathered, 5));
    for answer in &mut gathered.answers[..2] {
        answer.report.as_mut().unwrap().replicas[0].role = Role::Follower;
    }
    assert!(!settled(&gathered, 4), "an election: nobody can say who votes");
}

#[test]
fn a_node_may_lead_until_another_is_known_to() {
    let mut gathered = gathered();
    let shard = gathered.catalog.as_ref().unwrap().data_shards()[0].clone();
    let may_lead = |gathered: &Gathered| {
        ["n1", "n2", "n3", "n4"]
            .into_iter()
            .filter(|n| gathered.may_lead(&shard, &NodeName::new(n)))
            .collect::<Vec<_>>()
    };
    assert_eq!(may_lead(&gathered), ["n2"]);
    gathered.answers = vec![dead("n1"), dead("n2"), dead("n3")];
    assert_eq!(may_lead(&gathered), ["n1", "n2", "n3"], "silence says nothing");
}

#[test]
fn what_leaves_or_is_kept_away_is_told() {
    let mut gathered = gathered();
    let catalog = gathered.catalog.as_mut().unwrap();
    let text = catalog.config_text.replace("version = 4", "version = 5");
    let text = text.replace("[[node]]\nname = \"n3\"\naddr = \"h3:1\"\n", "").replace(", \"n3\"", "");
    catalog.apply(&catalog.proposal(text, "f"));
    catalog.apply(&CatalogCommand::EvictLeaders { node: NodeName::new("n2"), evicted: true });
    gathered.answers[0].report.as_mut().unwrap().file_trouble = Some("version 5 is refused: so it is".to_owned());
    let (name, run_id, from) = ("proxy".to_owned(), "77".to_owned(), Some("10.0.0.9".to_owned()));
    let proxy = ProxyReport {
        hides_from_map: false,
        ready_since_ms: Default::default(),
        replica: None,
        file_checksum: None,
        lacks: Vec::new(),
        zone: None,
        endpoint: None,
        order: Default::default(),
        outage_errors: Default::default(),
        tls: Default::default(),
        users: crate::protocol::reports::users::UsersReport::default(),
        name,
        run_id,
        from,
        port: 6379,
        other_ports: BTreeMap::new(),
        is_unready: false,
        is_exposed: false,
        is_ending: false,
        offered_level: None,
        listeners: Some(3),
        file_trouble: Some("so it is too".to_owned()),
        release: Release::own(),
    };
    for answer in gathered.answers.iter_mut().filter_map(|answer| answer.report.as_mut().ok()) {
        answer.proxies = vec![proxy.clone()];
    }
    gathered.answers[1].report.as_mut().unwrap().proxies.clear();
    let table = StatusReport::of(&gathered).table();
    for line in [
        "2 of 2  n1 leader (11), n2 leader (1), n3 down leaving",
        "\nnode n3 will be removed once its replicas have left: catalog, a\n",
        "\nleaders are evicted from node n2, which still leads: a\n",
        "\nshard a: replica 6 on n3 leaves\n",
        "\nproxy at 10.0.0.9:6379 does not reach node n2: its subscribers miss the messages routed through that node\n",
        "\nthe shards.toml of n1 is not the accepted file: version 5 is refused: so it is\n\
         the shards.toml of proxy at 10.0.0.9, port 6379 is not the accepted file: so it is too\n",
    ] {
        assert!(table.contains(line), "{line} is not in {table}");
    }
}

#[test]
fn a_shard_is_lost_when_nobody_is_left_who_was_there_when_it_was_formed_or_has_anything() {
    let mut catalog = catalog();
    let nodes = ["n1", "n2", "n3"];
    let lost = |catalog: &Catalog, applied| {
        let answers = nodes.map(|node| answered(catalog, node, Role::Learner, 0, applied, 0)).to_vec();
        StatusReport::of(&Gathered { doubt: None, is_of_dev: false, catalog: Some(catalog.clone()), answers }).shards[0]
            .lost
    };
    for node in nodes {
        assert!(!lost(&catalog, 0), "one that was there may only start");
        let name = NodeName::new(node);
        let (old, new) = (Incarnation(1), Incarnation(u128::from(node.as_bytes()[1])));
        catalog.nodes.get_mut(&name).unwrap().incarnation = Some(old);
        catalog.apply(&CatalogCommand::ReplaceNode { name, old, new });
    }
    assert!(!lost(&catalog, 1) && lost(&catalog, 0));
    let answers = vec![answered(&catalog, "n1", Role::Learner, 0, 0, 0), dead("n2"), dead("n3")];
    assert!(
        !StatusReport::of(&Gathered { doubt: None, is_of_dev: false, catalog: Some(catalog), answers }).shards[0].lost,
        "n2 may have it"
    );
}

#[test]
fn a_replica_that_stopped_says_why() {
    let mut gathered = gathered();
    let report = gathered.answers[1].report.as_mut().unwrap();
    report.replicas[0].failed = Some("index 9: an entry cannot be decoded".to_owned());
    let text = StatusReport::of(&gathered).table();
    assert!(text.ends_with("\nshard a: the replica on n2 stopped: index 9: an entry cannot be decoded\n"), "{text}");
}

#[test]
fn dev_counts_as_stopped_only_if_nothing_listens() {
    let mut gathered = Gathered { is_of_dev: true, answers: vec![dead("n1"), dead("n2")], ..Gathered::default() };
    assert!(gathered.is_stopped_dev());
    gathered.answers[1].report = Err("links need the cluster's secret".to_owned());
    assert!(!gathered.is_stopped_dev());
}

#[test]
fn without_a_catalog_or_an_answer_that_is_what_is_said() {
    let mut silent = Gathered { doubt: None, is_of_dev: false, catalog: None, answers: vec![dead("n1")] };
    assert!(StatusReport::of(&silent).table().starts_with("no node answered\n"));
    silent.answers.push(answered(&catalog(), "n2", Role::Follower, 1, 1, 1));
    assert!(StatusReport::of(&silent).table().starts_with("no cluster yet"));
}

#[test]
fn a_shard_without_a_leader_is_leaderless_and_shows_its_most_advanced_replica() {
    let catalog = catalog();
    let answers =
        vec![answered(&catalog, "n1", Role::Follower, 6, 7, 9), answered(&catalog, "n2", Role::Follower, 5, 8, 8)];
    let report = StatusReport::of(&Gathered { doubt: None, is_of_dev: false, catalog: Some(catalog), answers });
    assert_eq!(report.leaderless(), [&ShardName::new("catalog"), &ShardName::new("a")]);
    assert_eq!((report.shards[0].keys, report.shards[0].term), (8, Term(6)));
}

#[test]
fn a_replica_that_is_read_without_a_leader_is_shown_as_an_orphan() {
    let mut gathered = gathered();
    gathered.answers[0] = answered(gathered.catalog.as_ref().unwrap(), "n1", Role::Follower, 7, 90, 90);
    gathered.answers[0].report.as_mut().unwrap().replicas[0].orphan = true;
    let report = StatusReport::of(&gathered);
    assert_eq!(report.shards[0].replicas[0].text(), "n1 orphan (11)");
}

#[test]
fn a_key_is_where_its_slots_owner_is() {
    let gathered = gathered();
    let place = KeyLocation::of(&gathered, gathered.catalog.as_ref().unwrap(), 0, b"{123456789}x");
    assert_eq!(
        place.text(),
        "slot      14630\nshard     a\nleader    n2 at h2:1\nreplicas  n1 leader (11), n2 leader (1), n3 down\n"
    );
    assert_eq!(serde_json::to_value(&place).unwrap()["addr"], json!("h2:1"));
}

#[test]
fn no_other_node_may_stop_while_a_replica_builds_its_indexes_after_a_start() {
    let catalog = catalog();
    let roles = [("n1", Role::Leader), ("n2", Role::Follower), ("n3", Role::Follower)];
    let mut answers = roles.map(|(node, role)| answered(&catalog, node, role, 3, 90, 90)).to_vec();
    let indexes = &mut answers[2].report.as_mut().unwrap().replicas[0].activity.indexes;
    indexes.get_or_insert_default().is_cold = true;
    let gathered = Gathered { doubt: None, is_of_dev: false, answers, catalog: Some(catalog.clone()) };
    let is_needed = |node| {
        crate::cli::status::upgrade::needed_by(
            &gathered,
            &gathered.suspects(),
            &catalog.data_shards()[0],
            &NodeName::new(node),
        )
        .is_some()
    };
    assert_eq!(["n1", "n2", "n3"].map(is_needed), [true, true, false]);
}

#[test]
fn no_node_may_stop_while_a_new_replica_depends_on_the_old_members() {
    let catalog = catalog();
    let needed = |third: Role, is_joint: bool| {
        let roles = [("n1", Role::Leader), ("n2", Role::Follower), ("n3", third)];
        let mut answers = roles.map(|(node, role)| answered(&catalog, node, role, 3, 90, 90)).to_vec();
        let leader = &mut answers[0].report.as_mut().unwrap().replicas[0];
        leader.joint_voters = if is_joint { vec![leader.voters.clone(); 2] } else { Vec::new() };
        let gathered = Gathered { doubt: None, is_of_dev: false, answers, catalog: Some(catalog.clone()) };
        crate::cli::status::upgrade::needed_by(
            &gathered,
            &gathered.suspects(),
            &catalog.data_shards()[0],
            &NodeName::new("n2"),
        )
        .is_some()
    };
    assert_eq!(
        [needed(Role::Follower, false), needed(Role::Learner, false), needed(Role::Follower, true)],
        [false, true, true]
    );
}
