//! Stores the [list of indexes](IndexList) in the hidden database, so that it is replicated, moved and backed up like
//! any key. Apply never parses a definition: the proxy has decided on the change, and appended it to the request.

use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall};
use crate::keyspace::store::record::HashPosition;
use crate::keyspace::store::slot_data::{Changed, SlotData};
use crate::keyspace::value::{Collection, Hash};
use crate::keyspace::{FullKey, Store};
use crate::planted::{self, Bug};
use crate::protocol::script::registry_slot;
use crate::protocol::search::{Change, IndexList, REGISTRY_KEY, alias_target, errors, index_name, limit_of};
use crate::protocol::wire::Wire;
use crate::topology::Database;

pub const COMMANDS: Commands = &[
    ("ft._list", Read(list)),
    ("ft.create", Write(change)),
    ("ft.alter", Write(change)),
    ("ft.dropindex", Write(change)),
    ("ft.aliasadd", Write(change)),
    ("ft.aliasupdate", Write(change)),
    ("ft.aliasdel", Write(change)),
];

/// A report cuts the name of an index at this length.
const LISTED_NAME_CHARS_MAX: usize = 100;

impl Store {
    fn index_registry(&self) -> Option<&Hash> {
        Hash::of(&self.resident(FullKey::new(Database::HIDDEN, REGISTRY_KEY))?.value)
    }

    fn registered(&self, field: &[u8]) -> Option<&[u8]> {
        Some(self.index_registry()?.get(field)?.value)
    }

    fn all_registered(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.index_registry().into_iter().flat_map(Hash::iter).map(|field| (field.name, field.value))
    }

    pub(super) fn stored_definition(&self, name: &[u8]) -> Option<&[u8]> {
        IndexList::resolve_stored(name, |field| self.registered(field))
    }

    /// Zero unless this shard stores the list.
    pub fn defined_index_count(&self) -> usize {
        self.slot(registry_slot()).map_or(0, |data| data.defined_index_count(self.seed()))
    }

    /// The names of the first indexes, if this shard stores the list.
    pub fn index_names(&self, count_max: usize) -> Vec<String> {
        let names = self.all_registered().filter_map(|(field, _)| index_name(field));
        let cut = |name: &[u8]| String::from_utf8_lossy(name).chars().take(LISTED_NAME_CHARS_MAX).collect();
        names.take(count_max).map(cut).collect()
    }

    /// The encoded list, if this shard stores it and its digest is not `known`.
    pub fn index_list(&self, known: u64) -> Option<Vec<u8>> {
        let mut list = Vec::new();
        self.all_registered().for_each(|pair| pair.put(&mut list));
        (self.has(registry_slot()) && IndexList::digest_of(&list) != known).then_some(list)
    }
}

impl SlotData {
    pub fn defined_index_count(&self, seed: u64) -> usize {
        let record = self
            .table(Database::HIDDEN)
            .and_then(|table| table.resident(HashPosition::of_key(REGISTRY_KEY, seed), REGISTRY_KEY));
        let fields = record.and_then(|record| Hash::of(&record.value)).into_iter().flat_map(Hash::iter);
        fields.filter(|field| alias_target(field.name, field.value).is_none()).count()
    }
}

/// Replies with null if the proxy's copy is current.
fn list(call: &mut ReadCall<'_>) -> CommandResult {
    let known = u64::decoded(call.args.get(call.args.len() - 1)).ok_or(errors::MALFORMED)?;
    call.reply.bulk_or_null(call.keyspace.index_list(known).as_deref());
    Ok(())
}

fn change(call: &mut WriteCall<'_>) -> CommandResult {
    let Change { field, value, expected } =
        Change::decoded(call.args.get(call.args.len() - 1)).ok_or(errors::MALFORMED)?;
    let keys = &mut call.keyspace.within(Database::HIDDEN);
    if expected.iter().any(|(field, value)| keys.registered(field) != value.as_deref())
        && !planted::is(Bug::IndexChangeUnchecked)
    {
        return Err(errors::OUTDATED.into());
    }
    if let Some(value) = value {
        if keys.is_tiered() {
            return Err(errors::NEEDS_MEMORY.into());
        }
        let others =
            keys.all_registered().filter(|(other, _)| other.first() == field.first() && *other != field).count();
        let (most, what) = limit_of(&field);
        errors::check_limit(others + 1, most, what)?;
        keys.edit_collection(REGISTRY_KEY, |all: &mut Hash| (Changed::Yes, all.put(&field, &value, None)));
    } else {
        let removed = keys
            .all_registered()
            .filter(|(other, value)| *other == field || alias_target(other, value).as_ref() == Some(&field));
        for field in Vec::from_iter(removed.map(|(field, _)| field.to_vec())) {
            keys.edit_collection(REGISTRY_KEY, |all: &mut Hash| (Changed::Yes, all.remove(&field)));
        }
    }
    call.reply.ok();
    Ok(())
}
