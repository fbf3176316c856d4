//! Today's program beside earlier releases: a rolling upgrade from the latest one, and the refusal to run beside any other.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::releases;
use crate::support::{
    Cluster, ConfigFile, LONGEST_DEADLINE, Process, Stop, await_rebuilt, await_stored, await_text, config_text,
    connect, files_below, free_ports, printed, program, until, until_true, verify, wipe,
};

/// What an operator's command prints, and whether it succeeded.
pub fn run(cluster: &Cluster, args: &[&str]) -> (bool, String) {
    let output = cluster.run(args);
    (output.status.success(), printed(&output))
}

/// Stops a node when all can do without it, as an operator does, and starts it by another release.
pub fn replace(cluster: &mut Cluster, name: &str, to: &str) {
    until("a node that may be stopped", || {
        let (may_stop, text) = run(cluster, &["may-stop", name]);
        if may_stop { Ok(()) } else { Err(text) }
    });
    let node = cluster.nodes.get_mut(name).expect("it runs");
    node.signal("TERM");
    node.wait();
    to.clone_into(&mut cluster.program);
    cluster.start_node(name);
    program().clone_into(&mut cluster.program);
}

/// Restarts the only node by a release, which also runs the later commands.
pub fn restart_by(cluster: &mut Cluster, release: &str) {
    let node = cluster.nodes.get_mut("n1").expect("it runs");
    node.signal("TERM");
    node.wait();
    release.clone_into(&mut cluster.program);
    cluster.start_node("n1");
}

#[test]
fn the_latest_release_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    let old = releases::latest();
    let text = config_text(1, &free_ports(3), &[&[1, 2, 3], &[2, 3, 1]]);
    let mut cluster = Cluster::start_by(&old, 3, &text, &[]);
    program().clone_into(&mut cluster.program);
    cluster.start_proxy(&[]);
    let proxies: Vec<String> = cluster.proxies.iter().map(|proxy| proxy.address.clone()).collect();
    let value_of = |number: u32| format!("{number:04}").repeat(25_000);
    let mut client = cluster.connect();
    (0..100).for_each(|number| redis::cmd("SET").arg(number).arg(value_of(number)).exec(&mut client).unwrap());
    let work = |proxy: usize, stop: &AtomicBool| {
        let (mut client, list) = (connect(&proxies[proxy]), format!("list{proxy}"));
        let (counter, script) = (format!("count{proxy}"), "return redis.call('incr', KEYS[1])");
        for round in (1_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let mut pipe = redis::pipe();
            pipe.cmd("EVAL").arg(script).arg(1).arg(&counter).rpush(&list, round).blpop(&list, 0.0);
            assert_eq!(pipe.query(&mut client), Ok((round, 1, (list.clone(), round))));
        }
    };
    let (mut follows, mut chooses) = (cluster.connect_to(1), cluster.connect_to(1));
    let order_of = |client: &mut redis::Connection| redis::cmd("CLIENT").arg("ORDER").query::<String>(client).unwrap();
    redis::cmd("CLIENT").arg(&["ORDER", "4"]).exec(&mut chooses).unwrap();
    redis::cmd("DBSIZE").exec(&mut follows).unwrap();
    assert_eq!(order_of(&mut follows), "4", "a rolling upgrade keeps its rate");
    let (stop_old, stop_new) = (AtomicBool::new(false), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = [Stop(&stop_old), Stop(&stop_new)];
        let at_old_proxy = scope.spawn(|| work(0, &stop_old));
        scope.spawn(|| work(1, &stop_new));
        let waiter = scope.spawn(|| redis::cmd("BLPOP").arg("late").arg(0).query(&mut connect(&proxies[1])));
        for name in ["n1", "n2", "n3"] {
            replace(&mut cluster, name, program());
        }
        // And back: nothing of today's is on its disk yet.
        replace(&mut cluster, "n2", &old);
        verify(&cluster.dir.path().join("operators.toml"));
        let (finished, reason) = run(&cluster, &["upgrade", "--finish"]);
        assert!(!finished && reason.contains("node `n2` runs release 0.9.0"), "{reason}");
        start_empty_processes(&mut cluster, &old);
        replace(&mut cluster, "n2", program());
        stop_old.store(true, Ordering::Relaxed);
        at_old_proxy.join().unwrap();
        drop(cluster.proxies.remove(0));
        until("the end of the upgrade", || {
            let (finished, text) = run(&cluster, &["upgrade", "--finish"]);
            if finished { Ok(()) } else { Err(text) }
        });
        assert_eq!([&mut follows, &mut chooses].map(order_of), ["all", "4"]);
        let file = ConfigFile::of(&cluster, 3, &[("a", &[1, 2, 3]), ("b", &[2, 3, 1])]);
        ConfigFile { memory: "[memory]\nlimit = '1mb'\ndisk = '1gb'\n", ..file }.save(&cluster);
        await_stored(&cluster, 10_000_000);
        let mut client = cluster.connect();
        for number in 0..100 {
            assert!(redis::cmd("GET").arg(number).query(&mut client) == Ok(value_of(number)), "key {number}");
        }
        redis::cmd("RPUSH").arg("late").arg("job").exec(&mut client).unwrap();
        assert_eq!(waiter.join().unwrap(), Ok(("late".to_owned(), "job".to_owned())));
    });
    // From here on the old release refuses to use the data.
    cluster.nodes.remove("n3");
    cluster.program = old;
    let refusal = cluster.try_start_node("n3").err().expect("the directory is at a later feature level");
    assert!(refusal.contains("run a newer one"), "{refusal}");
    program().clone_into(&mut cluster.program);
    cluster.start_node("n3");
    cluster.end();
}

