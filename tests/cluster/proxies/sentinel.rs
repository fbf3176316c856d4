//! The Sentinel port, the replica port, and announcements of proxies that leave.

use pontoon::protocol::command::all;

use super::client;
use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, free_ports, until_true};

/// A proxy's further ports.
#[derive(Clone, Copy)]
struct Ports {
    sentinel: u16,
    replica: u16,
}

fn start(nodes: usize, proxies: usize) -> (Cluster, Vec<Ports>) {
    start_with(&["--sentinel-master=own"], nodes, proxies)
}

fn start_with(more_flags: &[&str], nodes: usize, proxies: usize) -> (Cluster, Vec<Ports>) {
    let mut cluster = Cluster::start(nodes, &[&Vec::from_iter(1..=nodes)], &[]);
    cluster.proxies.clear();
    cluster.await_health();
    let ports = Vec::from_iter(free_ports(2 * proxies).chunks(2).map(|it| Ports { sentinel: it[0], replica: it[1] }));
    for Ports { sentinel, replica } in &ports {
        let flags =
            [format!("--sentinel-listen=127.0.0.1:{sentinel}"), format!("--replica-listen=127.0.0.1:{replica}")];
        cluster.start_proxy(&[&[&flags[0], &flags[1], "--workers", "2"], more_flags].concat());
    }
    (cluster, ports)
}

fn open(port: u16) -> Client {
    Client::open(&format!("127.0.0.1:{port}"), PATIENCE).unwrap()
}

/// A proxy's data port, as an announcement names it.
fn address(cluster: &Cluster, proxy: usize) -> String {
    cluster.proxies[proxy].address.replace(':', " ")
}

#[test]
fn the_sentinel_port_needs_no_login_and_refuses_every_other_command() {
    let (cluster, ports) = start(1, 2);
    let password = cluster.data("password");
    std::fs::write(&password, "orchard").unwrap();
    assert!(cluster.run(&["user", "set", "default", "--password-file", password.to_str().unwrap()]).status.success());
    until_true("a login is needed", || client(&cluster, 0).ask("get k").starts_with("-NOAUTH"));
    let mut sentinel = open(ports[0].sentinel);
    assert!(sentinel.ask("hello 3 auth any thing").contains("mode $8 sentinel"));
    assert_eq!([sentinel.ask("auth wrong"), sentinel.ask("role")], ["+OK", "*2 $8 sentinel *1 $8 mymaster"]);
    assert!(
        sentinel
            .ask("sentinel get-master-addr-by-name x")
            .ends_with(cluster.proxies[0].address.rsplit(':').next().unwrap())
    );
    let other = format!("port $5 {} ", ports[1].sentinel);
    until_true("the other Sentinel is listed", || sentinel.ask("sentinel sentinels mymaster").contains(&other));
    assert!(sentinel.ask("info everything").len() < 200);

    let known =
        ["auth", "hello", "ping", "echo", "quit", "role", "info", "client|id", "client|setinfo", "client|setname"];
    let settings = ["caching", "getname", "getredir", "no-evict", "no-touch", "tracking", "trackinginfo"];
    assert_eq!([sentinel.ask("client tracking on optin"), sentinel.ask("client getredir")], ["+OK", ":-1"]);
    let rows = all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    for spec in rows.filter(|spec| spec.subcommands.is_empty() && !known.contains(&spec.name)) {
        let is_subscription = ["subscribe", "psubscribe", "unsubscribe", "punsubscribe"].contains(&spec.name);
        let is_setting = spec.name.strip_prefix("client|").is_some_and(|name| settings.contains(&name));
        if !is_subscription && !is_setting && !spec.name.starts_with("sentinel") {
            let name = Vec::from_iter(spec.name.split('|'));
            let count = (name.len()..).find(|count| spec.accepts(*count)).unwrap();
            let reply = sentinel.ask_words(&[&name[..], &vec!["1"; count - name.len()]].concat());
            assert!(
                reply.starts_with("-ERR unknown") || reply.starts_with("-ERR wrong number"),
                "{}: {reply}",
                spec.name
            );
        }
    }
    let mut greedy = open(ports[0].sentinel);
    (1..=64).for_each(|number| assert!(greedy.ask(&format!("subscribe {number}")).ends_with(&format!(":{number}"))));
    assert!(greedy.ask("subscribe more").starts_with("-ERR a Sentinel connection may have 64"));
    assert!(sentinel.ask("psubscribe *").ends_with(":1"));
    let mut publisher = client(&cluster, 0);
    publisher.ask("auth orchard");
    assert_eq!([publisher.ask("publish +switch-master secret"), sentinel.ask("ping")], [":0", "+PONG"]);
    assert!(sentinel.ask_words(&["echo", &"x".repeat(100_000)]).starts_with("-ERR Protocol error"));
    cluster.end();
}

