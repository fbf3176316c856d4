//! Links that authenticate with the cluster's secret.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};

use pontoon::net::Entropy;
use pontoon::net::tls::{FIRST_BYTE, SECRET_PREFIX, TlsSession, new_secret, read_secrets};
use pontoon::protocol::internal::frame::{Kind, PREAMBLE, put_message, split_frame};
use redis::Commands;

use crate::support::access::{await_status, demand, save, says};
use crate::support::{Cluster, PATIENCE, Process, Stop, await_text, config_text, free_ports, until};

fn secret(seed: u64) -> String {
    new_secret(&Entropy::seeded(seed))
}

fn fingerprint(secret: &str) -> String {
    read_secrets(secret).unwrap()[0].fingerprint.to_string()
}

/// Connects to a node as a proxy, a node or an operator. Returns the connection if it is accepted.
fn hello(address: &str, role: &str, secret: Option<&str>) -> Result<TcpStream, String> {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let (mut out, mut answer) = (PREAMBLE.to_vec(), [0; 4096]);
    let hello = serde_json::json!({"role": role, "name": "n2", "level": pontoon::topology::Level::NEWEST});
    put_message(&mut out, Kind::Hello, |out| write!(out, "{hello}").unwrap());
    let count = match secret {
        None => socket.write_all(&out).and_then(|()| socket.read(&mut answer)),
        Some(secret) => {
            let mut session = TlsSession::connect(&read_secrets(secret).unwrap()[0]).unwrap();
            session.handshake(&socket).map_err(|error| error.to_string())?;
            session.write(&socket, &[std::io::IoSlice::new(&out)]).unwrap();
            session.read(|records| socket.read(records), &mut answer)
        }
    };
    let frame = split_frame(&answer[..count.unwrap()]).unwrap().unwrap();
    if frame.kind == Kind::Welcome { Ok(socket) } else { Err(String::from_utf8_lossy(frame.payload).into_owned()) }
}

fn await_end(mut socket: TcpStream) {
    socket.read_to_end(&mut Vec::new()).expect("the node closes it");
}

