//! The alerts and the Grafana dashboard in `packaging/`: Prometheus accepts them, processes export the metrics that
//! they use, and those metrics reflect real failures.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::support::certificates::Authority;
use crate::support::{Cluster, Process, config_text, free_ports, metric, metrics, program, until};

const RULES: &str = include_str!("../../packaging/prometheus/alerts.yml");
const FOLLOWER_RULES: &str = include_str!("../../packaging/prometheus/followers.yml");
const BOARD: &str = include_str!("../../packaging/grafana/pontoon.json");
const TESTS: [&str; 3] = ["tests.yml", "tests-of-days.yml", "tests-of-followers.yml"];

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn promtool(args: &[&str]) {
    let output = Command::new("promtool").args(args).current_dir(path("packaging/prometheus")).output();
    let output = output.expect("promtool is needed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

/// Nodes that serve metrics, and where.
fn watched(nodes: usize, shards: &[&[usize]], node_args: &[&str]) -> (Cluster, BTreeMap<String, String>) {
    // Only a database with a quota has an allowance to export.
    let text = config_text(1, &free_ports(nodes), shards) + "[memory]\nevict = [0]\nquota = { 1 = \"1mb\" }\n";
    let mut cluster = Cluster::before_init(program(), 0, &text, node_args);
    let admin = |(number, port)| (format!("n{number}"), format!("127.0.0.1:{port}"));
    let admins: BTreeMap<_, _> = (1..).zip(free_ports(nodes)).map(admin).collect();
    for (node, admin) in &admins {
        cluster.start_node_with(node, &format!("--admin-listen={admin}"));
    }
    cluster.init();
    (cluster, admins)
}

/// Waits until a node's metric is as wanted.
fn await_metric(admin: &str, name: &str, is_wanted: impl Fn(u64) -> bool) {
    until(name, || match metric(admin, &format!("pontoon_node_{name} ")) {
        Some(value) if is_wanted(value) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn each_alert_fires_and_is_silent_when_it_should() {
    promtool(&["check", "config", "--lint-fatal", "prometheus.yml"]);
    promtool(&[&["test", "rules"], &TESTS[..]].concat());
}

#[test]
fn each_alert_has_its_page_and_its_test() {
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    let (table, tests) =
        (read("docs/alerts/README.md"), TESTS.map(|it| read(&format!("packaging/prometheus/{it}"))).concat());
    let mut pages = BTreeSet::from(["README.md".to_owned(), "followers.md".to_owned()]);
    for rule in RULES.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        assert!(rule.contains(&format!("page: docs/alerts/{name}.md\n")), "{name} names another page");
        let severity = rule.split_once("severity: ").unwrap().1.split(' ').next().unwrap();
        assert!(table.contains(&format!("| [{name}]({name}.md) | {severity} |")), "{name} is not in the table");
        let is_expected =
            [format!("alertname: {name}\n"), format!("alertname=\"{name}\"")].iter().any(|it| tests.contains(it));
        assert!(is_expected, "{name} fires in no test");
        pages.insert(format!("{name}.md"));
    }
    for rule in FOLLOWER_RULES.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        assert!(rule.contains(&format!("page: docs/alerts/followers.md#{name}\n")), "{name} names another page");
        assert!(read("docs/alerts/followers.md").contains(&format!("## {name}\n")), "{name} has no runbook");
        assert!(table.contains(&format!("| [{name}](followers.md#{name}) |")), "{name} is not in the table");
        assert!(tests.contains(&format!("alertname: {name}\n")), "{name} fires in no test");
    }
    let files =
        fs::read_dir(path("docs/alerts")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(files.collect::<BTreeSet<_>>(), pages);
}

#[test]
fn each_query_of_the_board_parses_and_is_about_one_cluster() {
    let board: Value = serde_json::from_str(BOARD).unwrap();
    let mut rules = Vec::new();
    for panel in board["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row") {
        assert_eq!(panel["datasource"]["uid"], "$datasource", "{panel}");
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            assert!(
                query.matches("cluster=\"$cluster\"").count() >= query.matches("pontoon_").count().max(1),
                "{query}"
            );
            rules.push(
                json!({"record": format!("query{}", rules.len()), "expr": query.replace("$__rate_interval", "1m")}),
            );
        }
    }
    // JSON is YAML.
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, json!({"groups": [{"name": "board", "rules": rules}]}).to_string()).unwrap();
    promtool(&["check", "rules", file.path().to_str().unwrap()]);
}

#[test]
fn processes_serve_each_metric_that_is_named() {
    let authority = Authority::new();
    let tls = format!("--tls={}", authority.issue("all", 30).display());
    let (mut cluster, admins) = watched(1, &[&[1]], &[&tls]);
    let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.start_proxy(&[&tls, "--admin-listen", &admin]);
    let mut connection = cluster.connect();
    redis::cmd("SET").arg("k").arg("v").exec(&mut connection).unwrap();
    redis::cmd("INCR").arg("k").exec(&mut connection).unwrap_err();
    let words = [RULES, BOARD].into_iter().flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_'));
    // Only a replica that has stopped has that one, which `tests/cluster/backup/poison.rs` reads.
    let is_always_served = |word: &&str| word.starts_with("pontoon_") && *word != "pontoon_node_poison_index";
    let named: BTreeSet<_> = words.filter(is_always_served).collect();
    assert!(named.contains("pontoon_proxy_ready"), "{named:?}");
    until("all metrics", || {
        let text = [&admins["n1"], &admin].map(|admin| metrics(admin).unwrap_or_default()).concat();
        let served: BTreeSet<_> = text.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
        if named.is_subset(&served) { Ok(()) } else { Err(format!("{:?}", named.difference(&served))) }
    });
    // All is open, but only to this machine.
    assert_eq!(["open", "exposed"].map(|name| metric(&admin, &format!("pontoon_proxy_{name} "))), [Some(1), Some(0)]);
    await_metric(&admins["n1"], "exposed", |it| it == 0);
    await_metric(&admins["n1"], "cluster_level", |it| Some(it) == metric(&admins["n1"], "pontoon_node_release_level "));
    for (limit, policy, is_full, evicts) in [("1", "noeviction", 1, 0), ("1mb", "allkeys-lru", 0, 1)] {
        redis::cmd("CONFIG")
            .arg(&["SET", "maxmemory", limit, "maxmemory-policy", policy])
            .exec(&mut connection)
            .unwrap();
        await_metric(&admins["n1"], "memory_evicts", |it| it == evicts);
        await_metric(&admins["n1"], "memory_is_full", |it| it == is_full);
    }
    cluster.end();
}

#[test]
fn metrics_follow_nodes_that_die_and_a_disk_that_is_lost() {
    let (mut cluster, admins) = watched(3, &[&[1, 2, 3], &[3]], &[]);
    let await_leaders = |name: &str, wanted: u64| {
        until(name, || {
            let told =
                admins.values().filter_map(|admin| metric(admin, &format!("pontoon_node_{name}{{shard=\"a\"}} ")));
            let told: Vec<_> = told.collect();
            if told.iter().sum::<u64>() == wanted { Ok(()) } else { Err(format!("{told:?}")) }
        });
    };
    let (n1, n3) = (&admins["n1"], &admins["n3"]);
    await_leaders("voters_in_step", 3);
    await_metric(n1, "cluster_nodes", |it| it == 3);
    await_metric(n1, "replicas_wanted{shard=\"a\"}", |it| it == 3);
    await_metric(n3, "awaits_state{shard=\"b\"}", |it| it == 0);
    until("a catalog that can do without n3", || {
        let found = admins.values().any(|it| metric(it, "pontoon_node_voters_in_step{shard=\"catalog\"} ") == Some(3));
        if found { Ok(()) } else { Err(cluster.status().to_string()) }
    });

    cluster.nodes.get_mut("n3").unwrap().kill();
    await_leaders("voters_in_step", 2);
    await_leaders("voters", 3);
    cluster.nodes.get_mut("n2").unwrap().kill();
    await_metric(n1, "leaderless_milliseconds{shard=\"a\"}", |it| it > 500);
    await_leaders("voters_in_step", 0);
    cluster.start_node_with("n2", &format!("--admin-listen={}", admins["n2"]));
    await_metric(n1, "leaderless_milliseconds{shard=\"a\"}", |it| it == 0);

    fs::remove_dir_all(cluster.data("n3")).unwrap();
    let (config, data) = (cluster.config(), cluster.data("n3"));
    let (config, data) = (config.to_str().unwrap(), data.to_str().unwrap());
    let args = ["node", "--config", config, "--name", "n3", "--data", data, "--disk-lost", "--admin-listen", n3];
    let _n3 = Process::start(&args, &cluster.dir.path().join("n3.log")).unwrap();
    await_leaders("voters_in_step", 3);
    await_metric(n3, "awaits_state{shard=\"a\"}", |it| it == 0);
    await_metric(n3, "awaits_state{shard=\"b\"}", |it| it == 1);
    await_metric(n3, "replicas{shard=\"b\"}", |it| it == 1);
    cluster.abandon();
}
