//! A backup as a watched part of the cluster: its problems in `status`, and the repair of lost objects.

use std::fs;
use std::path::{Path, PathBuf};

use redis::Commands;

use super::{Follower, check, done, empty_nodes, now_ms, refused, spans};
use crate::support::access::says;
use crate::support::{Cluster, await_text, free_ports, metrics, until, until_true};

fn objects(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let names = fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let mut paths =
        Vec::from_iter(names.filter(|it| it.starts_with(prefix) && !it.ends_with(".tmp")).map(|it| dir.join(it)));
    paths.sort();
    paths
}

/// Waits until the problem with the backup contains this text, or until there is none.
fn await_problem(cluster: &Cluster, wanted: Option<&str>) {
    until(wanted.unwrap_or("no problem"), || {
        let status = cluster.status();
        let found = status["troubles"].as_array().unwrap().iter().find(|it| it["kind"] == "backup-fails");
        match (found.and_then(|it| it["says"].as_str()), wanted) {
            (None, None) => Ok(()),
            (Some(says), Some(wanted)) if says.contains(wanted) => Ok(()),
            _ => Err(status.to_string()),
        }
    });
}

#[test]
fn a_backup_that_fails_or_stops_is_a_problem_until_it_is_retired() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let (dir, once, away) = (cluster.data("backup"), cluster.data("once"), cluster.data("away"));
    let (url, admin) = (dir.to_str().unwrap(), format!("127.0.0.1:{}", free_ports(1)[0]));
    assert!(says(&cluster, &["status"]).contains("\nbackup: none\n"));
    done(&cluster.run(&["backup", once.to_str().unwrap()]));
    let follower = Follower::start(&cluster, &dir, &[]);
    await_text(&["backup (continuous)", "once (one-off)"], || says(&cluster, &["status"]));
    await_problem(&cluster, None);

    // The destination is unreachable for a while.
    fs::rename(&dir, &away).unwrap();
    fs::write(&dir, "").unwrap();
    await_problem(&cluster, Some("is failing: "));
    refused(&cluster.run(&["backup", url, "--retire"]), "is still running");
    fs::remove_file(&dir).unwrap();
    fs::rename(&away, &dir).unwrap();
    await_problem(&cluster, None);

    drop(follower);
    cluster.nodes.get_mut("n1").unwrap().kill();
    cluster.start_node_with("n1", &format!("--admin-listen={admin}"));
    await_problem(&cluster, Some("has not reported since the nodes started"));
    await_text(&["BACKUP FAILS: the backup in"], || says(&cluster, &["top", "--once"]));
    let gauges = |count| [format!("_backups_continuous {count}\n"), format!("_backups_failing {count}\n")];
    await_text(&gauges(1).each_ref().map(String::as_str), || metrics(&admin).unwrap_or_default());

    refused(&cluster.run(&["backup", "/elsewhere", "--retire"]), &format!("only in {url}"));
    await_text(&["is retired"], || says(&cluster, &["backup", &format!("{url}/"), "--retire"]));
    await_problem(&cluster, None);
    await_text(&gauges(0).each_ref().map(String::as_str), || metrics(&admin).unwrap_or_default());
    assert!(says(&cluster, &["status"]).contains("once (one-off)"));
    assert_eq!(spans(url).len(), 1);
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn lost_objects_are_not_reported_as_restorable_and_a_full_copy_repairs_the_backup() {
    let old = Cluster::start(1, &[&[1]], &[]);
    let (mut client, dir) = (old.connect(), old.data("backup"));
    let url = dir.to_str().unwrap();
    let () = client.set("key", "v".repeat(10_000)).unwrap();
    Follower::start(&old, &dir, &[]).stop();

    // The only full copy is gone at the start, and the new one takes long.
    let first = objects(&dir, "state-").remove(0);
    let saved = fs::read(&first).unwrap();
    fs::remove_file(&first).unwrap();
    refused(&check(url), "it is missing");
    let mut slow = Follower::spawn(&old, &dir, &["--bytes-per-second", "1kb"]);
    await_problem(&old, Some("missing or damaged; it has no restore point"));
    assert!(old.status()["backup"].is_null());
    slow.process.signal("TERM");
    assert_eq!(slow.process.wait(), Some(1), "{}", slow.log());

    let lost_ms = now_ms();
    let follower = Follower::start(&old, &dir, &["--check-every", "500ms"]);
    await_problem(&old, None);
    assert!(matches!(spans(url)[..], [(from, _)] if from > lost_ms));

    // While it runs, the old copy is put back, a segment after the new one is damaged, and both manifests are removed.
    fs::write(&first, saved).unwrap();
    let copies = objects(&dir, "state-").len();
    fs::write(objects(&dir, "log-").pop().unwrap(), "damaged").unwrap();
    objects(&dir, "manifest").iter().for_each(|path| fs::remove_file(path).unwrap());
    until_true("another full copy", || objects(&dir, "state-").len() > copies && check(url).status.success());
    follower.stop();
    assert!(matches!(spans(url)[..], [(from, _), _] if from < lost_ms), "{:?}", spans(url));

    // Without a manifest it starts over, and leaves the old objects alone.
    objects(&dir, "manifest").iter().for_each(|path| fs::remove_file(path).unwrap());
    let () = client.set("key", "last").unwrap();
    Follower::start(&old, &dir, &[]).stop();
    assert!(first.exists());
    assert_eq!(old.status()["backups"].as_array().unwrap().len(), 1);
    let mut new = empty_nodes(1, &[&[1]]);
    done(&new.run(&["restore", url]));
    new.start_proxy(&[]);
    assert_eq!(new.connect().get("key"), Ok("last".to_owned()));
    old.end();
    new.end();
}

#[test]
fn a_restart_during_the_first_full_copy_is_a_problem_until_one_is_stored() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let (dir, slow) = (cluster.data("backup"), ["--bytes-per-second", "1kb"]);
    let () = cluster.connect().set("key", "v".repeat(100_000)).unwrap();
    let mut first = Follower::spawn(&cluster, &dir, &slow);
    await_text(&["taking its first full copy"], || says(&cluster, &["status"]));
    first.process.kill();
    let mut second = Follower::spawn(&cluster, &dir, &slow);
    await_problem(&cluster, Some("restarted before its first full copy"));
    second.process.kill();
    let third = Follower::start(&cluster, &dir, &[]);
    await_problem(&cluster, None);
    third.stop();
    cluster.end();
}
