//! A file with `[placement]`: the cluster places, spreads and repairs its replicas, and no client notices.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use super::PATIENCE;
use super::load::under_load;
use crate::support::cli::{err, json_of, out};
use crate::support::{Cluster, await_text, free_ports, until_within};

/// Two minutes of silence take four seconds.
const FAST: &[&str] = &["--autopilot-speed", "30"];

/// A cluster whose nodes take turns in three zones.
struct Zoned {
    cluster: Cluster,
    file: File,
}

struct File {
    version: u64,
    ports: Vec<u16>,
    tables: String,
}

impl File {
    fn text(&self, nodes: &[usize]) -> String {
        let node = |number: &usize| {
            let (port, zone) = (self.ports[number - 1], ["a", "b", "c"][(number - 1) % 3]);
            format!("[[node]]\nname = 'n{number}'\naddr = '127.0.0.1:{port}'\nzone = '{zone}'\nhost = 'h{number}'\n")
        };
        format!("version = {}\n{}{}", self.version, self.tables, String::from_iter(nodes.iter().map(node)))
    }
}

fn placement(shards: usize) -> String {
    format!("[placement]\nshards = {shards}\nreplicas = 3\nrepair_after = '2m'\n")
}

impl Zoned {
    fn start(tables: String, nodes: usize) -> Self {
        let file = File { version: 1, ports: free_ports(6), tables };
        Self { cluster: Cluster::start_with(nodes, &file.text(&Vec::from_iter(1..=nodes)), FAST), file }
    }
}

fn save(cluster: &Cluster, file: &mut File, nodes: &[usize]) {
    file.version += 1;
    let draft = cluster.dir.path().join("draft");
    for name in ["shards.toml", "operators.toml"] {
        fs::write(&draft, file.text(nodes)).unwrap();
        fs::rename(&draft, cluster.dir.path().join(name)).unwrap();
    }
}

