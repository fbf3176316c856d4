//! All nodes are reverted to copies of their disks, and what else can show a proxy or a node the wrong catalog.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use pontoon::cluster::client::operator::{Operator, Target};
use pontoon::net::Entropy;
use pontoon::net::tls::new_secret;
use pontoon::protocol::internal::control::{ControlReply, ControlRequest};
use pontoon::protocol::internal::frame::{Kind, PREAMBLE, put_message, put_numbered};
use pontoon::topology::config::LinkPolicy;
use pontoon::topology::{Catalog, ClusterId, Level, NodeName, Revision, ShardsConfig};
use redis::Commands;

use crate::support::access::{await_status, save};
use crate::support::{
    Cluster, ConfigFile, PATIENCE, await_text, config_text, free_ports, pontoon, printed, program, until, until_true,
    wipe,
};

const ALL: &[usize] = &[1, 2, 3];

fn kill(cluster: &mut Cluster, nodes: &[&str]) {
    nodes.iter().for_each(|node| cluster.nodes.get_mut(*node).unwrap().kill());
}

/// Like [`copy`], but the copies cannot be told from the originals, as snapshots of block devices cannot.
pub fn snapshot(cluster: &mut Cluster, nodes: &[&str]) {
    copy(cluster, nodes);
    for node in nodes {
        // Below feature level 9, there is no such file.
        let _ = fs::remove_file(cluster.data(node).with_extension("copy").join("origin"));
    }
}

/// Kills these nodes, copies their directories, and starts them again.
fn copy(cluster: &mut Cluster, nodes: &[&str]) {
    kill(cluster, nodes);
    for node in nodes {
        let paths = [cluster.data(node), cluster.data(node).with_extension("copy")];
        assert!(std::process::Command::new("cp").arg("-a").args(paths).status().unwrap().success());
        cluster.start_node(node);
    }
    cluster.await_health();
}

/// Kills these nodes, and puts their copies back.
pub fn revert(cluster: &mut Cluster, nodes: &[&str]) {
    kill(cluster, nodes);
    for node in nodes {
        fs::remove_dir_all(cluster.data(node)).unwrap();
        fs::rename(cluster.data(node).with_extension("copy"), cluster.data(node)).unwrap();
    }
}

/// Sets a key many times through the newest proxy, each time in a log entry of its own.
pub fn write(cluster: &Cluster, key: &str, times: usize) {
    let mut client = cluster.connect_to(cluster.proxies.len() - 1);
    for _ in 0..times {
        until("a write", || client.set::<_, _, ()>(key, 1).map_err(|error| error.to_string()));
    }
}

fn ports(cluster: &Cluster) -> Vec<u16> {
    ConfigFile::of(cluster, 0, &[]).ports
}

fn ask(node: &str, port: u16, request: &ControlRequest) -> Result<ControlReply, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let target = Target::at(NodeName::new(node), format!("127.0.0.1:{port}"));
    runtime.block_on(Operator::new("test").ask(&target, request)).map_err(|error| error.to_string())
}

fn catalog_at(node: &str, port: u16) -> Catalog {
    until("a catalog", || match ask(node, port, &ControlRequest::Catalog) {
        Ok(ControlReply::Catalog(Some(catalog))) => Ok(*catalog),
        other => Err(format!("{other:?}")),
    })
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_later_snapshot_is_sealed_and_the_proxy_exits() {
    let text = config_text(1, &free_ports(3), &[ALL]).replacen("\n", "\ncatalog = { nodes = [\"n1\"] }\n", 1);
    let mut cluster = Cluster::start_with(3, &text, &[]);
    write(&cluster, "before", 1);
    snapshot(&mut cluster, &["n1", "n2"]);
    write(&cluster, "between", 200);
    cluster.await_health();
    snapshot(&mut cluster, &["n3"]);
    revert(&mut cluster, &["n1", "n2", "n3"]);
    cluster.start_node("n1");
    cluster.start_node("n2");
    assert_eq!(cluster.proxies[0].wait(), Some(1));
    await_text(&["the cluster was reverted"], || cluster.log("proxy0"));
    cluster.start_proxy(&[]);
    write(&cluster, "after", 1);

    cluster.start_node("n3");
    assert_eq!(cluster.nodes.get_mut("n3").unwrap().wait(), Some(1));
    await_text(&["has another history"], || cluster.log("n3"));
    cluster.start_node("n3");
    await_text(&["is sealed on n3", "replace the disk"], || printed(&cluster.run(&["status"])));
    assert_eq!(cluster.connect_to(1).mget(&["before", "between", "after"]), Ok(vec![Some(1), None, Some(1)]));
    wipe(&mut cluster, "n3");
    cluster.start_node("n3");
    cluster.await_health();
    assert!(!printed(&cluster.run(&["status"])).contains("sealed"));
    cluster.end();
}

#[test]
fn a_catalog_from_a_proxy_ends_its_link() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let port = ports(&cluster)[0];
    let mut later = catalog_at("n1", port);
    later.revision = Revision(1000);
    let hello = serde_json::json!({"role": "proxy", "name": "old", "level": Level::NEWEST});
    let mut out = PREAMBLE.to_vec();
    put_message(&mut out, Kind::Hello, |out| write!(out, "{hello}").unwrap());
    put_numbered(&mut out, Kind::Catalog, later.revision.0, &later.encode());
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(&out).unwrap();
    socket.read_to_end(&mut Vec::new()).expect("the node closes the link");
    assert!(catalog_at("n1", port).revision < later.revision);
    cluster.end();
}

