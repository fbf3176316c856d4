//! Tests of what is made of the reports of nodes. That each trouble shows in a real cluster is in `tests/cluster/operations/problems.rs`.

use super::*;
use crate::cli::diagnosis::sheet::TextSheet;
use crate::cli::status::gather::{Gathered, Insight, Insights, NodeAnswer};
use crate::cli::status::report::tests::{answered, catalog, dead};
use crate::protocol::internal::frame::Role;
use crate::protocol::reports::cpu::{CpuLimit, CpuReport, EngineStall};
use crate::protocol::reports::indexes::IndexesReport;
use crate::protocol::reports::measures::{HotKey, LoadReport, Tally};
use crate::protocol::reports::store::ReadCounts;
use crate::protocol::reports::vitals::{ConditionReport, EventReport, TroubleKind};
use crate::topology::{Catalog, ClusterId, Level, NodeName, ShardId, ShardsConfig, Slot};

const NOW_MS: u64 = 11_564_000;

/// A cluster of three nodes and so many shards, all led by n1, in which these nodes answer.
fn cluster(shards: usize, alive: &[&str]) -> Gathered {
    let mut text = catalog().config_text;
    text.extend(
        (1..shards).map(|number| format!("[[shard]]\nname = \"s{number}\"\nnodes = [\"n1\", \"n2\", \"n3\"]\n")),
    );
    let catalog = Catalog::found(ClusterId(1), 2, &ShardsConfig::parse(&text, "f").unwrap(), &BTreeMap::new());
    let answer = |node: &str| -> NodeAnswer {
        let mut answer = answered(&catalog, node, Role::Follower, 1, 100, 100);
        let report = answer.report.as_mut().unwrap();
        let (model, has_leader) = (report.replicas.remove(0), alive.len() > 1);
        (report.memory_limit_bytes, report.up_ms) = (0, NOW_MS);
        for shard in &catalog.shards {
            let mut replica = model.clone();
            (replica.shard, replica.replica) = (shard.id, shard.replica_on(&report.node).unwrap().id);
            replica.leader = has_leader.then_some(shard.replicas[0].id);
            replica.role = if has_leader && node == "n1" { Role::Leader } else { Role::Follower };
            replica.voters = shard.replicas.iter().map(|it| it.id).collect();
            report.replicas.push(replica);
        }
        if alive.contains(&node) { answer } else { dead(node) }
    };
    Gathered {
        doubt: None,
        is_of_dev: false,
        answers: ["n1", "n2", "n3"].map(answer).into(),
        catalog: Some(Catalog { level: Level::NEWEST, ..catalog }),
    }
}

fn insights(of_nodes: &[&str], change: impl Fn(&str, &mut Insight)) -> Insights {
    let insight = |node: &&str| {
        let mut insight = Insight { at_ms: NOW_MS, ..Insight::default() };
        insight.vitals.date_ms = NOW_MS;
        change(node, &mut insight);
        (NodeName::new(node), insight)
    };
    of_nodes.iter().map(insight).collect()
}

fn overview(gathered: &Gathered, insights: &Insights, onsets: &mut Onsets, now_ms: u64) -> Overview {
    let status = StatusReport::of(gathered);
    let facts = ClusterFacts::of(gathered, insights, &status, now_ms);
    let troubles = facts.troubles();
    Overview::of(facts, troubles, onsets)
}

fn kinds(gathered: &Gathered, insights: &Insights) -> Vec<String> {
    let troubles = overview(gathered, insights, &mut Onsets::default(), NOW_MS).troubles;
    troubles.iter().map(|trouble| format!("{} {}", trouble.kind.name(), trouble.about)).collect()
}

fn condition(kind: TroubleKind, about: &str, for_ms: u64) -> ConditionReport {
    ConditionReport { kind: kind.name().to_owned(), about: about.to_owned(), for_ms }
}

fn load(run_id: &str, number: u64, span_ms: u64, all: Tally) -> LoadReport {
    LoadReport { run_id: run_id.to_owned(), number, span_ms, all, ..LoadReport::default() }
}

