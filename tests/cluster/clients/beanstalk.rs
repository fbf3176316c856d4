//! The beanstalkd protocol: timing, closed connections, several proxies, Redis clients on the same queues, leader
//! failure and users.

use std::net::Shutdown;
use std::time::{Duration, Instant};

use crate::support::beanstalk::{Client, start_proxy};
use crate::support::{Cluster, config_text, free_ports, until};

#[test]
fn jobs_come_back_when_their_time_or_their_connection_ends() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let addresses = [(); 2].map(|()| start_proxy(&mut cluster, &[]));
    let [mut worker, mut other] = addresses.each_ref().map(|address| Client::connect(address));
    worker.say("watch mail|reserve|touch 1|ignore mail|reserve|watch mail");
    Client::connect(&addresses[0]).await_field("stats-tube mail", "current-waiting: 1");
    until("the ports in the status", || {
        let text = String::from_utf8(cluster.run(&["status"]).stdout).unwrap();
        let is_it =
            |line: &str| line.starts_with("clients of beanstalkd: at ") && addresses.iter().all(|it| line.contains(it));
        if text.lines().any(is_it) { Ok(()) } else { Err(text) }
    });
    let began = Instant::now();
    assert_eq!([other.ask("use mail"), other.ask("put 0 0 3 2|hi")], ["USING mail", "INSERTED 1"]);
    assert_eq!(
        [(); 6].map(|()| worker.read()),
        ["WATCHING 2", "RESERVED 1 2|hi", "TOUCHED", "WATCHING 1", "DEADLINE_SOON", "WATCHING 2"]
    );
    assert!(began.elapsed() > Duration::from_millis(1900));

    other.await_field("stats-job 1", "timeouts: 1");
    worker.await_field("stats", "job-timeouts: 1");
    assert_eq!(worker.ask("release 1 0 0"), "NOT_FOUND");
    assert_eq!(other.ask("delete 1"), "DELETED");
    assert_eq!(other.ask("put 0 0 1000 1|x"), "INSERTED 2");
    assert_eq!([worker.ask("reserve"), other.ask("delete 2")], ["RESERVED 2 1|x", "NOT_FOUND"]);

    worker.say("reserve");
    worker.0.get_ref().shutdown(Shutdown::Write).unwrap();
    assert_eq!([worker.read(), worker.read()], ["TIMED_OUT", ""]);
    assert_eq!([other.ask("watch mail"), other.ask("reserve")], ["WATCHING 2", "RESERVED 2 1|x"]);
    assert_eq!([other.ask("release 2 0 1"), other.ask("reserve")], ["RELEASED", "RESERVED 2 1|x"]);
    other.await_field("stats-job 2", "timeouts: 0");
    assert_eq!(other.ask("delete 2"), "DELETED");
    let keys: Vec<String> = redis::cmd("KEYS").arg("*").query(&mut cluster.connect()).unwrap();
    assert_eq!(keys, ["{beanstalk}"], "an empty tube leaves nothing behind");

    cluster.proxies.last().unwrap().signal("USR1");
    other.await_field("stats", "draining: true");
    assert_eq!(other.ask("put 0 0 1 1|x"), "DRAINING");
    cluster.end();
}

