//! Machines with many CPUs, huge pages or a tmpfs. `tests/machines` tries them under a real kernel.

use crate::support::{Cluster, Process, connect, program};

#[test]
fn many_workers_share_maxclients() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let config = cluster.config();
    let limited = ["sh", "-c", "ulimit -n 512 && exec \"$@\"", "sh", program()];
    let args = ["proxy", "--config", config.to_str().unwrap(), "--listen", "127.0.0.1:0", "--workers", "16"];
    let proxy = Process::start_line(&[&limited[..], &args].concat(), &cluster.dir.path().join("limited.log")).unwrap();
    let mut first = connect(&proxy.address);
    let (_, clients_max): (String, usize) =
        redis::cmd("CONFIG").arg("GET").arg("maxclients").query(&mut first).unwrap();
    assert!(clients_max > 300, "{clients_max}");
    // One place is left for a connection of the harness that may not be closed yet.
    let mut clients = Vec::from_iter((2..clients_max).map(|_| connect(&proxy.address)));
    for client in &mut clients {
        assert_eq!(redis::cmd("PING").query::<String>(client).unwrap(), "PONG");
    }
    redis::cmd("SET").arg("k").arg("v").exec(&mut first).unwrap();
    cluster.end();
}

#[test]
#[cfg(target_os = "linux")]
fn a_process_turns_huge_pages_off_and_warns_of_a_tmpfs() {
    let logs = tempfile::tempdir().unwrap();
    let data = tempfile::tempdir_in("/dev/shm").unwrap();
    let args =
        ["dev", "--replicas", "1", "--shards", "1", "--listen", "127.0.0.1:0", "--data", data.path().to_str().unwrap()];
    let log = logs.path().join("log");
    let dev = Process::start(&args, &log).unwrap();
    // Not every sandbox has that line.
    assert!(!std::fs::read_to_string(format!("/proc/{}/status", dev.id())).unwrap().contains("THP_enabled:\t1"));
    crate::support::until_true("the warning", || std::fs::read_to_string(&log).unwrap().contains("is a tmpfs"));
}
