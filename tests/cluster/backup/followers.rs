//! `pontoon feed` and `restore --standby`. The mirror needs real servers, and is in `tests/oracle/way_back/`.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use redis::{Commands, cmd};
use serde_json::Value;

use super::{Follower, empty_nodes, now_ms, refused};
use crate::support::resp::Client;
use crate::support::{
    Cluster, PATIENCE, Process, Stop, await_above, await_text, config_text, free_ports, pontoon, printed, program,
};

/// Runs a feed until `is_enough` holds for a line, and kills it. Returns its lines.
fn feed(dir: &Path, flags: &[&str], mut is_enough: impl FnMut(&Value) -> bool) -> Vec<Value> {
    let mut process = Process::spawn(pontoon().arg("feed").arg(dir).args(flags).stdout(Stdio::piped()));
    let mut lines = Vec::new();
    for line in BufReader::new(process.child.stdout.take().unwrap()).lines() {
        lines.push(serde_json::from_str(&line.unwrap()).unwrap());
        if is_enough(&lines[lines.len() - 1]) {
            return lines;
        }
    }
    panic!("the feed has ended: {:?}", process.wait());
}

fn at(line: &Value) -> &str {
    line["at"].as_str().unwrap()
}

#[test]
fn a_feed_that_is_killed_again_and_again_prints_the_same_batches_while_slots_move() {
    let ports = free_ports(1);
    let cluster = Cluster::start_with(1, &config_text(1, &ports, &[&[1], &[1]]), &[]);
    let (dir, stopped) = (cluster.data("backup"), AtomicBool::new(false));
    let backup = Follower::start(&cluster, &dir, &["--full-every", "1s"]);
    let first = feed(&dir, &[], |_| true).remove(0);
    let transfers = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        scope.spawn(|| {
            let mut client = cluster.connect();
            for turn in (0..).take_while(|_| !stopped.load(Relaxed)) {
                let [from, to] = [turn % 9, turn % 7].map(|number: u64| format!("account:{number}"));
                redis::pipe().atomic().decr(from, 1).incr(to, 1).pset_ex("short", 0, 1).exec(&mut client).unwrap();
                transfers.fetch_add(1, Relaxed);
            }
        });
        std::fs::write(cluster.config(), config_text(2, &ports, &[&[1], &[1], &[1]])).unwrap();
        for _ in 0..5 {
            await_above("transfers", &transfers, transfers.load(Relaxed) + 9);
            backup.catch_up(&cluster);
        }
    });
    let end_ms = now_ms();
    let is_last = |line: &Value| line["resolved"].as_u64() >= Some(end_ms);
    let unbroken = feed(&dir, &["--after", at(&first)], is_last);

    let mut consumed: Vec<Value> = Vec::new();
    while !consumed.last().is_some_and(is_last) {
        // It is killed in the batch after its second.
        let mut batches = 0;
        let mut lines = feed(&dir, &["--after", at(consumed.last().unwrap_or(&first))], |line| {
            let is_in_third = batches == 2;
            batches += usize::from(line["resolved"].is_u64());
            is_in_third || is_last(line)
        });
        lines.pop_if(|line| !line["resolved"].is_u64());
        consumed.extend(lines);
    }
    assert!(consumed == unbroken && unbroken.len() > 20);
    let mut accounts = std::collections::BTreeMap::new();
    for line in &unbroken {
        match line["key"].as_str() {
            Some("short") => {}
            Some(key) => drop(accounts.insert(key, line["value"].as_str().unwrap().parse::<i64>().unwrap())),
            None => assert_eq!(accounts.values().sum::<i64>(), 0, "{line}"),
        }
    }
    assert!(accounts.iter().all(|(key, value)| cluster.connect().get(key) == Ok(*value)));
    backup.stop();
    cluster.end();
}

#[test]
fn bad_flags_and_positions_name_the_cure() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let run = |line: &str| pontoon().args(line.split(' ')).current_dir(&cluster.dir).output().unwrap();
    std::fs::create_dir(cluster.data("backup")).unwrap();
    for line in ["feed backup", "mirror backup", "restore backup --standby"] {
        refused(&run(line), "start `pontoon backup URL --follow");
    }
    assert!(run("backup backup").status.success());
    refused(&run("mirror backup --listen 0.0.0.0:0"), "add --password-file");
    refused(
        &run(&format!("mirror backup --listen {}", cluster.proxies[0].address)),
        "choose another address with --listen",
    );
    refused(
        &run(&format!("feed backup --admin-listen {}", cluster.proxies[0].address)),
        "choose another address with --admin-listen",
    );
    refused(
        &run("feed backup --after 0000000000000001-0000000000-00000001-0001"),
        "another backup: start over with `--from now`",
    );
    refused(&run("restore backup --partial --at @1772375400"), "leave out --at");
    refused(&run(&format!("mirror backup --cluster {:032}", 1)), "the backup of another cluster");
    refused(&run("restore backup --standby"), "already belongs to cluster");
    for (line, cure) in
        [("feed backup --from 17", "copy the whole `at`"), ("restore backup --standby --at @1", "cannot be used with")]
    {
        let output = run(line);
        assert!(output.status.code() == Some(2) && printed(&output).contains(cure), "{}", printed(&output));
    }
    cluster.end();
}

