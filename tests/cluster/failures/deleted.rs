//! Files that are deleted, moved or replaced under a running node, and the steps of docs/alerts/files-gone.md.

use std::fs;

use crate::support::resp::Client;
use crate::support::{
    Cluster, await_rebuilt, await_text, config_text, free_ports, newest, printed, program, until_true,
};

const ALL: &[usize] = &[1, 2, 3];

fn await_missing(cluster: &Cluster, node: &str, file: &str) {
    await_text(&[&format!("{node} accepts no writes"), file, "files-gone"], || printed(&cluster.run(&["status"])));
}

fn may_stop(cluster: &Cluster, node: &str) -> bool {
    cluster.run(&["may-stop", node]).status.success()
}

fn client(cluster: &Cluster) -> Client {
    Client::open(&cluster.proxies[0].address, std::time::Duration::from_secs(60)).unwrap()
}

#[test]
fn a_backup_saves_the_data_of_nodes_whose_directories_are_deleted() {
    let cluster = Cluster::start_patient(3, &[ALL], &["--snapshot-entries", "20"]);
    let mut writer = client(&cluster);
    assert_eq!(writer.ask("SET before 1"), "+OK");
    for node in ["n1", "n2", "n3"] {
        until_true("the directory is deleted", || fs::remove_dir_all(cluster.data(node)).is_ok());
    }
    // These writes make snapshots due, which cannot be created.
    let mut acknowledged = 0;
    until_true("writes are refused", || {
        let is_accepted = writer.ask("INCR counter").starts_with(':');
        acknowledged += u64::from(is_accepted);
        !is_accepted
    });
    for node in ["n1", "n2", "n3"] {
        await_missing(&cluster, node, ".log");
        assert!(!may_stop(&cluster, node), "{node}");
    }
    assert!(writer.ask("GET before").ends_with('1'));

    let elsewhere = tempfile::tempdir().unwrap();
    let rescue = elsewhere.path().join("rescue");
    let saved = cluster.run(&["backup", rescue.to_str().unwrap()]);
    assert!(saved.status.success(), "{}", printed(&saved));
    cluster.abandon();
    let mut restored = Cluster::before_init(program(), 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    let output = restored.run(&["restore", rescue.to_str().unwrap()]);
    assert!(output.status.success(), "{}", printed(&output));
    restored.start_proxy(&[]);
    let found: (u64, u64) = redis::cmd("MGET").arg("before").arg("counter").query(&mut restored.connect()).unwrap();
    assert_eq!(found, (1, acknowledged));
    restored.end();
}

#[test]
fn a_node_resumes_when_its_files_are_back_and_is_rebuilt_if_they_are_not() {
    let mut cluster = Cluster::start_patient(3, &[ALL], &[]);
    let mut writer = client(&cluster);
    let data = cluster.data("n1");
    let aside = cluster.dir.path().join("aside");
    for moved in [data.clone(), newest(&data.join("snapshots"), ".snapshot")] {
        fs::rename(&moved, &aside).unwrap();
        await_missing(&cluster, "n1", if moved == data { ".log" } else { ".snapshot" });
        assert!(!may_stop(&cluster, "n2"));
        until_true("the other two accept writes", || writer.ask("INCR counter").starts_with(':'));
        fs::rename(&aside, &moved).unwrap();
        until_true("n1 counts again", || may_stop(&cluster, "n2"));
    }

    let segment = newest(&data.join("log"), ".log");
    fs::copy(&segment, &aside).unwrap();
    fs::rename(&aside, &segment).unwrap();
    await_missing(&cluster, "n1", ".log");
    until_true("n1 may stop", || may_stop(&cluster, "n1"));
    crate::support::wipe(&mut cluster, "n1");
    cluster.start_node("n1");
    await_rebuilt(&cluster, "n1", &["a"]);
    cluster.end();
}
