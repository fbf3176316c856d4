//! TLS for clients, where each proxy follows `[access]` by itself, and TLS to the servers.

use std::process::Command;

use super::fixture::{Proxy, file};
use crate::support::certificates::Authority;
use crate::support::{RedisServer, free_ports, pontoon, until_true};

#[test]
fn tls_is_demanded_only_by_a_proxy_that_has_a_certificate() {
    let (server, authority) = (RedisServer::start(&[]), Authority::new());
    let (dir, open) = (authority.issue("proxy", 90), file(1, "", &[&[&server]]));
    let (with, without) = (Proxy::start(&open, &["--tls", dir.to_str().unwrap()]), Proxy::start(&open, &[]));
    let mut plain = with.client();
    assert_eq!(plain.ask("SET k v"), "+OK");
    for proxy in [&with, &without] {
        proxy.edit(&file(2, "[access]\nclients = \"tls\"", &[&[&server]]));
    }
    until_true("the edit is refused", || without.info().contains("needs a certificate, and this proxy has none"));
    until_true("the edit is followed", || plain.ask("INFO").contains("config_version:2"));
    assert_eq!(with.client().ask("GET k"), "-ERR this server accepts only TLS connections");
    let args = ["--tls", "--cacert", "ca.crt", "-p", &with.port.to_string(), "get", "k"];
    assert_eq!(Command::new("redis-cli").args(args).current_dir(dir).output().unwrap().stdout, b"v\n");
}

#[test]
fn servers_are_reached_with_tls_and_verified() {
    let (authority, stranger, port) = (Authority::new(), Authority::new(), free_ports(1)[0]);
    let (own, client) = (authority.issue("server", 90), authority.issue("client", 90));
    let own = own.display();
    let mut server = RedisServer::configured(&format!(
        "tls-port {port}\ntls-cert-file {own}/tls.crt\ntls-key-file {own}/tls.key\ntls-ca-cert-file {own}/ca.crt"
    ));
    let text = |version: u64, host: &str, tls: &str| {
        format!(
            "version = {version}\n[[shard]]\nname = 'r'\nkind = 'redis'\nservers = ['{host}:{port}']\ntls = {tls}\n"
        )
    };
    let files = stranger.issue("files", 90);
    let quoted = format!("'{}'", files.display());
    let proxy = Proxy::start(&text(1, "127.0.0.1", "true"), &["--deadline-ms", "2000"]);
    let fails_with = |reason: &str| until_true(reason, || proxy.client().ask("SET k v").contains(reason));
    fails_with("name a directory that has its CA's certificate");

    proxy.edit(&text(2, "127.0.0.1", "'/no/such/directory'"));
    until_true("the edit is refused", || proxy.info().contains("/no/such/directory is not a directory"));
    proxy.edit(&text(3, "127.0.0.1", &quoted));
    fails_with("ca.crt");

    // The files are replaced while the proxy runs.
    for name in ["ca.crt", "tls.crt", "tls.key"] {
        std::fs::copy(client.join(name), files.join(name)).unwrap();
    }
    until_true("it connects", || proxy.client().ask("SET k v") == "+OK");
    let (mut subscriber, mut writer, large) = (proxy.client(), proxy.client(), "x".repeat(300_000));
    until_true("it subscribes", || subscriber.ask("SUBSCRIBE news") == "*3 $9 subscribe $4 news :1");
    assert_eq!(writer.ask(&format!("RPUSH list {large}")), ":1");
    assert_eq!(writer.ask("BLPOP list 1"), format!("*2 $4 list $300000 {large}"));
    assert_eq!(writer.ask("PUBLISH news 1"), ":1");
    assert_eq!(subscriber.reply(), "*3 $7 message $4 news $1 1");
    let status = pontoon().args(["status", "--config"]).arg(proxy.path()).output().unwrap();
    let status = String::from_utf8(status.stdout).unwrap();
    assert!(status.contains("leader") && status.contains("TLS to the servers of: r"), "{status}");

    server.restart();
    until_true("it reconnects", || proxy.client().ask("SET k v") == "+OK");
    // The edit arrives before its certificates.
    let late = files.with_file_name("late");
    proxy.edit(&text(4, "localhost", &format!("'{}'", late.display())));
    until_true("the edit is refused", || proxy.info().contains("late is not a directory"));
    std::fs::rename(&files, &late).unwrap();
    fails_with("TLS: ");
}
