//! Each trouble is provoked for real. It appears within 3 s with its advice, and goes when its cause does.

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{ALL, Page, await_text, beside_client};
use crate::disk::{Fault, SmallDisk};
use crate::first;
use crate::harness::{Cluster, PONTOON, Process, config_text, free_ports, until};
use crate::rebuild::wipe;
use crate::tls::authority::Authority;

const APPEARS_WITHIN: Duration = Duration::from_secs(3);
/// A machine that runs all stories at once stands still for seconds at times. So one of so many tries has to be in time.
const TRIES: usize = 4;

/// A kind, a part of what it says, and a part of its advice.
type Expected<'a> = (&'a str, &'a str, &'a str);

struct Scene {
    cluster: Cluster,
    page: Page,
}

impl Scene {
    fn of(cluster: Cluster) -> Self {
        let page = Page::of(&cluster);
        page.await_calm();
        Self { cluster, page }
    }

    /// `cure` gets what `cause` returns. Returns `/api/cluster` as it was when the last of them had appeared.
    fn provoke<T>(
        &mut self,
        expected: &[Expected],
        cause: impl Fn(&mut Cluster) -> T,
        cure: impl Fn(&mut Cluster, T),
    ) -> Value {
        let mut times = Vec::new();
        while times.len() < TRIES {
            let fault = cause(&mut self.cluster);
            let began = Instant::now();
            let seen = self.await_troubles(expected, true);
            times.push(began.elapsed());
            cure(&mut self.cluster, fault);
            self.await_troubles(expected, false);
            println!("{:?} appeared after {times:?}", expected.iter().map(|it| it.0).collect::<Vec<_>>());
            if times.last() <= Some(&APPEARS_WITHIN) {
                return seen;
            }
        }
        panic!("{expected:?} appeared after {times:?}");
    }

    fn await_troubles(&self, expected: &[Expected], are_there: bool) -> Value {
        until(&format!("{expected:?} are there: {are_there}"), || {
            let seen = self.page.json("/api/cluster");
            let is_there = |(kind, says, advice): &Expected| {
                let has = |trouble: &Value, field: &str, part: &str| trouble[field].as_str().unwrap().contains(part);
                let mut of_kind = seen["troubles"].as_array().unwrap().iter().filter(|it| it["kind"] == *kind);
                of_kind.any(|it| !are_there || has(it, "says", says) && has(it, "do", advice) && has(it, "page", kind))
            };
            if expected.iter().all(|it| is_there(it) == are_there) {
                Ok(seen)
            } else {
                Err(seen["troubles"].to_string())
            }
        })
    }
}

fn kill(cluster: &mut Cluster, node: &str) {
    cluster.nodes.get_mut(node).unwrap().kill();
}

