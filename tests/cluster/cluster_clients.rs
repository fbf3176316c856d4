//! What clients of Redis Cluster are told, and what a monitor sees.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;

use redis::{Value, cmd};

use crate::harness::{Cluster, PATIENCE, until};

/// First slot, last slot and address of each master, as a proxy tells them.
fn slots(cluster: &Cluster, proxy: usize) -> Vec<(u16, u16, String)> {
    let told: Vec<Value> = cmd("CLUSTER").arg("SLOTS").query(&mut cluster.connect_to(proxy)).unwrap();
    let run = |run: Value| {
        let (first, last, master): (u16, u16, Value) = redis::from_redis_value(run).unwrap();
        let (host, port, _id, _): (String, u16, String, Value) = redis::from_redis_value(master).unwrap();
        (first, last, format!("{host}:{port}"))
    };
    told.into_iter().map(run).collect()
}

fn await_masters(cluster: &Cluster, proxy: usize, count: usize) -> Vec<(u16, u16, String)> {
    until("the masters", || Some(slots(cluster, proxy)).filter(|told| told.len() == count).ok_or_else(String::new))
}

#[test]
fn proxies_share_the_slots_for_as_long_as_they_live() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let first = cluster.proxies[0].address.clone();
    assert_eq!(slots(&cluster, 0), [(0, 16383, first.clone())]);
    cluster.start_proxy(&["--workers", "2", "--cluster-enabled"]);
    cluster.start_proxy(&["--cluster-clients", "alone", "--announce", "cache.example:7000"]);
    cluster.start_proxy(&["--cluster-clients", "off"]);
    let told = await_masters(&cluster, 0, 2);
    assert_eq!(told, await_masters(&cluster, 1, 2));
    assert_eq!([(told[0].0, told[0].1), (told[1].0, told[1].1)], [(0, 8191), (8192, 16383)]);
    assert!(cluster.proxies[..2].iter().all(|proxy| told.iter().any(|(.., address)| *address == proxy.address)));
    assert_eq!(slots(&cluster, 2), [(0, 16383, "cache.example:7000".to_owned())]);
    let refusal = cmd("CLUSTER").arg("SLOTS").exec(&mut cluster.connect_to(3)).unwrap_err();
    assert!(refusal.to_string().contains("cluster support disabled"), "{refusal}");
    for (proxy, lines) in
        [["redis_mode:standalone", "cluster_enabled:0"], ["redis_mode:cluster", "cluster_enabled:1"]].iter().enumerate()
    {
        let info: String = cmd("INFO").query(&mut cluster.connect_to(proxy)).unwrap();
        assert!(lines.iter().all(|line| info.contains(line)), "{info}");
    }
    // Redis's own tool reads `CLUSTER NODES` of all masters, and compares.
    cluster.proxies[0].kill();
    cluster.start_proxy(&["--cluster-enabled"]);
    let [second, last] = [1, 4].map(|at| cluster.proxies[at].address.clone());
    until("a sound cluster of two", || {
        let output = Command::new("redis-cli").args(["--cluster", "check", &second]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() && text.contains(&last) && !text.contains(&first) { Ok(()) } else { Err(text) }
    });
    // One that hangs keeps its connections.
    cluster.proxies[4].signal("STOP");
    assert_eq!(await_masters(&cluster, 1, 1), [(0, 16383, second)]);
    cluster.end();
}

#[test]
fn a_monitor_sees_the_clients_of_all_workers_and_their_scripts() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.start_proxy(&["--workers", "3"]);
    let mut monitor = TcpStream::connect(&cluster.proxies[1].address).unwrap();
    monitor.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut clients: Vec<_> = (0..8).map(|_| cluster.connect_to(1)).collect();
    let mut lines = BufReader::new(monitor.try_clone().unwrap()).lines().map(Result::unwrap);
    monitor.write_all(b"MONITOR\r\n").unwrap();
    assert_eq!(lines.next().unwrap(), "+OK");
    let mut sees =
        |end: &str| assert!(lines.next().inspect(|line| println!("{line}")).unwrap().ends_with(end), "{end}");
    for (number, client) in clients.iter_mut().enumerate() {
        cmd("SET").arg("k").arg(number).exec(client).unwrap();
    }
    (0..8).for_each(|number| sees(&format!(r#"] "SET" "k" "{number}""#)));
    cmd("GET").arg("through another proxy").exec(&mut cluster.connect()).unwrap();
    cmd("CONFIG").arg("GET").arg("port").exec(&mut clients[0]).unwrap();
    cmd("AUTH").arg("secret").exec(&mut clients[0]).unwrap_err();
    sees(r#"] "AUTH" "(redacted)""#);
    for (name, script, expected) in
        [("EVAL", "return redis.call('incr', 'k')", 8), ("EVAL_RO", "return redis.call('get', 'k')", 8)]
    {
        assert_eq!(cmd(name).arg(script).arg(0).query::<i64>(&mut clients[1]), Ok(expected));
        sees(&format!(r#"] "{name}" "{script}" "0""#));
        sees(&format!(r#"[0 lua] "{}" "k""#, script.split('\'').nth(1).unwrap()));
    }
    monitor.write_all(b"RESET\r\n").unwrap();
    sees("+RESET");
    until("no monitor", || {
        let info: String = cmd("INFO").arg("pontoon").query(&mut clients[0]).unwrap();
        if info.contains("monitors:0") { Ok(()) } else { Err(info) }
    });
    monitor.write_all(b"PING\r\n").unwrap();
    sees("+PONG");
    cluster.end();
}
