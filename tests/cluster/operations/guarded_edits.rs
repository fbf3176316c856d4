//! Edits that would do harm or could not finish are stopped, and the advice that comes instead works.

use std::fs;

use crate::support::{Cluster, free_ports, pontoon, until, wipe};

/// Whether a command succeeded, and its output. It uses the file that the cluster watches.
fn run(cluster: &Cluster, line: &str) -> (bool, String) {
    let output = pontoon().args(line.split(' ')).current_dir(cluster.dir.path()).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn succeed(cluster: &Cluster, line: &str) -> String {
    let (is_done, output) = run(cluster, line);
    assert!(is_done, "{line}: {output}");
    output
}

fn read(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.config()).unwrap()
}

/// Saves an edit by hand, and waits until `status` reports these words about it.
fn save_in_vain(cluster: &Cluster, text: &str, words: &str) {
    let accepted = cluster.status()["version"].clone();
    fs::write(cluster.config(), text).unwrap();
    until(words, || Some(cluster.status()["files"].to_string()).filter(|it| !it.contains(words)).map_or(Ok(()), Err));
    assert_eq!(cluster.status()["version"], accepted);
}

fn await_open(cluster: &Cluster, is_open: bool) {
    until("the proxy follows", || {
        let reply = redis::cmd("SET").arg("k").arg("v").exec(&mut cluster.connect());
        if reply.is_ok() == is_open { Ok(()) } else { Err(format!("{reply:?}")) }
    });
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_raised_old_copy_does_not_open_the_cluster() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let first = read(&cluster);
    succeed(&cluster, "user set default");
    save_in_vain(&cluster, &first.replace("version = 1", "version = 3"), "without a password");
    cluster.nodes.remove("n1").unwrap().kill();
    cluster.start_node("n1");
    until("the catalog has a leader", || {
        cluster.status()["catalog"]["leader"].as_str().map(drop).ok_or_else(String::new)
    });
    save_in_vain(&cluster, &read(&cluster), "reshard show --output FILE");
    await_open(&cluster, false);

    succeed(&cluster, "reshard show --output shards.toml");
    succeed(&cluster, "user set default nopass");
    await_open(&cluster, true);
    let opened = read(&cluster);
    assert!(opened.contains("confirm_open = 3"), "{opened}");
    succeed(&cluster, "user set default off");
    save_in_vain(&cluster, &opened.replace("version = 3", "version = 5"), "confirm_open = 5");
    await_open(&cluster, false);
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_shard_that_does_not_fit_elsewhere_is_removed_only_on_purpose() {
    let cluster = Cluster::start(2, &[&[1], &[2]], &["--max-memory", "400kb"]);
    let mut pipe = redis::pipe();
    for key in 0..500 {
        pipe.set(key, "x".repeat(1000));
    }
    pipe.exec(&mut cluster.connect()).unwrap();
    let (before, words) = (read(&cluster), "its memory limit is 400.0 KiB");
    for edit in ["remove-shard b", "set-weight a 20", "set-nodes b n1,n2", "remove-node n2"] {
        let (is_done, output) = run(&cluster, &format!("reshard {edit} --yes"));
        assert!(!is_done && output.contains(words) && output.contains("--force"), "{edit}: {output}");
    }
    let raised = before.replace("version = 1", "version = 2");
    save_in_vain(&cluster, &format!("{raised}[memory]\nlimit = '100kb'\n"), "its memory limit is 100.0 KiB");
    save_in_vain(&cluster, &format!("{raised}weight = 0\n"), words);
    assert!(succeed(&cluster, "plan shards.toml").contains("waits: node `n1` would hold"));

    succeed(&cluster, "reshard show --output shards.toml");
    let output = succeed(&cluster, "reshard remove-shard b --yes --force --watch");
    assert!(output.contains("warning: node `n1` would hold"), "{output}");
    cluster.end();
}

#[test]
fn a_lost_shard_is_not_removed() {
    let mut cluster = Cluster::start(2, &[&[1], &[2]], &[]);
    cluster.await_health();
    wipe(&mut cluster, "n2");
    cluster.start_node_with("n2", "--disk-lost");
    until("the shard is lost", || (cluster.shard("b")["lost"] == true).then_some(()).ok_or_else(String::new));
    let (is_done, output) = run(&cluster, "reshard remove-shard b --yes --force");
    assert!(!is_done && output.contains("shard `b` is lost") && output.contains("pontoon recover"), "{output}");
    let drained = read(&cluster).replace("version = 1", "version = 2") + "weight = 0\n";
    save_in_vain(&cluster, &drained, "shard `b` is lost");
    cluster.abandon();
}

#[test]
fn one_node_grows_to_three_by_the_suggested_commands() {
    let mut cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let mut output = String::new();
    for (node, port) in ["n2", "n3"].into_iter().zip(free_ports(2)) {
        output = succeed(&cluster, &format!("reshard add-node {node} 127.0.0.1:{port} --yes"));
        assert_eq!(output.contains("add a third node"), node == "n2", "{output}");
        cluster.start_node(node);
    }
    for command in output.lines().filter_map(|line| line.strip_prefix("  pontoon ")) {
        succeed(&cluster, &format!("{command} --yes"));
    }
    succeed(&cluster, "status --watch --until-settled --interval-ms 50");
    let status = cluster.status();
    for group in status["shards"].as_array().unwrap().iter().chain([&status["catalog"]]) {
        let replicas = group["replicas"].as_array().unwrap().iter();
        assert_eq!(replicas.filter(|it| it["role"] == "leader" || it["role"] == "follower").count(), 3, "{group}");
    }
    cluster.end();
}
