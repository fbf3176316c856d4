//! A real memcached, and stand-ins for what cannot be installed: GoBeansDB, its proxy, and a memcached from before 1.6.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;

use redis::Connection;

use super::fixture::{Importer, command, say};
use crate::support::{Cluster, Process, free_ports, until};

/// A server that answers each line. Returns its address.
fn stand_in(answer: impl Fn(&str) -> Vec<u8> + Send + Sync + 'static) -> String {
    let (listener, answer) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(answer));
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let answer = answer.clone();
            socket.set_nodelay(true).unwrap();
            std::thread::spawn(move || {
                BufReader::new(&socket).lines().try_for_each(|line| (&socket).write_all(&answer(&line?)))
            });
        }
    });
    address
}

fn value(key: &str, flags: u32, data: &[u8]) -> Vec<u8> {
    [format!("VALUE {key} {flags} {}\r\n", data.len()).as_bytes(), data, b"\r\nEND\r\n"].concat()
}

/// Data, flags, and the seconds that are left.
fn item(connection: &mut Connection, key: &str) -> (String, u32, i64) {
    redis::pipe().get(key).cmd("MC.FLAGS").arg(key).ttl(key).query(connection).unwrap()
}

#[test]
fn a_memcached_comes_with_flags_and_expiries() {
    let (cluster, port) = (Cluster::start(1, &[&[1], &[1]], &[]), free_ports(1)[0].to_string());
    let _server =
        Process::spawn(Command::new("memcached").args(["-l", "127.0.0.1", "-p", &port, "-u", "nobody", "-t", "1"]));
    let socket = until("memcached", || TcpStream::connect(format!("127.0.0.1:{port}")).map_err(|it| it.to_string()));
    let tell = |requests: &str| {
        (&socket).write_all(format!("{requests}mn\r\n").as_bytes()).unwrap();
        assert_eq!(BufReader::new(&socket).lines().next().unwrap().unwrap(), "MN");
    };
    tell(&(0..500).map(|number| format!("ms k{number} 1 q F{number}\r\nv\r\n")).collect::<String>());
    // The second is "a b" in base64; the last is invalidated.
    tell("ms /ä%20 4 q F4294967295 T1000\r\na\r\nb\r\nms YSBi 0 q b\r\n\r\nms stale 1 q\r\nv\r\nmd stale q I\r\n");
    let (mut ours, url) = (cluster.connect(), format!("memcached://127.0.0.1:{port}"));
    Importer::start(&cluster, &url).ends(0, "imported 502 keys");
    assert_eq!([item(&mut ours, "k499"), item(&mut ours, "a b")], [("v".into(), 499, -1), (String::new(), 0, -1)]);
    assert!(matches!(item(&mut ours, "/ä%20"), (data, u32::MAX, 900..=1000) if data == "a\r\nb"));
    Importer::start(&cluster, &format!("{url} --compare")).ends(0, "all 502 keys are equal");
    tell("ms k1 1 q F2\r\nv\r\nms new 1 q\r\nv\r\n");
    Importer::start(&cluster, &format!("{url} --compare")).ends(1, "\"k1\" has other flags");
    Importer::start(&cluster, &format!("{url} --merge")).ends(0, "imported 1 keys, 502 keys already existed");

    say(&mut ours, "FLUSHALL");
    let old = stand_in(|line| match line {
        "lru_crawler metadump all" => b"key=a%2Fb exp=4102444800 la=1\nkey=gone exp=-1 la=1\nEND\r\n".to_vec(),
        "get a/b" => value("a/b", 7, b"v"),
        "get gone" => b"END\r\n".to_vec(),
        _ => b"ERROR\r\n".to_vec(),
    });
    Importer::start(&cluster, &format!("memcached://{old}")).ends(0, "imported 1 keys");
    assert_eq!((item(&mut ours, "a/b").1, command("EXPIRETIME a/b").query(&mut ours)), (7, Ok(4_102_444_800_u64)));
    let silent = stand_in(|_| b"ERROR\r\n".to_vec());
    Importer::start(&cluster, &format!("memcached://{silent}")).ends(1, "name them with --keys FILE");
    cluster.end();
}

