//! Sends the initial snapshot of a restored cluster's shard to one of its nodes.

use super::BackupError;
use super::link::{BackupLink, UNEXPECTED};
use crate::admin_client::operator::{Operator, Target};
use crate::keyspace::Frozen;
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, SENT_BYTES_MAX};
use crate::topology::{ClusterId, ShardId};

/// Sends a snapshot, and returns once it is on the node's disk.
///
/// # Errors
/// The node is unreachable, already belongs to a cluster, or cannot write the snapshot.
pub async fn send_snapshot(
    operator: Operator,
    target: Target,
    (cluster, shard): (ClusterId, ShardId),
    state: Frozen,
) -> Result<(), BackupError> {
    let mut link = BackupLink::open(&operator, &target).await.map_err(BackupError::Unavailable)?;
    tell(&mut link, BackupRequest::Birth { cluster, shard }).await?;
    let mut hasher = crc32fast::Hasher::new();
    for piece in state.pieces(SENT_BYTES_MAX * 2 / 3) {
        hasher.update(&piece);
        for bytes in piece.chunks(SENT_BYTES_MAX) {
            tell(&mut link, BackupRequest::Put { bytes }).await?;
        }
    }
    tell(&mut link, BackupRequest::End { checksum: hasher.finalize() }).await
}

async fn tell(link: &mut BackupLink, question: BackupRequest<'_>) -> Result<(), BackupError> {
    match link.ask(question).await.map_err(BackupError::Unavailable)? {
        BackupAnswer::Done => Ok(()),
        _ => Err(BackupError::Unavailable(UNEXPECTED.to_owned())),
    }
}
