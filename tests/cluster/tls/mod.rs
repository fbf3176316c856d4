//! TLS for `clients`, and `links` with the cluster's secret.

pub mod authority;
mod clients;
mod links;

use std::path::Path;

use crate::harness::{Cluster, until};

/// Replaces a file at once.
fn save(path: &Path, text: &str) {
    let fresh = path.with_extension("new");
    std::fs::write(&fresh, text).unwrap();
    std::fs::rename(fresh, path).unwrap();
}

/// Saves the cluster's first file under this version, with an `[access]`. The operator's copy stays as it was.
fn demand(cluster: &Cluster, version: u64, access: &str) {
    let first = std::fs::read_to_string(cluster.dir.path().join("operators.toml")).unwrap();
    let text = first.replace("version = 1", &format!("version = {version}"));
    save(&cluster.config(), &format!("{text}[access]\n{access}\n"));
}

/// All that a command prints.
fn says(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.run(args);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn await_text(wanted: &str, mut look: impl FnMut() -> String) {
    until(wanted, || {
        let text = look();
        if text.contains(wanted) { Ok(()) } else { Err(text) }
    });
}

fn await_status(cluster: &Cluster, wanted: &str) {
    await_text(wanted, || says(cluster, &["status"]));
}
