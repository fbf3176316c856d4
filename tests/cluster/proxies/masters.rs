//! A proxy comes and goes as a master of Redis Cluster does.

use super::{client, start};
use crate::support::{Cluster, Process, await_text, free_ports, until_true};

const SHARED: &str = "--cluster-clients=shared";

fn start_at(cluster: &Cluster, address: &str) -> Process {
    let config = cluster.config();
    let args = ["proxy", "--config", config.to_str().unwrap(), "--listen", address, "--workers=2", SHARED];
    Process::start(&args, &cluster.data("other.log")).unwrap()
}

/// The line of `CLUSTER NODES` about an address. Each worker caches the roster, so only the replies on one connection must agree.
fn line_of(connection: &mut redis::Connection, address: &str) -> String {
    let nodes: String = redis::cmd("CLUSTER").arg("NODES").query(connection).unwrap();
    nodes.lines().find(|line| line.contains(address)).unwrap_or_default().to_owned()
}

#[test]
fn a_crashed_proxy_stays_listed_without_slots_and_returns_with_its_id() {
    let mut cluster = start("", 1, &[SHARED]);
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut other = start_at(&cluster, &address);
    let id = await_text(&["master"], || line_of(&mut cluster.connect(), &address))[..40].to_owned();
    other.kill();
    // This one has never met the other.
    cluster.start_proxy(&[SHARED]);
    for proxy in 0..2 {
        let mut connection = cluster.connect_to(proxy);
        let line = await_text(&[&id, "disconnected"], || line_of(&mut connection, &address));
        assert!(line.ends_with("disconnected") && !line.contains("master"), "{line}");
        let slots: redis::Value = redis::cmd("CLUSTER").arg("SLOTS").query(&mut connection).unwrap();
        let slots = format!("{slots:?}");
        assert!(slots.contains("127.0.0.1") && !slots.contains(&id), "{slots}");
    }
    let _other = start_at(&cluster, &address);
    await_text(&[&id, "master", " connected "], || line_of(&mut cluster.connect(), &address));
    cluster.end();
}

#[test]
fn a_draining_proxy_gives_up_its_slots_and_tells_its_clients() {
    let mut cluster = start("", 2, &["--drain-delay-ms=60000", SHARED]);
    let mut told = client(&cluster, 0);
    told.ask("hello 3");
    until_true("both are listed", || told.ask("cluster slots").starts_with("*2 "));
    assert_eq!(told.ask("client maint_notifications on"), "+OK");
    cluster.proxies[0].signal("TERM");
    let [leaving, staying] = [0, 1].map(|proxy| cluster.proxies[proxy].address.clone());
    let push = told.reply();
    assert!(push.contains("SMIGRATED") && push.split_once(&leaving).unwrap().1.contains(&staying), "{push}");
    assert!(push.ends_with(" 0-16383"), "the client's map may be older than any proxy: {push}");
    for proxy in 0..2 {
        let mut connection = cluster.connect_to(proxy);
        until_true("the other has all slots", || line_of(&mut connection, &staying).ends_with(" 0-16383"));
        assert!(line_of(&mut connection, &leaving).ends_with(" connected"));
    }
    assert!(told.ask("sentinel myid").starts_with("$40"));
    cluster.proxies.drain(..).for_each(|mut proxy| proxy.kill());
    cluster.end();
}

#[test]
fn the_proxy_that_has_been_ready_longest_is_the_only_master() {
    let mut cluster = start("", 1, &["--cluster-enabled"]);
    let first = cluster.proxies[0].address.clone();
    until_true("it is ready", || cluster.status()["proxies"].to_string().contains("ready_since_ms"));
    cluster.start_proxy(&["--cluster-enabled"]);
    let second = cluster.proxies[1].address.clone();
    let await_master = |cluster: &Cluster, proxy: usize, master: &str| {
        let mut connection = cluster.connect_to(proxy);
        until_true("it has all slots", || line_of(&mut connection, master).ends_with(" 0-16383"));
        let port = master.rsplit(':').next().unwrap();
        until_true("Sentinel names it", || {
            client(cluster, proxy).ask("sentinel get-master-addr-by-name x").ends_with(port)
        });
    };
    for proxy in 0..2 {
        await_master(&cluster, proxy, &first);
        await_text(&["slave"], || line_of(&mut cluster.connect_to(proxy), &second));
    }
    cluster.proxies[0].kill();
    await_master(&cluster, 1, &second);
    cluster.end();
}
