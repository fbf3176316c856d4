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

/// The position of the last byte that is not zero. Most of a log segment is zero, and unoptimized tests would take seconds to scan it.
pub fn last_written(bytes: &[u8]) -> usize {
    const ZEROS: [u8; 4096] = [0; 4096];
    let block = bytes.chunks(ZEROS.len()).rposition(|block| block != &ZEROS[..block.len()]).expect("it is not blank");
    let end = bytes.len().min((block + 1) * ZEROS.len());
    bytes[..end].iter().rposition(|byte| *byte != 0).expect("that block is not blank")
}
