//! Backups to a directory: what is restored, what is refused, and what is reported.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use redis::{Commands, Connection, Value, cmd};

use super::{Follower, at, check, done, empty_nodes, now_ms, refused, spans};
use crate::support::{Cluster, config_text, free_ports, program, until};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";

fn ask(client: &mut Connection, line: &str) -> Value {
    let mut words = line.split(' ');
    cmd(words.next().unwrap())
        .arg(Vec::from_iter(words))
        .query(client)
        .unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// The first line of what a client of memcached is answered, by a proxy of its own.
fn ask_memcached(cluster: &mut Cluster, request: &str) -> String {
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.start_proxy(&["--memcached-listen", &address]);
    let mut socket = until("its port", || TcpStream::connect(&address).map_err(|error| error.to_string()));
    socket.write_all(request.as_bytes()).unwrap();
    BufReader::new(socket).lines().next().unwrap().unwrap()
}

#[test]
fn all_that_a_cluster_has_comes_back_in_another_shape() {
    let mut old = Cluster::start(1, &[&[1], &[1]], &[]);
    assert_eq!(ask_memcached(&mut old, "set flagged 77 0 1\r\nv\r\n"), "STORED");
    let (mut client, dir) = (old.connect(), old.data("backup"));
    let url = dir.to_str().unwrap();
    let writes = "SET text v EX 9000;HSET hash f v g w;HEXPIRE hash 9000 FIELDS 1 f;RPUSH list a b;SADD set m;ZADD zset 1.5 m;\
        XADD stream 1-1 f v;XGROUP CREATE stream g 0;XREADGROUP GROUP g c STREAMS stream >;SETRANGE long 9000000 end;\
        SELECT 3;SET text three;SELECT 0";
    writes.split(';').for_each(|line| drop(ask(&mut client, line)));
    let sha: String = cmd("SCRIPT").arg("LOAD").arg("return 5").query(&mut client).unwrap();
    cmd("FUNCTION").arg("LOAD").arg(LIBRARY).exec(&mut client).unwrap();
    let reads = format!(
        "DBSIZE;GET text;PEXPIRETIME text;HMGET hash f g;HPEXPIRETIME hash FIELDS 2 f g;LRANGE list 0 -1;SMEMBERS set;\
        ZSCORE zset m;XRANGE stream - +;XPENDING stream g;GETRANGE long 8999999 -1;EVALSHA {sha} 0;FCALL seven 0;\
        SELECT 3;GET text;SELECT 0"
    );
    let contents = |client: &mut Connection| Vec::from_iter(reads.split(';').map(|line| ask(client, line)));
    assert!(old.status()["backup"].is_null());
    assert!(done(&old.run(&["backup", url])).contains("can be restored: 20"));
    assert!(done(&old.run(&["status"])).contains("backup: up to 20"));
    refused(&old.run(&["restore", url]), "a cluster is created only once");

    // Links of the new cluster prove a secret.
    let text = config_text(1, &free_ports(3), &[&[1, 2, 3], &[2], &[3, 1]]) + "[access]\nlinks = \"secret\"\n";
    let mut new = Cluster::before_init(program(), 0, &text, &[]);
    done(&new.run(&["secret"]));
    ["n1", "n2", "n3"].into_iter().for_each(|name| new.start_node(name));
    let file = new.dir.path().join("operators.toml");
    std::fs::write(&file, format!("{text}[databases]\nspread = [0, 3]\n")).unwrap();
    refused(&new.run(&["restore", url]), "database 3 has keys and was not spread");
    std::fs::write(&file, text).unwrap();
    refused(
        &new.run(&["restore", url, "--at", "2001-01-01T00:00:00Z"]),
        "does not cover that point in time\ncan be restored",
    );
    refused(&new.run(&["restore", "/no/such/place"]), "there is no backup");
    assert!(done(&new.run(&["restore", url])).contains("3 shards"));
    new.start_proxy(&[]);
    assert_eq!(contents(&mut new.connect()), contents(&mut client));
    let mut selected = new.connect();
    ask(&mut selected, "SELECT 3");
    assert!(cmd("CLUSTER").arg("INFO").exec(&mut selected).is_err(), "its databases still seem standalone");
    assert_eq!(ask_memcached(&mut new, "get flagged\r\n"), "VALUE flagged 77 1");
    new.nodes.values_mut().for_each(|node| node.kill());
    ["n1", "n2", "n3"].into_iter().for_each(|name| new.start_node(name));
    assert_eq!(contents(&mut new.connect()), contents(&mut client));
    assert_eq!(std::fs::read_dir(new.data("n2").join("births")).unwrap().count(), 0);
    refused(&new.run(&["backup", url]), "it has a backup of cluster");
    done(&new.run(&["backup", new.data("backup").to_str().unwrap()]));

    let files = std::fs::read_dir(&dir).unwrap().map(|file| file.unwrap().path());
    let state = files.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let (name, bytes) = (state.file_name().unwrap().to_str().unwrap(), std::fs::read(&state).unwrap());
    std::fs::write(&state, &bytes[..bytes.len() - 1]).unwrap();
    refused(&check(url), &format!(r#""spans":[],"keys":null,"damaged":{{"{name}":"it is truncated or modified"#));
    std::fs::remove_file(&state).unwrap();
    refused(&check(url), &format!(r#""{name}":"it is missing""#));
    old.end();
    new.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_gap_is_told_and_old_copies_go() {
    let mut old = Cluster::start(1, &[&[1]], &["--snapshot-entries", "5"]);
    let (mut client, dir) = (old.connect(), old.data("backup"));
    let url = dir.to_str().unwrap();
    let follower = Follower::start(&old, &dir, &[]);
    refused(&old.run(&["backup", url]), "in use by another process");
    // Killed, and behind by more than a node keeps for nobody, in an entry that is more than one answer.
    drop(follower);
    let long = "v".repeat(2_500_000);
    let () = client.set("long", &long).unwrap();
    let () = client.set("key", "before").unwrap();
    Follower::start(&old, &dir, &[]).stop();
    assert_eq!(spans(url).len(), 1);

    // A node that starts again knows of no backup.
    old.nodes.get_mut("n1").unwrap().kill();
    old.start_node("n1");
    let in_gap = now_ms();
    let () = client.set("other", &long).unwrap();
    let () = client.set("key", "after").unwrap();
    let follower = Follower::start(&old, &dir, &[]);
    assert!(follower.log().contains("a gap: no point in time can be restored until"), "{}", follower.log());
    follower.stop();
    let [(_, before), (after, _)] = spans(url)[..] else { panic!("{:?}", spans(url)) };
    assert!(before < in_gap && in_gap < after);
    let mut new = empty_nodes(1, &[&[1]]);
    refused(&new.run(&["restore", url, &at(in_gap)]), "(a gap)");
    done(&new.run(&["restore", url, &at(before)]));
    new.start_proxy(&[]);
    let found: (String, String, Option<String>) = new.connect().mget(&["key", "long", "other"]).unwrap();
    assert!(found == ("before".to_owned(), long, None));

    std::fs::write(dir.join("notes"), "ours").unwrap();
    done(&old.run(&["backup", url, "--keep", "1ms"]));
    assert!(matches!(spans(url)[..], [(from, _)] if from > after));
    let names =
        Vec::from_iter(std::fs::read_dir(&dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()));
    let count = |start| names.iter().filter(|name| name.starts_with(start)).count();
    assert_eq!((count("state"), count("notes")), (1, 1), "{names:?}");

    old.nodes.get_mut("n1").unwrap().kill();
    refused(&old.run(&["backup", url]), "no node answered");
    old.end();
    new.end();
}
