//! `SELECT` while the cluster is unreachable. `tests/oracle/redis_cli.rs` tests databases through `redis-cli`.

use std::io::{Read, Write};

use crate::support::Cluster;

#[test]
fn nothing_is_taken_behind_a_select_that_could_not_be_answered() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let with_users = cluster.dir.path().join("users.toml");
    let text = std::fs::read_to_string(cluster.config()).unwrap();
    std::fs::write(&with_users, text + "[[user]]\nname = 'default'\nrules = 'on nopass ~* &* +@all'\n").unwrap();
    cluster.nodes.remove("n1").unwrap().kill();
    for config in [cluster.config(), with_users] {
        cluster.start_proxy_with(&config, &["--deadline-ms", "200"]);
        let mut stream = std::net::TcpStream::connect(&cluster.proxies.last().unwrap().address).unwrap();
        stream.write_all(b"SELECT 1\r\nSET k v\r\nQUIT\r\n").unwrap();
        let mut heard = String::new();
        stream.read_to_string(&mut heard).unwrap();
        assert!(heard.starts_with("-UNAVAILABLE") && heard.lines().count() == 1, "{heard}");
    }
    cluster.start_node("n1");
    cluster.end();
}
