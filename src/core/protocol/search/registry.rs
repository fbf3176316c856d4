//! The names of all indexes and aliases, and the changes to them.
//!
//! They are stored as one hash. The field `i` + name holds a canonical definition, and `a` + name the name of an index.
//! A proxy decides on a [`Change`] by its copy of the hash, and apply checks that the fields it used are unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::Definition;
use super::errors::{self, SearchResult};
use crate::protocol::command::CommandId;
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::{Level, ShardId};

/// The hash's key in the hidden database.
pub const REGISTRY_KEY: &[u8] = b"indexes";
const INDEX: u8 = b'i';
const ALIAS: u8 = b'a';
/// The tests of Redis OM for Python create 258.
const INDEXES_MAX: usize = 512;
const ALIASES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 1024;

fn field_of(kind: u8, name: &[u8]) -> Vec<u8> {
    [&[kind], name].concat()
}

/// How many fields may start with the same byte as this one, and what they are.
pub fn limit_of(field: &[u8]) -> (usize, &'static str) {
    if field.starts_with(&[INDEX]) { (INDEXES_MAX, "indexes") } else { (ALIASES_MAX, "aliases") }
}

/// If a field is an index, its name.
pub fn index_name(field: &[u8]) -> Option<&[u8]> {
    field.strip_prefix(&[INDEX])
}

/// If a field is an alias, the field of its index.
pub fn alias_target(field: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    field.starts_with(&[ALIAS]).then(|| field_of(INDEX, value))
}

