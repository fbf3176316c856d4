//! What `MONITOR` shows.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use redis::cmd;

use crate::support::{Cluster, PATIENCE, until};

#[test]
fn a_monitor_sees_the_clients_of_all_workers_and_their_scripts() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.start_proxy(&["--workers", "3"]);
    let mut monitor = TcpStream::connect(&cluster.proxies[1].address).unwrap();
    monitor.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut clients: Vec<_> = (0..8).map(|_| cluster.connect_to(1)).collect();
    let mut lines = BufReader::new(monitor.try_clone().unwrap()).lines().map(Result::unwrap);
    monitor.write_all(b"MONITOR\r\n").unwrap();
    assert_eq!(lines.next().unwrap(), "+OK");
    let mut sees =
        |end: &str| assert!(lines.next().inspect(|line| println!("{line}")).unwrap().ends_with(end), "{end}");
    for (number, client) in clients.iter_mut().enumerate() {
        cmd("SET").arg("k").arg(number).exec(client).unwrap();
    }
    (0..8).for_each(|number| sees(&format!(r#"] "SET" "k" "{number}""#)));
    cmd("GET").arg("through another proxy").exec(&mut cluster.connect()).unwrap();
    cmd("CONFIG").arg("GET").arg("port").exec(&mut clients[0]).unwrap();
    cmd("AUTH").arg("secret").exec(&mut clients[0]).unwrap_err();
    sees(r#"] "AUTH" "(redacted)""#);
    for (name, script, expected) in
        [("EVAL", "return redis.call('incr', 'k')", 8), ("EVAL_RO", "return redis.call('get', 'k')", 8)]
    {
        assert_eq!(cmd(name).arg(script).arg(0).query::<i64>(&mut clients[1]), Ok(expected));
        sees(&format!(r#"] "{name}" "{script}" "0""#));
        sees(&format!(r#"[0 lua] "{}" "k""#, script.split('\'').nth(1).unwrap()));
    }
    monitor.write_all(b"RESET\r\n").unwrap();
    sees("+RESET");
    until("no monitor", || {
        let info: String = cmd("INFO").arg("pontoon").query(&mut clients[0]).unwrap();
        if info.contains("monitors:0") { Ok(()) } else { Err(info) }
    });
    monitor.write_all(b"PING\r\n").unwrap();
    sees("+PONG");
    cluster.end();
}
