//! Wrong, changed and reused addresses: nodes are located through the file, and no node can take another's place.

use std::fs;

use crate::support::{Cluster, Process, config_text, free_ports, until};

const ALL: &[usize] = &[1, 2, 3];

fn set(connection: &mut redis::Connection, value: &str) {
    redis::cmd("SET").arg("k").arg(value).query::<String>(connection).unwrap();
}

fn get(connection: &mut redis::Connection) -> String {
    redis::cmd("GET").arg("k").query(connection).unwrap()
}

/// Gives the file to everybody, by rename as editors do.
fn save(cluster: &Cluster, text: &str) {
    for name in ["operators.toml", "shards.toml"] {
        fs::write(cluster.dir.path().join("new"), text).unwrap();
        fs::rename(cluster.dir.path().join("new"), cluster.dir.path().join(name)).unwrap();
    }
}

fn await_version(cluster: &Cluster, version: u64) {
    until("the new version", || {
        let status = cluster.status();
        if status["version"] == version { Ok(()) } else { Err(status.to_string()) }
    });
}

fn ports(cluster: &Cluster) -> Vec<u16> {
    cluster.nodes.values().map(|node| node.address.rsplit(':').next().unwrap().parse().unwrap()).collect()
}

#[test]
fn wrong_addresses_wait_with_the_reason_and_the_right_file_is_accepted() {
    let cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    let (right, wrong) = (ports(&cluster), free_ports(2));
    save(&cluster, &config_text(2, &[right[0], wrong[0], wrong[1]], &[ALL]));
    let expected = format!(
        "node `n2` is configured at 127.0.0.1:{} and does not answer there (connection refused), but at 127.0.0.1:{}",
        wrong[0], right[1]
    );
    until("the reason is told", || {
        let status = cluster.status();
        let files = status["files"].to_string();
        if files.contains(&expected) { Ok(()) } else { Err(status.to_string()) }
    });
    let file = cluster.config();
    let plan = String::from_utf8(cluster.run(&["plan", file.to_str().unwrap()]).stdout).unwrap();
    assert!(plan.contains(&expected), "{plan}");
    assert_eq!(cluster.status()["version"], 1);
    set(&mut connection, "1");
    save(&cluster, &config_text(3, &right, &[ALL]));
    await_version(&cluster, 3);
    assert_eq!(get(&mut connection), "1");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn nodes_that_all_come_back_at_new_addresses_find_each_other_by_their_files() {
    let mut cluster = Cluster::start(3, &[ALL, ALL], &[]);
    let mut connection = cluster.connect();
    set(&mut connection, "1");
    cluster.nodes.values_mut().for_each(Process::kill);
    save(&cluster, &config_text(2, &free_ports(3), &[ALL, ALL]));
    ["n1", "n2", "n3"].iter().for_each(|node| cluster.start_node(node));
    // The proxy goes by its file too, and its client waits.
    assert_eq!(get(&mut connection), "1");
    await_version(&cluster, 2);
    // One after the other, while clients write.
    let moved = free_ports(3);
    save(&cluster, &config_text(3, &moved, &[ALL, ALL]));
    for node in ["n1", "n2", "n3"] {
        cluster.nodes.get_mut(node).unwrap().kill();
        cluster.start_node(node);
        cluster.await_health();
        set(&mut connection, node);
    }
    await_version(&cluster, 3);
    assert_eq!((get(&mut connection).as_str(), ports(&cluster)), ("n3", moved));
    cluster.end();
}

#[test]
fn a_stranger_at_a_nodes_address_takes_nothing_and_the_node_comes_back() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    cluster.nodes.get_mut("n2").unwrap().kill();
    // An empty node of another cluster, which has the same name there, and got the address.
    let (others, dir) = (free_ports(2), cluster.dir.path().to_owned());
    let (file, log) = (dir.join("other.toml"), dir.join("other.log"));
    fs::write(&file, config_text(1, &[others[0], ports(&cluster)[1], others[1]], &[ALL])).unwrap();
    let data = dir.join("other");
    let args = ["node", "--config", file.to_str().unwrap(), "--name", "n2", "--data", data.to_str().unwrap()];
    let stranger = Process::start(&args, &log).unwrap();
    until("the proxy knows it for a stranger", || {
        let log = cluster.log("proxy0");
        // It says that it is of no cluster, or not the node's, by whether the proxy heard of the nodes' directories first.
        if log.contains("data directory answers at its address") { Ok(()) } else { Err(log) }
    });
    set(&mut connection, "1");
    let identity = fs::read_to_string(data.join("identity")).unwrap();
    drop(stranger);
    assert!(!identity.contains(cluster.status()["cluster"].as_str().unwrap()), "{identity}");
    // An empty directory of this cluster's, which was left behind where old files have the node.
    let (file, text) = (cluster.config(), fs::read_to_string(cluster.config()).unwrap());
    fs::write(&file, text.replace(&ports(&cluster)[1].to_string(), &free_ports(1)[0].to_string())).unwrap();
    until("the nodes have read it", || {
        let logs = ["n1", "n3"].map(|node| cluster.log(node));
        if logs.iter().all(|log| log.contains("different content")) { Ok(()) } else { Err(logs.concat()) }
    });
    let (data, log) = (dir.join("left"), dir.join("left.log"));
    let args = ["node", "--config", file.to_str().unwrap(), "--name", "n2", "--data", data.to_str().unwrap()];
    let left_behind = Process::start(&args, &log).unwrap();
    until("it is not taken for the node", || {
        let log = fs::read_to_string(&log).unwrap();
        if log.contains("cannot determine whether incarnation") { Ok(()) } else { Err(log) }
    });
    drop(left_behind);
    fs::write(&file, text).unwrap();
    cluster.start_node("n2");
    cluster.await_health();
    assert_eq!(get(&mut connection), "1");
    cluster.end();
}

#[test]
fn a_node_that_answers_at_both_addresses_moves_without_a_restart() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    let ports = ports(&cluster);
    cluster.nodes.get_mut("n2").unwrap().kill();
    cluster.start_node_with("n2", &format!("--listen=0.0.0.0:{}", ports[1]));
    cluster.await_health();
    // A node that has not found it again by the edit has no link to move.
    until("links to the old address", || {
        let links = cluster.status()["tls"]["processes"][1]["links"].to_string();
        if ["n1", "n3"].iter().all(|node| links.contains(node)) { Ok(()) } else { Err(links) }
    });
    let old = format!("127.0.0.1:{}", ports[1]);
    let text = config_text(2, &ports, &[ALL]).replace(&old, &old.replace("0.1:", "0.2:"));
    save(&cluster, &text);
    await_version(&cluster, 2);
    until("connections follow", || {
        let logs = ["n1", "n3"].map(|process| cluster.log(process));
        let is_told = |log: &String| log.contains("the node answers at its new address");
        // The proxy may have had no connection when the edit came, and says nothing then. Established ones, by their other ends:
        let table = fs::read_to_string("/proc/net/tcp").unwrap();
        let connected = table.matches(&format!(" 0200007F:{:04X} 01 ", ports[1])).count();
        if logs.iter().all(is_told) && connected > logs.len() { Ok(()) } else { Err(logs.concat() + &table) }
    });
    set(&mut connection, "1");
    cluster.await_health();
    cluster.end();
}
