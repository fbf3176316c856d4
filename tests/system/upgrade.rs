//! Mixed-version clusters of earlier releases and the current one.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::releases;
use crate::support::{
    Cluster, ConfigFile, Process, Stop, await_stored, await_text, config_text, connect, free_ports, printed, program,
    until, until_true, verify,
};

/// What an operator's command prints, and whether it succeeded.
pub fn run(cluster: &Cluster, args: &[&str]) -> (bool, String) {
    let output = cluster.run(args);
    (output.status.success(), printed(&output))
}

/// Stops a node of one release when all can do without it, as an operator does, and starts it by another.
pub fn replace(cluster: &mut Cluster, name: &str, from: &str, to: &str) {
    let hands_over = from != releases::first();
    until("a node that may be stopped", || {
        let (may_stop, text) = run(cluster, &["upgrade", "--may-stop", name]);
        if may_stop { Ok(()) } else { Err(text) }
    });
    if !hands_over {
        assert!(run(cluster, &["evict-leaders", name]).0);
    }
    let node = cluster.nodes.get_mut(name).expect("it runs");
    node.signal("TERM");
    node.wait();
    to.clone_into(&mut cluster.program);
    cluster.start_node(name);
    program().clone_into(&mut cluster.program);
    if !hands_over {
        until("the eviction undone", || {
            let (undone, text) = run(cluster, &["evict-leaders", name, "--undo"]);
            if undone { Ok(()) } else { Err(text) }
        });
    }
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
fn releases_work_side_by_side_until_the_level_is_raised() {
    let first = releases::first();
    let text = config_text(1, &free_ports(3), &[&[1, 2, 3], &[2, 3, 1]]);
    let mut cluster = Cluster::start_by(&first, 3, &text, &[]);
    program().clone_into(&mut cluster.program);
    cluster.start_proxy(&[]);
    let stop = AtomicBool::new(false);
    let proxies: Vec<String> = cluster.proxies.iter().map(|proxy| proxy.address.clone()).collect();
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for (number, address) in proxies.iter().enumerate() {
            let stop = &stop;
            scope.spawn(move || {
                let mut client = connect(address);
                for count in 1_u64.. {
                    // On both shards, and once each.
                    for tag in ["a", "b"] {
                        let key = format!("{{{tag}}}{number}");
                        let got: u64 = redis::cmd("INCR").arg(&key).query(&mut client).unwrap();
                        assert_eq!(got, count, "{key}");
                    }
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                }
            });
        }
        for name in ["n1", "n2", "n3"] {
            replace(&mut cluster, name, &first, program());
        }
        let (is_done, reason) = run(&cluster, &["backup", cluster.data("backup").to_str().unwrap()]);
        assert!(!is_done && reason.contains("backups need level 1"), "{reason}");
        // And back: nothing of today's is on its disk yet.
        replace(&mut cluster, "n2", program(), &first);
        verify(&cluster.dir.path().join("operators.toml"));
        let (finished, reason) = run(&cluster, &["upgrade", "--finish"]);
        assert!(!finished && reason.contains("node `n2` runs release 0.1.0"), "{reason}");
        replace(&mut cluster, "n2", &first, program());
    });
    let mut client = cluster.connect_to(1);
    let mut unlock = |value: &str| redis::cmd("DELIFEQ").arg("lock").arg(value).query::<u64>(&mut client);
    assert!(unlock("me").unwrap_err().to_string().contains("unknown command"), "not before all have it");
    let (finished, reason) = run(&cluster, &["upgrade", "--finish"]);
    assert!(!finished && reason.contains("port") && !reason.contains("node"), "the first proxy: {reason}");
    drop(cluster.proxies.remove(0));
    until("the end of the upgrade", || {
        let (finished, text) = run(&cluster, &["upgrade", "--finish"]);
        if finished { Ok(()) } else { Err(text) }
    });
    assert_eq!(unlock("me"), Ok(0), "new commands are known as soon as the command has returned");
    for node in cluster.nodes.values() {
        redis::cmd("SELECT").arg(1).exec(&mut connect(&node.address)).unwrap();
    }
    assert!(run(&cluster, &["upgrade"]).1.contains("next: nothing"));
    redis::cmd("SET").arg("lock").arg("me").exec(&mut cluster.connect()).unwrap();
    assert_eq!([unlock("you"), unlock("me"), unlock("me")].map(Result::unwrap), [0, 1, 0]);
    // From here on the first release refuses to use the data.
    let mut node = cluster.nodes.remove("n3").expect("it runs");
    node.signal("TERM");
    node.wait();
    first.clone_into(&mut cluster.program);
    let refusal = cluster.try_start_node("n3").err().expect("the directory is of a later format");
    assert!(refusal.contains("format version 2, this release reads version 1"), "{refusal}");
    let (told, text) = run(&cluster, &["status"]);
    assert!(!told && text.contains("run 0.10.0 or newer"), "{text}");
    program().clone_into(&mut cluster.program);
    cluster.start_node("n3");
    cluster.end();
}

#[test]
fn a_cluster_of_0_2_0_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    upgrade_under_load("0.2.0");
}

#[test]
fn a_cluster_of_0_3_0_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    upgrade_under_load("0.3.0");
}

#[test]
fn a_cluster_of_0_4_0_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    upgrade_under_load("0.4.0");
}