#[test]
fn without_proxies_nodes_learn_of_new_members_and_of_their_removal() {
    let text = config_text(1, &free_ports(4), &[&[2]]).replacen("\n", "\ncatalog = { nodes = [\"n1\"] }\n", 1);
    let mut cluster = Cluster::start_with(4, &text, &[]);
    cluster.proxies[0].kill();
    let mut file = ConfigFile::of(&cluster, 4, &[("a", &[2])]);
    catalog_at("n3", file.ports[2]);
    catalog_at("n4", file.ports[3]);
    kill(&mut cluster, &["n3", "n4"]);
    file.catalog = Some(vec![2]);
    file.nodes = vec![2, 3];
    file.save(&cluster);
    assert_eq!(cluster.nodes.remove("n1").unwrap().wait(), Some(0));
    until_true("n4 is removed", || catalog_at("n2", file.ports[1]).nodes.len() == 2);

    fs::write(cluster.config(), text).unwrap();
    cluster.start_node("n3");
    until_true("n3 has the new catalog", || catalog_at("n3", file.ports[2]).version == 2);
    if let Ok(mut removed) = cluster.try_start_node("n4") {
        removed.wait();
    }
    await_text(&["removed"], || cluster.log("n4"));
    cluster.nodes.remove("n4");
    cluster.end();
}

#[test]
fn without_proxies_a_node_learns_of_a_feature_level_and_of_stricter_access() {
    let ports = free_ports(2);
    let text = config_text(1, &ports, &[&[1]]);
    let mut cluster = Cluster::before_init(program(), 2, &text, &[]);
    let incarnations =
        [("n1", ports[0]), ("n2", ports[1])].map(|(node, port)| match ask(node, port, &ControlRequest::Identify) {
            Ok(ControlReply::Identity(identity)) => (NodeName::new(node), identity.incarnation),
            other => panic!("{other:?}"),
        });
    let founded = Catalog::found(ClusterId(1), 1, &ShardsConfig::parse(&text, "f").unwrap(), &incarnations.into());
    ask("n1", ports[0], &ControlRequest::Init { catalog: Box::new(Catalog { level: Level::OLDEST, ..founded }) })
        .unwrap();
    assert_eq!(catalog_at("n2", ports[1]).level, Level::OLDEST);
    save(&cluster.data("shards.secret"), &new_secret(&Entropy::seeded(1)));
    // Both changes need all nodes to answer, so the node misses them through a revert of its disk.
    snapshot(&mut cluster, &["n2"]);
    until_true("the upgrade is finished", || cluster.run(&["upgrade", "--finish"]).status.success());
    revert(&mut cluster, &["n2"]);
    snapshot(&mut cluster, &["n2"]);
    until_true("n2 has the level", || catalog_at("n2", ports[1]).level == Level::NEWEST);
    assert_ne!(catalog_at("n2", ports[1]).access.links, LinkPolicy::Secret);

    save(&cluster.config(), &(config_text(2, &ports, &[&[1]]) + "[access]\nlinks = 'secret'\n"));
    let refuses_plain_links =
        |node, port| ask(node, port, &ControlRequest::Catalog).is_err_and(|error| error.contains("secret"));
    until_true("the edit is accepted", || refuses_plain_links("n1", ports[0]));
    revert(&mut cluster, &["n2"]);
    save(&cluster.config(), &text);
    cluster.start_node("n2");
    until_true("n2 has the edit", || refuses_plain_links("n2", ports[1]));
    cluster.end();
}