#[test]
fn the_replica_port_reads_and_refuses_writes() {
    let (cluster, ports) = start(1, 1);
    let (mut master, mut replica) = (client(&cluster, 0), open(ports[0].replica));
    master.ask("set k v");
    let listed = master.ask("sentinel replicas mymaster");
    assert!(listed.contains(&format!(" {} ", ports[0].replica)) && listed.contains("flags $5 slave"), "{listed}");
    assert_eq!([replica.ask("get k"), replica.ask("eval return(redis.call('get','k')) 0")], ["$1 v"; 2]);
    replica.ask("reset");
    assert!(replica.ask("role").starts_with("*5 $5 slave") && replica.ask("info replication").contains("role:slave"));
    for write in ["set k w", "eval return(redis.call('del','k')) 0", "blpop q 0", "flushall", "task.put q x"] {
        assert!(replica.ask(write).starts_with("-READONLY"), "{write}");
    }
    let replies = ["multi", "del k", "exec"].map(|line| replica.ask(line));
    assert!(replies[1].starts_with("-READONLY") && replies[2].starts_with("-EXECABORT"), "{replies:?}");
    assert_eq!(master.ask("get k"), "$1 v");
    cluster.end();
}

#[test]
fn the_replica_port_redirects_the_writes_of_cluster_clients() {
    let (cluster, ports) = start_with(&["--cluster-enabled"], 1, 1);
    let mut replica = open(ports[0].replica);
    let moved = format!("-MOVED {} {}", &replica.ask("cluster keyslot k")[1..], cluster.proxies[0].address);
    assert_eq!(["script flush", "readonly", "script flush"].map(|line| replica.ask(line)), ["+OK"; 3]);
    for write in ["set k v", "georadius k 1 1 1 km", "blpop k 0", "eval return(redis.call('del',KEYS[1])) 1 k"] {
        assert_eq!(replica.ask(write), moved, "{write}");
    }
    let replies = ["multi", "del k", "exec"].map(|line| replica.ask(line));
    assert!(replies[1] == moved && replies[2].starts_with("-EXECABORT"), "{replies:?}");
    assert!(replica.ask("flushall").starts_with("-READONLY"));
    assert_eq!([replica.ask("get k"), replica.ask("readwrite")], ["$-1", "+OK"]);
    assert!(replica.ask("set k v").starts_with("-READONLY"));
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_proxy_that_stops_dies_or_hangs_is_announced_twice_and_a_restart_of_a_node_is_not() {
    let (mut cluster, ports) = start(3, 4);
    let (mut sentinel, mut on_data_port) = (open(ports[0].sentinel), client(&cluster, 0));
    until_true("all proxies are listed", || sentinel.ask("sentinel sentinels mymaster").starts_with("*3"));
    until_true("all proxies are ready", || !cluster.status()["proxies"].to_string().contains("is_unready"));
    sentinel.ask("psubscribe *");
    on_data_port.ask("subscribe +switch-master");
    // The hang comes first, because the listeners' workers need a moment to learn of the other proxies.
    for (proxy, signal) in [(3, "STOP"), (1, "TERM"), (2, "KILL")] {
        if signal == "TERM" {
            cluster.nodes.get_mut("n1").unwrap().kill();
            cluster.start_node("n1");
            cluster.await_health();
        }
        cluster.proxies[proxy].signal(signal);
        let expected = format!(" mymaster {} {}", address(&cluster, proxy), address(&cluster, 0));
        for listener in [&mut sentinel, &mut on_data_port] {
            for message in [listener.reply(), listener.reply()] {
                assert!(message.contains("+switch-master") && message.ends_with(&expected), "{signal}: {message}");
            }
        }
    }
    cluster.proxies[3].kill();
    cluster.proxies.truncate(1);
    cluster.end();
}

#[test]
fn a_proxy_without_nodes_names_no_master_and_closes_its_listeners() {
    let (mut cluster, ports) = start(1, 1);
    let (mut sentinel, mut listener) = (open(ports[0].sentinel), open(ports[0].sentinel));
    assert!(sentinel.ask("sentinel masters").starts_with("*1"));
    listener.ask("subscribe +switch-master");
    let mut other = open(ports[0].sentinel);
    other.ask("psubscribe [-+]sdown");
    cluster.nodes.get_mut("n1").unwrap().kill();
    for mut listener in [listener, other] {
        assert_eq!(listener.read().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }
    for request in ["ping", "hello 3", "sentinel masters", "nonsense"] {
        let mut refused = open(ports[0].sentinel);
        refused.send(request);
        assert_eq!(refused.read().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof, "{request}");
    }
    let mut client = client(&cluster, 0);
    let replies = ["get-master-addr-by-name m", "masters", "replicas m", "master m"];
    let replies = replies.map(|line| client.ask(&format!("sentinel {line}")));
    assert_eq!(replies, ["*-1", "*0", "*0", "-ERR No such master with that name"]);
    cluster.start_node("n1");
    until_true("it names itself again", || client.ask("sentinel masters").starts_with("*1"));
    assert!(sentinel.ask("sentinel masters").starts_with("*1"));
    cluster.end();
}

#[test]
fn proxies_agree_on_a_master_its_replica_and_its_successor() {
    let (mut cluster, ports) = start_with(&[], 1, 3);
    until_true("all proxies are ready", || !cluster.status()["proxies"].to_string().contains("is_unready"));
    let answers = |request| Vec::from_iter(ports.iter().map(|it| open(it.sentinel).ask(request)));
    let mut replicas = Vec::new();
    until_true("all name one replica", || {
        replicas = answers("sentinel replicas m");
        replicas.iter().all(|reply| reply.starts_with("*1") && *reply == replicas[0])
    });
    let chosen = ports.iter().position(|it| replicas[0].contains(&format!(":{} ", it.replica))).unwrap();
    let port_in = |text: &str| text.rsplit(' ').next().unwrap().to_owned();
    for master in answers("sentinel get-master-addr-by-name m") {
        assert_eq!(port_in(&master), port_in(&address(&cluster, chosen)));
    }
    let others = [1, 2].map(|step| ports[(chosen + step) % 3].sentinel);
    let mut listeners = others.map(open);
    for listener in &mut listeners {
        listener.ask("subscribe +switch-master");
    }
    // A hang takes long enough for every worker to have listed the proxy.
    cluster.proxies[chosen].signal("STOP");
    let announced = listeners.map(|mut listener| port_in(&listener.reply()));
    assert_eq!(announced[0], announced[1]);
    assert_eq!(others.map(|port| port_in(&open(port).ask("sentinel get-master-addr-by-name m"))), announced);
    cluster.proxies.remove(chosen).kill();
    cluster.end();
}

#[test]
fn one_command_may_name_all_subscriptions_of_the_sentinel_port() {
    let (cluster, ports) = start(1, 1);
    until_true("the proxy is ready", || client(&cluster, 0).ask("sentinel masters").starts_with("*1"));
    let mut sentinel = open(ports[0].sentinel);
    let channels: String = (1..=64).map(|number| format!(" +event{number}")).collect();
    assert!(sentinel.ask(&format!("subscribe{channels} more")).starts_with("-ERR"));
    sentinel.send(&format!("subscribe{channels}"));
    (1..=64).for_each(|count| assert!(sentinel.reply().ends_with(&format!(" :{count}"))));
    cluster.end();
}

#[test]
fn a_master_lists_its_replica_port_but_info_counts_only_what_wait_confirms() {
    for (nodes, confirmed) in [(1, 0), (3, 1)] {
        let (cluster, ports) = start_with(&["--cluster-enabled"], nodes, 1);
        let mut master = client(&cluster, 0);
        until_true("the replicas are known", || master.ask("wait 1 0") == format!(":{confirmed}"));
        let port = ports[0].replica;
        let info = master.ask("info replication");
        assert!(info.contains(&format!("connected_slaves:{confirmed}")), "{info}");
        assert_eq!(info.matches(&format!("slave0:ip=127.0.0.1,port={port},state=online")).count(), confirmed);
        assert!(master.ask("role").contains(&format!(" {port} ")));
        let master_id = master.ask("cluster myid").split_off(4);
        let replica_id = open(port).ask("cluster myid").split_off(4);
        assert_ne!(master_id, replica_id);
        assert!(master.ask("cluster nodes").contains(&format!("{replica_id} 127.0.0.1:{port}@0 slave {master_id}")));
        for subcommand in ["slots", "shards", &format!("replicas {master_id}")] {
            assert!(master.ask(&format!("cluster {subcommand}")).contains(&replica_id), "{subcommand}");
        }
        cluster.end();
    }
}
