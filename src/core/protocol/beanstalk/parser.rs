//! Parses beanstalkd requests. Accepts and rejects exactly what beanstalkd does, including whitespace.
//!
//! Invariant: an oversized line or job is skipped without being buffered.

use super::reply::{BAD_FORMAT, EXPECTED_CRLF, JOB_TOO_BIG, UNKNOWN_COMMAND};
use super::{is_of_name, tube_name};

/// Includes the line terminator.
const LINE_BYTES_MAX: usize = 224;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "they are the protocol's words")]
pub enum JobVerb {
    Put,
    Peek,
    PeekReady,
    PeekDelayed,
    PeekBuried,
    ReserveWithTimeout,
    ReserveJob,
    Reserve,
    Delete,
    Release,
    Use,
    Watch,
    Ignore,
    Bury,
    Kick,
    KickJob,
    Touch,
    StatsJob,
    StatsTube,
    Stats,
    ListTubesWatched,
    ListTubeUsed,
    ListTubes,
    PauseTube,
    Quit,
}

impl JobVerb {
    /// The line prefix of each command. The first match wins.
    pub const ALL: [(Self, &'static str); 25] = [
        (Self::Put, "put "),
        (Self::Peek, "peek "),
        (Self::PeekReady, "peek-ready"),
        (Self::PeekDelayed, "peek-delayed"),
        (Self::PeekBuried, "peek-buried"),
        (Self::ReserveWithTimeout, "reserve-with-timeout "),
        (Self::ReserveJob, "reserve-job "),
        (Self::Reserve, "reserve"),
        (Self::Delete, "delete "),
        (Self::Release, "release "),
        (Self::Use, "use "),
        (Self::Watch, "watch "),
        (Self::Ignore, "ignore "),
        (Self::Bury, "bury "),
        (Self::Kick, "kick "),
        (Self::KickJob, "kick-job "),
        (Self::Touch, "touch "),
        (Self::StatsJob, "stats-job "),
        (Self::StatsTube, "stats-tube "),
        (Self::Stats, "stats"),
        (Self::ListTubesWatched, "list-tubes-watched"),
        (Self::ListTubeUsed, "list-tube-used"),
        (Self::ListTubes, "list-tubes"),
        (Self::PauseTube, "pause-tube"),
        (Self::Quit, "quit"),
    ];
}

/// A request. Fields that its command does not use are zero or empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobDemand<'a> {
    pub verb: JobVerb,
    pub id: u64,
    pub tube: &'a str,
    /// Its other numbers, in their order.
    pub numbers: [u32; 4],
    /// The job that it puts.
    pub data: &'a [u8],
}

/// The result of one parsing step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobInput<'a> {
    /// A request or its error. `None` if the bytes are part of an oversized request.
    pub demand: Option<Result<JobDemand<'a>, &'static str>>,
    pub bytes: usize,
    /// The parser state for the remaining input.
    pub next: BeanstalkParser,
}

/// The parser state of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BeanstalkParser {
    /// Before a request.
    #[default]
    Between,
    /// In a line that is too long.
    InLine,
    /// Skipping an oversized job, with this many bytes left.
    InJob(u64),
}

impl BeanstalkParser {
    /// Parses the start of `input`. If it is incomplete, the error is the minimum length needed.
    pub fn parse(self, input: &[u8], job_bytes_max: usize) -> Result<JobInput<'_>, usize> {
        let skipped = |bytes, next| Ok(JobInput { demand: None, bytes, next });
        let ended = |bytes, demand| Ok(JobInput { demand: Some(demand), bytes, next: Self::Between });
        let line_end = |bytes: &[u8]| memchr::memchr_iter(b'\n', bytes).find(|at| bytes[..*at].ends_with(b"\r"));
        // Keep the last byte, which may be the CR of a CRLF.
        let within_line = || if input.len() > 1 { skipped(input.len() - 1, Self::InLine) } else { Err(2) };
        let end = match self {
            Self::InJob(left) if left <= input.len() as u64 => return ended(left as usize, Err(JOB_TOO_BIG)),
            Self::InJob(left) => return skipped(input.len(), Self::InJob(left - input.len() as u64)),
            Self::InLine => return line_end(input).map_or_else(within_line, |end| ended(end + 1, Err(BAD_FORMAT))),
            Self::Between => match line_end(&input[..input.len().min(LINE_BYTES_MAX)]) {
                Some(end) => end + 1,
                None if input.len() < LINE_BYTES_MAX => return Err(input.len() + 1),
                None => return skipped(LINE_BYTES_MAX - 1, Self::InLine),
            },
        };
        match parse_line(&input[..end - 2]) {
            Ok((demand @ JobDemand { verb: JobVerb::Put, numbers: [.., bytes], .. }, rest)) => {
                if bytes as usize > job_bytes_max {
                    return skipped(end, Self::InJob(u64::from(bytes) + 2));
                }
                if !rest.is_empty() {
                    return ended(end, Err(BAD_FORMAT));
                }
                let all = end + bytes as usize + 2;
                let data = input.get(end..all).ok_or(all)?.strip_suffix(b"\r\n");
                ended(all, data.map(|data| JobDemand { data, ..demand }).ok_or(EXPECTED_CRLF))
            }
            Ok((demand, [])) => ended(end, Ok(demand)),
            Ok((demand, _)) if matches!(demand.verb, JobVerb::ReserveWithTimeout | JobVerb::Kick | JobVerb::Quit) => {
                ended(end, Ok(demand))
            }
            Ok(_) => ended(end, Err(BAD_FORMAT)),
            Err(error) => ended(end, Err(error)),
        }
    }
}

