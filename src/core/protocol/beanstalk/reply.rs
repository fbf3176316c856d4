//! beanstalkd responses, and the tube statistics that shards supply for them.

use std::fmt::{Display, Write};

use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{bulk, elements, integer};

pub const BAD_FORMAT: &str = "BAD_FORMAT";
pub const UNKNOWN_COMMAND: &str = "UNKNOWN_COMMAND";
/// A job that is not as long as its line says.
pub const EXPECTED_CRLF: &str = "EXPECTED_CRLF";
/// A job that is longer than a proxy takes.
pub const JOB_TOO_BIG: &str = "JOB_TOO_BIG";
/// No such job or tube, or not in this state, or not this connection's.
pub const NOT_FOUND: &str = "NOT_FOUND";
/// Nothing was changed; the protocol tells clients to try again later.
pub const OUT_OF_MEMORY: &str = "OUT_OF_MEMORY";
/// Any other failure.
pub const INTERNAL_ERROR: &str = "INTERNAL_ERROR";
/// No word of the protocol would tell the operator what to do, and clients quote a response that they do not know.
const DENIED: &str = "DENIED a client on another machine needs a certificate: set `clients = \"certificate\"` under [access]. \
    If only trusted machines can reach this port, you can restart the proxy with --open instead";

pub fn line(out: &mut Vec<u8>, text: impl Display) {
    // A vector takes all bytes.
    let _ = std::io::Write::write_fmt(out, format_args!("{text}\r\n"));
}

/// Appends a line that ends with the length of some data, and that data.
pub fn with_data(out: &mut Vec<u8>, head: impl Display, data: &[u8]) {
    line(out, format_args!("{head} {}", data.len()));
    out.extend_from_slice(data);
    out.extend_from_slice(b"\r\n");
}

/// Maps a Redis-style error to a beanstalkd error word. Clients understand only these words, without a reason.
pub fn error_word(error: &[u8]) -> &'static str {
    if error.starts_with(b"DENIED") {
        return DENIED;
    }
    let passes = ["OOM", "FULL", "MISCONF", "UNAVAILABLE"].iter().any(|code| error.starts_with(code.as_bytes()));
    if passes { OUT_OF_MEMORY } else { INTERNAL_ERROR }
}

/// A document of statistics, or a list.
#[derive(Debug)]
pub struct Yaml(String);

impl Default for Yaml {
    fn default() -> Self {
        Self("---\n".to_owned())
    }
}

impl Yaml {
    pub fn list(items: impl Iterator<Item = impl Display>) -> Self {
        items.fold(Self::default(), |mut yaml, item| {
            let _ = writeln!(yaml.0, "- {item}");
            yaml
        })
    }

    pub fn fields(mut self, fields: impl IntoIterator<Item = (impl Display, impl Display)>) -> Self {
        for (name, value) in fields {
            let _ = writeln!(self.0, "{name}: {value}");
        }
        self
    }

    /// Appends a quoted field, so that clients do not parse it as a number.
    pub fn text(self, name: &str, text: &str) -> Self {
        self.fields([(name, format_args!("{text:?}"))])
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// What a shard knows of a tube.
#[derive(Clone, Copy, Debug, Default)]
pub struct TubeReport<'a> {
    pub key: &'a [u8],
    /// Its jobs, by [`Self::STATES`].
    pub jobs: [u64; 5],
    /// Puts, deletes and pauses since it was last empty.
    pub history: [u64; 3],
    /// The seconds of its pause, and how many of them are left.
    pub pause: [u64; 2],
}

impl<'a> TubeReport<'a> {
    /// The statistics names of the job counts.
    pub const STATES: [&'static str; 5] = [
        "current-jobs-urgent",
        "current-jobs-ready",
        "current-jobs-reserved",
        "current-jobs-delayed",
        "current-jobs-buried",
    ];

    pub fn write(&self, reply: &mut ReplyWriter<'_>) {
        let numbers = || self.jobs.iter().chain(&self.history).chain(&self.pause);
        reply.array(1 + numbers().count());
        reply.bulk(self.key);
        numbers().for_each(|number| reply.integer(number.cast_signed()));
    }

    pub fn read(reply: &'a [u8]) -> Option<Self> {
        let mut words = elements(reply).into_iter();
        let mut report = Self { key: bulk(words.next()?)?, ..Self::default() };
        for number in report.jobs.iter_mut().chain(&mut report.history).chain(&mut report.pause) {
            *number = integer(words.next()?)?.cast_unsigned();
        }
        Some(report)
    }
}
