//! The protocol for scripts and functions between the frontend and a shard (docs/internals/scripts.md).
//!
//! A shard never sees a client's original `EVAL`, `EVALSHA` or `FCALL`. The process that holds the client's connection finds the source
//! and its flags, and sends a [call](CallHead). `SCRIPT LOAD` and `FUNCTION LOAD` store sources in the *registry*: a few keys in the
//! hidden database, which proxies query with a [lookup](LookupReply).

mod call;
mod keys_read;
mod lookup;
mod share;
mod shebang;
mod subscribers;
mod trace;

pub use call::{
    CallHead, SHORT_SOURCE_BYTES_MAX, Shortage, calls_max, is_call, is_read_call, may_have_calls, read_elsewhere,
    write_elsewhere,
};
pub use keys_read::{KeysRead, listed_keys, split_keys_read};
pub use lookup::{FunctionRecord, LibraryRecord, LookupReply, write_lookup};
pub use share::{ScriptOffer, ShareOutcome};
pub use shebang::{BAD_NAME, ScriptFlags, is_name, library_name, without_shebang};
pub use subscribers::{SubscriberCounts, is_publish, mentions_publish, subscriber_count};
pub use trace::{ScriptTrace, split_trace, traced_commands};

use std::fmt;

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use super::command::CommandSpec;
use super::resp::request::Args;
use crate::topology::{Database, Slot};

pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
/// The error prefix for a `SCRIPT LOAD` that would exceed a limit.
pub const TOO_MANY_SCRIPTS: &str = "ERR too many scripts are loaded";
pub const NO_FUNCTION: &str = "ERR Function not found";

/// The SHA-1 of a source, which is its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sha(pub [u8; 20]);

impl Sha {
    pub fn of(source: &[u8]) -> Self {
        Self(Sha1::digest(source).into())
    }

    /// Reads 40 hexadecimal digits, in whatever case.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text: &[u8; 40] = text.try_into().ok()?;
        let digit = |at: usize| char::from(text[at]).to_digit(16);
        let mut sha = Self::default();
        for (at, byte) in sha.0.iter_mut().enumerate() {
            *byte = (digit(2 * at)? << 4 | digit(2 * at + 1)?) as u8;
        }
        Some(sha)
    }

    /// The hash in lower-case hexadecimal.
    pub fn hex(self) -> [u8; 40] {
        std::array::from_fn(|at| b"0123456789abcdef"[usize::from(self.0[at / 2] >> (4 - at % 2 * 4) & 15)])
    }
}

/// A replica's script statistics. Runs are counted since its state was last loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptsReport {
    /// Scripts in the registry, if its shard has that.
    pub loaded: u64,
    /// Scripts there that proxies got by `EVAL`.
    #[serde(default)]
    pub shared: u64,
    /// Libraries there.
    pub libraries: u64,
    /// Calls that began.
    pub runs: u64,
    /// Calls that were aborted for exceeding their step or memory budget.
    pub over_budget: u64,
    /// Calls that were stopped for keys of other shards.
    pub foreign_keys: u64,
}

impl fmt::Display for ScriptsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "runs {}", self.runs)?;
        let others = [
            ("stopped over their budget", self.over_budget),
            ("stopped for keys of other shards", self.foreign_keys),
            ("loaded scripts", self.loaded),
            ("shared scripts", self.shared),
            ("libraries", self.libraries),
        ];
        others.iter().filter(|(_, count)| *count > 0).try_for_each(|(what, count)| write!(f, ", {what} {count}"))
    }
}

/// An error reply, code first. It may quote a script, so it need not be UTF-8.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptError(pub Vec<u8>);

impl ScriptError {
    /// Builds an error that quotes the client's input.
    pub fn quoting(before: &str, quoted: &[u8], after: &str) -> Self {
        Self([before.as_bytes(), c_text(quoted), after.as_bytes()].concat())
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        write_line(b'-', &self.0, out);
    }
}

impl From<&str> for ScriptError {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

/// Appends a one-line reply. Line breaks become spaces, so that a script cannot inject a second reply.
pub fn write_line(kind: u8, text: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend(text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

/// Bytes up to the first zero, as Redis reads texts.
pub fn c_text(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

/// The slot of the registry.
pub fn registry_slot() -> Slot {
    Database::HIDDEN.slot(b"")
}

/// The slot of a shard request that names no key: a call without keys, or a request to the registry.
pub fn home_slot(spec: &CommandSpec, args: Args<'_>) -> Option<Slot> {
    if spec.keys.is_empty() {
        Some(registry_slot())
    } else if args.is(2, "0") {
        CallHead::of(args)?.home
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::resp::request::{parse_array, write_array};

    #[test]
    fn a_sha_is_read_in_either_case() {
        let sha = Sha::of(b"abc");
        assert_eq!(&sha.hex(), b"a9993e364706816aba3e25717850c26c9cd0d89d");
        assert_eq!(Sha::parse(&sha.hex().to_ascii_uppercase()), Some(sha));
        assert_eq!((Sha::parse(&sha.hex()[1..]), Sha::parse(&[b'g'; 40])), (None, None));
    }

    proptest! {
        #[test]
        fn a_call_reads_back(function: Vec<u8>, rights: Vec<u8>, source: Option<Vec<u8>>, home: u16, read_only: bool) {
            let head = CallHead {
                is_traced: true,
                reports_reads: read_only,
                sha: Sha::of(&rights),
                flags: ScriptFlags::DECLARED,
                read_only,
                home: Slot::new(home),
                may_move: !read_only,
                may_lock: read_only,
                shortage: [None, Some(Shortage::Memory), Some(Shortage::Disk)][usize::from(home % 3)],
                steps_limit: (home % 2 == 0).then_some(home.into()),
                function: &function,
                rights: &rights,
                subscribers: &function[..function.len() / 2],
                source: source.as_deref(),
            };
            let (mut asked, mut sent, mut spans) = (Vec::new(), Vec::new(), Vec::new());
            write_array(&mut asked, [&b"eval"[..], b"return 1", b"1", b"k", b""].into_iter());
            parse_array(&asked, &mut spans).unwrap();
            head.write(Args::new(&asked, &spans), &mut sent);
            parse_array(&sent, &mut spans).unwrap();
            let args = Args::new(&sent, &spans);
            prop_assert_eq!(CallHead::of(args), Some(head));
            prop_assert_eq!(args.from(2).collect::<Vec<_>>(), [&b"1"[..], b"k", b""]);
            prop_assert!(may_have_calls(&sent) && is_call(&sent) != read_only && !is_call(&asked));
        }

        #[test]
        fn no_bytes_make_the_readers_panic(parts in prop::collection::vec(prop::collection::vec(0..3_u8, 0..40), 1..6), line in "#!(lua)?[ -~]{0,20}\n?") {
            let (mut bytes, mut spans) = (Vec::new(), Vec::new());
            let words: Vec<&[u8]> = [&b"EVALSHA"[..]].into_iter().chain(parts.iter().map(Vec::as_slice)).collect();
            write_array(&mut bytes, words.into_iter());
            parse_array(&bytes, &mut spans).unwrap();
            let _ = (CallHead::of(Args::new(&bytes, &spans)), LookupReply::read(&bytes), LibraryRecord::read(&bytes));
            let _ = (ScriptFlags::of_script(line.as_bytes()), library_name(line.as_bytes()));
        }
    }
}
