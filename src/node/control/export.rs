//! The node's side of an export (`protocol::internal::export`): leaders pause briefly, and the snapshots at a mark are read in pieces.

use super::marks::NextPiece;
use crate::node::server::Node;
use crate::protocol::internal::control::ControlReply;
use crate::protocol::internal::export::{ExportAnswer, ExportRequest};
use crate::protocol::reports::verification::MarkId;

/// Returns the reply, and the raw bytes that follow it.
pub fn answer(node: &mut Node, id: MarkId, question: ExportRequest) -> (ControlReply, Vec<u8>) {
    const NOT_KEPT: &str = "it no longer holds the snapshot that is being exported";
    let (now, mut piece) = (node.clock.now(), Vec::new());
    let answer = match question {
        ExportRequest::StandStill(shard) => {
            let still = node.engine.stand_still(shard, id, now).ok_or("the shard cannot be paused now");
            still.map(|term| term.map_or(ExportAnswer::Pending, ExportAnswer::Still))
        }
        ExportRequest::GoOn(shard) => node
            .engine
            .go_on(shard, id, now)
            .map(ExportAnswer::Still)
            .ok_or("the shard did not stay paused for long enough"),
        ExportRequest::Keep(shards) => {
            node.marks.keep_only(id, &shards, now);
            Ok(ExportAnswer::Kept)
        }
        ExportRequest::Begin(shard, plan) => {
            node.marks.begin_export(shard, id, plan).map(ExportAnswer::Contents).ok_or(NOT_KEPT)
        }
        ExportRequest::Next(shard) => node.marks.next_piece(shard, id, now).ok_or(NOT_KEPT).map(|next| match next {
            NextPiece::Pending => ExportAnswer::Pending,
            NextPiece::End(counts) => ExportAnswer::End(counts),
            NextPiece::Bytes(bytes) => {
                piece = bytes;
                ExportAnswer::Piece
            }
        }),
    };
    node.wake.notify_one();
    (answer.map_or_else(|reason| ControlReply::Error(reason.to_owned()), ControlReply::Export), piece)
}
