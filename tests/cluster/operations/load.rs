//! The load that nodes report: from proxies, from their own ports, and from big keys.

use std::sync::atomic::{AtomicBool, Ordering};

use pontoon::cluster::client::operator::{Operator, Target};
use pontoon::protocol::internal::control::{ControlReply, ControlRequest};
use pontoon::protocol::reports::measures::{LoadReport, MeasuresReport};
use pontoon::topology::NodeName;
use redis::{Commands, cmd};

use crate::support::{Cluster, Stop, connect, free_ports, metric, until};

fn measures(cluster: &Cluster, node: &str) -> MeasuresReport {
    let target = Target::at(NodeName::new(node), cluster.nodes[node].address.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    match runtime.block_on(Operator::new("test").ask(&target, &ControlRequest::Measures)) {
        Ok(ControlReply::Measures(report)) => report,
        // A busy machine: whoever waits asks again.
        _ => MeasuresReport::default(),
    }
}

fn await_load(cluster: &Cluster, node: &str, what: &str, is_it: impl Fn(&LoadReport) -> bool) -> LoadReport {
    until(what, || {
        let loads = measures(cluster, node).loads;
        loads.iter().find(|load| is_it(load)).cloned().ok_or_else(|| format!("{loads:?}"))
    })
}

#[test]
fn nodes_know_who_makes_the_load_and_what_fails_without_a_majority() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    cluster.start_proxy(&["--workers", "2", "--deadline-ms", "1000"]);
    let stop = AtomicBool::new(false);
    let busy = std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        let mut clients = [(); 4].map(|()| cluster.connect_to(1));
        let stop = &stop;
        scope.spawn(move || {
            let mut reads = redis::pipe();
            (0..50).for_each(|_| _ = reads.get(b"hot\xff"));
            while !stop.load(Ordering::Relaxed) {
                clients.iter_mut().for_each(|client| drop(reads.exec(client)));
            }
        });
        let is_busy = |load: &LoadReport| !load.hot_keys.is_empty() && !load.shards.is_empty() && load.clients == 4;
        await_load(&cluster, "n2", "the hot key is seen", is_busy)
    });
    assert_eq!((&*busy.hot_keys[0].key, busy.hot_keys[0].writes_per_second), (r"hot\xff", 0));
    assert!(busy.commands["get"].requests > 0 && busy.shards.keys().map(|name| name.as_str()).eq(["a"]), "{busy:?}");
    let is_it = |load: &LoadReport| load.run_id == busy.run_id;
    await_load(&cluster, "n3", "the load has ended", |load| is_it(load) && load.is_at_rest() && load.clients == 0);

    let mut client = cluster.connect_to(1);
    ["n2", "n3"].iter().for_each(|name| drop(cluster.nodes.remove(*name)));
    let failing = until("failures are told", || {
        assert!(client.set::<_, _, ()>("lost", "secret").is_err());
        let loads = measures(&cluster, "n1").loads;
        let waited = |load: &LoadReport| load.slow.first().is_some_and(|slow| slow.waited_for == "a leader");
        let fails = |load: &LoadReport| load.all.failed > 0 && load.shards.values().any(|shard| shard.failed > 0);
        loads
            .iter()
            .find(|load| waited(load) && fails(load) && load.waiting > 0)
            .cloned()
            .ok_or_else(|| format!("{loads:?}"))
    });
    assert_eq!((&*failing.slow[0].command, failing.slow[0].key.as_deref()), ("set", Some("lost")));

    ["n2", "n3"].iter().for_each(|name| cluster.start_node(name));
    drop(cluster.proxies.pop());
    await_load(&cluster, "n2", "a node that is back hears of the idle proxy", |load| !is_it(load));
    until("the report goes with its proxy", || {
        (!measures(&cluster, "n1").loads.iter().any(is_it)).then_some(()).ok_or_else(String::new)
    });
    cluster.end();
}

#[test]
fn big_keys_are_known_after_a_restart_and_clients_of_a_node_count() {
    let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut cluster = Cluster::start(1, &[&[1]], &["--admin-listen", &admin]);
    let await_keys = |cluster: &Cluster, expected: &[&str]| {
        until("the big keys are those", || {
            let keys = measures(cluster, "n1").big_keys;
            let told: Vec<_> =
                keys.iter().map(|it| format!("{} {} {} {}", it.database, it.key, it.kind, it.bytes >> 20)).collect();
            if told == expected { Ok(()) } else { Err(format!("{told:?}")) }
        });
    };
    let mut client = cluster.connect();
    let () = client.setrange("text", 2 << 20, "x").unwrap();
    let () = client.setrange("small", 1 << 19, "x").unwrap();
    let () = client.rpush("list", vec!["x".repeat(300_000); 4]).unwrap();
    cmd("MOVE").arg("list").arg(3).exec(&mut client).unwrap();
    await_keys(&cluster, &["0 text string 2", "3 list list 1"]);
    cluster.nodes.remove("n1");
    cluster.start_node("n1");
    await_keys(&cluster, &["0 text string 2", "3 list list 1"]);
    let gauge = || metric(&admin, "pontoon_node_biggest_key_bytes{shard=\"a\"}");
    until("the gauge has it", || gauge().filter(|bytes| bytes >> 20 == 2).ok_or_else(|| format!("{:?}", gauge())));

    let mut own = connect(&cluster.nodes["n1"].address);
    until("the node leads", || own.rename::<_, _, ()>("text", "renamed").map_err(|error| error.to_string()));
    await_load(&cluster, "n1", "its own client is told of", |load| load.name == "n1" && load.clients == 1);
    redis::pipe().cmd("SELECT").arg(3).cmd("LPOP").arg("list").arg(2).exec(&mut own).unwrap();
    await_keys(&cluster, &["0 renamed string 2"]);
    redis::pipe().cmd("SELECT").arg(0).pexpire("renamed", 1).exec(&mut own).unwrap();
    await_keys(&cluster, &[]);
    cluster.end();
}
