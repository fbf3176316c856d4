//! Command lookup by name. The hash table needs no allocation, one multiplication and one comparison.

use super::table::foreign::FOREIGN;
use super::table::keys::SWAPDB_WITHOUT_SHARD;
use super::table::scripting::FLUSH_WITHOUT_FUNCTIONS;
use super::table::{COMMANDS, INTERNAL};
use super::{CommandGroup, CommandId, CommandSpec, unsupported};
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::topology::Level;

#[derive(Clone, Copy, Debug)]
pub enum CommandError {
    UnknownCommand,
    /// The command has subcommands, this is none of them.
    UnknownSubcommand,
    /// Too few arguments, or too many.
    WrongArity(&'static CommandSpec),
    /// It names no keys, and each of several shards would give another answer.
    Keyless(&'static CommandSpec),
    /// It would read unnamed keys that may be on other shards. Holds the error message.
    OtherKeys(&'static str),
}

impl CommandError {
    /// Appends the error reply to this request.
    pub fn write(self, args: Args<'_>, out: &mut Vec<u8>) {
        match self {
            Self::UnknownCommand => errors::write_unknown_command(out, args, unsupported::family_of(args.name())),
            Self::UnknownSubcommand => errors::write_unknown_subcommand(out, args),
            Self::WrongArity(spec) => ReplyWriter::new(out, false).error(&errors::wrong_arity(spec.name)),
            Self::Keyless(spec) => ReplyWriter::new(out, false).error(&errors::keyless_for_one_shard(spec.name)),
            Self::OtherKeys(error) => ReplyWriter::new(out, false).error(error),
        }
    }
}

/// All commands that clients can call. Subcommands are inside them.
pub fn all() -> impl ExactSizeIterator<Item = &'static CommandSpec> {
    COMMANDS[..COMMANDS.len() - INTERNAL.len()].iter()
}

/// The command with this ID, unless it is a foreign one.
pub fn by_id(id: CommandId) -> Option<&'static CommandSpec> {
    COMMANDS.get(id.number().checked_sub(1)?)
}

/// All commands and subcommands, also those that only Redis servers know.
pub fn all_with_foreign() -> impl Iterator<Item = &'static CommandSpec> {
    all().chain(FOREIGN).flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

/// Looks up a command, ignoring case. A copy in the other crate, which is optimized less, would take three times as long.
#[inline(never)]
pub fn lookup(name: &[u8]) -> Option<&'static CommandSpec> {
    let Some(folded) = fold(name) else { return lookup_long(name) };
    let mut place = place_of(folded);
    loop {
        let row = INDEX.rows[place];
        if row == FREE {
            return None;
        }
        let spec = &COMMANDS[row as usize];
        // Compare lengths too, because trailing zero bytes in a name look like padding.
        if INDEX.names[row as usize] == folded && spec.name.len() == name.len() {
            return Some(spec);
        }
        place = (place + 1) % PLACES;
    }
}

/// A few names are too long for the index. None is too short.
#[cold]
fn lookup_long(name: &[u8]) -> Option<&'static CommandSpec> {
    COMMANDS.iter().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// The command or subcommand with this full name, such as `config|get`.
pub fn lookup_full(name: &[u8]) -> Option<&'static CommandSpec> {
    match memchr::memchr(b'|', name) {
        None => lookup(name).filter(|spec| !spec.is_internal()),
        Some(bar) => lookup(&name[..bar]).filter(|spec| !spec.subcommands.is_empty())?.subcommand(&name[bar + 1..]),
    }
}

/// The command or subcommand that a request is for, if it has the right number of arguments.
#[inline]
pub fn resolve(args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
    checked(lookup(args.name()).ok_or(CommandError::UnknownCommand)?, args)
}

/// Parses a request that a proxy or a shard has encoded.
pub fn command_of<'a>(bytes: &'a [u8], spans: &'a mut Vec<Span>) -> Option<(&'static CommandSpec, Args<'a>)> {
    parse_array(bytes, spans).ok()?;
    let args = Args::new(bytes, spans);
    Some((resolve(args).ok()?, args))
}

/// Like [`resolve`], for a command in a server's log or replication stream. Search commands there are never executed.
pub fn resolve_replicated(args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
    match resolve(args) {
        Ok(spec) if spec.group == CommandGroup::Search => Err(CommandError::UnknownCommand),
        resolved => resolved,
    }
}

