//! Users of a cluster: turned on and rotated while clients work, and what operators see of that.

use std::os::unix::fs::PermissionsExt;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};

use pontoon::topology::password::PasswordHash;
use redis::{Connection, Value};

use crate::support::{Cluster, Stop, config_text, connect, free_ports, metric, pontoon, until};

/// What a command printed, and what it said beside that.
fn run(cluster: &Cluster, line: &str) -> (String, String) {
    let output = pontoon().args(line.split(' ')).arg("--config").arg(cluster.config()).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap().trim_end().to_owned()).into()
}

fn ask(connection: &mut Connection, line: &str) -> Result<Value, String> {
    redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).query(connection).map_err(|error| error.to_string())
}

fn log_in(address: &str, password: &str) -> Connection {
    until("the login works", || {
        let mut connection = connect(address);
        ask(&mut connection, &format!("AUTH shop {password}")).map(|_| connection)
    })
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn users_are_turned_on_and_rotated_under_load() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.start_proxy(&["--admin-listen", &admin]);
    let address = &cluster.proxies[1].address;
    let mut unnamed = connect(address);
    ask(&mut unnamed, "SET other 1").unwrap();
    assert!(run(&cluster, "status").0.contains("open: clients get in without a login"));
    assert_eq!(metric(&admin, "pontoon_proxy_open"), Some(1));
    let (first, mut told) = run(&cluster, "user add shop ~shop:*");
    let mut old = log_in(address, &first);
    let (password, stop) = (RwLock::new(first.clone()), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let password = password.read().unwrap();
                let mut client = redis::Client::open(format!("redis://shop:{password}@{address}/"))
                    .unwrap()
                    .get_connection()
                    .unwrap();
                (0..20).for_each(|_| redis::pipe().atomic().incr("shop:n", 1).exec(&mut client).unwrap());
            }
        });
        let (text, edit) = (std::fs::read_to_string(cluster.config()).unwrap(), cluster.dir.path().join("edit.toml"));
        let closed = text.replace("version = 2", "version = 3").replace("on nopass", "off");
        std::fs::write(&edit, closed).unwrap();
        told += &until("`plan` names who is shut out", || {
            let (plan, _) = run(&cluster, &format!("plan {}", edit.display()));
            if plan.contains("without a login in the last hour: 127.0.0.1") { Ok(plan) } else { Err(plan) }
        });
        std::fs::rename(&edit, cluster.config()).unwrap();
        until("the file is followed", || ask(&mut unnamed, "PING").err().ok_or_else(String::new));
        until("`status` knows the connection", || {
            let shop = &cluster.status()["logins"]["users"][1];
            (shop["connections"] != 0).then_some(()).ok_or_else(|| shop.to_string())
        });
        let (second, said) = run(&cluster, "user rotate shop");
        let shop = &cluster.status()["logins"]["users"][1];
        assert_ne!(shop["old_password"], 0, "an operator who waits for 0 would go on too early: {shop}");
        log_in(address, &second);
        *password.write().unwrap() = second;
        until("`status` counts who uses the old password", || {
            let shop = &cluster.status()["logins"]["users"][1];
            (shop["old_password"] == 1).then_some(()).ok_or_else(|| shop.to_string())
        });
        told += &(said + &run(&cluster, "user drop-old shop").1);
        until("the old password is out", || ask(&mut old, "PING").err().ok_or_else(String::new));
    });
    let second = password.into_inner().unwrap();
    for address in [address, &cluster.nodes["n1"].address] {
        assert!(ask(&mut connect(address), "GET shop:n").unwrap_err().contains("Authentication required"));
        let mut shop = log_in(address, &second);
        assert_ne!(ask(&mut shop, "GET shop:n").unwrap(), Value::Nil);
        assert!(ask(&mut shop, "GET other").unwrap_err().contains("No permissions"));
        assert!(
            ask(&mut shop, &format!("AUTH shop {first}")).is_err()
                && ask(&mut shop, &format!("AUTH {second} shop")).is_err()
        );
    }
    assert_eq!(metric(&admin, "pontoon_proxy_user_denied_total{user=\"shop\"}"), Some(1));
    told += &until("the log has all", || {
        Some(cluster.log("proxy1")).filter(|log| log.contains("(unknown)")).ok_or_else(String::new)
    });
    told += &cluster.log("n1");
    told.extend(["status", "status --json", "user list", "reshard show"].map(|line| run(&cluster, line).0));
    for line in ["without a login: ", "pontoon::audit: login failed", "request denied", "user changed", "edit accepted"]
    {
        assert!(told.contains(line), "{line}: {told}");
    }
    for password in [first, second] {
        assert!(
            !told.contains(&password) && !told.contains(&PasswordHash::of(password.as_bytes()).reveal()[..16]),
            "{told}"
        );
    }
    let copy = cluster.dir.path().join("copy.toml");
    run(&cluster, &format!("reshard show --output {}", copy.display()));
    assert_eq!(std::fs::read(&copy).unwrap(), std::fs::read(cluster.config()).unwrap());
    assert_eq!([copy, cluster.config()].map(|path| path.metadata().unwrap().permissions().mode() & 0o007), [0, 0]);
    cluster.end();
}

