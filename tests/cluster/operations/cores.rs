//! Machines with one node per core: no command puts two replicas of a shard on one machine, and an operator who does is
//! warned.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use pontoon::topology::{NodeName, ShardsConfig};

use crate::support::{Cluster, config_text, free_ports, pontoon, program};

/// Whether it went well, and all that it said.
fn run(dir: &Path, line: &str) -> (bool, String) {
    let output = pontoon().args(line.split(' ')).current_dir(dir).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn reshard_writes_a_node_for_each_core_and_keeps_replicas_on_different_hosts() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shards.toml");
    fs::write(&path, config_text(1, &[1, 2, 3], &[&[1, 2, 3]])).unwrap();
    let try_edit = |line: &str| run(dir.path(), &format!("reshard --offline --yes {line}"));
    let edit = |line: &str| Some(try_edit(line)).filter(|(is_done, _)| *is_done).unwrap_or_else(|| panic!("{line}")).1;
    let file = || ShardsConfig::parse(&fs::read_to_string(&path).unwrap(), "").unwrap();
    let check = || run(dir.path(), "check");
    assert_eq!(check(), (true, "shards.toml: valid, version 1: 3 nodes, 1 shard, catalog on n1, n2, n3\n".to_owned()));

    let said = edit("add-node x x.example:7001 --cores 3 --zone z");
    assert!(said.contains("systemctl enable --now pontoon-node@x-1 pontoon-node@x-2 pontoon-node@x-3\n"), "{said}");
    let nodes: Vec<_> = file().nodes[3..].iter().map(|it| format!("{} {} {:?}", it.name, it.addr, it.zone)).collect();
    assert_eq!(nodes, [1, 2, 3].map(|core| format!("x-{core} x.example:700{core} Some(\"z\")")));
    let before = file().text;
    for (line, words) in [
        ("add-node y y.example:65535 --cores 2".to_owned(), "there are no 2 ports from y.example:65535 on"),
        ("add-node y x.example:6999 --cores 3".to_owned(), "is that of node `x-1` already"),
        ("add-node x y.example:7001 --cores 1".to_owned(), "there is a node `x-1` in the file already"),
        ("add-node y y.example:7001 --cores 0".to_owned(), "0 is not in 1..=1024"),
        (format!("add-node {} y.example:7001 --cores 2", "y".repeat(63)), "at most 64 characters"),
    ] {
        let (is_done, said) = try_edit(&line);
        assert!(!is_done && said.contains(words) && file().text == before, "{line}: {said}");
    }

    edit("add-node y y.example:7001 --cores 3");
    edit("add-node z z.example:7001 --cores 3");
    for line in ["remove-node n1", "remove-node n2", "remove-node n3", "add-shard b", "add-shard c"] {
        edit(line);
    }
    let used: BTreeSet<NodeName> = file().shards.into_iter().flat_map(|shard| shard.nodes).collect();
    assert_eq!(used.len(), 9, "each core has one replica");
    edit("remove-node y-1");
    edit("remove-node z-1");
    let file = file();
    for nodes in file.shards.iter().map(|shard| &shard.nodes).chain([&file.first_catalog_members()]) {
        let hosts: BTreeSet<String> = nodes.iter().map(|node| file.node(node).unwrap().host()).collect();
        assert_eq!(hosts.len(), 3, "{}", file.text);
    }
    assert!(!check().1.contains("fail together"));

    let warning = "host x.example has several replicas of shard d (x-1, x-2): they fail together";
    assert!(edit("add-shard d --nodes x-1,x-2,y-2").contains(warning));
    assert!(matches!(check(), (true, said) if said.contains(warning)));
}

#[test]
fn a_new_catalog_is_on_different_hosts_and_plan_warns_of_replicas_on_one() {
    let mut text = config_text(1, &free_ports(4), &[&[1, 3, 4]]);
    for (node, host) in [("n1", "x"), ("n2", "x"), ("n3", "y"), ("n4", "z")] {
        text = text.replace(&format!("name = \"{node}\""), &format!("name = \"{node}\"\nhost = \"{host}\""));
    }
    let cluster = Cluster::before_init(program(), 4, &text, &[]);
    cluster.init();
    let plan = || run(cluster.dir.path(), "plan new.toml --config shards.toml");
    fs::write(cluster.dir.path().join("new.toml"), &text).unwrap();
    let unchanged = "version 1 is already accepted\nnothing moves\nin the end, losing any one host stops nothing\n";
    assert_eq!(plan(), (true, unchanged.to_owned()));
    let crowded = text.replace("version = 1", "version = 2").replace("\"n3\", ", "\"n2\", ");
    fs::write(cluster.dir.path().join("new.toml"), crowded).unwrap();
    let warning = "warning: host x has several replicas of shard a (n1, n2): they fail together\n";
    assert!(matches!(plan(), (true, said) if said.contains(warning)), "{:?}", plan());
    cluster.end();
}
