//! Reads the commands of an AOF, each with its database. A transaction's commands are delivered only once its `EXEC` has been read.
//!
//! A crashed server leaves a *torn* end: a partial command, a `MULTI` without its `EXEC`, or zeros that the file system never overwrote. A
//! torn end is left out. Anything else that is not a command is corruption.

use std::io::{self, BufRead, Read};

use anyhow::{Result, anyhow, bail};

use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, Span, parse_first};

/// No server accepts a longer command.
const COMMAND_BYTES_MAX: u64 = 1 << 30;
const LINE_BYTES_MAX: u64 = 1024;
const SHOWN_BYTES: usize = 24;

/// The incomplete data at the end of a file.
#[derive(Debug, PartialEq, Eq)]
pub struct TornEnd {
    /// The offset of its first byte.
    pub at: u64,
    pub bytes: u64,
    pub is_transaction: bool,
}

/// Why reading ends.
enum Halt {
    End,
    /// What was expected, and the offset in `read` of what was found instead.
    Wrong(&'static str, usize),
    Io(io::Error),
}

struct Commands<R> {
    input: R,
    /// The file offset of the first byte of `read`.
    at: u64,
    /// The commands of an open transaction, followed by the partly read next command.
    read: Vec<u8>,
    /// The offsets in `read` of the complete commands.
    starts: Vec<usize>,
}

/// Calls `each` for every command from file offset `at` on, except `SELECT`, `MULTI` and `EXEC`.
pub fn read_commands(
    input: impl BufRead,
    at: u64,
    mut each: impl FnMut(u32, Args<'_>) -> Result<()>,
) -> Result<Option<TornEnd>> {
    let mut commands = Commands { input, at, read: Vec::new(), starts: Vec::new() };
    let (mut spans, mut database, mut is_open) = (Vec::<Span>::new(), 0, false);
    loop {
        let start = match commands.next() {
            Ok(start) => start,
            Err(halt) => return commands.end(halt, is_open),
        };
        let Commands { read, starts, at, .. } = &mut commands;
        if read[start] != b'#' {
            let args = parse(read, start, *at, &mut spans)?;
            match (args.is(0, "multi"), args.is(0, "exec")) {
                (true, _) if is_open => {
                    bail!("the AOF is damaged: a MULTI inside another, at byte {}", *at + start as u64)
                }
                (false, false) => starts.push(start),
                (is_multi, _) => is_open = is_multi,
            }
        }
        if is_open {
            continue;
        }
        for start in starts.drain(..) {
            let args = parse(read, start, *at, &mut spans)?;
            if args.is(0, "select") {
                let number = args.from(1).next().and_then(parse_i64).and_then(|number| u32::try_from(number).ok());
                let place = *at + start as u64;
                database =
                    number.ok_or_else(|| anyhow!("the AOF is damaged: a SELECT of no database, at byte {place}"))?;
            } else {
                each(database, args)?;
            }
        }
        *at += read.len() as u64;
        read.clear();
    }
}

fn parse<'a>(read: &'a [u8], start: usize, at: u64, spans: &'a mut Vec<Span>) -> Result<Args<'a>> {
    match parse_first(&read[start..], spans) {
        Ok(length) => Ok(Args::new(&read[start..start + length], spans)),
        Err(error) => bail!("the AOF is damaged at byte {}", at + (start + error.at) as u64),
    }
}

impl<R: BufRead> Commands<R> {
    /// Reads a command, or an annotation like `#TS:1700000000`. Returns its offset in `read`.
    fn next(&mut self) -> Result<usize, Halt> {
        let start = self.read.len();
        if self.input.fill_buf().map_err(Halt::Io)?.first() == Some(&b'#') {
            self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.read).map_err(Halt::Io)?;
            return if self.read.ends_with(b"\n") {
                Ok(start)
            } else {
                Err(Halt::Wrong("a shorter line", self.read.len()))
            };
        }
        let count = self.number(b'*', "a command")?;
        for _ in 0..count {
            let line = self.read.len();
            let length = self.number(b'$', "an argument")?;
            if (self.read.len() - start) as u64 + length > COMMAND_BYTES_MAX {
                return Err(Halt::Wrong("a shorter argument", line));
            }
            self.input.by_ref().take(length).read_to_end(&mut self.read).map_err(Halt::Io)?;
            self.expect(b"\r\n", "the end of an argument")?;
        }
        Ok(start)
    }

    fn byte(&mut self) -> Result<u8, Halt> {
        let byte = *self.input.fill_buf().map_err(Halt::Io)?.first().ok_or(Halt::End)?;
        self.input.consume(1);
        self.read.push(byte);
        Ok(byte)
    }

    fn expect(&mut self, bytes: &[u8], what: &'static str) -> Result<(), Halt> {
        for expected in bytes {
            if self.byte()? != *expected {
                return Err(Halt::Wrong(what, self.read.len() - 1));
            }
        }
        Ok(())
    }

    /// Reads a line with a count or a length.
    fn number(&mut self, kind: u8, what: &'static str) -> Result<u64, Halt> {
        self.expect(&[kind], what)?;
        let mut number = 0;
        loop {
            match self.byte()? {
                digit @ b'0'..=b'9' if number <= COMMAND_BYTES_MAX => number = number * 10 + u64::from(digit - b'0'),
                b'\r' => return self.expect(b"\n", "CR LF").map(|()| number),
                _ => return Err(Halt::Wrong("a number and CR LF", self.read.len() - 1)),
            }
        }
    }

    fn end(mut self, halt: Halt, is_transaction: bool) -> Result<Option<TornEnd>> {
        let (at, mut bytes) = (self.at, self.read.len() as u64);
        let failed = |error, bytes| anyhow!("{error}, at byte {}", at + bytes);
        match halt {
            Halt::End => {}
            Halt::Io(error) => return Err(failed(error, bytes)),
            Halt::Wrong(what, from) => {
                let mut found = self.read.split_off(from);
                let mut is_zero = found.iter().all(|byte| *byte == 0);
                loop {
                    let more = self.input.fill_buf().map_err(|error| failed(error, bytes))?;
                    found.extend(more.iter().take(SHOWN_BYTES.saturating_sub(found.len())));
                    is_zero &= more.iter().all(|byte| *byte == 0);
                    if !is_zero {
                        let (place, found) = (at + from as u64, found.escape_ascii());
                        bail!("the AOF is damaged at byte {place}: {what} was expected, and there is \"{found}\"");
                    }
                    let count @ 1.. = more.len() else { break };
                    self.input.consume(count);
                    bytes += count as u64;
                }
            }
        }
        Ok((bytes > 0).then_some(TornEnd { at, bytes, is_transaction }))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::protocol::resp::request::request_of;

    /// Each line with how many commands count behind it.
    const LINES: [(&str, usize); 9] = [
        ("#TS:1700000000", 0),
        ("SET a \r\n*1\r\n", 1),
        ("select 3", 1),
        ("MULTI", 1),
        ("INCR n", 1),
        ("SELECT 4", 1),
        ("DEL b", 1),
        ("exec", 3),
        ("DEL c", 4),
    ];

    fn bytes_of(line: &str) -> Vec<u8> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        if line.starts_with('#') { format!("{line}\r\n").into_bytes() } else { request_of(&words) }
    }

    fn file() -> Vec<u8> {
        LINES.iter().flat_map(|(line, _)| bytes_of(line)).collect()
    }

    fn read(file: &[u8]) -> Result<(Vec<String>, Option<TornEnd>), String> {
        let mut found = Vec::new();
        let torn = read_commands(io::BufReader::with_capacity(3, file), 0, |database, args| {
            found.push(format!("{database} {}", args.from(0).last().unwrap().escape_ascii()));
            Ok(())
        });
        torn.map(|torn| (found, torn)).map_err(|error| error.to_string())
    }

    #[test]
    fn commands_come_with_their_databases() {
        assert_eq!(read(&file()), Ok((["0 \\r\\n*1\\r\\n", "3 n", "4 b", "4 c"].map(str::to_owned).into(), None)));
    }

    #[test]
    fn an_end_that_is_torn_anywhere_is_left_out() {
        let (file, mut end, mut whole, mut count, mut is_transaction) = (file(), 0, 0, 0, false);
        for (line, count_behind) in LINES {
            let next = end + bytes_of(line).len();
            for (cut, zeros) in (end..next).flat_map(|cut| [(cut, 0), (cut, 5000)]) {
                let (found, torn) = read(&[&file[..cut], &vec![0; zeros]].concat()).unwrap();
                let bytes = (cut + zeros - whole) as u64;
                assert_eq!(torn, (bytes > 0).then_some(TornEnd { at: whole as u64, bytes, is_transaction }));
                assert_eq!(found.len(), count);
            }
            is_transaction = line == "MULTI" || is_transaction && line != "exec";
            (end, count, whole) = (next, count_behind, if is_transaction { whole } else { next });
        }
    }

    #[test]
    fn damage_is_told_with_its_place() {
        let ping = "*1\r\n$4\r\nPING\r\n";
        for (rest, error) in [
            ("\0\0*1", " at byte 14: a command was expected, and there is \"\\x00\\x00*\""),
            ("*1\n", " at byte 16: a number and CR LF was expected, and there is \"\\n\""),
            ("*1\r\n$1\r\nab", " at byte 23: the end of an argument was expected, and there is \"b\""),
            (
                "*1\r\n$2000000000\r\n",
                " at byte 18: a shorter argument was expected, and there is \"$2000000000\\r\\n\"",
            ),
            ("*0\r\n", " at byte 14"),
            ("*1\r\n$6\r\nSELECT\r\n", ": a SELECT of no database, at byte 14"),
        ] {
            let found = read(format!("{ping}{rest}").as_bytes()).unwrap_err();
            assert!(found.starts_with(format!("the AOF is damaged{error}").trim_end_matches('"')), "{found}");
        }
    }

    #[test]
    fn no_bytes_make_it_panic() {
        let mut random = StdRng::seed_from_u64(31);
        for _ in 0..5000 {
            let mut damaged = file();
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..damaged.len());
                damaged[at] = b"*$#\r\n019\0"[random.random_range(0..9)];
            }
            let torn = read(&damaged).ok().and_then(|(_, torn)| torn);
            assert!(torn.is_none_or(|torn| torn.at + torn.bytes == damaged.len() as u64));
        }
    }
}