wire_enum! {
    /// How nodes learn which indexes to keep. These messages only affect speed, so they need not be linearizable.
    pub enum ListMessage<'a> {
        /// A proxy asks the shard that stores the list, whose leader answers if the list's digest is not `known`.
        Ask { shard: ShardId, known: u64 } = 1,
        Answer { known: u64, list: &'a [u8] } = 2,
        /// A proxy tells a node its list.
        Keep { list: &'a [u8] } = 3,
    }
}

/// A copy of the hash.
#[derive(Debug, Default)]
pub struct IndexList {
    indexes: BTreeMap<Vec<u8>, Arc<Definition>>,
    aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Fields and values in turn.
    encoded: Vec<u8>,
    /// Zero if the list has never been read.
    digest: u64,
}

/// Sets or removes one field of the hash, if others have the expected values. Removing an index removes its aliases.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Change {
    pub field: Vec<u8>,
    pub value: Option<Vec<u8>>,
    pub expected: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// What a client's command amounts to.
#[derive(Debug, Default)]
pub struct Intent {
    pub change: Change,
    /// The user must be allowed to write the keys of all these.
    pub definitions: Vec<Arc<Definition>>,
    pub deletes_documents: bool,
}

impl IndexList {
    pub fn digest_of(encoded: &[u8]) -> u64 {
        xxh3_64(encoded) | 1
    }

    pub fn decode(encoded: &[u8]) -> SearchResult<Self> {
        let mut list = Self { encoded: encoded.to_vec(), digest: Self::digest_of(encoded), ..Self::default() };
        let mut rest = encoded;
        while !rest.is_empty() {
            match <(&[u8], &[u8])>::take(&mut rest) {
                Some(([INDEX, name @ ..], value)) => {
                    _ = list.indexes.insert(name.to_vec(), Definition::decode(value)?.into())
                }
                Some(([ALIAS, name @ ..], value)) => _ = list.aliases.insert(name.to_vec(), value.to_vec()),
                _ => return Err(errors::MALFORMED.into()),
            }
        }
        Ok(list)
    }

    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    pub const fn digest(&self) -> u64 {
        self.digest
    }

    pub const fn is_known(&self) -> bool {
        self.digest != 0
    }

    pub fn indexes(&self) -> impl ExactSizeIterator<Item = (&[u8], &Arc<Definition>)> {
        self.indexes.iter().map(|(name, definition)| (&name[..], definition))
    }

    /// The real name and the definition of an index or an alias.
    pub fn resolve(&self, name: &[u8]) -> SearchResult<(&[u8], &Arc<Definition>)> {
        let found = self.indexes.get_key_value(self.aliases.get(name).map_or(name, Vec::as_slice));
        found.map(|(name, definition)| (&name[..], definition)).ok_or_else(|| errors::not_found(name))
    }

    /// The canonical definition that a name has in the stored hash, whose fields `get` returns.
    pub fn resolve_stored<'a>(name: &[u8], get: impl Fn(&[u8]) -> Option<&'a [u8]>) -> Option<&'a [u8]> {
        get(&field_of(INDEX, name)).or_else(|| get(&field_of(INDEX, get(&field_of(ALIAS, name))?)))
    }

    /// Decides on a command that changes the list. `rest` has the arguments after the first name.
    pub fn decide(&self, command: CommandId, name: &[u8], rest: &[&[u8]], level: Level) -> SearchResult<Intent> {
        errors::check_limit(name.len(), NAME_BYTES_MAX, "bytes in a name")?;
        let mut intent = Intent::default();
        let found = self.depend_on(name, &mut intent);
        let mut define = |definition: Definition| {
            let canonical = definition.canonical().to_vec();
            intent.definitions.push(definition.into());
            Some(canonical)
        };
        let (kind, name, value) = match (command, rest) {
            (CommandId::FtCreate, _) if found.is_ok() => return Err(errors::INDEX_EXISTS.into()),
            (CommandId::FtCreate, _) => (INDEX, name, define(Definition::parse_at(rest, level)?)),
            (CommandId::FtAlter, _) => {
                let (name, definition) = found?;
                (INDEX, name, define(definition.altered(rest)?))
            }
            (CommandId::FtDropIndex, [] | [_]) => {
                intent.deletes_documents = match rest {
                    // Older versions of redis-py send an empty argument in place of `DD`.
                    [] | [b""] => false,
                    [word] if word.eq_ignore_ascii_case(b"DD") => true,
                    _ => return Err(errors::unsupported(rest[0])),
                };
                (INDEX, found.map_err(|_| errors::UNKNOWN_INDEX)?.0, None)
            }
            (CommandId::FtAliasDel, []) if self.aliases.contains_key(name) => (ALIAS, name, None),
            (CommandId::FtAliasDel, []) => return Err(errors::NO_ALIAS.into()),
            (CommandId::FtAliasAdd, [_]) if self.aliases.contains_key(name) => return Err(errors::ALIAS_EXISTS.into()),
            (CommandId::FtAliasAdd | CommandId::FtAliasUpdate, [index]) => {
                if self.depend_on(index, &mut intent)?.0 != *index {
                    return Err(errors::not_found(index));
                }
                if self.indexes.contains_key(name) {
                    return Err(errors::ALIAS_IS_INDEX.into());
                }
                (ALIAS, name, Some(index.to_vec()))
            }
            _ => return Err(crate::protocol::errors::wrong_arity(&format!("{command:?}"))),
        };
        intent.change.field = field_of(kind, name);
        intent.change.value = value;
        Ok(intent)
    }

    /// Resolves a name, and makes the change depend on the result.
    fn depend_on(&self, name: &[u8], intent: &mut Intent) -> SearchResult<(&[u8], &Arc<Definition>)> {
        let target = self.aliases.get(name);
        let found = self.resolve(name);
        let definition = found.as_ref().ok().map(|(_, definition)| Arc::clone(definition));
        let canonical = definition.as_ref().map(|definition| definition.canonical().to_vec());
        intent.change.expected.push((field_of(ALIAS, name), target.cloned()));
        intent.change.expected.push((field_of(INDEX, target.map_or(name, Vec::as_slice)), canonical));
        intent.definitions.extend(definition);
        found
    }
}

impl Wire<'_> for Change {
    fn put(&self, out: &mut Vec<u8>) {
        self.field.put(out);
        self.value.put(out);
        self.expected.put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Self { field: Wire::take(rest)?, value: Wire::take(rest)?, expected: Wire::take(rest)? })
    }
}