#[test]
fn the_first_lines_answer_the_five_questions() {
    let insights = insights(&["n1"], |_, insight| {
        let (gone, leaderless) = (TroubleKind::ProcessGone, TroubleKind::ShardWithoutLeader);
        insight.vitals.conditions = vec![condition(gone, "n2", 46_000), condition(leaderless, "a", 41_000)];
        insight.vitals.events =
            vec![EventReport { ago_ms: 46_000, says: "n2 gone".to_owned(), is_of_others: true, mark: None }];
        let key = HotKey {
            key: "k\x1b[2J".to_owned(),
            database: 0,
            slot: Slot::of_key(b"k"),
            reads_per_second: 31,
            writes_per_second: 0,
        };
        let all = Tally { requests: 100, ..Tally::default() };
        insight.measures.loads = vec![LoadReport { waiting: 1204, hot_keys: vec![key], ..load("p", 1, 1000, all) }];
    });
    let overview = overview(&cluster(1, &["n1"]), &insights, &mut Onsets::default(), NOW_MS);
    let text = TextSheet::new(100).overview(&overview, "").text();
    let expected = format!(
        "\
1 shard, 3 nodes, 0 proxies, version 4, ? keys                                          03:12:44 UTC
CLIENTS  WAIT: no leader of shard a for 41 s, 100% of all slots; requests: 1,204 wait, and fail at
         their deadline
DATA     NOTHING LOST: keep the disks of n2, n3, which may have the last writes of shard a and the
         catalog
TROUBLE  shard a and the catalog have no leader: requests for 16384 of 16384 slots wait (for 41 s)
  DO     start n2 or n3, with the old disk: recovery is automatic then. If the disks are gone, see
         `pontoon recover` > alerts/shard-without-leader
TROUBLE  node n2 at h2:1 does not answer: connection refused (for 46 s)
  DO     start n2, with its disk mounted: it catches up automatically. If it exits again, check its
         log > alerts/process-gone
TROUBLE  node n3 at h3:1 does not answer: connection refused
  DO     start n3, with its disk mounted: it catches up automatically. If it exits again, check its
         log > alerts/process-gone
RECENT   03:11:58 n2 gone
SLOTS    {}
         ! wait
LOAD     key k?[2J 31%
",
        "!".repeat(91)
    );
    assert!(text.starts_with(&expected), "{text}");
}

#[test]
fn shards_that_list_their_nodes_in_different_orders_share_one_problem() {
    let mut gathered = cluster(2, &["n1"]);
    gathered.catalog.as_mut().unwrap().shards.last_mut().unwrap().replicas.reverse();
    let kinds = kinds(&gathered, &insights(&["n1"], |_, _| ()));
    assert_eq!(kinds.iter().filter(|kind| kind.starts_with("shard-without-leader")).count(), 1, "{kinds:?}");
}

#[test]
fn keys_and_search_indexes_are_summed_over_the_leaders() {
    let mut gathered = cluster(2, &["n1", "n2", "n3"]);
    for answer in &mut gathered.answers {
        let shards = &mut answer.report.as_mut().unwrap().replicas[1..];
        for replica in &mut *shards {
            let database = serde_json::json!({ "database": crate::topology::Database::FIRST, "keys": 600 });
            replica.databases = vec![serde_json::from_value(database).unwrap()];
            replica.activity.indexes = Some(IndexesReport { documents: 500, bytes: 1 << 20, ..Default::default() });
        }
        shards[0].activity.indexes.as_mut().unwrap().defined = 3;
        shards[0].activity.index_names = vec!["shop".to_owned(), "blog".to_owned()];
    }
    let overview = overview(&gathered, &insights(&["n1", "n2", "n3"], |_, _| ()), &mut Onsets::default(), NOW_MS);
    assert_eq!(overview.heading, "2 shards, 3 nodes, 0 proxies, version 4, 1,200 keys");
    assert_eq!(overview.data.says, "each shard has at least 3 replicas; no backup");
    let table = overview.tables("").into_iter().find(|table| table.id == "indexes").unwrap();
    assert_eq!(table.rows[0].1, ["3", "blog, shop and 1 more", "1,000", "2.0 MiB"]);
}

#[test]
fn a_thousand_shards_make_one_trouble_and_fifty_rows_and_the_rest_is_found_by_name() {
    let mut gathered = cluster(1000, &["n1", "n2"]);
    gathered.answers[1].report.as_mut().unwrap().replicas[778].failed = Some("why".to_owned());
    let overview = overview(&gathered, &insights(&["n1", "n2"], |_, _| ()), &mut Onsets::default(), NOW_MS);
    let kinds: Vec<_> = overview.troubles.iter().map(|trouble| trouble.kind.name()).collect();
    assert_eq!(kinds, ["replicas-differ", "process-gone", "one-failure-left"]);
    assert!(overview.troubles[2].says.ends_with("and 992 more and the catalog"), "{:?}", overview.troubles);
    let names = |find| overview.tables(find)[0].rows.iter().map(|(_, cells)| cells[0].clone()).collect::<Vec<_>>();
    assert_eq!((names("").len(), names("n3").len(), names("s998")), (50, 50, vec!["s998".to_owned()]));
    assert_eq!(names("s77")[0], "s77");
}

#[test]
fn a_short_election_is_no_trouble_and_a_leader_that_only_others_reach_is_one() {
    let mut electing = cluster(1, &["n1", "n2", "n3"]);
    electing.answers[0].report.as_mut().unwrap().replicas[1].role = Role::Follower;
    let since = |ms| {
        insights(&["n2"], |_, it| it.vitals.conditions = vec![condition(TroubleKind::ShardWithoutLeader, "a", ms)])
    };
    assert_eq!(kinds(&electing, &since(900)), [""; 0]);
    assert_eq!(kinds(&electing, &since(1000)), ["shard-without-leader a"]);
    assert_eq!(kinds(&cluster(1, &["n2", "n3"]), &Insights::new()), ["process-gone n1", "one-failure-left a, catalog"]);
}

#[test]
fn what_fills_is_told_before_it_is_full_and_the_odd_clock_is_the_wrong_one() {
    let mut gathered = cluster(1, &["n1", "n2", "n3"]);
    let report = gathered.answers[0].report.as_mut().unwrap();
    (report.memory_limit_bytes, report.disk.free_bytes) = (5000, Some(1 << 30));
    let seen = insights(&["n1", "n2", "n3"], |node, insight| match node {
        "n1" => (insight.vitals.disk_full_in_ms, insight.vitals.memory_full_in_ms) = (Some(1), Some(1)),
        // The clock of who asks is as wrong as that of n1.
        _ => insight.vitals.date_ms += 60_000,
    });
    assert_eq!(kinds(&gathered, &seen), ["disk-fills n1", "memory-fills n1", "clock-off n1"]);
}

#[test]
fn proxies_are_summed_by_their_newest_reports_and_a_wave_of_failures_stays_a_while() {
    let tally = |requests, failed, latencies: &[u64]| Tally { requests, failed, latencies: latencies.to_vec() };
    let busy = insights(&["n1", "n2"], |node, insight| {
        insight.measures.loads = match node {
            "n1" => vec![load("p", 7, 1000, tally(9999, 0, &[9999])), load("q", 1, 2000, tally(200, 0, &[0, 200]))],
            _ => vec![load("p", 8, 1000, tally(100, 4, &[96, 0, 0, 4]))],
        };
    });
    let (gathered, mut onsets) = (cluster(1, &["n1", "n2", "n3"]), Onsets::default());
    let mut look = |insights, after_ms| overview(&gathered, insights, &mut onsets, NOW_MS + after_ms);
    let calm = insights(&["n1"], |_, _| ());
    assert!(look(&calm, 0).troubles.is_empty());
    let rates = Rates {
        requests_per_second: 200,
        errors_per_second: 4,
        p50_us: Some(104),
        p99_us: Some(600),
        is_partial: true,
    };
    assert_eq!(look(&busy, 1000).load.unwrap().all, rates);
    let later = look(&calm, 3000);
    assert_eq!((later.clients.word, later.troubles[0].since_ms), ("FAIL", Some(NOW_MS + 1000)));
    assert!(look(&calm, 4000).troubles.is_empty());
}

#[test]
fn what_several_nodes_saw_is_one_event_and_what_happened_twice_is_two() {
    let seen = insights(&["n1", "n2"], |node, insight| {
        let late_ms = if node == "n1" { 0 } else { 200 };
        let event = |ago_ms: u64| EventReport {
            ago_ms: ago_ms - late_ms,
            says: "n3 gone".to_owned(),
            is_of_others: true,
            mark: None,
        };
        insight.vitals.events = vec![event(1000), event(3000)];
    });
    let events: Vec<_> = events::merged(&seen).into_iter().map(|it| (NOW_MS - it.at_ms, it.node.to_string())).collect();
    assert_eq!(events, [(1000, "n1".to_owned()), (3000, "n1".to_owned())]);
}

fn replica_of_a(gathered: &mut Gathered, node: usize) -> &mut crate::protocol::internal::control::ReplicaReport {
    &mut gathered.answers[node].report.as_mut().unwrap().replicas[1]
}

#[test]
fn an_index_is_a_trouble_only_if_it_cannot_be_completed() {
    let mut gathered = cluster(1, &["n1", "n2", "n3"]);
    replica_of_a(&mut gathered, 0).activity.indexes.get_or_insert_default().stale_slots = 5;
    replica_of_a(&mut gathered, 1).activity.indexes.get_or_insert_default().deferred = 1;
    replica_of_a(&mut gathered, 2).activity.indexes.get_or_insert_default().failed = 1;
    assert_eq!(
        kinds(&gathered, &insights(&["n1", "n2", "n3"], |_, _| {})),
        ["index-incomplete n2", "index-incomplete n3"]
    );
}

/// The first lines, each as one.
fn lines(gathered: &Gathered, insights: &Insights) -> String {
    TextSheet::new(400).overview(&overview(gathered, insights, &mut Onsets::default(), NOW_MS), "").text()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "{part} is not in\n{text}"));
}