#[test]
fn connections_without_a_login_give_way_and_wrong_passwords_are_throttled_and_logged() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    assert!(cluster.run(&["backup", cluster.data("backup").to_str().unwrap()]).status.success());
    std::fs::write(cluster.data("password"), "sesame").unwrap();
    let mut command = pontoon();
    command.args(["mirror", "backup", "--listen", "127.0.0.1:0", "--password-file", "./password"]);
    let mirror = Process::start_command(command.current_dir(&cluster.dir), &cluster.data("mirror.log")).unwrap();
    let connect = || Client::open(&mirror.address, PATIENCE).unwrap();
    let mut operator = connect();
    assert_eq!(operator.ask("AUTH sesame"), "+OK");
    let mut strangers = Vec::from_iter((0..64).map(|_| connect()));
    assert_eq!(connect().ask("AUTH sesame"), "+OK");
    assert_eq!(operator.ask("PING"), "+PONG");
    assert_eq!(strangers[0].read().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);

    let began = Instant::now();
    let replies = connect().exchange(&vec![vec![b"AUTH".to_vec(), b"guess".to_vec()]; 3000]);
    assert!(replies.iter().all(|reply| reply.starts_with(b"-WRONGPASS")) && began.elapsed().as_secs() >= 1);
    assert!(!await_text(&["login failed"], || cluster.log("mirror")).contains("guess"));
    cluster.end();
}

#[test]
fn a_standby_takes_over_with_all_tasks_and_higher_tokens_although_its_backup_is_gone() {
    const WITH_DISK: &str = "[memory]\nlimit = '1mb'\ndisk = '1gb'\n";
    let old = Cluster::start_by(program(), 1, &(config_text(1, &free_ports(1), &[&[1], &[1]]) + WITH_DISK), &[]);
    let (mut client, dir, key) = (old.connect(), old.data("backup"), old.data("key"));
    std::fs::write(&key, "ab".repeat(32)).unwrap();
    let backup = Follower::start(&old, &dir, &["--key-file", key.to_str().unwrap()]);
    let mut new = empty_nodes(2, &[&[1, 2], &[2], &[1]]);
    let (log, address) = (new.data("standby.log"), format!("127.0.0.1:{}", free_ports(1)[0]));
    let mut command = pontoon();
    command.arg("restore").arg(&dir).args(["--standby", "--work-memory", "1mb", "--admin-listen", &address]);
    command.arg("--key-file").arg(&key).arg("--config").arg(new.config());
    let mut standby = Process::spawn(command.stdout(Stdio::null()).stderr(std::fs::File::create(&log).unwrap()));
    await_text(&["the standby is ready"], || new.log("standby"));

    for number in 0..200 {
        redis::pipe().cmd("TASK.PUT").arg("queue").arg(number).set(number, "v".repeat(8000)).exec(&mut client).unwrap();
    }
    let join = |client: &mut redis::Connection, name: &str| {
        cmd("GROUP.JOIN").arg(&["lock", name, "60000"]).query::<u64>(client).unwrap()
    };
    let token = join(&mut client, "old");
    backup.stop();
    // A node is down, so the first attempt fails. It has read the rest of the backup by then.
    new.nodes.get_mut("n2").unwrap().kill();
    standby.signal("USR1");
    await_text(&["has not taken over", "all nodes must be running"], || new.log("standby"));
    assert!(crate::support::metrics(&address).unwrap().contains("pontoon_follower_lag_seconds "));
    std::fs::remove_dir_all(&dir).unwrap();
    new.start_node("n2");
    standby.signal("USR1");
    assert_eq!(standby.wait(), Some(0), "{}", new.log("standby"));

    new.start_proxy(&[]);
    let mut client = new.connect();
    let info: std::collections::BTreeMap<String, u64> = cmd("TASK.INFO").arg("queue").query(&mut client).unwrap();
    assert_eq!((info["tasks"], client.strlen(199)), (200, Ok(8000)));
    assert!(join(&mut client, "new") > token);
    new.end();
    old.end();
}
