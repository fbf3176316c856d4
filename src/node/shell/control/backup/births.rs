//! Receives a snapshot from `pontoon restore` or `recover` and writes it to disk, where it is staged until the catalog has its shard.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::timeout;

use crate::net::spawn_blocking;
use crate::node::shell::data_dir::BirthWriter;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::topology::{ClusterId, ShardId};

/// How long an upload waits for the files of an interrupted one to be removed.
const LOCK_WAIT: Duration = Duration::from_secs(2);

/// Admits one upload at a time, so that a superseded run cannot finish its upload over that of the latest (L7).
#[derive(Clone, Default)]
pub struct UploadLock(Arc<Mutex<()>>);

/// A snapshot being received. Dropping it removes its files, and blocks.
pub struct Arriving {
    writer: BirthWriter,
    hasher: crc32fast::Hasher,
    lock: OwnedMutexGuard<()>,
}

impl Arriving {
    /// `limit_bytes` is the cluster's memory limit, if the shard is tiered.
    pub async fn begin(
        shared: &SharedNode,
        upload_lock: &UploadLock,
        (cluster, shard): (ClusterId, ShardId),
        limit_bytes: Option<u64>,
    ) -> Result<Self, String> {
        let UploadLock(lock) = upload_lock.clone();
        let lock =
            timeout(LOCK_WAIT, lock.lock_owned()).await.map_err(|_| "another command is sending it a snapshot")?;
        check_upload(&mut shared.borrow_mut(), cluster, shard)?;
        let births = {
            let node = shared.borrow();
            let data = node.data();
            limit_bytes.into_iter().for_each(|bytes| data.size_cache(bytes));
            data.births(cluster)
        };
        let writer = on_disk(move || BirthWriter::new(&births, shard, limit_bytes.is_some())).await?;
        Ok(Self { writer, hasher: crc32fast::Hasher::new(), lock })
    }

    pub async fn put(mut self, bytes: &[u8]) -> Result<Self, String> {
        self.hasher.update(bytes);
        let bytes = bytes.to_vec();
        on_disk(move || self.writer.push(&bytes).map(|()| self)).await
    }

    pub async fn end(self, checksum: u32) -> Result<(), String> {
        let _lock = self.lock;
        on_disk(move || {
            if self.hasher.finalize() != checksum {
                return Err("the snapshot was damaged in transit: its checksum does not match".to_owned());
            }
            self.writer.finish().map_err(|error| error.to_string())
        })
        .await
    }
}

/// A member of a cluster accepts only the snapshots of the latest recovery.
fn check_upload(node: &mut Node, tag: ClusterId, shard: ShardId) -> Result<(), String> {
    let Some(cluster) = node.data().cluster() else { return Ok(()) };
    let Some(catalog) = node.supervisor().catalog().filter(|catalog| catalog.recovery.is_some()).cloned() else {
        return Err(format!("it already belongs to cluster {cluster}"));
    };
    if catalog.recovery.is_some_and(|run| run.tag() != tag) || shard < catalog.next_shard {
        return Err("another recovery has begun, or a shard was added".to_owned());
    }
    // Otherwise it would remove the snapshot after a restart.
    if node.keep_catalog(&catalog) { Ok(()) } else { Err("its disk is full".to_owned()) }
}

async fn on_disk<T: Send + 'static, E: Display + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