/// Image number `n` has these flags. Number 1 is deleted, and the record of number 2 is damaged.
fn gobeansdb(images: u32, is_proxy: bool) -> String {
    let hash = |number: u32| format!("{:016x}", u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let tree: BTreeMap<String, u32> = (0..images).map(|number| (hash(number), number)).collect();
    let (data, version) = (|number| format!("{number:>1000}"), |number| if number == 1 { -2_i32 } else { 1 });
    stand_in(move |line| {
        let below = |path: &str| tree.iter().filter(|(hash, _)| hash.starts_with(path)).collect::<Vec<_>>();
        let Some(key) = line.strip_prefix("get ") else {
            return format!("STAT curr_items {}\r\nEND\r\n", if is_proxy { 0 } else { images }).into_bytes();
        };
        if let Some(&number) = key.strip_prefix("@@").and_then(|hash| tree.get(hash)) {
            let name = format!("/img/{number}");
            let head = [0, number, version(number) as u32, name.len() as u32, 1000].map(u32::to_le_bytes);
            let rest = [head.as_flattened(), name.as_bytes(), data(number).as_bytes()].concat();
            let sum = crc32fast::hash(&rest) ^ u32::from(number == 2);
            return value(key, 0, &[&sum.to_le_bytes()[..], &rest].concat());
        }
        let listing: String = match key.strip_prefix('@') {
            Some(path) if below(path).len() > 30 => {
                (0..16).map(|digit| format!("{digit:x}/ 9 {}\n", below(&format!("{path}{digit:x}")).len())).collect()
            }
            Some(path) => {
                below(path).iter().map(|(hash, number)| format!("{hash} 9 {}\n", version(**number))).collect()
            }
            None => match key.strip_prefix("/img/").map(|number| number.parse().unwrap()) {
                Some(number) if version(number) > 0 => return value(key, number, data(number).as_bytes()),
                _ => return b"END\r\n".to_vec(),
            },
        };
        value(key, 0, listing.as_bytes())
    })
}

#[test]
fn a_gobeansdb_is_taken_as_far_as_memory_reaches() {
    let mut cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let restart = |cluster: &mut Cluster, flag| {
        cluster.nodes.remove("n1").unwrap().kill();
        cluster.start_node_with("n1", flag);
        cluster.await_health();
    };
    let (mut ours, url) = (cluster.connect(), format!("gobeansdb://{} --settle-ms 100", gobeansdb(500, false)));
    let importer = Importer::start(&cluster, &format!("{url} --bytes-per-second 100kb"));
    until("some keys", || {
        if command("DBSIZE").query::<u32>(&mut ours).unwrap() > 100 { Ok(()) } else { Err(importer.said()) }
    });
    importer.terminate().ends(1, "stopped after");
    restart(&mut cluster, "--max-memory=300kb");
    Importer::start(&cluster, &url).ends(1, "the memory of the cluster is full");
    restart(&mut cluster, "--max-memory=100mb");
    Importer::start(&cluster, &url).ends(3, "1 left out: its record is damaged");
    assert_eq!(command("DBSIZE").query(&mut ours), Ok(498));
    assert_eq!(item(&mut ours, "/img/499"), (format!("{:>1000}", 499), 499, -1));
    Importer::start(&cluster, &format!("{url} --compare")).ends(3, "all 498 keys are equal");

    say(&mut ours, "FLUSHALL");
    let (url, keys) = (format!("gobeansdb://{}", gobeansdb(500, true)), cluster.dir.path().join("keys"));
    Importer::start(&cluster, &url).ends(1, "is a proxy");
    std::fs::write(&keys, "/img/7\n@0\n").unwrap();
    Importer::start(&cluster, &format!("{url} --keys keys")).ends(1, "keys: line 2: no key of GoBeansDB");
    assert_eq!(command("DBSIZE").query(&mut ours), Ok(0));
    std::fs::write(&keys, "/img/7\r\n/img/1\r\n").unwrap();
    Importer::start(&cluster, &format!("{url} --keys keys")).ends(3, "the source does not have it (\"/img/1\")");
    assert_eq!(item(&mut ours, "/img/7").1, 7);
    cluster.end();
}