/// A cluster that is founded closed, with a user `shop` whose password is `one`.
fn closed_cluster(nodes: &[usize], rules: &str) -> Cluster {
    let hash = PasswordHash::of(b"one").reveal();
    let users =
        format!("[[user]]\nname = 'default'\nrules = 'off'\n[[user]]\nname = 'shop'\nrules = 'on #{hash} {rules}'\n");
    Cluster::start_with(nodes.len(), &(config_text(1, &free_ports(nodes.len()), &[nodes]) + &users), &[])
}

#[test]
fn a_proxy_with_an_old_file_waits_for_the_accepted_users() {
    use std::io::{BufRead, BufReader, Write};
    let mut cluster = closed_cluster(&[1], "~* +@all");
    let (text, old) = (std::fs::read_to_string(cluster.config()).unwrap(), cluster.dir.path().join("old.toml"));
    std::fs::write(&old, text.split("[[user]]").next().unwrap()).unwrap();
    cluster.nodes.remove("n1").unwrap().kill();
    cluster.start_proxy_with(&old, &[]);
    let clients = ["GET k\r\n", "AUTH shop one\r\n"].map(|request| {
        let mut stream = std::net::TcpStream::connect(&cluster.proxies[1].address).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        BufReader::new(stream).lines()
    });
    cluster.start_node("n1");
    assert_eq!(clients.map(|mut lines| lines.next().unwrap().unwrap()), ["-NOAUTH Authentication required.", "+OK"]);
    cluster.end();
}

#[test]
fn a_blocked_client_stays_while_its_keys_are_allowed() {
    let cluster = closed_cluster(&[1], "~* +@all");
    let address = &cluster.proxies[0].address;
    let [stays, goes] = ["BLPOP a 0", "BLPOP b 0"].map(|line| {
        let mut client = log_in(address, "one");
        std::thread::spawn(move || ask(&mut client, line))
    });
    until("both wait", || (cluster.shard("a")["clients_blocked"] == 2).then_some(()).ok_or_else(String::new));
    run(&cluster, "user set shop resetkeys ~a");
    assert!(goes.join().unwrap().is_err());
    ask(&mut log_in(address, "one"), "LPUSH a x").unwrap();
    stays.join().unwrap().unwrap();
    cluster.end();
}

#[test]
fn a_client_tracks_a_prefix_while_it_may_read_all_keys_under_it() {
    let cluster = closed_cluster(&[1], "~a:* ~b:* +@all");
    let [mut stays, mut goes] = ["a:", "b:"].map(|prefix| {
        let mut client = log_in(&cluster.proxies[0].address, "one");
        assert!(ask(&mut client, "CLIENT TRACKING ON BCAST").unwrap_err().contains("No permissions"));
        ask(&mut client, &format!("CLIENT TRACKING ON BCAST PREFIX {prefix}")).unwrap();
        client
    });
    run(&cluster, "user set shop resetkeys ~a:*");
    until("it is closed", || ask(&mut goes, "PING").err().ok_or_else(String::new));
    ask(&mut stays, "PING").unwrap();
    cluster.end();
}

#[test]
fn scripts_run_with_the_rights_of_their_caller_on_every_replica() {
    const CALL: &str = "return(redis.call(unpack(ARGV))) 1 shop:a";
    let cluster = closed_cluster(&[1, 2, 3], "~shop:* %R~prices &shop:* +@all -del");
    let mut shop = log_in(&cluster.proxies[0].address, "one");
    let library = "#!lua name=l\nredis.register_function('f', function(_, args) return redis.call(unpack(args)) end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut shop).unwrap();
    for (request, denial) in [
        ("SET shop:b 1", None),
        ("GET prices", None),
        ("PUBLISH shop:c m", None),
        ("SET prices 0", Some("a key")),
        ("PUBLISH news m", Some("a channel")),
        ("KEYS *", Some("all keys")),
        ("DEL shop:a", Some("User shop has no permissions to run the 'del' command")),
    ] {
        for line in [format!("EVAL {CALL} {request}"), format!("FCALL f 0 {request}")] {
            match (ask(&mut shop, &line), denial) {
                (Ok(_), None) => {}
                (Err(error), Some(denial)) if error.contains("ACL failure in script") && error.contains(denial) => {}
                (reply, _) => panic!("{line}: {reply:?}"),
            }
        }
        let may = ask(&mut shop, &format!("EVAL return(redis.acl_check_cmd(unpack(ARGV))) 0 {request}"));
        assert_eq!(may, Ok(denial.map_or(Value::Int(1), |_| Value::Nil)), "{request}");
    }
    let logged = format!("{:?}", ask(&mut shop, "ACL LOG 1"));
    assert!(logged.contains("lua") && logged.contains("del"), "{logged}");
    assert!(ask(&mut shop, &format!("EVAL_RO {CALL} GET other")).unwrap_err().contains("ACL failure"));
    let queued = redis::pipe().atomic().cmd("EVAL").arg("redis.pcall('SET', 'prices', 0)").arg(0).exec(&mut shop);
    assert_eq!((queued.is_ok(), ask(&mut shop, "GET prices")), (true, Ok(Value::Nil)));
    cluster.end();
}