/// A cluster of two shards, all of whose nodes report this.
fn with_cpu(cpu: &CpuReport) -> Gathered {
    let mut gathered = cluster(2, &["n1", "n2", "n3"]);
    gathered.answers.reverse();
    gathered.answers.iter_mut().for_each(|answer| answer.report.as_mut().unwrap().cpu = Some(cpu.clone()));
    gathered
}

#[test]
fn a_cpu_limit_gets_the_advice_that_fits_its_cause() {
    let limited = |threads, shards: &[u64]| {
        let limit = CpuLimit { shards: shards.iter().copied().map(ShardId).collect(), lacks_threads: threads < 8 };
        with_cpu(&CpuReport { threads, limits: vec![limit], ..CpuReport::default() })
    };
    let with_key = |reads_per_second| {
        insights(&["n1"], |_, insight| {
            let catalog = cluster(2, &[]).catalog.unwrap();
            let slot = Slot::all().find(|slot| catalog.owner(*slot).id == ShardId(1)).unwrap();
            let key = HotKey { key: "k".to_owned(), database: 0, slot, reads_per_second, writes_per_second: 0 };
            let all = Tally { requests: 100, ..Tally::default() };
            let shards = BTreeMap::from([(ShardName::new("a"), all.clone())]);
            insight.measures.loads = vec![LoadReport { hot_keys: vec![key], shards, ..load("p", 1, 1000, all) }];
        })
    };
    let (spread, hot) = (with_key(10), with_key(90));
    assert_eq!(kinds(&limited(8, &[1]), &spread), ["cpu-limit n1"], "only on the leader");
    let add_shards = "shard a is limited by one CPU on n1: add shards";
    assert_has(&lines(&limited(8, &[1]), &spread), &[add_shards, "to another CPU > alerts/cpu-limit"]);
    assert_has(&lines(&limited(1, &[1]), &spread), &[add_shards, "also raise `--threads` of n1"]);
    assert_has(&lines(&limited(8, &[1]), &hot), &["key k gets 90% of its requests", "more shards do not help"]);
    let shared = ["shards s1, a are limited by one CPU on n2: raise `--threads`", "merge the per-core nodes"];
    assert_has(&lines(&limited(1, &[2, 1]), &hot), &shared);
    assert_has(&lines(&limited(2, &[2, 1]), &hot), &["limited by the 2 threads of n1"]);
    assert_eq!(kinds(&with_cpu(&CpuReport { lacks_cpus: true, ..CpuReport::default() }), &spread), [""; 0]);
}

