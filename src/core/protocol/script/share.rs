//! How a proxy shares the scripts that it got by `EVAL` with the registry, where other proxies look them up.
//!
//! The request is the write `SCRIPT EXISTS share offer...`; a client's own `SCRIPT EXISTS` never reaches a shard. An offer is
//! `SHA | u64 date | source`, or only the SHA. The reply is a status line with one letter for each offer.

use super::Sha;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

/// Marks a share request. A lookup has a version in this position, which is empty or 8 bytes long.
const WORD: &[u8] = b"share";

/// One script that is in use at a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptOffer<'a> {
    pub sha: Sha,
    /// Its source, with a date in milliseconds: the source is not stored if scripts were flushed since. Without it the offer only marks
    /// the script as recently used.
    pub upload: Option<(u64, &'a [u8])>,
}

/// The state of an offered script in the registry afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ShareOutcome {
    /// The registry does not have it.
    Missing = b'm',
    /// It is the most recently used of the shared scripts.
    Shared = b's',
    /// `SCRIPT LOAD` has stored it, so it is never evicted.
    Loaded = b'l',
}

impl<'a> ScriptOffer<'a> {
    pub fn write_all(offers: &[Self], out: &mut Vec<u8>) {
        let mut writer = ReplyWriter::new(out, false);
        writer.array(3 + offers.len());
        [b"SCRIPT", b"EXISTS", WORD].iter().for_each(|word| writer.bulk(word));
        for Self { sha, upload } in offers {
            match upload {
                Some((date_ms, source)) => writer.bulk(&[&sha.0[..], &date_ms.to_le_bytes(), source].concat()),
                None => writer.bulk(&sha.0),
            }
        }
    }

    /// The offers of a `SCRIPT EXISTS`; none if it is a lookup.
    pub fn all_in(args: Args<'a>) -> Option<impl Iterator<Item = Self>> {
        let read = |bytes: &'a [u8]| {
            let (sha, rest) = bytes.split_first_chunk()?;
            let upload = rest.split_first_chunk().map(|(date, source)| (u64::from_le_bytes(*date), source));
            Some(Self { sha: Sha(*sha), upload })
        };
        (args.get(2) == WORD).then(|| args.from(3).filter_map(read))
    }
}

impl ShareOutcome {
    pub fn write_all(outcomes: impl Iterator<Item = Self>, reply: &mut ReplyWriter<'_>) {
        reply.simple(&outcomes.map(|outcome| char::from(outcome as u8)).collect::<String>());
    }

    /// Reads a reply; none if it is an error.
    pub fn all_in(reply: &[u8]) -> Option<Vec<Self>> {
        let read =
            |letter: &u8| [Self::Missing, Self::Shared, Self::Loaded].into_iter().find(|it| *it as u8 == *letter);
        reply.strip_prefix(b"+")?.trim_ascii_end().iter().map(read).collect()
    }
}
