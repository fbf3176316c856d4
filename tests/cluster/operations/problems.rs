//! Provokes each problem for real. It must appear with its advice, and clear when its cause does.
//!
//! The second tier also runs this file, and requires each problem to appear within 3 s.

use std::fs;

use crate::support::dashboard::{Page, Scene, kill, succeed};
use crate::support::{Cluster, Process, await_text, wipe};

const ALL: &[usize] = &[1, 2, 3];

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn nodes_and_proxies_that_die_or_hang_are_missed_and_those_that_are_stopped_are_not() {
    let mut scene = Scene::of(Cluster::start(3, &[ALL, &[2, 3, 1]], &[]));
    let one =
        [("process-gone", "node n3 at", "start n3"), ("one-failure-left", "shards a, b and the catalog", "start n3")];
    let seen = scene.provoke(&one, |it| it.nodes["n3"].signal("STOP"), |it, ()| it.nodes["n3"].signal("CONT"));
    assert_eq!((&seen["clients"]["word"], &seen["data"]["word"]), (&"OK".into(), &"NOTHING LOST".into()), "{seen}");

    let two = [("shard-without-leader", "16384 of 16384 slots wait", "start n2 or n3")];
    let nodes = ["n2", "n3"];
    let seen =
        scene.provoke(&two, |it| nodes.map(|node| kill(it, node)), |it, _| _ = nodes.map(|node| it.start_node(node)));
    assert_eq!((&seen["clients"]["word"], &seen["slots"][0]["waits"]), (&"WAIT".into(), &true.into()), "{seen}");
    await_text(&["n2 started", "n3 started", " leads "], || scene.page.ask("GET", "/history", "").1);

    let hung = [("process-gone", "is not responding", "restart it")];
    scene.provoke(&hung, |it| it.proxies[0].signal("STOP"), |it, ()| it.proxies[0].signal("CONT"));
    let await_proxy = |it: &Cluster| {
        let name = format!("proxy-{}", it.proxies.last().unwrap().id());
        await_text(&[&name], || it.status()["proxies"].to_string());
    };
    let dead = [("process-gone", "disappeared without a clean shutdown", "restart or replace it")];
    let die = |it: &mut Cluster| {
        await_proxy(it);
        it.proxies.last_mut().unwrap().kill();
    };
    scene.provoke(&dead, die, |it, ()| it.start_proxy(&[]));
    await_proxy(&scene.cluster);
    scene.cluster.proxies.last().unwrap().signal("TERM");
    await_text(&[" ended", "NO PROXY"], || scene.page.ask("GET", "/", "").1);
    scene.page.await_calm();
    scene.cluster.end();
}

#[test]
fn a_page_that_comes_later_knows_since_when_and_status_says_the_same() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let now_ms = || std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    cluster.await_health();
    let before_ms = now_ms();
    kill(&mut cluster, "n3");
    let text = || String::from_utf8(cluster.run(&["top", "--once"]).stdout).unwrap();
    await_text(&["n3 gone"], text);
    let (known_ms, page) = (now_ms(), Page::of(&cluster));
    for troubles in [&page.json("/api/cluster")["troubles"], &cluster.status()["troubles"]] {
        let gone = troubles.as_array().unwrap().iter().find(|it| it["about"] == "n3").unwrap();
        // Its last sign of life may be a second before its death.
        assert!((before_ms - 5000..known_ms).contains(&gone["since_ms"].as_u64().unwrap()), "{before_ms} {troubles}");
    }
    assert_eq!(cluster.run(&["top", "--once"]).status.code(), Some(1));
    await_text(&["TROUBLE  node n3 at", "DO     start n3"], || {
        String::from_utf8(cluster.run(&["status"]).stdout).unwrap()
    });
    // What was known stays when nobody answers.
    cluster.nodes.values_mut().for_each(Process::kill);
    await_text(&["UNKNOWN: no node answers here", "n1 away, n2 away, n3 away"], || page.ask("GET", "/", "").1);
    cluster.end();
}

#[test]
fn slots_that_stand_and_a_shard_that_is_lost_are_told() {
    let mut scene = Scene::of(Cluster::start(3, &[ALL, &[3]], &[]));
    let stand = |cluster: &mut Cluster| {
        kill(cluster, "n3");
        // The edit is made in the operator's copy, which the others get.
        let weight = (cluster.status()["version"].as_u64().unwrap() + 1).to_string();
        succeed(cluster, &["reshard", "set-weight", "a", &weight, "--yes"]);
    };
    let go_on = |cluster: &mut Cluster, ()| {
        fs::copy(cluster.dir.path().join("operators.toml"), cluster.config()).unwrap();
        cluster.start_node("n3");
    };
    scene.provoke(
        &[("moves-stand", "from b to a do not move: they wait for a leader", "start the nodes")],
        stand,
        go_on,
    );
    succeed(&scene.cluster, &["status", "--watch", "--until-settled", "--interval-ms", "100"]);

    wipe(&mut scene.cluster, "n3");
    let lose = |cluster: &mut Cluster| {
        cluster.start_node_with("n3", "--disk-lost");
        await_text(&["true"], || cluster.shard("b")["lost"].to_string());
    };
    // This cannot be fixed, but it is not reported while the node is down.
    let seen = scene.provoke(&[("shard-lost", "shard b is lost", "recover --in-place")], lose, |it, ()| kill(it, "n3"));
    assert_eq!(seen["data"]["word"], "LOST");
    scene.cluster.abandon();
}