#[test]
fn one_foreign_node_is_outvoted_and_its_catalog_never_changes() {
    let mut own = Cluster::start(3, &[ALL], &[]);
    let other = Cluster::start(3, &[ALL], &[]);
    write(&own, "own", 1);
    write(&other, "other", 1);
    let mut mixed = ports(&own);
    mixed[0] = ports(&other)[0];
    let path = own.data("mixed.toml");
    fs::write(&path, config_text(1, &mixed, &[ALL])).unwrap();
    let run = |args: &[&str]| printed(&pontoon().args(args).arg("--config").arg(&path).output().unwrap());
    let own_id = catalog_at("n2", mixed[1]).cluster.to_string();
    await_text(&[&own_id], || run(&["status", "--json"]));
    kill(&mut own, &["n3"]);
    await_text(&["different clusters"], || run(&["status"]));

    kill(&mut own, &["n2"]);
    assert!(run(&["evict-leaders", "n2"]).contains("too few nodes answer"));
    fs::write(&path, config_text(2, &mixed, &[ALL])).unwrap();
    own.start_proxy_with(&path, &[]);
    until_true("one node is enough to serve", || own.connect_to(1).exists("other") == Ok(true));
    await_text(&["too few nodes answer"], || own.log("proxy1"));
    own.start_node("n2");
    own.start_node("n3");
    assert_eq!(own.proxies[1].wait(), Some(1));
    assert_eq!(catalog_at("n1", mixed[0]).version, 1);

    fs::write(&path, config_text(1, &mixed, &[ALL])).unwrap();
    own.start_proxy_with(&path, &[]);
    until_true("the majority's cluster is served", || own.connect_to(2).exists("own") == Ok(true));
    own.end();
    other.end();
}

#[test]
fn a_proxy_does_not_serve_another_cluster_than_the_one_in_which_its_file_was_current() {
    let mut own = Cluster::start(1, &[&[1]], &[]);
    let other = Cluster::start(1, &[&[1], &[1]], &[]);
    write(&other, "other", 1);
    let path = own.data("copy.toml");
    fs::copy(own.config(), &path).unwrap();
    own.start_proxy_with(&path, &[]);
    until_true("the copy has a record", || own.data(".copy.toml.base").exists());
    own.proxies[1].kill();

    save(&path, &config_text(1, &ports(&other), &[&[1]]));
    own.start_proxy_with(&path, &[]);
    await_text(&["nothing is served", "last current in another cluster"], || own.log("proxy2"));
    save(&path, &fs::read_to_string(other.config()).unwrap());
    until_true("the cluster that has accepted the file is served", || own.connect_to(2).exists("other") == Ok(true));
    own.proxies.remove(1);
    own.end();
    other.end();
}

#[test]
fn an_old_copy_of_a_directory_waits_for_the_other_nodes_unless_it_is_confirmed() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    copy(&mut cluster, &["n3"]);
    kill(&mut cluster, &["n2"]);
    write(&cluster, "acknowledged", 1);
    kill(&mut cluster, &["n1"]);
    revert(&mut cluster, &["n3"]);
    for node in ["n2", "n3", "n3"] {
        kill(&mut cluster, &[node]);
        cluster.start_node(node);
        if node == "n3" {
            await_status(&cluster, "the data of n3 is a copy");
        }
    }
    cluster.start_node("n1");
    await_text(&["have caught up"], || cluster.log("n3"));
    until_true("the write", || cluster.connect().get("acknowledged") == Ok(1));

    // Old files that are copied back in place keep the inodes of the newer ones.
    copy(&mut cluster, &["n3"]);
    cluster.await_health();
    kill(&mut cluster, &["n3"]);
    let origin = cluster.data("n3").join("origin");
    fs::write(origin, fs::read(cluster.data("n3").with_extension("copy").join("origin")).unwrap()).unwrap();
    fs::remove_dir_all(cluster.data("n3").with_extension("copy")).unwrap();
    let earlier = cluster.log("n3").matches("have caught up").count();
    cluster.start_node("n3");
    until_true("the copy to catch up", || cluster.log("n3").matches("have caught up").count() > earlier);

    // Two moved directories, and a node that is lost.
    cluster.await_health();
    copy(&mut cluster, &["n1", "n2"]);
    kill(&mut cluster, &["n3"]);
    revert(&mut cluster, &["n1", "n2"]);
    for node in ["n1", "n2"] {
        fs::remove_file(cluster.data(node).join("origin")).unwrap();
        cluster.start_node(node);
    }
    cluster.start_proxy(&[]);
    write(&cluster, "later", 1);
    cluster.abandon();
}