fn succeed(cluster: &Cluster, args: &[&str]) {
    until(&format!("{args:?}"), || {
        let output = cluster.run(args);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

fn sets(count: usize) -> redis::Pipeline {
    let mut pipeline = redis::pipe();
    (0..count).for_each(|number| _ = pipeline.set(format!("k{number}"), "v"));
    pipeline
}

#[test]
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

    let hung = [("process-gone", "says nothing", "restart it")];
    scene.provoke(&hung, |it| it.proxies[0].signal("STOP"), |it, ()| it.proxies[0].signal("CONT"));
    let await_proxy = |it: &Cluster| {
        let name = format!("proxy-{}", it.proxies.last().unwrap().id());
        await_text(&[&name], || it.status()["proxies"].to_string());
    };
    let dead = [("process-gone", "went without being stopped", "start it again")];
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
    // Nothing cures that. But nobody knows of it while the node is away.
    let seen = scene.provoke(&[("shard-lost", "shard b is lost", "pontoon restore")], lose, |it, ()| kill(it, "n3"));
    assert_eq!(seen["data"]["word"], "LOST");
    scene.cluster.abandon();
}

#[test]
fn memory_and_disks_that_are_full_or_slow_are_told_with_what_clients_feel() {
    let mut cluster = Cluster::before_init(PONTOON, 0, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    let _disk = SmallDisk::mount_of(400, &cluster.data("n1"));
    cluster.start_node("n1");
    cluster.init();
    cluster.start_proxy(&[]);
    let address = cluster.proxies[0].address.clone();
    let mut scene = Scene::of(cluster);
    beside_client(&address, &sets(10), || {
        let limit = |it: &mut Cluster, bytes: u64| {
            redis::cmd("CONFIG").arg(&["SET", "maxmemory"]).arg(bytes).exec(&mut it.connect()).unwrap()
        };
        let full = [
            ("memory-fills", "the memory of n1 is full", "maxmemory"),
            ("requests-fail", "most with OOM", "the memory is full"),
        ];
        let seen = scene.provoke(&full, |it| limit(it, 1), |it, ()| limit(it, 0));
        assert_eq!(seen["clients"]["word"], "FAIL");

        let slow = [
            ("slow-disk", "the disk of n1 takes", "evict-leaders n1"),
            ("slow-answers", "on shard a", "slow requests"),
        ];
        scene.provoke(&slow, |it| Fault::delay(&it.nodes["n1"], "fdatasync", 300), |_, fault| drop(fault));
        let slowest = &scene.page.json("/api/slow")["slow"];
        assert!(
            slowest.as_array().unwrap().iter().any(|it| it["shard"] == "a" && it["waited_for"].is_string()),
            "{slowest}"
        );
    });
    let filler = scene.cluster.data("n1").join("filler");
    let fill = |_: &mut Cluster| {
        let free = std::process::Command::new("df")
            .args(["--output=avail", "-B1"])
            .arg(filler.parent().unwrap())
            .output()
            .unwrap();
        let free: usize = String::from_utf8(free.stdout).unwrap().lines().last().unwrap().trim().parse().unwrap();
        fs::write(&filler, vec![0; free - (20 << 20)]).unwrap();
    };
    scene.provoke(&[("disk-fills", "the disk of n1 is nearly full", "make room")], fill, |_, ()| {
        fs::remove_file(&filler).unwrap()
    });
    scene.cluster.end();
}

/// Changes a value in the memory of a process, as a bad chip would.
fn flip(process: &Process, value: &[u8]) {
    let memory = fs::File::options().read(true).write(true).open(format!("/proc/{}/mem", process.id())).unwrap();
    let maps = fs::read_to_string(format!("/proc/{}/maps", process.id())).unwrap();
    let mut flipped = 0;
    for line in maps.lines().filter(|line| line.contains(" rw-p ")) {
        let mut ends = line.split([' ', '-']).map(|digits| u64::from_str_radix(digits, 16).unwrap());
        let (start, end) = (ends.next().unwrap(), ends.next().unwrap());
        let mut bytes = vec![0; (end - start) as usize];
        // It may have been given back since.
        let _ = memory.read_exact_at(&mut bytes, start);
        for at in memchr::memmem::find_iter(&bytes, value) {
            memory.write_all_at(&[value[0] ^ 1], start + at as u64).unwrap();
            flipped += 1;
        }
    }
    assert!(flipped > 0, "the value is not in its memory");
}

#[test]
fn replicas_that_differ_and_a_wrong_clock_are_told() {
    let mut scene = Scene::of(Cluster::start(3, &[ALL], &[]));
    const VALUE: &str = "a value that nothing else in the memory of a node looks like";
    let differ = |cluster: &mut Cluster| {
        redis::cmd("SET").arg("k").arg(VALUE).exec(&mut cluster.connect()).unwrap();
        // The log writes its last block again and again, from memory. Damage there is another story.
        redis::cmd("SET").arg("behind").arg(&[0_u8; 64 << 10][..]).exec(&mut cluster.connect()).unwrap();
        // Then all have applied it.
        succeed(cluster, &["verify"]);
        flip(&cluster.nodes["n3"], VALUE.as_bytes());
        assert_eq!(cluster.run(&["verify"]).status.code(), Some(1));
    };
    let mend = |cluster: &mut Cluster, ()| {
        redis::cmd("DEL").arg("k").exec(&mut cluster.connect()).unwrap();
        succeed(cluster, &["verify"]);
    };
    let seen = scene.provoke(&[("replicas-differ", "the replicas of shard a", "pontoon verify")], differ, mend);
    assert_eq!(seen["data"]["word"], "IN DANGER");

    let restart = |cluster: &mut Cluster, under: &[&str]| {
        kill(cluster, "n3");
        let node = cluster.try_start_node_under(under, "n3").unwrap();
        cluster.nodes.insert("n3".to_owned(), node);
    };
    // Not by the program `faketime`, which would stay between as a process of its own.
    let library = format!("LD_PRELOAD=/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1", std::env::consts::ARCH);
    let ahead = ["env", &library, "FAKETIME=+30", "DONT_FAKE_MONOTONIC=1", "FAKETIME_DONT_FAKE_MONOTONIC=1"];
    scene.provoke(
        &[("clock-off", "s ahead of the others", "NTP on the machine of n3")],
        |it| restart(it, &ahead),
        |it, ()| restart(it, &[]),
    );
    scene.cluster.end();
}

#[test]
fn a_refused_file_a_certificate_that_ends_and_an_open_door_are_told() {
    let mut scene = Scene::of(Cluster::start(1, &[&[1]], &[]));
    let text = fs::read_to_string(scene.cluster.config()).unwrap();
    let save = |cluster: &mut Cluster, text: &str| fs::write(cluster.config(), text).unwrap();
    let refused = [("file-refused", "shards.toml:1:", "reshard show")];
    scene.provoke(&refused, |it| save(it, &format!("shard\n{text}")), |it, ()| save(it, &text));

    let stop = |cluster: &mut Cluster, ()| {
        let mut proxy = cluster.proxies.pop().unwrap();
        proxy.signal("TERM");
        proxy.wait();
    };
    let authority = Authority::new();
    let tls = authority.issue("proxy", 10);
    let ends = [("certificate-ends", "expires within 10 days", "replace tls.crt")];
    scene.provoke(&ends, |it| it.start_proxy(&["--tls", tls.to_str().unwrap()]), stop);

    let expose = |cluster: &mut Cluster| {
        let config = cluster.config();
        let args = ["proxy", "--config", config.to_str().unwrap(), "--workers", "1", "--listen", "0.0.0.0:0"];
        cluster.proxies.push(Process::start(&args, &config.with_file_name("open.log")).unwrap());
    };
    scene.provoke(&[("open-to-all", "clients need no login", "pontoon user add")], expose, stop);
    scene.page.await_calm();
    scene.cluster.end();
}

#[test]
fn an_upgrade_is_told_until_it_is_finished_and_the_first_release_can_be_looked_at() {
    let first = first::program();
    let cluster = Cluster::before_init(&first, 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    cluster.init();
    let mut scene = Scene::of(cluster);
    let replace = |cluster: &mut Cluster, program: &str| {
        kill(cluster, "n1");
        program.clone_into(&mut cluster.program);
        cluster.start_node("n1");
    };
    let open = [("upgrade-open", "the cluster is at level 0", "pontoon upgrade --finish")];
    scene.provoke(&open, |it| replace(it, PONTOON), |it, ()| replace(it, &first));
    replace(&mut scene.cluster, PONTOON);
    scene.await_troubles(&open, true);
    succeed(&scene.cluster, &["upgrade", "--finish"]);
    scene.page.await_calm();
    scene.cluster.end();
}
