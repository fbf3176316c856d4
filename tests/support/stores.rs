//! The files in which nodes with `disk` keep their data.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Cluster, until};

/// All files below a directory, with their sizes. Compaction may remove any of them at any time.
pub fn files_below(dir: &Path) -> Vec<(u64, PathBuf)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(found) if found.is_dir() => files.extend(files_below(&entry.path())),
            Ok(found) => files.push((found.len(), entry.path())),
            Err(_) => {}
        }
    }
    files
}

/// The size of all stores of a node.
pub fn store_bytes(cluster: &Cluster, node: &str) -> u64 {
    files_below(&cluster.data(node).join("stores")).iter().map(|(bytes, _)| bytes).sum()
}

/// Waits until the stores of every node have at least this size.
pub fn await_stored(cluster: &Cluster, bytes: u64) {
    until(&format!("{bytes} bytes in each node's stores"), || {
        let sizes: Vec<_> = cluster.nodes.keys().map(|node| (node, store_bytes(cluster, node))).collect();
        if sizes.iter().all(|(_, size)| *size >= bytes) { Ok(()) } else { Err(format!("{sizes:?}")) }
    });
}