#[test]
fn a_stalled_engine_is_a_trouble_and_the_tables_show_the_use_of_cpus() {
    let stalls = vec![EngineStall { shards: vec![ShardId(2)], for_ms: 7000 }];
    let mut gathered = with_cpu(&CpuReport { threads: 16, longest_turn_us: 340_000, stalls, ..CpuReport::default() });
    replica_of_a(&mut gathered, 0).activity.cpu =
        Some(ReplicaCpu { cpu_percent: 93, slow_reads: 1200, slow_writes: 34 });
    let parts = ["shard s1 is not responding on n2 (for 7 s)", "alerts/shard-stalls", "93%", "1,234", " 16 ", "340 ms"];
    assert_has(&lines(&gathered, &insights(&["n1"], |_, _| ())), &parts);
}

/// A cluster whose nodes have ten times as much data as memory, and in which the report of n1 is changed.
fn with_disk(change: impl Fn(&mut StoreReport)) -> Gathered {
    let mut gathered = cluster(1, &["n1", "n2", "n3"]);
    for answer in &mut gathered.answers {
        let report = answer.report.as_mut().unwrap();
        (report.memory_bytes, report.memory_limit_bytes) = (1100, 1024);
        let counts = ReadCounts { hits: 1, misses: 3, fetches: 4, fetch_us: 8000 };
        let (data_bytes, data_limit_bytes) = (10_240, 20_480);
        let store =
            StoreReport { data_bytes, data_limit_bytes, resident_bytes: 1100, counts, ..StoreReport::default() };
        report.store = Some(store);
    }
    change(gathered.answers[0].report.as_mut().unwrap().store.as_mut().unwrap());
    gathered
}