#[test]
fn a_cluster_of_0_5_0_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    upgrade_under_load("0.5.0");
}

#[test]
fn a_cluster_of_0_6_0_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    upgrade_under_load("0.6.0");
}

#[test]
fn a_cluster_of_0_7_0_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    upgrade_under_load("0.7.0");
}

#[test]
fn a_cluster_of_0_8_0_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    upgrade_under_load("0.8.0");
}

#[test]
fn a_cluster_of_0_9_0_is_upgraded_and_gets_disk_under_load_without_a_client_error() {
    upgrade_under_load("0.9.0");
}

fn upgrade_under_load(version: &str) {
    let old = releases::program_of(version);
    // `replace` asks for this release, and building it then would time out the clients.
    drop(releases::first());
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
    let (stop_old, stop_new) = (AtomicBool::new(false), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = [Stop(&stop_old), Stop(&stop_new)];
        let at_old_proxy = scope.spawn(|| work(0, &stop_old));
        scope.spawn(|| work(1, &stop_new));
        let waiter = scope.spawn(|| redis::cmd("BLPOP").arg("late").arg(0).query(&mut connect(&proxies[1])));
        for name in ["n1", "n2", "n3"] {
            replace(&mut cluster, name, &old, program());
        }
        // And back: nothing of today's is on its disk yet.
        replace(&mut cluster, "n2", program(), &old);
        verify(&cluster.dir.path().join("operators.toml"));
        replace(&mut cluster, "n2", &old, program());
        stop_old.store(true, Ordering::Relaxed);
        at_old_proxy.join().unwrap();
        drop(cluster.proxies.remove(0));
        until("the end of the upgrade", || {
            let (finished, text) = run(&cluster, &["upgrade", "--finish"]);
            if finished { Ok(()) } else { Err(text) }
        });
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
    cluster.end();
}

#[test]
fn an_edit_that_needs_a_higher_level_waits_for_it_and_leaves_no_trace_for_a_rollback() {
    let old = releases::program_of("0.4.0");
    let ports = free_ports(1);
    let mut cluster = Cluster::start_by(&old, 1, &config_text(1, &ports, &[&[1]]), &[]);
    restart_by(&mut cluster, program());
    // Release 0.4.0 can parse this rule, and does not check its name when it applies a log entry.
    let user = "[[user]]\nname = 'default'\nrules = 'on nopass ~* &* +@all -@json'\n";
    let edited = config_text(2, &ports, &[&[1]]) + user;
    std::fs::write(cluster.config(), &edited).unwrap();
    await_text(&["run `pontoon upgrade --finish` first"], || cluster.log("n1"));
    // The leader checks it too, for other proposers.
    let (is_done, text) = run(&cluster, &["user", "add", "shop", "+@json"]);
    assert!(!is_done && text.contains("run `pontoon upgrade --finish` first"), "{text}");
    std::fs::write(cluster.config(), config_text(1, &ports, &[&[1]])).unwrap();

    restart_by(&mut cluster, &old);
    program().clone_into(&mut cluster.program);
    cluster.await_health();
    assert_eq!(cluster.status()["version"], 1);
    redis::cmd("SET").arg("k").arg("v").exec(&mut cluster.connect()).unwrap();

    cluster.proxies.clear();
    restart_by(&mut cluster, program());
    std::fs::write(cluster.config(), &edited).unwrap();
    await_text(&["version 2 is waiting until it can be applied"], || run(&cluster, &["status"]).1);
    until_true("the end of the upgrade", || run(&cluster, &["upgrade", "--finish"]).0);
    until_true("the edit is accepted", || cluster.status()["version"] == 2);
    cluster.end();
}

#[test]
fn a_backup_of_the_previous_release_blocks_the_end_of_an_upgrade() {
    let old = releases::program_of("0.4.0");
    let mut cluster = Cluster::start_by(&old, 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    cluster.proxies.clear();
    restart_by(&mut cluster, program());
    let start_backup = |release: &str| {
        let mut command = Command::new(release);
        command.args(["backup", "backup", "--follow", "--every", "1s"]).current_dir(&cluster.dir);
        Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
    };
    let backup = start_backup(&old);
    await_text(&["the backup process", "0.4.0 or older"], || run(&cluster, &["upgrade"]).1);
    let (finished, reason) = run(&cluster, &["upgrade", "--finish"]);
    assert!(!finished && reason.contains("runs release 0.4.0 or older"), "{reason}");

    drop(backup);
    let backup = start_backup(program());
    until_true("the end of the upgrade", || run(&cluster, &["upgrade", "--finish"]).0);
    drop(backup);
    cluster.end();
}

#[test]
fn a_cluster_that_is_founded_beside_an_older_proxy_has_its_level() {
    let mut cluster = Cluster::before_init(program(), 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    cluster.program = releases::first();
    cluster.start_proxy(&[]);
    program().clone_into(&mut cluster.program);
    until("the proxy at its node", || {
        let status = cluster.status();
        if status["proxies"][0].is_object() { Ok(()) } else { Err(status.to_string()) }
    });
    let (is_created, text) = run(&cluster, &["init"]);
    assert!(is_created && text.contains("stays at level 0") && text.contains("runs release 0.1.0"), "{text}");
    redis::cmd("SET").arg("k").arg("v").exec(&mut cluster.connect()).unwrap();
    cluster.end();
}
