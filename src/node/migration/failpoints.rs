//! Named points in a slot move at which the simulation injects faults. They are recorded only on threads that call [`arm`], and release
//! builds do not contain them.
//!
//! A point is passed where it is decided, on the thread that decides, before anything of that turn has left the process: what is told
//! to others or handed to the disk leaves after the turn. So a test that ends the process when it hears of a point, before or after it
//! let the turn's output go, has all that a crash at that point can leave behind.

use std::cell::RefCell;

use super::MoveAction;
use crate::keyspace::{Entry, ExportEndHow, Step};
use crate::node::machine::EntryOutcome;
use crate::node::replica::Replica;
use crate::protocol::internal::migration::{ImportState, MoveBody, MoveMessage};

/// A step of a handoff; the leader passes it, of the shard that is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Point {
    /// Source: the entry by which slots begin to be copied is applied.
    ExportStartLogged,
    /// Source: the target's leader is told to begin.
    StartSent,
    /// Target: the beginning is applied.
    ImportStartLogged,
    /// Source: a piece leaves.
    PieceSent,
    /// Target: a piece is applied.
    PieceLogged,
    /// Source: what changed meanwhile is sent in another round.
    RoundLogged,
    /// Source: the freeze is proposed.
    FreezeProposed,
    /// Source: the slots are served no more.
    FreezeLogged,
    /// Source: the last piece leaves.
    FinishSent,
    /// Target: the decision is proposed.
    FinishProposed,
    /// Target: the slots are served from here on.
    FinishLogged,
    /// Source: the target says that it has the slots.
    TakenHeard,
    /// Source: the end is proposed.
    GoneProposed,
    /// Source: the slots are given away.
    GoneLogged,
    /// Source: that the slots stay, before they were frozen, is proposed.
    UndoProposed,
    /// Source: they stay.
    UndoLogged,
    /// Source: the target is told that an attempt is not wanted any more.
    RefuseSent,
    /// Target: the attempt is refused for ever.
    RefuseLogged,
    /// Source: the target says that it refused.
    RefusedHeard,
    /// Source: the slots stay, for the target refused them.
    UndoRefusedLogged,
    /// Target: the shard takes no more slots.
    ClosingLogged,
    /// The catalog is told that a shard is not needed any more.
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

/// Whether this thread records points.
#[inline(always)]
pub fn is_armed() -> bool {
    cfg!(debug_assertions) && REACHED.with_borrow(Option::is_some)
}

/// A point is passed.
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

/// Something of a move is about to be proposed or sent.
pub fn decided(action: &MoveAction) {
    if !is_armed() {
        return;
    }
    match action {
        MoveAction::Log(Step::Freeze { .. }) => reached(Point::FreezeProposed),
        MoveAction::Log(Step::ImportFinish { .. }) => reached(Point::FinishProposed),
        MoveAction::Log(Step::ExportEnd { how: ExportEndHow::Gone, .. }) => reached(Point::GoneProposed),
        MoveAction::Log(Step::ExportEnd { how: ExportEndHow::Undo, .. }) => reached(Point::UndoProposed),
        MoveAction::Log(_) => {}
        MoveAction::Send { message, .. } => match MoveMessage::decode(message).map(|message| message.body) {
            Ok(MoveBody::Start { .. }) => reached(Point::StartSent),
            Ok(MoveBody::Piece { .. }) => reached(Point::PieceSent),
            Ok(MoveBody::Finish { .. }) => reached(Point::FinishSent),
            Ok(MoveBody::Refuse { .. }) => reached(Point::RefuseSent),
            _ => {}
        },
    }
}

/// The leader of a source hears from a target.
pub fn heard(message: &MoveMessage<'_>) {
    match &message.body {
        MoveBody::State { state: ImportState::Taken, .. } => reached(Point::TakenHeard),
        MoveBody::State { state: ImportState::Refused, .. } => reached(Point::RefusedHeard),
        _ => {}
    }
}

/// A replica has applied an entry.
pub fn applied(replica: &Replica, entry: &[u8], outcome: EntryOutcome) {
    if !is_armed() || outcome != EntryOutcome::Moved || !replica.group.leads() {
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
