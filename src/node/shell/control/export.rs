//! The node's side of an export (`protocol::internal::export`): leaders pause briefly, and the snapshots at a mark are read in pieces.

use super::export_stream::NextPiece;
use super::marks::Marks;
use super::{Requester, json};
use crate::node::shell::runtime::Node;
use crate::protocol::internal::control::ControlReply;
use crate::protocol::internal::export::{ExportAnswer, ExportRequest};
use crate::protocol::internal::frame::Kind;
use crate::protocol::reports::verification::MarkId;
use crate::topology::ShardId;

pub fn answer(node: &Node, marks: &mut Marks, id: MarkId, question: ExportRequest, to: Requester) {
    const NOT_KEPT: &str = "it no longer holds the snapshot that is being exported";
    let now = node.now();
    match question {
        ExportRequest::StandStill(shard) => pause(node, (shard, id), Vec::new(), to),
        ExportRequest::StandStillWithout(shard, skipped) => pause(node, (shard, id), skipped, to),
        ExportRequest::GoOn(shard) => node.engines().post(shard, move |it| {
            let still = it.engine.end_pause(shard, id, it.now).ok_or("the shard did not stay paused for long enough");
            send(to, still.map(ExportAnswer::Still), &[]);
        }),
        ExportRequest::Keep(shards) => {
            marks.keep_only(id, &shards, now);
            send(to, Ok(ExportAnswer::Kept), &[]);
        }
        ExportRequest::Begin(shard, plan) => {
            send(to, marks.begin_export(shard, id, plan).map(ExportAnswer::Contents).ok_or(NOT_KEPT), &[]);
        }
        ExportRequest::Next(shard) => match marks.next_piece(shard, id, now) {
            None => send(to, Err(NOT_KEPT), &[]),
            Some(NextPiece::Unreadable) => send(to, Err("its stored data cannot be read: see its log"), &[]),
            Some(NextPiece::Pending) => send(to, Ok(ExportAnswer::Pending), &[]),
            Some(NextPiece::End(counts)) => send(to, Ok(ExportAnswer::End(counts)), &[]),
            Some(NextPiece::Bytes(piece)) => send(to, Ok(ExportAnswer::Piece), &piece),
        },
    }
}

fn pause(node: &Node, (shard, id): (ShardId, MarkId), skipped: Vec<ShardId>, to: Requester) {
    node.engines().post(shard, move |it| {
        let still = it.engine.begin_pause(shard, (id, &skipped), it.now).ok_or("the shard cannot be paused now");
        send(to, still.map(|term| term.map_or(ExportAnswer::Pending, ExportAnswer::Still)), &[]);
    });
}

/// Sends the reply, and the raw bytes that follow it.
fn send(to: Requester, answer: Result<ExportAnswer, &str>, piece: &[u8]) {
    let reply = answer.map_or_else(|reason| ControlReply::Error(reason.to_owned()), ControlReply::Export);
    to.send(Kind::ControlReply, &[&json(&reply)[..], &[0], piece].concat());
}
