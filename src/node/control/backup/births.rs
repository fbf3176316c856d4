//! Receives a snapshot from `pontoon restore` and writes it to disk, where it is staged until its cluster's catalog arrives.

use std::fmt::Display;

use tokio::task::spawn_blocking;

use crate::node::data_dir::BirthWriter;
use crate::node::server::SharedNode;
use crate::topology::{ClusterId, ShardId};

/// A snapshot being received. Dropping it removes its files, and blocks.
pub struct Arriving {
    writer: BirthWriter,
    hasher: crc32fast::Hasher,
}

impl Arriving {
    /// `limit_bytes` is the cluster's memory limit, if the shard is tiered.
    pub async fn begin(
        shared: &SharedNode,
        (cluster, shard): (ClusterId, ShardId),
        limit_bytes: Option<u64>,
    ) -> Result<Self, String> {
        let births = {
            let data = &shared.borrow().data;
            if let Some(cluster) = data.cluster() {
                return Err(format!("it already belongs to cluster {cluster}"));
            }
            limit_bytes.into_iter().for_each(|bytes| data.size_cache(bytes));
            data.births(cluster)
        };
        let writer = on_disk(move || BirthWriter::new(&births, shard, limit_bytes.is_some())).await?;
        Ok(Self { writer, hasher: crc32fast::Hasher::new() })
    }

    pub async fn put(mut self, bytes: &[u8]) -> Result<Self, String> {
        self.hasher.update(bytes);
        let bytes = bytes.to_vec();
        on_disk(move || self.writer.push(&bytes).map(|()| self)).await
    }

    pub async fn end(self, checksum: u32) -> Result<(), String> {
        on_disk(move || {
            if self.hasher.finalize() != checksum {
                return Err("the snapshot was damaged in transit: its checksum does not match".to_owned());
            }
            self.writer.finish().map_err(|error| error.to_string())
        })
        .await
    }
}

async fn on_disk<T: Send + 'static, E: Display + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
