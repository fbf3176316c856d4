//! Named points in a slot move at which the simulation injects faults. They are recorded only on threads that call [`arm`], and release
//! builds do not contain them.
//!
//! A point is recorded on the thread that makes the decision, before any output of that turn has left the process, since messages and disk
//! writes leave after the turn. So by killing the process at a point, either before or after flushing the turn's output, a test covers
//! every state that a crash at that point can leave behind.

use std::cell::RefCell;

use super::MoveAction;
use crate::consensus::Group;
use crate::keyspace::{Entry, ExportEndHow, Step};
use crate::node::machine::EntryOutcome;
use crate::protocol::internal::migration::{ImportState, MoveBody, MoveMessage};

/// A step of a handoff. It is reached by the leader of the source or the target, as noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Point {
    /// Source: `ExportStart`, which starts the copy, is applied.
    ExportStartLogged,
    /// Source: `Start` is sent to the target's leader.
    StartSent,
    /// Target: `ImportStart` is applied.
    ImportStartLogged,
    /// Source: a piece is sent.
    PieceSent,
    /// Target: a piece is applied.
    PieceLogged,
    /// Source: `ExportRound` is applied, which starts another round for the keys that changed.
    RoundLogged,
    /// Source: the freeze is proposed.
    FreezeProposed,
    /// Source: the freeze is applied, and the slots are no longer served.
    FreezeLogged,
    /// Source: `Finish` is sent, with the last piece.
    FinishSent,
    /// Target: `ImportFinish`, the decision, is proposed.
    FinishProposed,
    /// Target: `ImportFinish` is applied, and the slots are served from now on.
    FinishLogged,
    /// Source: the target reports that it owns the slots.
    TakenHeard,
    /// Source: `ExportEnd`, which gives up the slots, is proposed.
    GoneProposed,
    /// Source: that `ExportEnd` is applied.
    GoneLogged,
    /// Source: a rollback before the freeze is proposed.
    UndoProposed,
    /// Source: that rollback is applied, and the slots stay.
    UndoLogged,
    /// Source: the target is asked to abort an attempt.
    RefuseSent,
    /// Target: the attempt is refused permanently.
    RefuseLogged,
    /// Source: the target reports that it refused.
    RefusedHeard,
    /// Source: the rollback after the target's refusal is applied, and the slots stay.
    UndoRefusedLogged,
    /// Target: `Closing` is applied, and the shard accepts no more slots.
    ClosingLogged,
    /// A shard reports to the catalog that it can be retired.
    RetireReported,
}

thread_local! {
    /// None until the thread is armed.
    static REACHED: RefCell<Option<Vec<Point>>> = const { RefCell::new(None) };
}

/// Starts recording the points that this thread passes. Without effect in a release build.
pub fn arm() {
    REACHED.set(Some(Vec::new()));
}

#[inline(always)]
pub fn is_armed() -> bool {
    cfg!(debug_assertions) && REACHED.with_borrow(Option::is_some)
}

#[inline(always)]
pub fn reached(point: Point) {
    if is_armed() {
        REACHED.with_borrow_mut(|reached| reached.get_or_insert_default().push(point));
    }
}

/// The points that this thread has passed since the last call.
pub fn take() -> Vec<Point> {
    REACHED.with_borrow_mut(|reached| reached.as_mut().map(std::mem::take).unwrap_or_default())
}

/// Records the point for a step or message that is about to be proposed or sent.
pub fn decided(action: &MoveAction) {
    if !is_armed() {
        return;
    }
    match action {
        MoveAction::Log(Step::Freeze { .. }) => reached(Point::FreezeProposed),
        MoveAction::Log(Step::ImportFinish { .. }) => reached(Point::FinishProposed),
        MoveAction::Log(Step::ExportEnd { how: ExportEndHow::Gone, .. }) => reached(Point::GoneProposed),
        MoveAction::Log(Step::ExportEnd { how: ExportEndHow::Undo, .. }) => reached(Point::UndoProposed),
        MoveAction::Log(_) | MoveAction::Read(_) => {}
        MoveAction::Send { message, .. } => match MoveMessage::decode(message).map(|message| message.body) {
            Ok(MoveBody::Start { .. }) => reached(Point::StartSent),
            Ok(MoveBody::Piece { .. }) => reached(Point::PieceSent),
            Ok(MoveBody::Finish { .. }) => reached(Point::FinishSent),
            Ok(MoveBody::Refuse { .. }) => reached(Point::RefuseSent),
            _ => {}
        },
    }
}

/// Records the point for a message that a source's leader received from a target.
pub fn heard(message: &MoveMessage<'_>) {
    match &message.body {
        MoveBody::State { state: ImportState::Taken, .. } => reached(Point::TakenHeard),
        MoveBody::State { state: ImportState::Refused, .. } => reached(Point::RefusedHeard),
        _ => {}
    }
}

/// Records the point for an entry that a leader has applied.
pub fn applied(group: &Group, entry: &[u8], outcome: EntryOutcome) {
    if !is_armed() || outcome != EntryOutcome::Moved || !group.leads() {
        return;
    }
    let Ok(Entry::Move { step, .. }) = Entry::decode(entry) else { return };
    reached(match step {
        Step::ExportStart { .. } => Point::ExportStartLogged,
        Step::ExportRound { .. } => Point::RoundLogged,
        Step::Freeze { .. } => Point::FreezeLogged,
        Step::ExportEnd { how: ExportEndHow::Gone, .. } => Point::GoneLogged,
        Step::ExportEnd { how: ExportEndHow::Undo, .. } => Point::UndoLogged,
        Step::ExportEnd { how: ExportEndHow::UndoRefused, .. } => Point::UndoRefusedLogged,
        Step::ImportStart { .. } => Point::ImportStartLogged,
        Step::ImportPiece { .. } => Point::PieceLogged,
        Step::ImportFinish { .. } => Point::FinishLogged,
        Step::ImportRefuse { .. } => Point::RefuseLogged,
        Step::Closing => Point::ClosingLogged,
    });
}
