//! What an operation is about: its keys, and what makes other operations similar to it.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::mix;
use crate::protocol::command::{CommandSpec, resolve};
use crate::protocol::internal::txn::Operation;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::topology::Database;

/// How much of a word counts toward a shape.
const SHAPE_BYTES: usize = 64;
/// The first forms of `Host` and of `Lend`. All other operations have lower ones.
const HOST_FORMS: u64 = 2;
const LEND_FORMS: u64 = 4;

pub(in crate::keyspace::txn) struct Subject<'a> {
    /// As [`CommandSpec::full_keys`] returns them. Empty for operations that are not about particular keys.
    pub keys: Vec<(Database, &'a [u8], bool)>,
    command: Option<(&'static CommandSpec, Args<'a>)>,
    /// Distinguishes operations whose answers have different forms.
    form: u64,
}

impl<'a> Subject<'a> {
    /// `parsed` is the operation's command, if the caller has it. `spans` is scratch space.
    pub fn of(
        operation: Operation<'a>,
        parsed: Option<(&'static CommandSpec, Args<'a>)>,
        spans: &'a mut Vec<Span>,
    ) -> Self {
        let (selection, request, form) = match operation {
            Operation::Command { selection, resp3, request, .. } | Operation::Probe { selection, resp3, request } => {
                (selection, request, u64::from(resp3))
            }
            Operation::Host { selection, resp3, request, .. } => (selection, request, HOST_FORMS + u64::from(resp3)),
            Operation::Lend { database, key, bytes_max } => {
                return Self {
                    keys: vec![(database, key, true)],
                    command: None,
                    form: LEND_FORMS + u64::from(bytes_max),
                };
            }
            Operation::Version { database, key }
            | Operation::Put { database, key, .. }
            | Operation::Remove { database, key } => {
                return Self { keys: vec![(database, key, true)], command: None, form: 0 };
            }
            _ => return Self { keys: Vec::new(), command: None, form: 0 },
        };
        let command = parsed.or_else(|| {
            parse_array(request, spans).ok()?;
            let args = Args::new(request, spans);
            Some((resolve(args).ok()?, args))
        });
        Self { keys: command.map(|(spec, args)| spec.full_keys(args, selection)).unwrap_or_default(), command, form }
    }

    pub fn is_write(&self) -> bool {
        self.command.is_some_and(|(spec, _)| spec.is_write())
    }

    /// Whether it lends an operand, or hosts a command at its largest one. Both exist so that large values stay where they are.
    pub const fn moves_operands(&self) -> bool {
        self.form >= HOST_FORMS
    }

    /// Whether it only deletes keys. Scripts delete many keys, and rarely look at the reply.
    pub fn deletes(&self) -> bool {
        self.command.is_some_and(|(spec, _)| matches!(spec.name, "del" | "unlink"))
    }

    /// Hashes that similar operations share, the closer likeness first. The second covers the command and its number of arguments. The
    /// first also covers the pattern of the key and, for a read, of the field.
    pub fn shapes(&self, seed: u64) -> [u64; 2] {
        let command = self.command.map_or(0, |(spec, args)| ((spec.id.number() as u64) << 32) | args.len() as u64);
        let loose = mix(mix(seed, self.form), command);
        let field = self.command.filter(|_| !self.is_write()).and_then(|(_, args)| args.from(0).nth(2));
        let words = self.keys.first().map(|(_, key, _)| *key).into_iter().chain(field);
        [words.fold(loose, |hash, word| hash_pattern(word, hash)), loose]
    }
}

/// Hashes a word without its digits.
fn hash_pattern(word: &[u8], seed: u64) -> u64 {
    let (mut pattern, mut length) = ([0; SHAPE_BYTES], 0);
    for byte in word.iter().take(SHAPE_BYTES).filter(|byte| !byte.is_ascii_digit()) {
        (pattern[length], length) = (*byte, length + 1);
    }
    xxh3_64_with_seed(&pattern[..length], seed)
}

/// The operation with another random seed, if it has one.
pub(in crate::keyspace::txn) const fn reseeded(mut operation: Operation<'_>, with: u64) -> Operation<'_> {
    if let Operation::Command { seed, .. } | Operation::Host { seed, .. } = &mut operation {
        *seed = with;
    }
    operation
}