#[test]
fn data_that_exceeds_memory_is_no_problem_with_disk_unless_the_stores_are_full_or_overloaded() {
    let (none, healthy) = (Insights::new(), with_disk(|_| ()));
    assert_eq!(kinds(&healthy, &none), [""; 0]);
    let tables = overview(&healthy, &none, &mut Onsets::default(), NOW_MS).tables("");
    assert_eq!(tables[2].rows[0].1, ["n1", "10.0 KiB of 20.0 KiB", "10%", "25%", "2.0 ms", "0 bytes", "0"]);
    let full = ["the `disk` allowance of n1 is full, 30.0 KiB of 20.0 KiB", "raise `disk`", "alerts/memory-fills"];
    assert_has(&lines(&with_disk(|store| store.data_bytes *= 3), &none), &full);
    let overloaded = with_disk(|store| (store.is_behind, store.is_thrashing) = (true, true));
    assert_eq!(kinds(&overloaded, &none), ["store-behind n1", "thrashing n1"]);
    let crowded = with_disk(|store| (store.filter_bytes, store.cache_bytes) = (7 << 20, 8 << 20));
    assert_eq!(kinds(&crowded, &none), ["cache-small n1"]);
    assert_has(&lines(&overloaded, &none), &["75% of its requests wait for the disk, and a fetch takes 2.0 ms"]);
}

#[test]
fn a_damaged_store_is_not_reported_as_a_difference() {
    let mut gathered = with_disk(|_| ());
    let replica = replica_of_a(&mut gathered, 1);
    (replica.failed, replica.activity.is_damaged) = (Some("it is damaged".to_owned()), true);
    let text = lines(&gathered, &Insights::new());
    assert_has(&text, &["DATA     IN DANGER", "check the disk of n2", "alerts/store-damaged"]);
    assert!(!text.contains("replicas-differ"), "{text}");
}

