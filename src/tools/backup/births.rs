//! Sends the initial snapshot of a restored or recovered shard to its nodes.

use futures_util::future::try_join_all;
use tokio::sync::mpsc;

use super::BackupError;
use super::link::{BackupLink, UNEXPECTED};
use crate::cluster::client::operator::{Operator, Target};
use crate::keyspace::Keyspace;
use crate::net::spawn_blocking;
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, SENT_BYTES_MAX};
use crate::tools::workspace::WorkError;
use crate::topology::{Catalog, ShardId};

/// Pieces buffered between the thread that reads the snapshot and the sockets.
const PIECES_AHEAD: usize = 16;

/// Reads a shard's snapshot once and sends it to all these nodes. Returns once it is on their disks.
///
/// # Errors
/// A node is unreachable, already belongs to a cluster, or cannot write the snapshot.
pub async fn send_snapshot(
    operator: &Operator,
    targets: &[Target],
    (catalog, shard): (&Catalog, ShardId),
    state: Keyspace,
) -> Result<(), BackupError> {
    let cluster = catalog.shard(shard).and_then(|shard| catalog.birth_tag(shard)).unwrap_or(catalog.cluster);
    let (limit_bytes, mut links) = (catalog.memory.config.limit_bytes, Vec::new());
    for target in targets {
        links.push(BackupLink::open(operator, target).await.map_err(BackupError::Unavailable)?);
    }
    let mut begin = BackupRequest::Birth { cluster, shard };
    if state.is_tiered() {
        links.iter_mut().for_each(BackupLink::wait_for_store);
        begin = BackupRequest::TieredBirth { cluster, shard, limit_bytes };
    }
    tell(&mut links, begin).await?;
    let (sender, mut receiver) = mpsc::channel(PIECES_AHEAD);
    let mut pieces = state.freeze().pieces(SENT_BYTES_MAX * 2 / 3);
    // The thread ends after the last piece, or when the channel closes.
    let read = spawn_blocking(move || {
        pieces.all(|piece| sender.blocking_send(piece).is_ok());
        pieces.check_reads()
    });
    let mut hasher = crc32fast::Hasher::new();
    while let Some(piece) = receiver.recv().await {
        hasher.update(&piece);
        for bytes in piece.chunks(SENT_BYTES_MAX) {
            tell(&mut links, BackupRequest::Put { bytes }).await?;
        }
    }
    read.await.map_err(|error| BackupError::Unavailable(error.to_string()))?.map_err(WorkError::from)?;
    tell(&mut links, BackupRequest::End { checksum: hasher.finalize() }).await
}

async fn tell(links: &mut [BackupLink], request: BackupRequest<'_>) -> Result<(), BackupError> {
    let answers =
        try_join_all(links.iter_mut().map(|link| link.ask(request))).await.map_err(BackupError::Unavailable)?;
    let is_done = answers.iter().all(|answer| matches!(answer, BackupAnswer::Done));
    is_done.then_some(()).ok_or_else(|| BackupError::Unavailable(UNEXPECTED.to_owned()))
}
