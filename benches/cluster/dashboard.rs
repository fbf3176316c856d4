//! The cost of polling a cluster for the dashboard, and the processes' idle cost without it:
//! `cargo bench --bench cluster -- dashboard`.
//!
//! Three nodes and one proxy, with 2 shards and with 1,000. `ROUNDS` is the number of polls, and `SECONDS` is how long
//! CPU time is measured.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, binary};
use crate::support::processes::{Running, free_port, listens, wait};

const KEY: &str = "a-key-for-measurements-only";
/// After so long nothing that was gathered is used again.
const COLD: Duration = Duration::from_millis(2100);
/// Proxies take so long to come to rest, and leaders to be spread.
const SETTLING: Duration = Duration::from_secs(15);

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// The page as a browser gets it.
fn look(port: u16) -> String {
    let (mut stream, mut page) = (TcpStream::connect(("127.0.0.1", port)).expect("it listens"), String::new());
    write!(stream, "GET /?key={KEY} HTTP/1.1\r\nAccept: text/html\r\n\r\n").expect("it reads");
    stream.read_to_string(&mut page).expect("it answers");
    page
}

/// The CPU percentage of the busiest node, the proxy and the dashboard while this runs once a second.
fn shares(cluster: &Cluster, page: &Running, each_second: impl Fn()) -> String {
    let all: Vec<&Running> = cluster.nodes.iter().chain([&cluster.proxy, page]).collect();
    let (began, before) = (Instant::now(), all.iter().map(|process| process.cpu()).collect::<Vec<_>>());
    while began.elapsed().as_secs() < setting("SECONDS", 30) {
        each_second();
        std::thread::sleep(Duration::from_secs(1));
    }
    let share = |at: usize| (all[at].cpu() - before[at]).div_duration_f64(began.elapsed()) * 100.0;
    format!("{:.2}% / {:.2}% / {:.2}%", share(0).max(share(1)).max(share(2)), share(3), share(4))
}

pub fn main() {
    println!(
        "| shards | the page, ms | nobody looks: node / proxy / page | somebody does |\n| --- | --- | --- | --- |"
    );
    for count in [2, 1000] {
        let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
        let names: Vec<String> = (0..count).map(|number| format!("s{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let cluster = Cluster::start(binary(), dir.path(), &names, 3, ["", ""], &[]);
        std::fs::write(dir.path().join("key"), KEY).expect("a file");
        let args = ["dashboard", "--key", "key", "--listen", &format!("127.0.0.1:{port}")];
        let page = Running::start("", &dir.path().join("page.log"), &binary(), &args).expect("a page");
        wait("the page", || listens(port));
        std::thread::sleep(SETTLING);
        let idle = shares(&cluster, &page, || ());
        let time = |_| {
            std::thread::sleep(COLD);
            let began = Instant::now();
            let shown = look(port);
            assert!(shown.contains(&format!("{count} shards, 3 nodes")) && !shown.contains("process-gone"), "{shown}");
            began.elapsed().as_millis()
        };
        let mut times: Vec<u128> = (0..setting("ROUNDS", 9)).map(time).collect();
        times.sort_unstable();
        let (median, least, most) = (times[times.len() / 2], times[0], times[times.len() - 1]);
        println!(
            "| {count} | {median} ({least} to {most}) | {idle} | {} |",
            shares(&cluster, &page, || drop(look(port)))
        );
    }
}
