//! What a password closes on one machine. The rules for other machines need network namespaces, and are in `tests/system/strangers.rs`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::support::access::{add_user, await_status, log_in, says};
use crate::support::cli::json_of;
use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, Process, await_text, free_ports, metrics, pontoon, printed};

const REFUSED: &str = "need the cluster's secret";

/// A copy of the file in a directory that has no secret.
fn copy_elsewhere(cluster: &Cluster, name: &str) -> PathBuf {
    let copy = cluster.data(name).join("shards.toml");
    fs::create_dir(cluster.data(name)).unwrap();
    fs::copy(cluster.config(), &copy).unwrap();
    copy
}

fn status_by(config: &Path) -> String {
    printed(&pontoon().arg("status").arg("--config").arg(config).output().unwrap())
}

#[test]
fn the_first_password_creates_the_secret_and_closes_loopback_over_a_crash() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    let (outsider, secret) = (copy_elsewhere(&cluster, "outsider"), cluster.data("shards.secret"));
    assert!(!status_by(&outsider).contains(REFUSED) && !secret.exists());
    let password = add_user(&cluster, "shop ~*");
    assert_eq!(fs::metadata(&secret).unwrap().permissions().mode() & 0o077, 0);
    assert!(status_by(&outsider).contains(REFUSED), "the command returns only when the cluster is closed");
    assert_eq!(log_in(&cluster, "shop", &password).ask("SET k v"), "+OK");

    cluster.nodes.values_mut().for_each(Process::kill);
    cluster.start_node("n1");
    assert!(status_by(&outsider).contains(REFUSED), "a node needs no quorum to know the rule");
    ["n2", "n3"].iter().for_each(|name| cluster.start_node(name));
    await_text(&["$1 v"], || log_in(&cluster, "shop", &password).ask("GET k"));
    assert!(!outsider.with_file_name("shards.secret").exists());

    fs::set_permissions(&secret, PermissionsExt::from_mode(0o644)).unwrap();
    await_status(&cluster, "is world-readable: run `chmod o=`");
    cluster.end();
}

#[test]
fn a_proxy_without_the_secret_delays_the_rule_and_is_named() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let (outsider, copy) = (copy_elsewhere(&cluster, "outsider"), copy_elsewhere(&cluster, "far"));
    cluster.start_proxy_with(&copy, &["--name", "far"]);
    let mut client = Client::open(&cluster.proxies[1].address, PATIENCE).unwrap();
    assert_eq!(client.ask("SET k v"), "+OK");
    let said = says(&cluster, &["user", "add", "shop", "~*"]);
    assert!(said.contains("there is no secret on proxy far"), "{said}");
    assert_eq!(client.ask("SET k w"), "+OK");
    await_status(&cluster, "there is no secret on proxy far");
    fs::copy(cluster.data("shards.secret"), copy.with_file_name("shards.secret")).unwrap();
    await_text(&[REFUSED], || status_by(&outsider));
    assert_eq!(client.ask("GET k"), "$1 w");
    cluster.end();
}

#[test]
fn a_lost_secret_is_replaced_only_if_no_running_node_has_it() {
    let mut cluster = Cluster::start(2, &[&[1, 2]], &[]);
    add_user(&cluster, "shop ~*");
    let (outsider, secret) = (copy_elsewhere(&cluster, "outsider"), cluster.data("shards.secret"));
    cluster.nodes.get_mut("n1").unwrap().kill();
    fs::remove_file(&secret).unwrap();
    let error = cluster.try_start_node("n1").err().expect("n2 has a secret");
    assert!(error.contains("shards.secret") && !secret.exists(), "{error}");
    cluster.nodes.get_mut("n2").unwrap().kill();
    ["n1", "n2"].iter().for_each(|name| cluster.start_node(name));
    assert!(secret.exists() && status_by(&outsider).contains(REFUSED));
    cluster.end();
}

#[test]
fn open_nodes_need_no_secret_and_are_reported() {
    let cluster = Cluster::start(1, &[&[1]], &["--open"]);
    let outsider = copy_elsewhere(&cluster, "outsider");
    add_user(&cluster, "shop ~*");
    assert!(status_by(&outsider).contains("started with --open: node n1"));
    assert!(!cluster.data("shards.secret").exists());
    cluster.end();
}

#[test]
fn a_user_with_a_key_rule_calls_functions_but_changes_them_only_if_granted() {
    const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    let cluster = Cluster::start(1, &[&[1]], &[]);
    redis::cmd("FUNCTION").arg("LOAD").arg(LIBRARY).exec(&mut cluster.connect()).unwrap();
    let password = add_user(&cluster, "shop ~shop:*");
    let mut shop = log_in(&cluster, "shop", &password);
    let replace = ["FUNCTION", "LOAD", "REPLACE", LIBRARY];
    for words in [&replace[..], &["FUNCTION", "DELETE", "lib"], &["FUNCTION", "FLUSH"], &["FUNCTION", "RESTORE", "x"]] {
        assert!(shop.ask_words(words).starts_with("-NOPERM"), "{words:?}");
    }
    assert_eq!(shop.ask("FCALL one 1 shop:k"), ":1");
    let password = add_user(&cluster, "viewer ~shop:* +function|list");
    assert!(log_in(&cluster, "viewer", &password).ask("FUNCTION FLUSH").starts_with("-NOPERM"));
    assert!(cluster.run(&["user", "set", "shop", "+function"]).status.success());
    await_text(&["$3 lib"], || shop.ask_words(&replace));
    cluster.end();
}

#[test]
fn metrics_hide_the_names_of_queues_while_a_login_is_required() {
    let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut cluster = Cluster::start(1, &[&[1]], &["--admin-listen", &admin]);
    let scrape = || metrics(&admin).unwrap_or_default();
    redis::cmd("TASK.PUT").arg("mail:alice").arg("body").exec(&mut cluster.connect()).unwrap();
    await_text(&["queue=\"mail:alice\""], scrape);
    assert!(cluster.run(&["user", "set", "default"]).status.success());
    let queue = &json_of(&cluster.run(&["status", "--json"]))["queues"][0];
    assert_eq!(queue["name"], "mail:alice");
    assert!(!await_text(&[&format!("queue={}", queue["metric_label"])], scrape).contains("alice"));
    cluster.nodes.get_mut("n1").unwrap().kill();
    cluster.start_node_with("n1", "--metrics-key-names");
    await_text(&["queue=\"mail:alice\""], scrape);
    cluster.end();
}

#[test]
fn an_exposed_proxy_of_redis_servers_starts_only_with_a_login_or_open() {
    let dir = tempfile::tempdir().unwrap();
    let start = |tables: &str, flags: &[&str]| {
        let shard = format!("[[shard]]\nname = 'a'\nkind = 'redis'\nservers = ['127.0.0.1:{}']\n", free_ports(1)[0]);
        let config = tempfile::tempdir_in(&dir).unwrap().keep().join("shards.toml");
        fs::write(&config, format!("version = 1\n{shard}{tables}")).unwrap();
        let line = ["proxy", "--config", config.to_str().unwrap(), "--listen", "0.0.0.0:0"];
        Process::start(&[&line, flags].concat(), &config.with_file_name("log"))
    };
    let error = start("", &[]).err().expect("nothing demands a login");
    assert!(error.contains("pontoon user") && error.contains("--open"), "{error}");
    start("", &["--open"]).unwrap();
    start("[[user]]\nname = 'default'\nrules = 'off'\n", &[]).unwrap();
}