#[test]
fn a_node_that_is_cut_off_is_named_and_what_it_alone_misses_dates_nothing() {
    let (gone, leaderless) = (TroubleKind::ProcessGone, TroubleKind::ShardWithoutLeader);
    let cut = |node: &str, insight: &mut Insight| {
        insight.vitals.conditions = vec![condition(gone, "n3", 60_000)];
        if node == "n3" {
            insight.vitals.conditions =
                [(gone, "n1"), (gone, "n2"), (leaderless, "a")].map(|it| condition(it.0, it.1, 60_000)).into();
            insight.vitals.events =
                vec![EventReport { ago_ms: 60_000, says: "n2 gone".to_owned(), is_of_others: true, mark: None }];
        }
    };
    let mut gathered = cluster(1, &["n1", "n2", "n3"]);
    replica_of_a(&mut gathered, 2).leader = None;
    let parts = [
        "node n3 runs, and is cut off from n1, n2 (for 60 s)",
        "fix the network between n3 and n1, n2, and stop no",
        "n2 gone, as n3 sees it",
    ];
    assert_has(&lines(&gathered, &insights(&["n1", "n2", "n3"], cut)), &parts);

    gathered.answers[1] = dead("n2");
    let first = replica_of_a(&mut gathered, 0);
    (first.role, first.leader) = (Role::Follower, None);
    let later = insights(&["n1", "n3"], |node, insight| {
        cut(node, insight);
        insight.vitals.conditions.extend(
            [(gone, "n2"), (leaderless, "a")]
                .map(|it| condition(it.0, it.1, 2000))
                .into_iter()
                .filter(|_| node == "n1"),
        );
    });
    let parts = [
        "no leader of shard a for 2 s",
        "NOTHING LOST: keep the disks of n2",
        "refused (for 2 s)",
        "start n2, with the old disk, or fix the network",
    ];
    assert_has(&lines(&gathered, &later), &parts);
}

#[test]
fn nodes_that_only_this_machine_cannot_reach_are_no_outage() {
    let mut gathered = cluster(1, &["n2", "n3"]);
    gathered.answers[1] = dead("n2");
    let heard = insights(&["n3"], |_, insight| insight.vitals.heard = ["n1", "n2"].map(NodeName::new).into());
    assert_eq!(kinds(&gathered, &heard), ["process-gone n1", "process-gone n2"]);
    assert_has(&lines(&gathered, &heard), &["DATA     SAFE", "WARNING  node n1", "reachable from n3", "SLOTS    aaa"]);
}

#[test]
fn a_replica_on_a_full_disk_counts_for_nothing() {
    let mut gathered = cluster(1, &["n1", "n2", "n3"]);
    let disk = &mut gathered.answers[2].report.as_mut().unwrap().disk;
    (disk.is_full, disk.free_bytes) = (true, Some(0));
    assert_has(
        &lines(&gathered, &Insights::new()),
        &["one more failure stops shard a", "free up space on the disk of n3, and stop no"],
    );
    let may_stop = |node| {
        crate::cli::status::upgrade::needed(&gathered, gathered.catalog.as_ref().unwrap(), &NodeName::new(node))
            .is_none()
    };
    assert_eq!(["n2", "n3"].map(may_stop), [false, true]);
    gathered.answers[1] = dead("n2");
    assert_has(
        &lines(&gathered, &Insights::new()),
        &["CLIENTS  FULL: writes that add data are refused on shard a: the disks"],
    );
}

#[test]
fn a_shard_that_has_given_up_most_of_its_disks_is_lost() {
    let mut gathered = cluster(1, &["n1", "n2", "n3"]);
    for node in 0..3 {
        let replica = replica_of_a(&mut gathered, node);
        (replica.role, replica.leader) = (Role::Follower, None);
        replica.voters[1..].iter_mut().for_each(|voter| voter.0 += 100);
    }
    assert_has(
        &lines(&gathered, &Insights::new()),
        &["DATA     LOST: shard a is lost: most disks", "alerts/shard-lost"],
    );
}

#[test]
fn a_proxy_that_some_nodes_miss_is_cut_off_and_one_that_ended_is_no_trouble() {
    use crate::protocol::reports::vitals::ProxySign;
    let seen = |state| {
        insights(&["n1", "n2"], |node, insight| {
            let state = if node == "n1" { state } else { ProxyState::Gone };
            insight.vitals.proxies =
                vec![ProxySign { run_id: "7".to_owned(), name: "p".to_owned(), ago_ms: 2000, state }];
        })
    };
    let gathered = cluster(1, &["n1", "n2", "n3"]);
    assert_has(&lines(&gathered, &seen(ProxyState::Heard)), &["proxy p runs, and is cut off from n2"]);
    assert_eq!(kinds(&gathered, &seen(ProxyState::Ended)), [""; 0]);
}