/// Counts in both shards, with plain writes and in transactions. Any error, lost write or repeated write fails.
fn load(mut connection: redis::Connection, name: usize, stop: &AtomicBool) {
    let keys = ["a", "b"].map(|tag| format!("{{{tag}}}{name}"));
    for round in (0_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        crate::support::pace();
        for key in &keys {
            let replies: (u64, u64) =
                redis::pipe().incr(key, 1).cmd("WATCH").arg(key).ignore().get(key).query(&mut connection).unwrap();
            assert_eq!(replies, (round * 2 + 1, round * 2 + 1));
            let (count,): (u64,) = redis::pipe().atomic().incr(key, 1).query(&mut connection).unwrap();
            assert_eq!(count, round * 2 + 2);
        }
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn the_secret_is_turned_on_and_replaced_under_load() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3], &[2, 3, 1]], &[]);
    let (file, copy) = (cluster.dir.path().join("shards.secret"), cluster.dir.path().join("copy.secret"));
    cluster.start_proxy(&["--name", "far", "--secret", copy.to_str().unwrap()]);
    let (node, text) = (cluster.nodes["n1"].address.clone(), || std::fs::read_to_string(&file).unwrap());
    let (stop, mut waiter) = (AtomicBool::new(false), cluster.connect());
    waiter.send_packed_command(&redis::cmd("BLPOP").arg("list").arg(0).get_packed_command()).unwrap();
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for proxy in 0..2 {
            let (connection, stop) = (cluster.connect_to(proxy), &stop);
            scope.spawn(move || load(connection, proxy, stop));
        }
        await_status(&cluster, "links: only within one machine");
        // One machine gets a wrong copy.
        save(&copy, &secret(1));
        let mut said = says(&cluster, &["secret"]);
        let (old, plain) = (text(), hello(&node, "operator", None).unwrap());
        await_status(
            &cluster,
            "links: 9 of 12 secured; plain links are still allowed on loopback\nplain links: proxy far to node n1",
        );
        let (ours, wrong) = (fingerprint(&old), fingerprint(&secret(1)));
        await_text(&[&format!("it connected with secret {wrong}, and this node has {ours}")], || cluster.log("n1"));
        await_text(&[&format!("it has secret {ours}, and does not accept {wrong}")], || cluster.log("proxy1"));
        demand(&cluster, 2, "links = \"secret\"");
        await_status(&cluster, "would lock out a process");
        save(&copy, &old[..60]);
        await_status(&cluster, "the secret in line 1 is cut off");
        save(&copy, &old);
        await_status(&cluster, "links: 12 of 12 secured; plain links are refused");
        await_end(plain);
        for role in ["proxy", "node", "operator"] {
            assert!(hello(&node, role, None).unwrap_err().contains("links need the cluster's secret"));
            assert!(hello(&node, role, Some(&secret(1))).is_err() && hello(&node, role, Some(&old)).is_ok());
        }

        let by_old = hello(&node, "operator", Some(&old)).unwrap();
        said += &says(&cluster, &["secret", "add"]);
        for step in ["promote", "drop-old"] {
            await_text(&["on proxy far. Copy the file"], || says(&cluster, &["secret", step]));
            save(&copy, &text());
            await_text(&["copy it to every node"], || says(&cluster, &["secret", step]));
        }
        save(&copy, &text());
        await_status(
            &cluster,
            &format!("12 of 12 secured; plain links are refused\nsecret {}: all processes", fingerprint(&text())),
        );
        await_end(by_old);
        assert!(hello(&node, "proxy", Some(&old)).unwrap_err().contains("does not accept"));

        said += &says(&cluster, &["status", "--json"]);
        said += &says(&cluster, &["status", "--secret", old.trim()]);
        said.extend(["n1", "n2", "n3", "proxy0", "proxy1"].map(|name| cluster.log(name)));
        assert!([old, text()].iter().all(|secret| !said.contains(&secret[SECRET_PREFIX.len()..][..12])), "{said}");
    });
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let _: u64 = cluster.connect().rpush("list", "late").unwrap();
    assert!(format!("{:?}", waiter.recv_response().unwrap()).contains("late"));
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn snapshots_and_slots_travel_over_secured_links() {
    let mut cluster = Cluster::start(2, &[&[1]], &["--snapshot-entries", "20"]);
    let file = cluster.dir.path().join("shards.secret");
    // A proxy that has a secret before the nodes do serves all the same.
    let copy = cluster.dir.path().join("copy.secret");
    save(&copy, &secret(1));
    cluster.start_proxy(&["--secret", copy.to_str().unwrap()]);
    let mut connection = cluster.connect_to(1);
    let () = connection.set("first", 1).unwrap();
    await_text(&["a link is not secured: it has no secret"], || cluster.log("proxy1"));
    save(&file, &secret(1));
    demand(&cluster, 2, "links = \"secret\"");
    await_status(&cluster, "plain links are refused");
    let value = |number: usize| number.to_string().repeat(if number == 0 { 8_000_000 } else { 5_000 });
    // The large one is more than sockets hold. It is deleted, since moves are paced.
    (0..60).for_each(|number| connection.set::<_, _, ()>(number, value(number)).unwrap());
    assert!(connection.get_del::<_, String>(0).unwrap() == value(0));
    let text = std::fs::read_to_string(cluster.config()).unwrap().replace("version = 2", "version = 3");
    save(
        &cluster.config(),
        &(text.replace("[\"n1\"]", "[\"n1\", \"n2\"]\nweight = 15") + "[[shard]]\nname = \"b\"\nnodes = [\"n2\"]\n"),
    );
    await_text(&["snapshot sent"], || cluster.log("n1"));
    await_text(&["slots received"], || cluster.log("n2"));
    await_text(&["true"], || (cluster.shard("b")["keys"].as_u64() > Some(0)).to_string());
    assert!((1..60).all(|number| connection.get::<_, String>(number).unwrap() == value(number)));

    // What the cluster demands outlasts a restart, whatever the node's file says.
    cluster.nodes.get_mut("n2").unwrap().kill();
    save(&cluster.config(), &std::fs::read_to_string(cluster.dir.path().join("operators.toml")).unwrap());
    std::fs::remove_file(&file).unwrap();
    assert!(cluster.try_start_node("n2").err().unwrap().contains("needs a secret, and this node has none"));
    assert!(says(&cluster, &["status"]).contains("links need the cluster's secret"));
    // All copies are lost: a new one is enough.
    [&file, &copy].iter().for_each(|path| save(path, &secret(2)));
    cluster.start_node("n2");
    cluster.await_health();
    until("an answer", || connection.get::<_, u64>("first").map_err(|error| error.to_string()));
    cluster.end();
}

#[test]
fn nothing_is_said_to_a_node_that_does_not_prove_the_secret() {
    for command in ["proxy", "node"] {
        let (dir, mock) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let (config, data) = (dir.path().join("shards.toml"), dir.path().join("n1"));
        let ports = [free_ports(1)[0], mock.local_addr().unwrap().port()];
        save(&config, &(config_text(1, &ports, &[&[1, 2]]) + "[access]\nlinks = \"secret\"\n"));
        let mut args = vec![command, "--config", config.to_str().unwrap(), "--name", "n1", "--listen", "127.0.0.1:0"];
        args.extend(if command == "node" { ["--data", data.to_str().unwrap()] } else { ["--workers", "1"] });
        let start = || Process::start(&args, &dir.path().join("log"));
        assert!(start().err().unwrap().contains("needs a secret"));
        save(&dir.path().join("shards.secret"), &secret(1));
        let _process = start().unwrap();
        mock.set_nonblocking(true).unwrap();
        for _ in 0..4 {
            let ((mut socket, _), mut first) =
                (until("a try", || mock.accept().map_err(|error| error.to_string())), [0]);
            socket.read_exact(&mut first).unwrap();
            assert_eq!(first, [FIRST_BYTE], "a {command} fell back to a plain link");
        }
    }
}