/// The request, and what follows its last argument.
fn parse_line(line: &[u8]) -> Result<(JobDemand<'_>, &[u8]), &'static str> {
    use JobVerb::*;
    if line.contains(&0) {
        return Err(BAD_FORMAT);
    }
    let found = JobVerb::ALL.iter().find_map(|(verb, word)| Some((*verb, line.strip_prefix(word.as_bytes())?)));
    let found = found.or_else(|| is_of_http(line).then_some((Quit, &[])));
    let (verb, mut rest) = found.ok_or(UNKNOWN_COMMAND)?;
    let mut demand = JobDemand { verb, id: 0, tube: "", numbers: [0; 4], data: &[] };
    match verb {
        Peek | ReserveJob | Delete | Release | Bury | KickJob | Touch | StatsJob => demand.id = number(&mut rest)?,
        Use | Watch | Ignore | StatsTube => demand.tube = tube_name(std::mem::take(&mut rest)).ok_or(BAD_FORMAT)?,
        PauseTube => demand.tube = tube_name(word(&mut rest, is_of_name)).ok_or(BAD_FORMAT)?,
        _ => {}
    }
    let count = match verb {
        Put => 4,
        Release => 2,
        ReserveWithTimeout | Bury | Kick | PauseTube => 1,
        _ => 0,
    };
    for place in &mut demand.numbers[..count] {
        *place = number(&mut rest)?.try_into().map_err(|_| BAD_FORMAT)?;
    }
    Ok((demand, rest))
}

/// A web page can make a browser send a request here, whose body would be taken for commands. A request line that is too long is
/// skipped unread, so the `Host` header counts too.
fn is_of_http(line: &[u8]) -> bool {
    let last_word = line.rsplit(|byte| *byte == b' ').next().unwrap_or_default();
    last_word.starts_with(b"HTTP/") || line.get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"host:"))
}

/// Skips spaces, then takes all bytes that satisfy `belongs`.
fn word<'a>(rest: &mut &'a [u8], belongs: fn(&u8) -> bool) -> &'a [u8] {
    let from = &rest[rest.iter().take_while(|byte| **byte == b' ').count()..];
    let word;
    (word, *rest) = from.split_at(from.iter().take_while(|byte| belongs(byte)).count());
    word
}

fn number(rest: &mut &[u8]) -> Result<u64, &'static str> {
    std::str::from_utf8(word(rest, u8::is_ascii_digit)).ok().and_then(|digits| digits.parse().ok()).ok_or(BAD_FORMAT)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The requests parsed from a stream that arrives in pieces of this length.
    fn demands(stream: &[u8], piece_bytes: usize) -> Vec<String> {
        let (mut parser, mut input, mut wanted, mut all) = (BeanstalkParser::default(), Vec::new(), 0, Vec::new());
        for piece in stream.chunks(piece_bytes) {
            input.extend_from_slice(piece);
            while input.len() >= wanted.max(1) {
                match parser.parse(&input, 10) {
                    Ok(JobInput { demand, bytes, next }) => {
                        all.extend(demand.map(|demand| format!("{demand:?}")));
                        assert!(bytes > 0);
                        input.drain(..bytes);
                        (parser, wanted) = (next, 0);
                    }
                    Err(bytes_min) => {
                        assert!(bytes_min > input.len() && bytes_min <= LINE_BYTES_MAX + 12);
                        wanted = bytes_min;
                    }
                }
            }
        }
        all
    }

    proptest! {
        #[test]
        fn a_stream_says_the_same_however_it_is_cut(
            stream in "(put 1 0 1 [0-9]{1,2}|use a|pause-tube|kick |bury 1|x{110}|[ 9\r\n\0-]|\r\n|\r\n){0,40}",
            piece_bytes in 1..300_usize,
        ) {
            prop_assert_eq!(demands(stream.as_bytes(), piece_bytes), demands(stream.as_bytes(), usize::MAX));
        }
    }
}