/// Like [`resolve`], but limited to the commands of this feature level.
#[inline]
pub fn resolve_at(args: Args<'_>, level: Level) -> Result<&'static CommandSpec, CommandError> {
    match resolve(args) {
        Ok(spec) | Err(CommandError::WrongArity(spec)) if spec.level > level => resolve_older(args, level),
        Err(CommandError::UnknownSubcommand) => resolve_older(args, level),
        resolved => resolved,
    }
}

/// Resolves a request at a feature level that may lack the command.
#[cold]
fn resolve_older(args: Args<'_>, level: Level) -> Result<&'static CommandSpec, CommandError> {
    match lookup(args.name()).filter(|spec| spec.level <= level) {
        Some(spec) if spec.id == CommandId::Function && args.is(1, "flush") => Ok(&FLUSH_WITHOUT_FUNCTIONS),
        Some(_) => Err(CommandError::UnknownSubcommand),
        None if args.is(0, "swapdb") => checked(&SWAPDB_WITHOUT_SHARD, args),
        None => Err(CommandError::UnknownCommand),
    }
}

/// Like [`resolve`], but includes commands that only Redis servers implement.
#[inline]
pub fn resolve_with_foreign(args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
    match lookup(args.name()) {
        Some(spec) if matches!(spec.group, CommandGroup::PubSub | CommandGroup::Scripting) => {
            resolve_for_servers(spec, args)
        }
        Some(spec) if is_left_to_servers(spec.id) || spec.is_of_queues() || spec.id == CommandId::SwapDb => {
            resolve_at(args, Level::FIRST)
        }
        Some(spec) if spec.is_of_modules() || spec.is_internal() => Err(CommandError::UnknownCommand),
        Some(spec) => checked(spec, args),
        None => checked(lookup_foreign(args.name()).ok_or(CommandError::UnknownCommand)?, args),
    }
}

/// Whether Pontoon's own reply would be wrong for Redis servers. The servers are then asked to describe the command.
#[inline]
const fn is_left_to_servers(id: CommandId) -> bool {
    use CommandId as Id;
    matches!(id, Id::BgRewriteAof | Id::BgSave | Id::WaitAof | Id::Migrate | Id::RestoreAsking | Id::Module)
        || matches!(id, Id::Failover | Id::PSync | Id::ReplConf | Id::ReplicaOf | Id::SlaveOf | Id::Sync)
}

/// Redis servers manage their own scripts and subscribers, so these commands are routed differently than for Pontoon's shards.
#[cold]
fn resolve_for_servers(spec: &'static CommandSpec, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
    match resolve_at(args, Level::FIRST) {
        Err(CommandError::UnknownCommand | CommandError::UnknownSubcommand) => {
            checked(lookup_foreign(args.name()).unwrap_or(spec), args)
        }
        resolved => resolved,
    }
}

#[cold]
fn lookup_foreign(name: &[u8]) -> Option<&'static CommandSpec> {
    let name = name.to_ascii_lowercase();
    FOREIGN.binary_search_by_key(&&name[..], |spec| spec.name.as_bytes()).ok().map(|at| &FOREIGN[at])
}

#[cold]
#[inline(never)]
fn subcommand_of(spec: &'static CommandSpec, args: Args<'_>) -> Option<&'static CommandSpec> {
    spec.subcommand(args.get(1))
}

#[inline(always)]
fn checked(mut spec: &'static CommandSpec, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
    if !spec.subcommands.is_empty() && args.len() > 1 {
        spec = subcommand_of(spec, args).ok_or(CommandError::UnknownSubcommand)?;
    }
    if !spec.accepts(args.len()) || spec.takes_pairs && args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity(spec));
    }
    Ok(spec)
}

/// A name is compared as one integer: its lower-case bytes, padded with zeros.
const NAME_BYTES_MAX: usize = 16;
const PLACES: usize = 4096;
const FREE: u16 = u16::MAX;

struct Index {
    names: [u128; COMMANDS.len()],
    rows: [u16; PLACES],
}

static INDEX: Index = Index::build();

impl Index {
    const fn build() -> Self {
        let mut index = Self { names: [0; COMMANDS.len()], rows: [FREE; PLACES] };
        let mut row = 0;
        while row < COMMANDS.len() {
            let name = COMMANDS[row].name.as_bytes();
            assert!(row < FREE as usize);
            if name.len() > NAME_BYTES_MAX {
                row += 1;
                continue;
            }
            let mut bytes = [0; NAME_BYTES_MAX];
            bytes.split_at_mut(name.len()).0.copy_from_slice(name);
            index.names[row] = u128::from_le_bytes(bytes);
            let mut place = place_of(index.names[row]);
            while index.rows[place] != FREE {
                place = (place + 1) % PLACES;
            }
            index.rows[place] = row as u16;
            row += 1;
        }
        index
    }
}