/// Waits until nothing moves, and the nodes have these numbers of replicas.
#[track_caller]
fn await_counts(cluster: &Cluster, wanted: &[(&str, usize)]) {
    let look = || {
        let status = cluster.status();
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        let replicas = status["shards"].as_array().unwrap().iter().flat_map(|it| it["replicas"].as_array().unwrap());
        replicas.for_each(|replica| *counts.entry(replica["node"].as_str().unwrap()).or_default() += 1);
        let is_still = status["changes"] == Value::Array(Vec::new()) && status["autopilot"]["queued"] == 0;
        let is_done = is_still && counts.into_iter().eq(wanted.iter().copied());
        if is_done { Ok(()) } else { Err(out(&cluster.run(&["status"])).to_owned()) }
    };
    until_within(PATIENCE, "the replicas are in place", look).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn status_counts_down_to_a_repair_only_if_a_node_can_take_over() {
    for (nodes, outlook) in [(3, "no node is free to repair catalog, s1"), (4, "repair begins in")] {
        let Zoned { mut cluster, .. } = Zoned::start(placement(1).replace("'2m'", "'24h'"), nodes);
        // The fourth node is in the zone of the first, so each of the two can replace the other.
        let shard = cluster.shard("s1");
        let mut replicas = shard["replicas"].as_array().unwrap().iter().map(|it| it["node"].as_str().unwrap());
        let lost = replicas.find(|node| ["n1", "n4"].contains(node)).unwrap();
        cluster.nodes.remove(lost).unwrap().kill();
        await_text(&[outlook, "2 of 3"], || says(&cluster, &["status"]));
        cluster.abandon();
    }
}

/// The kinds of the decisions about data shards.
fn decisions(cluster: &Cluster) -> Vec<String> {
    let log = json_of(&cluster.run(&["autopilot", "log", "--json"]));
    let of_data = log.as_array().unwrap().iter().filter(|it| it["shard"] != "catalog");
    of_data.map(|it| it["kind"].as_str().unwrap().to_owned()).collect()
}

#[track_caller]
fn says(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.run(args);
    assert!(output.status.success(), "{}", err(&output));
    out(&output).to_owned()
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_cluster_grows_from_three_nodes_to_six_and_shrinks_back() {
    let Zoned { mut cluster, mut file } = Zoned::start(placement(4), 3);
    under_load(&mut cluster, |cluster| {
        save(cluster, &mut file, &[1, 2, 3, 4, 5, 6]);
        await_text(&["n4 has not started"], || says(cluster, &["autopilot"]));
        ["n4", "n5", "n6"].iter().for_each(|node| cluster.start_node(node));
        await_counts(cluster, &["n1", "n2", "n3", "n4", "n5", "n6"].map(|node| (node, 2)));
        assert_eq!(decisions(cluster), ["balance"; 6]);
        let dry_run = says(cluster, &["autopilot", "plan", "--without", "n4,n5,n6"]);
        assert!(
            dry_run.contains("would make 6 moves") && dry_run.contains("any one zone or host stops nothing"),
            "{dry_run}"
        );

        // A removed node that crashes before it is empty can start again.
        cluster.nodes.get_mut("n1").unwrap().kill();
        says(cluster, &["autopilot", "pause", "n4"]);
        save(cluster, &mut file, &[4, 5, 6]);
        await_text(&["waiting to drain", "n4 is paused"], || says(cluster, &["status"]));
        cluster.start_node("n1");
        says(cluster, &["autopilot", "resume"]);
        await_counts(cluster, &["n4", "n5", "n6"].map(|node| (node, 4)));
    });
    assert_eq!(decisions(&cluster)[6..], ["drain"; 6]);
    for node in ["n1", "n2", "n3"] {
        assert_eq!(cluster.nodes.remove(node).unwrap().wait(), Some(0), "{}", cluster.log(node));
    }
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_killed_node_is_replaced_and_a_lost_zone_moves_only_leaders() {
    let Zoned { mut cluster, .. } = Zoned::start(placement(2) + "[balance]\nleader_zones = ['b']\n", 4);
    let leaders_are = |cluster: &Cluster, is_wanted: &dyn Fn(&str) -> bool| {
        crate::support::until_true("the leaders", || {
            ["s1", "s2"].iter().all(|shard| is_wanted(&cluster.leader(shard)))
        });
    };
    under_load(&mut cluster, |cluster| {
        leaders_are(cluster, &|leader| leader == "n2");
        cluster.nodes.get_mut("n2").unwrap().kill();
        await_text(&["waiting to repair", "now, losing zone a or zone c"], || says(cluster, &["status"]));
        assert!(cluster.status()["troubles"].to_string().contains("repair-blocked"));
        cluster.start_node("n2");
        leaders_are(cluster, &|leader| leader == "n2");
        assert_eq!(decisions(cluster), [""; 0]);

        cluster.nodes.get_mut("n1").unwrap().kill();
        await_counts(cluster, &[("n2", 2), ("n3", 2), ("n4", 2)]);
        assert!(says(cluster, &["autopilot", "log"]).contains("n1 -> n4"));
        cluster.start_node("n1");
        await_counts(cluster, &[("n1", 1), ("n2", 2), ("n3", 2), ("n4", 1)]);
        assert_eq!(decisions(cluster), ["repair", "balance"]);
    });
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_converted_cluster_moves_nothing_and_places_its_new_shards() {
    let shard = |name: &str| format!("[[shard]]\nname = '{name}'\nnodes = ['n1', 'n2', 'n3']\n");
    let Zoned { cluster, .. } = Zoned::start(shard("a") + &shard("b"), 3);
    assert!(says(&cluster, &["autopilot"]).contains("has no [placement]"));
    let preview = says(&cluster, &["reshard", "unpin", "--yes", "--watch"]);
    assert!(
        preview.contains("shard a: placed automatically, with 3 replicas") && !preview.contains("would make"),
        "{preview}"
    );
    says(&cluster, &["reshard", "add-shard", "c", "--yes", "--watch"]);
    await_counts(&cluster, &["n1", "n2", "n3"].map(|node| (node, 3)));
    assert_eq!(says(&cluster, &["autopilot", "log"]), "no decisions so far");
    cluster.end();
}

#[test]
fn a_proxy_and_a_backup_whose_file_names_no_node_are_reported_until_it_is_replaced() {
    let Zoned { mut cluster, mut file } = Zoned::start(placement(2), 3);
    let copy = cluster.data("copy.toml");
    fs::copy(cluster.config(), &copy).unwrap();
    cluster.start_proxy_with(&copy, &["--name", "far"]);
    let mut command = crate::support::pontoon();
    command.arg("backup").arg(cluster.data("backup")).args(["--follow", "--config"]).arg(&copy);
    let backup = crate::support::Process::spawn(command.stderr(std::process::Stdio::null()));
    await_text(&["running"], || cluster.status()["backups"].to_string());
    save(&cluster, &mut file, &[1, 2, 3, 4, 5, 6]);
    ["n4", "n5", "n6"].iter().for_each(|node| cluster.start_node(node));
    await_text(&["balance"], || decisions(&cluster).join(" "));
    assert!(!cluster.status().to_string().contains("names no node"));

    save(&cluster, &mut file, &[4, 5, 6]);
    let troubles = |cluster: &Cluster| cluster.status()["troubles"].to_string();
    await_text(&["shards.toml of far", "shards.toml of the backup", "names no node"], || troubles(&cluster));
    fs::copy(cluster.config(), &copy).unwrap();
    crate::support::until_true("the warnings end", || !troubles(&cluster).contains("names no node"));
    drop(backup);
    cluster.abandon();
}

#[test]
fn the_preview_does_not_call_a_node_of_a_shard_without_a_leader_empty() {
    let Zoned { mut cluster, .. } = Zoned::start("catalog.nodes = ['n2']\n".to_owned() + &placement(1), 4);
    let replicas = cluster.shard("s1")["replicas"].as_array().unwrap().clone();
    let down = Vec::from_iter(replicas.iter().map(|it| it["node"].as_str().unwrap()).filter(|node| *node != "n2"));
    down.iter().for_each(|node| cluster.nodes.get_mut(*node).unwrap().kill());
    crate::support::until_true("it has no leader", || cluster.shard("s1")["leader"].is_null());
    let preview = crate::support::printed(&cluster.run(&["reshard", "remove-node", down[0], "--dry-run"]));
    assert!(preview.contains("removed once its replicas have left"), "{preview}");
    cluster.abandon();
}
