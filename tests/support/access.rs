//! Edits of `[access]`, and waiting for their effect.

use std::path::Path;

use super::{Cluster, await_text, printed};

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