/// Starts a proxy and `n2` by the old release, both without any state, and waits until they serve. They begin at feature level 0.
fn start_empty_processes(cluster: &mut Cluster, old: &str) {
    old.clone_into(&mut cluster.program);
    cluster.start_proxy(&[]);
    redis::cmd("MSET").arg(&["{a}", "1", "{b}", "2"]).exec(&mut cluster.connect_to(2)).unwrap();
    cluster.proxies.pop();
    wipe(cluster, "n2");
    cluster.start_node("n2");
    program().clone_into(&mut cluster.program);
    await_rebuilt(cluster, "n2", &["a", "b"]);
}

#[test]
fn beside_an_older_release_or_an_unfinished_upgrade_a_new_process_exits_unchanged() {
    let (oldest, latest) = (releases::program_of("0.8.0"), releases::latest());
    let mut cluster = Cluster::start_by(&oldest, 3, &config_text(1, &free_ports(3), &[&[1, 2, 3]]), &[]);
    redis::cmd("SET").arg("k").arg("v").exec(&mut cluster.connect()).unwrap();
    let check = |reason: &str| {
        assert!(reason.contains("to 0.9.0 first") && reason.contains("stop all nodes"), "{reason}");
    };
    for running in [&oldest, &latest] {
        for name in ["n1", "n2", "n3"] {
            cluster.nodes.remove(name);
            running.clone_into(&mut cluster.program);
            cluster.start_node(name);
        }
        cluster.await_health();
        program().clone_into(&mut cluster.program);
        let (may_stop, reason) = run(&cluster, &["may-stop", "n3"]);
        assert!(!may_stop, "{reason}");
        check(&reason);
        let (has_run, reason) = run(&cluster, &["proxy", "--listen", "127.0.0.1:0"]);
        assert!(!has_run, "{reason}");
        check(&reason);

        cluster.nodes.remove("n3");
        let contents = || {
            let files = files_below(&cluster.data("n3")).into_iter();
            BTreeMap::from_iter(files.map(|(_, path)| (path.clone(), std::fs::read(path).unwrap())))
        };
        let before = contents();
        check(&cluster.try_start_node("n3").err().expect("it exits"));
        assert!(contents() == before, "its directory has changed");
        running.clone_into(&mut cluster.program);
        cluster.start_node("n3");
        cluster.await_health();
    }

    // With all nodes stopped, it is upgraded directly.
    cluster.proxies.clear();
    cluster.nodes.clear();
    program().clone_into(&mut cluster.program);
    ["n1", "n2", "n3"].into_iter().for_each(|name| cluster.start_node(name));
    cluster.start_proxy(&[LONGEST_DEADLINE]);
    assert_eq!(redis::cmd("GET").arg("k").query(&mut cluster.connect()), Ok("v".to_owned()));
    until_true("feature level 8", || cluster.status()["level"] == 8);
    cluster.end();
}

#[test]
fn a_backup_of_the_previous_release_blocks_the_end_of_an_upgrade() {
    let old = releases::latest();
    let mut cluster = Cluster::start_by(&old, 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    cluster.proxies.clear();
    restart_by(&mut cluster, program());
    let start_backup = |release: &str| {
        let mut command = Command::new(release);
        command.args(["backup", "backup", "--follow", "--every", "1s"]).current_dir(&cluster.dir);
        Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
    };
    let backup = start_backup(&old);
    await_text(&["the backup process", "0.9.0"], || run(&cluster, &["upgrade"]).1);
    let (finished, reason) = run(&cluster, &["upgrade", "--finish"]);
    assert!(!finished && reason.contains("runs release 0.9.0"), "{reason}");

    drop(backup);
    let backup = start_backup(program());
    until_true("the end of the upgrade", || run(&cluster, &["upgrade", "--finish"]).0);
    drop(backup);
    cluster.end();
}

#[test]
fn a_cluster_that_is_founded_beside_an_older_proxy_has_its_level() {
    let mut cluster = Cluster::before_init(program(), 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    cluster.program = releases::latest();
    cluster.start_proxy(&[]);
    program().clone_into(&mut cluster.program);
    until("the proxy at its node", || {
        let status = cluster.status();
        if status["proxies"][0].is_object() { Ok(()) } else { Err(status.to_string()) }
    });
    let (is_created, text) = run(&cluster, &["init"]);
    assert!(is_created && text.contains("stays at level 8") && text.contains("runs release 0.9.0"), "{text}");
    redis::cmd("SET").arg("k").arg("v").exec(&mut cluster.connect()).unwrap();
    cluster.end();
}
