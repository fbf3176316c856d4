//! What a write demands of memory, as far as its commands tell.

use crate::keyspace::{put_rejected, record_slot};
use crate::node::memory::NodeMemory;
use crate::protocol::command::{CommandSpec, Flag, Route, resolve};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::request_kind::WriteKind;
use crate::protocol::internal::split::next_part;
use crate::protocol::resp::request::{Args, Span};
use crate::topology::{DatabaseSet, Selection, Slot};

#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// Whether it has a command that is flagged as adding data.
    pub adds: bool,
    /// Whether such a command runs in a database that has reached its allowance.
    pub exceeds_quota: bool,
    /// Scripts may add data or free it.
    pub has_scripts: bool,
    /// Whether it has any other write that is not known to free memory.
    pub may_take_memory: bool,
    /// Whether apply rolls it back if it adds more than the grant.
    pub obeys_grant: bool,
    /// Whether it can be told that it has had no effect.
    pub is_rejectable: bool,
}

impl Demand {
    pub const REMOVAL: Self = Self {
        adds: false,
        exceeds_quota: false,
        has_scripts: false,
        may_take_memory: false,
        obeys_grant: false,
        is_rejectable: true,
    };
    pub const SCRIPT: Self = Self { has_scripts: true, ..Self::REMOVAL };
    pub const GROWTH: Self = Self { adds: true, may_take_memory: true, ..Self::REMOVAL };

    pub fn of(kind: &WriteKind, body: &[u8], has_scripts: bool, is_rejectable: bool, spans: &mut Vec<Span>) -> Self {
        let (adds, may_take_memory) = (request_adds(kind, body, spans), may_take_memory(kind.body(body), spans));
        Self {
            adds,
            exceeds_quota: false,
            has_scripts,
            may_take_memory,
            obeys_grant: matches!(kind, WriteKind::Transaction(_)),
            is_rejectable,
        }
    }
}

/// What the new keys of a long `MSET` take beyond its length. Its parts are applied one by one, so no grant can roll it back.
#[inline]
pub fn key_overhead_bytes(memory: &NodeMemory, kind: &WriteKind, body: &[u8], spans: &mut Vec<Span>) -> usize {
    /// The keys of a shorter request fit into the smallest slack.
    const LONG_BYTES: usize = 16 << 10;
    const KEY_BYTES: usize = 56;
    if body.len() < LONG_BYTES || memory.limit_bytes() == 0 || matches!(kind, WriteKind::Transaction(_)) {
        return 0;
    }
    let mut keys = 0;
    kind.body(body).any_command(spans, |args| {
        let spec = resolve(args).ok().filter(|it| matches!(it.route, Route::Split(_)) && it.flags.has(Flag::DenyOom));
        keys += spec.map_or(0, |spec| spec.key_positions(args).count());
        spec.is_none()
    });
    keys * KEY_BYTES
}

/// Whether a write adds data, and so is rejected while memory is full. `spans` is a scratch buffer.
pub fn request_adds(kind: &WriteKind, body: &[u8], spans: &mut Vec<Span>) -> bool {
    let adds = |args: Args<'_>| resolve(args).is_ok_and(|spec| spec.flags.has(Flag::DenyOom));
    match kind.body(body) {
        // All parts are the same command, so the first one decides.
        RequestBody::Split(mut rest) => {
            next_part(&mut rest, spans).is_some_and(|part| adds(Args::new(part.request, spans)))
        }
        body => body.any_command(spans, adds),
    }
}

/// Whether a request adds data to any of these databases. It begins with `selection`.
pub fn adds_to(databases: DatabaseSet, body: RequestBody<'_>, selection: Selection, spans: &mut Vec<Span>) -> bool {
    let may_select = matches!(body, RequestBody::Transaction(_)) && !databases.is_empty();
    (may_select || databases.contains(selection.database))
        && body.any_selected(selection, spans, |args, selection| {
            databases.contains(selection.database) && resolve(args).is_ok_and(|spec| spec.flags.has(Flag::DenyOom))
        })
}

/// Whether a request has a write command that is not known to free memory. Scripts are left to the grant.
fn may_take_memory(body: RequestBody<'_>, spans: &mut Vec<Span>) -> bool {
    let may_take = |spec: &CommandSpec| spec.flags.has(Flag::Write) && !spec.frees && spec.route != Route::Script;
    body.any_command(spans, |args| resolve(args).is_ok_and(may_take))
}

/// Encodes the parts of a `Reject` entry for a write with a write ID, each with the slot that caches its reply. `slot` is the slot of the
/// write's first key.
pub fn rejected_parts(
    kind: &WriteKind,
    slot: Option<Slot>,
    selection: Selection,
    body: &[u8],
    spans: &mut Vec<Span>,
) -> Vec<u8> {
    let mut parts = Vec::new();
    if let RequestBody::Split(mut rest) = kind.body(body) {
        while let Some(part) = next_part(&mut rest, spans) {
            let slot = record_slot(Args::new(part.request, spans), selection);
            slot.into_iter().for_each(|slot| put_rejected(&mut parts, part.ordinal, slot));
        }
    } else {
        slot.into_iter().for_each(|slot| put_rejected(&mut parts, 0, slot));
    }
    parts
}
