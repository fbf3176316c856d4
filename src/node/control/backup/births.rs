//! Receives a snapshot from `pontoon restore` and writes it to disk, where it is staged until its cluster's catalog arrives.

use tokio::task::spawn_blocking;

use crate::node::server::Node;
use crate::storage::{SnapshotWriter, StorageError};
use crate::topology::{ClusterId, ShardId};

/// A snapshot being received. If it is dropped before it is complete, it leaves no file.
pub struct Arriving {
    writer: SnapshotWriter,
    hasher: crc32fast::Hasher,
}

impl Arriving {
    pub fn begin(node: &Node, cluster: ClusterId, shard: ShardId) -> Result<Self, String> {
        if let Some(cluster) = node.data.cluster() {
            return Err(format!("it already belongs to cluster {cluster}"));
        }
        let writer = node.data.birth_writer(cluster, shard).map_err(|error| error.to_string())?;
        Ok(Self { writer, hasher: crc32fast::Hasher::new() })
    }

    pub async fn put(mut self, bytes: &[u8]) -> Result<Self, String> {
        self.hasher.update(bytes);
        let bytes = bytes.to_vec();
        on_disk(move || self.writer.push(&bytes).map(|()| self)).await
    }

    pub async fn end(self, checksum: u32) -> Result<(), String> {
        if self.hasher.finalize() != checksum {
            return Err("the snapshot was damaged in transit: its checksum does not match".to_owned());
        }
        on_disk(move || self.writer.finish().map(drop)).await
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
