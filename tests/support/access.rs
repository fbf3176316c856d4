//! Edits of `[access]`, and waiting for their effect.

use std::path::Path;

use super::cli::json_of;
use super::resp::Client;
use super::{Cluster, PATIENCE, await_text, printed};

/// Replaces a file atomically.
pub fn save(path: &Path, text: &str) {
    let fresh = path.with_extension("new");
    std::fs::write(&fresh, text).unwrap();
    std::fs::rename(fresh, path).unwrap();
}

/// Saves the cluster's first file under this version, with an `[access]`. The operator's copy stays as it was.
pub fn demand(cluster: &Cluster, version: u64, access: &str) {
    let first = std::fs::read_to_string(cluster.dir.path().join("operators.toml")).unwrap();
    let text = first.replace("version = 1", &format!("version = {version}"));
    save(&cluster.config(), &format!("{text}[access]\n{access}\n"));
}

/// All that a command prints.
pub fn says(cluster: &Cluster, args: &[&str]) -> String {
    printed(&cluster.run(args))
}

pub fn await_status(cluster: &Cluster, wanted: &str) {
    await_text(&[wanted], || says(cluster, &["status"]));
}

/// Runs `pontoon user add` with these words, and returns the password.
pub fn add_user(cluster: &Cluster, words: &str) -> String {
    let line = Vec::from_iter(["user", "add", "--json"].into_iter().chain(words.split(' ')));
    json_of(&cluster.run(&line))["password"].as_str().unwrap().to_owned()
}

/// A connection to the first proxy, once that knows the user.
pub fn log_in(cluster: &Cluster, user: &str, password: &str) -> Client {
    let mut client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    await_text(&["+OK"], || client.ask_words(&["AUTH", user, password]));
    client
}
