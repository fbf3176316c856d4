//! `--threads`: its default, and that the count is private to a node.

use std::collections::BTreeMap;

use crate::support::cli::{err, run};
use crate::support::{Cluster, Process, check_all, config_text, connect, free_ports, program, under_load, until_true};

fn workers(process: &Process, node: &str) -> usize {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", process.id())).unwrap();
    let names = tasks.filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("comm")).ok());
    names.filter(|name| name.trim() == format!("worker-{node}")).count()
}

#[test]
fn nodes_with_different_counts_serve_together_and_open_what_other_counts_wrote() {
    let (nodes, all): ([&str; 3], &[usize]) = (["n1", "n2", "n3"], &[1, 2, 3]);
    let text = config_text(1, &free_ports(3), &[all, &[2, 3, 1], &[3, 1, 2], all]);
    let mut cluster = Cluster::before_init(program(), 0, &text, &["--snapshot-entries", "20"]);
    let mut written = BTreeMap::new();
    for (round, counts) in [[1, 2, 8], [8, 1, 2], [2, 8, 1]].into_iter().enumerate() {
        cluster.nodes.clear();
        for (node, count) in nodes.into_iter().zip(counts) {
            cluster.start_node_with(node, &format!("--threads={count}"));
        }
        if round == 0 {
            cluster.init();
            cluster.start_proxy(&[]);
        }
        cluster.await_health();
        for (node, count) in nodes.into_iter().zip(counts).filter(|(_, count)| *count > 1) {
            until_true("a worker for each thread", || workers(&cluster.nodes[node], node) >= count);
        }
        check_all(&cluster, &written);
        // The writers use the same keys in each round, so the old ones must not stand in for lost writes.
        redis::cmd("FLUSHALL").exec(&mut cluster.connect()).unwrap();
        written = under_load(&mut cluster, |_| {});
    }
    cluster.end();
}

#[test]
fn a_node_that_has_its_host_to_itself_uses_all_cpus() {
    let mut cluster = Cluster::before_init(program(), 0, &config_text(1, &free_ports(1), &[&[1], &[1]]), &[]);
    let node = cluster.try_start_node_under(&["env", "-u", "PONTOON_THREADS"], "n1").unwrap();
    let cpus = std::thread::available_parallelism().unwrap().get().min(64);
    until_true("a worker for each CPU", || cpus == 1 || workers(&node, "n1") >= cpus);
    cluster.nodes.insert("n1".to_owned(), node);
    cluster.init();
    cluster.end();
}

#[test]
fn dev_keeps_its_data_when_the_counts_change() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for (round, count) in (1..).zip(["2", "1"]) {
        let args = ["dev", "--data", data.to_str().unwrap(), "--listen", "127.0.0.1:0"];
        let args = [&args[..], &["--threads", count, "--workers", count]].concat();
        let dev = Process::start(&args, &dir.path().join("log")).unwrap();
        assert_eq!(redis::cmd("INCR").arg("starts").query::<u64>(&mut connect(&dev.address)).unwrap(), round);
        until_true("a worker for each thread", || count == "1" || workers(&dev, "n3") >= 2);
    }
}

#[test]
fn an_impossible_count_is_a_usage_error() {
    for command in [&["node", "--name", "n1", "--data", "/nonexistent"][..], &["dev", "--data", "/proc/nowhere"]] {
        for count in ["0", "257", "100000"] {
            let output = run(&[command, &["--threads", count]].concat());
            let error = err(&output);
            assert_eq!(output.status.code(), Some(2), "{error}");
            assert!(error.contains("--threads") && error.contains(&format!("{count} is not in 1..=256")), "{error}");
        }
    }
}
