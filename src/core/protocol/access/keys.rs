//! ACL checks on the keys of a request.
//!
//! Redis checks only the keys that a request names, so a user with `~shop:*` can list and flush everyone's keys. Here, a request that
//! reaches keys without naming them needs permission for every key it could reach. No reply therefore has to be filtered.

use super::Denial;
use crate::protocol::command::flags::KeyFlags;
use crate::protocol::command::{Category, CommandId, CommandSpec, KeyFlag, KeyPlace, KeySpec};
use crate::protocol::glob;
use crate::protocol::resp::request::Args;
use crate::topology::rules::KeyRule;

const READ: KeyFlags = KeyFlags::of(&[KeyFlag::Access]);
const WRITE: KeyFlags = KeyFlags::of(&[KeyFlag::Insert, KeyFlag::Update, KeyFlag::Delete]);
/// Options that say which keys a request reaches, or what it does to them.
const OPTIONS: [&str; 9] = ["by", "get", "incrby", "limit", "match", "set", "store", "storedist", "streams"];

/// The key permissions of a selector that does not allow all keys.
#[derive(Debug)]
pub(super) struct KeyRights(Vec<Pattern>);

#[derive(Debug)]
struct Pattern {
    glob: Box<[u8]>,
    /// The literal prefix of a pattern like `shop:*`.
    prefix: Option<Box<[u8]>>,
    /// The operations that are not allowed on matching keys.
    forbidden: KeyFlags,
}

impl KeyRights {
    pub(super) fn new(rules: &[KeyRule]) -> Self {
        let pattern = |rule: &KeyRule| {
            let glob = rule.pattern.as_bytes();
            let forbidden = match (rule.read, rule.write) {
                (true, true) => KeyFlags::of(&[]),
                (true, false) => WRITE,
                (false, _) => READ,
            };
            let prefix = glob.strip_suffix(b"*").filter(|prefix| *prefix == literal_start(glob));
            Pattern { glob: glob.into(), prefix: prefix.map(Box::from), forbidden }
        };
        Self(rules.iter().map(pattern).collect())
    }

