//! Problems that take root or other programs to provoke. Each appears on the dashboard within 3 s, and goes when its cause does.

use std::fs;
use std::os::unix::fs::FileExt;

use crate::disk::{Fault, SmallDisk};
use crate::releases;
use crate::support::certificates::{Authority, DAY};
use crate::support::dashboard::{Scene, beside_client, kill, sets, succeed};
use crate::support::{Cluster, Process, config_text, free_ports, program};

const ALL: &[usize] = &[1, 2, 3];

#[test]
fn memory_and_disks_that_are_full_or_slow_are_told_with_what_clients_feel() {
    let mut cluster = Cluster::before_init(program(), 0, &config_text(1, &free_ports(1), &[&[1]]), &[]);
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
    scene.provoke(&[("disk-fills", "the disk of n1 is nearly full", "free up disk space")], fill, |_, ()| {
        fs::remove_file(&filler).unwrap()
    });
    scene.cluster.end();
}

/// Thrashing is judged over ten seconds, so it takes longer to appear than other problems.
#[test]
fn with_disk_a_node_that_thrashes_and_one_that_is_full_are_reported() {
    let text = config_text(1, &free_ports(1), &[&[1]]) + "[memory]\nlimit = '2mb'\ndisk = '32mb'\n";
    let mut cluster = Cluster::before_init(program(), 1, &text, &[]);
    cluster.init();
    cluster.start_proxy(&[]);
    let (address, mut connection) = (cluster.proxies[0].address.clone(), cluster.connect());
    let mut set = |key: usize| redis::cmd("SET").arg(key).arg(vec![b'v'; 20 << 10]).exec(&mut connection);
    let mut gets = redis::pipe();
    for key in 0..1000 {
        set(key).unwrap();
        gets.get(key);
    }
    let scene = Scene::of(cluster);
    let thrashing = [("thrashing", "n1 is thrashing", "raise `maxmemory`")];
    beside_client(&address, &gets, || {
        let fault = Fault::delay(&scene.cluster.nodes["n1"], "pread64", 50);
        scene.await_troubles(&thrashing, true);
        drop(fault);
    });
    scene.await_troubles(&thrashing, false);

    let error = (1000..2000).find_map(|key| set(key).err()).expect("`disk` is a limit");
    assert_eq!(error.code(), Some("OOM"), "{error}");
    scene.await_troubles(&[("memory-fills", "the `disk` allowance of n1 is full", "raise `disk`")], true);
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
    let repair = |cluster: &mut Cluster, ()| {
        redis::cmd("DEL").arg("k").exec(&mut cluster.connect()).unwrap();
        succeed(cluster, &["verify"]);
    };
    let seen = scene.provoke(&[("replicas-differ", "the replicas of shard a", "pontoon verify")], differ, repair);
    assert_eq!(seen["data"]["word"], "IN DANGER");

    let restart = |cluster: &mut Cluster, under: &[&str]| {
        kill(cluster, "n3");
        let node = cluster.try_start_node_under(under, "n3").unwrap();
        cluster.nodes.insert("n3".to_owned(), node);
    };
    // Not by the program `faketime`, which would stay between as a process of its own.
    let library = format!("LD_PRELOAD=/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1", std::env::consts::ARCH);
    let real_monotonic = ["DONT_FAKE_MONOTONIC=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"];
    let ahead = [&["env", &library, "FAKETIME=+30"][..], &real_monotonic].concat();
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
    let tls = authority.issue_between("proxy", -80 * DAY, 10 * DAY);
    let ends = [("certificate-ends", "expires within 10 days", "replace tls.crt")];
    scene.provoke(&ends, |it| it.start_proxy(&["--tls", tls.to_str().unwrap()]), stop);

    let expose = |cluster: &mut Cluster| {
        let config = cluster.config();
        let args = ["proxy", "--config", config.to_str().unwrap(), "--workers", "1", "--listen", "0.0.0.0:0", "--open"];
        cluster.proxies.push(Process::start(&args, &config.with_file_name("open.log")).unwrap());
    };
    scene.provoke(&[("open-to-all", "clients need no login", "pontoon user add")], expose, stop);
    scene.page.await_calm();
    scene.cluster.end();
}

#[test]
fn an_upgrade_is_told_until_it_is_finished_and_the_latest_release_can_be_looked_at() {
    let old = releases::latest();
    let cluster = Cluster::before_init(&old, 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    cluster.init();
    let mut scene = Scene::of(cluster);
    let replace = |cluster: &mut Cluster, program: &str| {
        kill(cluster, "n1");
        program.clone_into(&mut cluster.program);
        cluster.start_node("n1");
    };
    let open = [("upgrade-open", "the cluster is at level 8", "pontoon upgrade --finish")];
    scene.provoke(&open, |it| replace(it, program()), |it, ()| replace(it, &old));
    replace(&mut scene.cluster, program());
    scene.await_troubles(&open, true);
    succeed(&scene.cluster, &["upgrade", "--finish"]);
    scene.page.await_calm();
    scene.cluster.end();
}
