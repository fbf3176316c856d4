//! A proxy's lookup in the script registry, and the reply. Both are arrays of byte strings, like requests.
//!
//! The request is `SCRIPT EXISTS version sha...`: the version of the libraries that the proxy has, and the scripts that it lacks.

use super::{ScriptFlags, Sha};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Span, parse_array};

pub fn write_lookup(version: Option<u64>, wanted: &[Sha], out: &mut Vec<u8>) {
    let mut writer = ReplyWriter::new(out, false);
    writer.array(3 + wanted.len());
    writer.bulk(b"SCRIPT");
    writer.bulk(b"EXISTS");
    writer.bulk(version.map(u64::to_le_bytes).as_ref().map_or(&[], |version| version));
    wanted.iter().for_each(|sha| writer.bulk(&sha.0));
}

/// The registry's answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LookupReply<'a> {
    /// The time of the last `SCRIPT FLUSH`. It strictly increases.
    pub flushed_ms: u64,
    /// The version of the libraries.
    pub version: u64,
    /// All [libraries](LibraryRecord), unless the proxy has that version.
    pub libraries: Vec<&'a [u8]>,
    /// The sources of the requested scripts that exist.
    pub sources: Vec<&'a [u8]>,
}

impl<'a> LookupReply<'a> {
    pub fn write(&self, reply: &mut ReplyWriter<'_>) {
        reply.array(3 + self.libraries.len() + self.sources.len());
        let numbers = [self.flushed_ms, self.version, self.libraries.len() as u64];
        numbers.iter().for_each(|number| reply.bulk(&number.to_le_bytes()));
        self.libraries.iter().chain(&self.sources).for_each(|bytes| reply.bulk(bytes));
    }

    /// Parses the reply. Returns `None` for an error reply.
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let parts = parts(bytes)?;
        let (numbers, rest) = parts.split_first_chunk::<3>()?;
        let [flushed_ms, version, count] = numbers.map(|number| number.try_into().ok().map(u64::from_le_bytes));
        let (libraries, sources) = rest.split_at_checked(usize::try_from(count?).ok()?)?;
        Some(Self { flushed_ms: flushed_ms?, version: version?, libraries: libraries.into(), sources: sources.into() })
    }
}

/// A library as the registry keeps it: its source, and what that registered when it was loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryRecord<'a> {
    /// With its shebang.
    pub source: &'a [u8],
    /// In the order in which they were registered.
    pub functions: Vec<FunctionRecord>,
}

/// The metadata of one function in a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionRecord {
    /// Calls match it case-insensitively.
    pub name: Vec<u8>,
    pub flags: ScriptFlags,
    pub description: Option<Vec<u8>>,
}

impl<'a> LibraryRecord<'a> {
    /// The source; then of each function the name, and `u8 flags | u8 has a description | description`.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = ReplyWriter::new(&mut bytes, false);
        writer.array(1 + 2 * self.functions.len());
        writer.bulk(self.source);
        for FunctionRecord { name, flags, description } in &self.functions {
            writer.bulk(name);
            writer
                .bulk(&[&[flags.0, description.is_some().into()], description.as_deref().unwrap_or_default()].concat());
        }
        bytes
    }

    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let parts = parts(bytes)?;
        let functions = parts[1..].chunks(2).map(|function| {
            let &[name, [flags, is_described, description @ ..]] = function else { return None };
            let description = (*is_described != 0).then(|| description.into());
            Some(FunctionRecord { name: name.into(), flags: ScriptFlags(*flags), description })
        });
        Some(Self { source: parts[0], functions: functions.collect::<Option<_>>()? })
    }
}

fn parts(bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut spans = Vec::new();
    parse_array(bytes, &mut spans).ok()?;
    Some(spans.iter().map(|Span { start, end }| &bytes[*start as usize..*end as usize]).collect())
}