#[inline]
fn fold(name: &[u8]) -> Option<u128> {
    let packed = match name.len() {
        2..4 => pack::<2>(name),
        4..8 => pack::<4>(name),
        8..=NAME_BYTES_MAX => pack::<8>(name),
        _ => None,
    };
    packed.map(to_lower_case)
}

/// Converts all bytes at once. Each sum carries into a byte's top bit if the byte has reached that letter.
#[inline(always)]
const fn to_lower_case(bytes: u128) -> u128 {
    const ONES: u128 = u128::MAX / 0xff;
    let ascii = bytes & (0x7f * ONES);
    let from_a = ascii + (0x80 - b'A' as u128) * ONES;
    let after_z = ascii + (0x7f - b'Z' as u128) * ONES;
    let upper_case = from_a & !after_z & !bytes & (0x80 * ONES);
    bytes | upper_case >> 2
}

/// Reads a name of `N` to `2 * N` bytes with two loads, which may overlap. A copy of variable length would go through memory, and the load
/// behind it would stall.
#[inline(always)]
fn pack<const N: usize>(name: &[u8]) -> Option<u128> {
    let load = |chunk: &[u8; N]| {
        let mut bytes = [0; NAME_BYTES_MAX];
        bytes[..N].copy_from_slice(chunk);
        u128::from_le_bytes(bytes)
    };
    Some(load(name.first_chunk()?) | load(name.last_chunk()?) << (8 * (name.len() - N)))
}

const fn place_of(folded: u128) -> usize {
    const PLACE_BITS: u32 = PLACES.trailing_zeros();
    let mixed = (folded as u64 ^ ((folded >> 64) as u64).rotate_left(29)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> (u64::BITS - PLACE_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::Span;

    #[test]
    fn every_command_is_found_in_any_case() {
        for spec in all() {
            assert_eq!(lookup(spec.name.as_bytes()).unwrap().id, spec.id);
            assert_eq!(lookup(spec.name.to_uppercase().as_bytes()).unwrap().id, spec.id, "{}", spec.name);
            let longer = format!("{}x", spec.name);
            assert!(lookup(longer.as_bytes()).is_none_or(|other| other.name == longer), "{longer}");
        }
        for unknown in ["", "\0", "g", "gett", "get\0", "averyveryverylongname", "lpusk", "@et"] {
            assert!(lookup(unknown.as_bytes()).is_none(), "{unknown:?}");
        }
    }

    #[test]
    fn folding_lowers_any_byte_at_any_position() {
        for length in 2..=NAME_BYTES_MAX {
            for (at, byte) in (0..length).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                let mut padded = *b"aZ@[`{\xc1\xff\x7fAz.09_M";
                padded[length..].fill(0);
                padded[at] = byte;
                let folded = fold(&padded[..length]);
                padded.make_ascii_lowercase();
                assert_eq!(folded, Some(u128::from_le_bytes(padded)), "{padded:?}");
            }
        }
    }

    #[test]
    fn few_names_share_a_place() {
        let displaced = all().filter_map(|spec| fold(spec.name.as_bytes())).filter(|&folded| {
            let row = INDEX.rows[place_of(folded)];
            INDEX.names[row as usize] != folded
        });
        assert!(displaced.count() <= 20);
    }

    #[test]
    fn requests_resolve_to_their_row() {
        let resolved = |words: &[&str]| {
            let bytes = words.concat();
            let mut spans = Vec::new();
            for word in words {
                let start = spans.last().map_or(0, |span: &Span| span.end);
                spans.push(Span { start, end: start + word.len() as u32 });
            }
            match resolve(Args::new(bytes.as_bytes(), &spans)) {
                Ok(spec) => spec.name.to_owned(),
                Err(CommandError::WrongArity(spec)) => format!("arity of {}", spec.name),
                Err(error) => format!("{error:?}"),
            }
        };
        assert_eq!(resolved(&["GeT", "k"]), "get");
        assert_eq!(resolved(&["get"]), "arity of get");
        assert_eq!(resolved(&["get", "k", "l"]), "arity of get");
        assert_eq!(resolved(&["mset", "k", "v", "l"]), "arity of mset");
        assert_eq!(resolved(&["mset", "k", "v", "l", "w"]), "mset");
        assert_eq!(resolved(&["config"]), "arity of config");
        assert_eq!(resolved(&["config", "GET"]), "arity of config|get");
        assert_eq!(resolved(&["config", "GET", "x"]), "config|get");
        assert_eq!(resolved(&["config", "nope"]), "UnknownSubcommand");
        assert_eq!(resolved(&["command"]), "command");
        assert_eq!(resolved(&["nope"]), "UnknownCommand");
    }
}
