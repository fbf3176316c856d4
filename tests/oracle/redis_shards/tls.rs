//! TLS for clients, where each proxy follows `[access]` by itself.

use std::process::Command;

use super::fixture::{Proxy, file};
use crate::support::certificates::Authority;
use crate::support::{RedisServer, until_true};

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