#[test]
fn jobs_are_tasks_and_outlive_their_leader() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    let flags = ["--beanstalk-space", "s", "--beanstalk-job-bytes-max", "1mb"];
    let (mut client, mut connection) = (Client::connect(&start_proxy(&mut cluster, &flags)), cluster.connect());
    let mut redis = |line: &str| {
        let reply = redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).query(&mut connection);
        reply.map_or_else(|error| error.to_string(), |value: redis::Value| format!("{value:?}"))
    };
    let large = "x".repeat(1 << 20);
    assert_eq!(client.ask(&format!("put 0 0 1000 {}|{large}", large.len())), "INSERTED 1");
    assert!(client.ask("reserve").ends_with(&large));
    let leader = cluster.leader("a");
    cluster.nodes.get_mut(&leader).unwrap().kill();
    until("the lease is still its own", || {
        Some(client.ask("touch 1")).filter(|it| it != "TOUCHED").map_or(Ok(()), Err)
    });
    assert_eq!(client.ask("delete 1"), "DELETED");

    redis("TASK.PUT {s}default first");
    redis("TASK.PUT {s}default second ID name");
    client.ask("put 1024 0 1000 5|third");
    for data in ["first", "second"] {
        let reply = client.ask("reserve");
        assert!(reply.ends_with(data), "{reply}");
        assert_eq!(client.ask(&format!("delete {}", reply.split(' ').nth(1).unwrap())), "DELETED");
    }
    assert!(redis("TASK.TAKE {s}default").contains("third"));
    assert_eq!(client.ask("reserve-with-timeout 0"), "TIMED_OUT");
    redis("TASK.SET {s}default LIMIT 1");
    assert_eq!(client.ask("put 0 0 1 1|x"), "OUT_OF_MEMORY");
    assert!(redis("BS.TAKE {s}default other").contains("internal to the port"));
    cluster.end();
}

#[test]
fn a_job_never_shares_its_id_with_a_task_in_another_tube() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let mut client = Client::connect(&start_proxy(&mut cluster, &[]));
    let mut ids = Vec::new();
    for tube in 0..20 {
        ids.push(client.ask("put 0 0 1 1|x").replace("INSERTED ", ":"));
        let put = redis::cmd("TASK.PUT").arg(format!("{{beanstalk}}tube{tube}")).arg("x").query(&mut cluster.connect());
        ids.push(put.unwrap());
    }
    assert_eq!(std::collections::BTreeSet::from_iter(&ids).len(), ids.len(), "{ids:?}");
    cluster.end();
}

#[test]
fn clients_have_the_rights_of_the_default_user() {
    let text = |version, ports: &[u16], rules| {
        config_text(version, ports, &[&[1]]) + &format!("[[user]]\nname = \"default\"\nrules = \"{rules}\"\n")
    };
    let ports = free_ports(1);
    let mut cluster = Cluster::start_with(1, &text(1, &ports, "on nopass ~{beanstalk}* +@all -bs.delete"), &[]);
    let [allowed, other] = [&[][..], &["--beanstalk-space", "other"]].map(|flags| start_proxy(&mut cluster, flags));
    let mut client = Client::connect(&allowed);
    assert_eq!([client.ask("put 0 0 1 1|x"), client.ask("delete 1")], ["INSERTED 1", "INTERNAL_ERROR"]);
    assert_eq!(Client::connect(&other).ask("put 0 0 1 1|x"), "INTERNAL_ERROR");

    std::fs::write(cluster.config(), text(2, &ports, "off")).unwrap();
    until("nobody gets in", || {
        Some(Client::connect(&allowed).ask("peek 1")).filter(|it| it != "INTERNAL_ERROR").map_or(Ok(()), Err)
    });
    let mut nobody = Client::connect(&allowed);
    for request in ["put 0 0 1 1|x", "reserve", "stats", "list-tubes", "watch a"] {
        assert_eq!(nobody.ask(request), "INTERNAL_ERROR", "{request}");
    }
    cluster.end();
}

#[test]
fn an_http_request_is_closed_before_its_body_puts_a_job() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let address = start_proxy(&mut cluster, &[]);
    for head in ["POST / HTTP/1.1|Host: localhost|", "PUT /jobs HTTP/1.1|Host: localhost|"] {
        let mut browser = Client::connect(&address);
        browser.say(&format!("{head}|put 0 0 10 1|x"));
        let mut replies = String::new();
        std::io::Read::read_to_string(&mut browser.0, &mut replies).unwrap();
        assert!(!replies.contains("INSERTED"), "{replies}");
    }
    assert_eq!(Client::connect(&address).ask("peek-ready"), "NOT_FOUND");
    cluster.end();
}