    #[inline]
    pub(super) fn check(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denial> {
        // Fast path: most requests have one key, and the user may do everything to it that the command can do.
        if let [KeySpec { place: KeyPlace::Run { first: 1, last: 0, .. }, flags, .. }] = spec.keys
            && args.len() > 1
            && self.allows(args.get(1), *flags)
        {
            return Ok(());
        }
        self.check_closely(spec, args)
    }

    #[inline(never)]
    fn check_closely(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denial> {
        let mut positions = spec.key_positions(args);
        while let Some((at, flags)) = positions.next_with_flags() {
            if !self.allows(args.get(at), spec.exact_flags(args, flags)) {
                return if miscounts_keys(spec, args) { Ok(()) } else { Err(Denial::Key(at)) };
            }
        }
        let all = |flags| if self.allows_all(flags) { Ok(()) } else { Err(Denial::AllKeys) };
        match spec.id {
            _ if hides_option(spec, args) => all(READ).and(all(WRITE)),
            CommandId::Keys => args.from(1).try_for_each(|wanted| self.check_listing(wanted)),
            CommandId::Scan => {
                let option = (2..args.len() - 1).step_by(2).rfind(|at| args.is(*at, "match"));
                self.check_listing(option.map_or(b"*", |at| args.get(at + 1)))
            }
            CommandId::RandomKey | CommandId::Sync | CommandId::ImportHeld | CommandId::ImportHolder => all(READ),
            _ if spec.name == "client|tracking" => self.check_tracking(args),
            _ if spec.keys.is_empty() && spec.is_write() && spec.categories.has(Category::Keyspace) => all(WRITE),
            _ => match spec.keys.iter().find(|keys| keys.place == KeyPlace::Unknown) {
                Some(keys) if matches!(spec.name, "sort" | "sort_ro") => all(keys.flags).or_else(|_| check_sort(args)),
                Some(keys) => all(keys.flags),
                None => Ok(()),
            },
        }
    }

    /// The patterns that permit these operations.
    #[inline]
    fn letting(&self, flags: KeyFlags) -> impl Iterator<Item = &Pattern> {
        self.0.iter().filter(move |pattern| !pattern.forbidden.meets(flags))
    }

    #[inline]
    fn allows(&self, key: &[u8], flags: KeyFlags) -> bool {
        self.letting(flags).any(|pattern| match &pattern.prefix {
            Some(prefix) => key.starts_with(prefix),
            None => glob::Matcher::new(&pattern.glob).matches(key),
        })
    }

    pub(super) fn allows_reading(&self, key: &[u8]) -> bool {
        self.allows(key, READ)
    }

    /// Whether the user has any permission for a key.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.allows(key, KeyFlags::of(&[]))
    }

    fn allows_all(&self, flags: KeyFlags) -> bool {
        self.letting(flags).any(|pattern| *pattern.glob == *b"*")
    }

    /// Checks that the user may read every key that a client's pattern can match.
    fn check_listing(&self, wanted: &[u8]) -> Result<(), Denial> {
        let is_included = self.letting(READ).any(|pattern| glob::includes(&pattern.glob, wanted));
        if is_included { Ok(()) } else { Err(Denial::Listing) }
    }

    /// Whether the user may read every key with this prefix.
    pub(super) fn allows_prefix(&self, start: &[u8]) -> bool {
        self.lets_prefix(start, READ)
    }

    pub(super) fn allows_writing_prefix(&self, start: &[u8]) -> bool {
        self.lets_prefix(start, WRITE)
    }

    fn lets_prefix(&self, start: &[u8], flags: KeyFlags) -> bool {
        let as_glob = || Vec::from_iter(start.iter().flat_map(|byte| [b'\\', *byte]).chain(*b"*"));
        self.letting(flags).any(|pattern| match &pattern.prefix {
            Some(prefix) => start.starts_with(prefix),
            None => glob::includes(&pattern.glob, &as_glob()),
        })
    }

    /// `BCAST` reveals the name of each written key under its prefixes, or of all keys if there is no prefix.
    fn check_tracking(&self, args: Args<'_>) -> Result<(), Denial> {
        let (mut words, mut broadcasts, mut has_prefix) = (args.from(3), false, false);
        while let Some(word) = words.next() {
            broadcasts |= word.eq_ignore_ascii_case(b"bcast");
            if word.eq_ignore_ascii_case(b"prefix") {
                has_prefix = true;
                if words.next().is_some_and(|prefix| !self.allows_prefix(prefix)) {
                    return Err(Denial::Listing);
                }
            }
        }
        if broadcasts && !has_prefix { self.check_listing(b"*") } else { Ok(()) }
    }
}

/// The part of a glob before its first metacharacter.
fn literal_start(glob: &[u8]) -> &[u8] {
    glob.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

/// Whether the request's key count is invalid. The command then rejects it, and that error takes priority.
fn miscounts_keys(spec: &CommandSpec, args: Args<'_>) -> bool {
    // How a Redis server would treat such a request is unknown.
    spec.id != CommandId::Foreign && spec.miscounts_keys(args)
}

/// Whether an option is followed by a zero byte. Redis stops reading there and would apply an option that this check did not see.
fn hides_option(spec: &CommandSpec, args: Args<'_>) -> bool {
    let is_by_option = |keys: &KeySpec| {
        keys.flags.has(KeyFlag::VariableFlags) || !matches!(keys.place, KeyPlace::Run { .. } | KeyPlace::Counted { .. })
    };
    let is_hidden = |word: &[u8]| {
        OPTIONS.iter().any(|option| {
            word.get(option.len()) == Some(&0) && word[..option.len()].eq_ignore_ascii_case(option.as_bytes())
        })
    };
    let options = if spec.id == CommandId::Set { 3 } else { 1 };
    (spec.id == CommandId::Scan || spec.keys.iter().any(is_by_option)) && args.from(options).any(is_hidden)
}

/// Checks that `SORT` accesses only the keys that it names.
fn check_sort(args: Args<'_>) -> Result<(), Denial> {
    let mut at = 2;
    while at + 1 < args.len() {
        at += match () {
            () if args.is(at, "get") => return Err(Denial::SortOption("GET")),
            () if args.is(at, "by") && args.get(at + 1).contains(&b'*') => return Err(Denial::SortOption("BY")),
            () if args.is(at, "by") || args.is(at, "store") => 2,
            () if args.is(at, "limit") => 3,
            () => 1,
        };
    }
    Ok(())
}