/// A healthy cluster, changed by a test. Returns the first lines.
fn changed(change: impl FnOnce(&mut Gathered)) -> String {
    let mut gathered = cluster(1, &["n1", "n2", "n3"]);
    change(&mut gathered);
    lines(&gathered, &Insights::new())
}

/// Keeps the first `voters` of a group as voters, and the first `replicas` in the catalog.
fn shrink(gathered: &mut Gathered, group: usize, voters: usize, replicas: usize) {
    gathered.catalog.as_mut().unwrap().shards[group].replicas.truncate(replicas);
    gathered.answers.iter_mut().for_each(|it| it.report.as_mut().unwrap().replicas[group].voters.truncate(voters));
}

#[test]
fn data_is_safe_only_if_no_single_failure_costs_a_quorum() {
    let stops = |what: &str, change: &dyn Fn(&mut Gathered)| {
        assert_has(&changed(change), &[&format!("DATA     NOTHING LOST: one more failure stops {what}")]);
    };
    stops("shard a (two replicas", &|it| shrink(it, 1, 2, 2));
    stops("shard a (only one replica", &|it| shrink(it, 1, 1, 1));
    stops("the catalog (two replicas", &|it| shrink(it, 0, 2, 2));
    stops("the catalog (only one replica", &|it| shrink(it, 0, 1, 1));
    stops("shard a (too few voters", &|it| shrink(it, 1, 2, 3));
    stops("shard a (too few voters", &|it| {
        for node in 0..2 {
            let ahead = replica_of_a(it, node);
            ahead.committed = crate::topology::LogIndex(1_000_000);
            ahead.applied = ahead.committed;
        }
    });
    let place = |gathered: &mut Gathered, hosts: [&str; 3], zones: [&str; 3]| {
        for (at, node) in gathered.catalog.as_mut().unwrap().nodes.values_mut().enumerate() {
            (node.addr, node.zone) = (format!("{}:{}", hosts[at], at + 1), Some(zones[at].to_owned()));
        }
    };
    stops("shard a and the catalog (that of host h)", &|it| place(it, ["h", "i", "h"], ["x", "y", "z"]));
    stops("shard a and the catalog (that of zone y)", &|it| place(it, ["h", "i", "j"], ["x", "y", "y"]));
    assert_has(
        &changed(|it| place(it, ["127.0.0.1"; 3], ["x", "y", "z"])),
        &["SAFE: each shard has at least 3 replicas, all on one machine", "no backup"],
    );
}

#[test]
fn figures_that_nobody_reported_are_unknown() {
    let silent = overview(&cluster(1, &[]), &Insights::new(), &mut Onsets::default(), NOW_MS);
    let json = serde_json::to_value(&silent.load).unwrap();
    for field in ["requests_per_second", "errors_per_second", "clients", "waiting"] {
        assert_eq!(json.get(field), Some(&serde_json::Value::Null), "{field}");
    }
    let text = TextSheet::new(400).overview(&silent, "").text();
    assert_has(&text, &["? proxies", "DATA     UNKNOWN", "LOAD     unknown", "BIG KEYS: unknown", "COMMANDS: unknown"]);
    assert!(!text.contains(" 0 "), "{text}");
    assert_has(&lines(&cluster(1, &["n1"]), &Insights::new()), &["how many requests fail is unknown"]);
}

#[test]
fn zero_is_a_figure_only_if_all_proxies_reported_and_nothing_waits() {
    let figures = |waiting, proxies: &[&str]| {
        let report = LoadReport { waiting, ..load("p", 1, 1000, Tally::default()) };
        let load = ClusterLoad::of(&insights(&["n1"], |_, it| it.measures.loads = vec![report.clone()]), None, proxies);
        (load.all.errors(), load.waiting)
    };
    assert_eq!(figures(0, &["p"]), (Some(0), Some(0)));
    assert_eq!(figures(7, &["p"]), (None, Some(7)));
    assert_eq!(figures(0, &["p", "q"]), (None, None));
}
