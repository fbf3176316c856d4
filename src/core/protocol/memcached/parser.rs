//! Translates a memcached request into a command of the command table, or into an immediate response.
//!
//! Errors match memcached's, including whether the data after a bad line is skipped or parsed as the next line.
//! Invariants: the parser keeps only a resume position, so the same bytes may be parsed again; the input that it waits for is bounded.

use super::meta::MetaFlags;
use super::{KEY_BYTES_MAX, base64, decimal, lines, stats, words};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Span;

/// The size limit for a line, and for the data of a login.
const LINE_BYTES_MAX: usize = 16 * 1024;
/// The limits on line length and key count for `get` and `gets`.
const GET_LINE_BYTES_MAX: usize = 16 * 1024 * 1024;
const GET_KEYS_MAX: usize = 1024 * 1024 - 1;
/// The maximum number of words in a meta command.
const META_WORDS_MAX: usize = 19;
/// The maximum number of words in other commands, except retrievals.
const WORDS_MAX: usize = 7;
/// How a request of the binary protocol begins.
const BINARY_MAGIC: u8 = 0x80;

/// What a connection may ask for.
#[derive(Clone, Copy, Debug)]
pub struct Permissions {
    /// The connection may only log in.
    pub lacks_login: bool,
    /// `flush_all`.
    pub may_flush: bool,
    pub data_bytes_max: usize,
}

/// The action that a request calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// Execute the translated command.
    Command,
    /// Respond with this line.
    Line(&'static str),
    /// Respond with this error line.
    Error(&'static str),
    /// Execute the translated command but discard its reply. It deletes the value that an oversized one was meant to replace.
    TooLarge,
    /// Execute the translated command at this expiry time.
    Flush(i64),
    /// `stats settings`.
    Settings,
    /// Skip more data of a rejected request.
    Unwanted,
    Quit,
    /// Send this line and close, because the start of the next request cannot be found.
    Fatal(&'static str),
    /// Send a binary protocol error and close.
    Binary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemcachedRequest {
    pub demand: Demand,
    /// Whether its client wants no reply, not even an error.
    pub noreply: bool,
    /// Its length in bytes, including data to skip that may not have arrived yet.
    pub length: usize,
}

#[derive(Debug, Default)]
pub struct MemcachedParser {
    /// The number of bytes of the next request already searched for a line end.
    searched: usize,
    /// The number of future bytes to skip.
    unwanted: usize,
    has_spoken: bool,
    has_set: bool,
}

impl MemcachedParser {
    /// The request that `input` starts with. Its command, if it has one, replaces `bytes` and `spans`.
    ///
    /// # Errors
    /// The request is incomplete. The value is the minimum length needed.
    pub fn parse(
        &mut self,
        input: &[u8],
        permissions: Permissions,
        bytes: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Result<MemcachedRequest, usize> {
        let last = |demand| Ok(MemcachedRequest { demand, noreply: false, length: input.len() });
        if self.unwanted > 0 {
            return Ok(MemcachedRequest { demand: Demand::Unwanted, noreply: true, length: self.unwanted });
        }
        if !self.has_spoken && input.first() == Some(&BINARY_MAGIC) {
            return last(Demand::Binary);
        }
        let end = memchr::memchr(b'\n', &input[self.searched..]).map(|end| self.searched + end);
        self.searched = end.unwrap_or(input.len());
        if self.searched > LINE_BYTES_MAX && (self.searched > GET_LINE_BYTES_MAX || !may_be_long(input, permissions)) {
            return last(Demand::Fatal(lines::LONG_LINE));
        }
        let end = end.ok_or(input.len() + 1)?;
        let text = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        let mut line =
            Line { text, behind: &input[end + 1..], permissions, noreply: false, data_bytes: 0, bytes, spans };
        let demand = match line.read() {
            Ok(demand) => demand,
            Err(Stop::Error(error)) => Demand::Error(error),
            Err(Stop::Incomplete) => return Err(end + 1 + line.data_bytes),
        };
        Ok(MemcachedRequest { demand, noreply: line.noreply, length: end + 1 + line.data_bytes })
    }

    /// Whether `input` starts with the connection's first `set`, which a client that logs in uses for that.
    #[inline]
    pub fn is_first_set(&self, input: &[u8]) -> bool {
        !self.has_set && input.trim_ascii_start().starts_with(b"set ")
    }

    pub const fn note_set(&mut self) {
        self.has_set = true;
    }

    /// Consumes a parsed request. Returns how many of the `input_bytes` belong to it.
    #[inline]
    pub fn advance(&mut self, request: MemcachedRequest, input_bytes: usize) -> usize {
        *self = Self {
            searched: 0,
            unwanted: request.length.saturating_sub(input_bytes),
            has_spoken: true,
            has_set: self.has_set,
        };
        request.length.min(input_bytes)
    }
}

fn may_be_long(input: &[u8], permissions: Permissions) -> bool {
    !permissions.lacks_login && matches!(words(&input[..LINE_BYTES_MAX]).next(), Some(b"get" | b"gets"))
}

/// Why a line yields no command.
enum Stop {
    Error(&'static str),
    /// Its data block is incomplete.
    Incomplete,
}

impl From<&'static str> for Stop {
    fn from(error: &'static str) -> Self {
        Self::Error(error)
    }
}

type Outcome = Result<Demand, Stop>;

struct Line<'a, 'b> {
    text: &'a [u8],
    /// The input after the line.
    behind: &'a [u8],
    /// The number of those bytes that belong to this request.
    data_bytes: usize,
    permissions: Permissions,
    noreply: bool,
    bytes: &'b mut Vec<u8>,
    spans: &'b mut Vec<Span>,
}

impl<'a> Line<'a, '_> {
    fn read(&mut self) -> Outcome {
        // One extra entry, to detect too many words.
        let (mut first, mut count) = ([&[][..]; WORDS_MAX + 1], 0);
        for (place, word) in first.iter_mut().zip(words(self.text)) {
            (*place, count) = (word, count + 1);
        }
        let all = &first[..count];
        if self.permissions.lacks_login {
            return self.login(all);
        }
        match (first[0], count) {
            (b"get", 2..) => self.get("MC.GET"),
            (b"gets", 2..) => self.get("MC.GETS"),
            (b"gat", 2..) => self.get_and_touch("MC.GAT", first[1]),
            (b"gats", 2..) => self.get_and_touch("MC.GATS", first[1]),
            (b"set", 5 | 6) => self.store(b"S", all, None),
            (b"add", 5 | 6) => self.store(b"E", all, None),
            (b"replace", 5 | 6) => self.store(b"R", all, None),
            (b"append", 5 | 6) => self.store(b"A", all, None),
            (b"prepend", 5 | 6) => self.store(b"P", all, None),
            (b"cas", 6 | 7) => self.store(b"S", all, Some(first[5])),
            (b"delete", 2..=4) => self.delete(all),
            (b"touch", 3 | 4) => self.change::<i64>("MC.TOUCH", all, lines::BAD_EXPIRY),
            (b"incr", 3 | 4) => self.change::<u64>("MC.INCR", all, lines::BAD_DELTA),
            (b"decr", 3 | 4) => self.change::<u64>("MC.DECR", all, lines::BAD_DELTA),
            (b"mg", 2..) => self.meta_get(first[1]),
            (b"ms", 2..) => self.meta_set(first[1], first[2]),
            (b"md", 2..) => self.meta_change("MC.MD", first[1], None),
            (b"ma", 2..) => self.meta_change("MC.MA", first[1], Some(b"I+D-")),
            (b"me", _) => self.meta_debug(all),
            (b"mn", _) => Ok(Demand::Line("MN")),
            (b"flush_all", 1..=3) => self.flush(all),
            (b"stats", _) => self.stats(first[1], count),
            (b"verbosity", 2 | 3) => self.ignore(all, lines::BAD_LINE),
            (b"cache_memlimit", 2 | 3) => self.ignore(all, lines::ERROR),
            (b"version", _) => Ok(Demand::Line(stats::VERSION_LINE)),
            (b"quit", _) => Ok(Demand::Quit),
            (b"shutdown", _) => Err(lines::NO_SHUTDOWN.into()),
            // A web page can make a browser send a request here, whose body would be taken for commands.
            _ if words(self.text).last().is_some_and(|word| word.starts_with(b"HTTP/")) => Ok(Demand::Quit),
            _ => Err(lines::ERROR.into()),
        }
    }

    /// Until a client has logged in, the data of a `set` is a name and a password.
    fn login(&mut self, all: &[&[u8]]) -> Outcome {
        let [b"set", _, _, _, length, ..] = all else { return Err(lines::NO_LOGIN.into()) };
        let length: usize = decimal::parse(length).ok_or(lines::NO_LOGIN)?;
        if length > LINE_BYTES_MAX {
            return Ok(Demand::Fatal(lines::NO_LOGIN));
        }
        self.data_bytes = length + 2;
        let data = self.data(lines::BAD_LOGIN_END)?;
        let space = memchr::memchr(b' ', data).ok_or(lines::BAD_LOGIN)?;
        self.command("AUTH", &[&data[..space], &data[space + 1..]])
    }

    fn get(&mut self, name: &str) -> Outcome {
        let keys = words(self.text).skip(1);
        let count = count_keys(keys.clone())?;
        if count > GET_KEYS_MAX {
            return Err(lines::LONG_LINE.into());
        }
        self.write(name, count, keys)
    }

    fn get_and_touch(&mut self, name: &str, expiry: &[u8]) -> Outcome {
        // Normalize the expiry, since it is repeated for each key and may have any number of leading zeros.
        let expiry = decimal::parse::<i64>(expiry).ok_or(lines::BAD_EXPIRY)?.to_string();
        let keys = words(self.text).skip(2);
        match count_keys(keys.clone())? {
            0 => Ok(Demand::Line("END")),
            count => self.write(name, 2 * count, keys.flat_map(|key| [key, expiry.as_bytes()])),
        }
    }

    fn store(&mut self, mode: &[u8], all: &[&[u8]], token: Option<&[u8]>) -> Outcome {
        self.note_noreply(all);
        let (key, flags, expiry) = (checked(all[1])?, all[2], all[3]);
        decimal::parse::<u32>(flags).and(decimal::parse::<i64>(expiry)).ok_or(lines::BAD_LINE)?;
        token.map_or(Some(0), decimal::parse::<u64>).ok_or(lines::BAD_LINE)?;
        self.expect_data(all[4])?;
        if self.data_bytes - 2 > self.permissions.data_bytes_max {
            return self.too_large(key, mode == b"S" && token.is_none());
        }
        let data = self.data(lines::BAD_DATA)?;
        let arguments = [key, mode, flags, expiry, data, token.unwrap_or_default()];
        self.command("MC.STORE", &arguments[..5 + usize::from(token.is_some())])
    }

    fn delete(&mut self, all: &[&[u8]]) -> Outcome {
        if all.len() > 2 {
            self.note_noreply(all);
        }
        if !matches!(all[2..], [] | [b"0" | b"noreply"] | [b"0", b"noreply"]) {
            return Err(lines::BAD_DELETE.into());
        }
        self.command("MC.DELETE", &[checked(all[1])?])
    }

    /// A command of a key and a number.
    fn change<T: TryFrom<i128>>(&mut self, name: &str, all: &[&[u8]], bad_number: &'static str) -> Outcome {
        self.note_noreply(all);
        let key = checked(all[1])?;
        decimal::parse::<T>(all[2]).ok_or(bad_number)?;
        self.command(name, &[key, all[2]])
    }

    /// Accepts and ignores a per-process memcached setting that tools commonly change.
    fn ignore(&mut self, all: &[&[u8]], bad_number: &'static str) -> Outcome {
        self.note_noreply(all);
        decimal::parse::<u32>(all[1]).ok_or(bad_number)?;
        Ok(Demand::Line("OK"))
    }

    fn flush(&mut self, all: &[&[u8]]) -> Outcome {
        self.note_noreply(all);
        if !self.permissions.may_flush {
            return Err(lines::NO_FLUSH.into());
        }
        let has_expiry = all.len() > 1 + usize::from(self.noreply);
        let expiry = if has_expiry { decimal::parse(all[1]).ok_or(lines::BAD_EXPIRY)? } else { 0 };
        self.command("FLUSHDB", &[]).map(|_| Demand::Flush(expiry))
    }

    fn stats(&mut self, about: &[u8], word_count: usize) -> Outcome {
        match about {
            b"" => self.command("INFO", &stats::SECTIONS),
            b"reset" => self.command("CONFIG", &[b"RESETSTAT"]),
            b"conns" => self.command("CLIENT", &[b"LIST"]),
            b"settings" => Ok(Demand::Settings),
            b"cachedump" if word_count < 4 => Err(lines::BAD_STATS.into()),
            // No class of slabs has items.
            b"items" | b"cachedump" => Ok(Demand::Line("END")),
            b"slabs" => Ok(Demand::Line("STAT active_slabs 0\r\nSTAT total_malloced 0\r\nEND")),
            b"sizes" => Ok(Demand::Line("STAT sizes_status disabled\r\nEND")),
            _ => Err(lines::ERROR.into()),
        }
    }

    fn meta_get(&mut self, key: &'a [u8]) -> Outcome {
        self.check_meta(key, lines::MANY_GET_FLAGS)?;
        let (line, flags) = self.flags_behind(key, key)?;
        let name = match (flags.vivify, flags.expiry) {
            (Some(_), _) => "MC.MGN",
            (None, Some(_)) => "MC.MGT",
            (None, None) => "MC.MG",
        };
        self.command(name, &[&meta_key(key, &flags)?, line])
    }

    fn meta_set(&mut self, key: &'a [u8], length: &'a [u8]) -> Outcome {
        self.check_meta(key, lines::MANY_FLAGS)?;
        self.expect_data(length)?;
        let (line, flags) = self.flags_behind(length, key)?;
        let mode = flags.mode.unwrap_or(b'S');
        if !b"SERAP".contains(&mode) {
            return Err(lines::BAD_SET_MODE.into());
        }
        let key = meta_key(key, &flags)?;
        if self.data_bytes - 2 > self.permissions.data_bytes_max {
            return self.too_large(&key, mode == b'S' && flags.token.is_none());
        }
        let data = self.data(lines::BAD_DATA)?;
        self.command("MC.MS", &[&key, line, data])
    }

    /// `md`, or `ma` with its modes.
    fn meta_change(&mut self, name: &str, key: &'a [u8], modes: Option<&[u8]>) -> Outcome {
        self.check_meta(key, lines::MANY_FLAGS)?;
        let (line, flags) = self.flags_behind(key, key).map_err(|_| lines::BAD_FLAG)?;
        if modes.zip(flags.mode).is_some_and(|(modes, mode)| !modes.contains(&mode)) {
            return Err(lines::BAD_ARITHMETIC_MODE.into());
        }
        self.command(name, &[&meta_key(key, &flags)?, line])
    }

    fn meta_debug(&mut self, all: &[&[u8]]) -> Outcome {
        match all {
            [_, key, b"b", ..] => {
                self.command("MC.ME", &[&base64::decode(checked(key)?).ok_or(lines::BAD_LINE)?, b"b"])
            }
            [_, key, ..] => self.command("MC.ME", &[checked(key)?, b""]),
            _ => Err(lines::BAD_LINE.into()),
        }
    }

    fn check_meta(&self, key: &[u8], too_many: &'static str) -> Result<(), &'static str> {
        checked(key)?;
        if words(self.text).count() > META_WORDS_MAX { Err(too_many) } else { Ok(()) }
    }

    /// The rest of the line after `word`, and its parsed flags.
    fn flags_behind(&self, word: &'a [u8], key: &[u8]) -> Result<(&'a [u8], MetaFlags<'a>), &'static str> {
        let line = &self.text[word.as_ptr().addr() - self.text.as_ptr().addr() + word.len()..];
        Ok((line, MetaFlags::parse(line, || base64::decode(key).is_some())?))
    }

    fn note_noreply(&mut self, all: &[&[u8]]) {
        self.noreply = matches!(all, [.., b"noreply"]);
    }

    /// From here on the data belongs to the request, whatever else is wrong with it.
    fn expect_data(&mut self, length: &[u8]) -> Result<(), &'static str> {
        let length = decimal::parse::<usize>(length).filter(|length| *length <= i32::MAX as usize - 2);
        self.data_bytes = length.ok_or(lines::BAD_LINE)? + 2;
        Ok(())
    }

    fn data(&self, bad_end: &'static str) -> Result<&'a [u8], Stop> {
        let data = self.behind.get(..self.data_bytes).ok_or(Stop::Incomplete)?;
        Ok(data.strip_suffix(b"\r\n").ok_or(bad_end)?)
    }

    /// The value that was to be overwritten must no longer be served, so it is deleted.
    fn too_large(&mut self, key: &[u8], overwrites: bool) -> Outcome {
        if overwrites {
            self.command("MC.DELETE", &[key]).map(|_| Demand::TooLarge)
        } else {
            Err(lines::TOO_LARGE.into())
        }
    }

    fn command(&mut self, name: &str, arguments: &[&[u8]]) -> Outcome {
        self.write(name, arguments.len(), arguments.iter().copied())
    }

    fn write<'c>(&mut self, name: &'c str, count: usize, arguments: impl Iterator<Item = &'c [u8]>) -> Outcome {
        self.bytes.clear();
        self.spans.clear();
        let mut request = ReplyWriter::new(self.bytes, false);
        request.array(1 + count);
        for argument in std::iter::once(name.as_bytes()).chain(arguments) {
            request.bulk(argument);
            let end = request.position() - 2;
            self.spans.push(Span { start: (end - argument.len()) as u32, end: end as u32 });
        }
        Ok(Demand::Command)
    }
}

fn checked(key: &[u8]) -> Result<&[u8], &'static str> {
    if key.len() > KEY_BYTES_MAX { Err(lines::BAD_LINE) } else { Ok(key) }
}

fn count_keys<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> Result<usize, &'static str> {
    keys.try_fold(0, |count, key| checked(key).map(|_| count + 1))
}

/// The final validation step of a meta command. Returns its key, decoded if necessary.
fn meta_key<'a>(key: &'a [u8], flags: &MetaFlags<'_>) -> Result<std::borrow::Cow<'a, [u8]>, &'static str> {
    if flags.has_long_opaque() {
        return Err(lines::LONG_OPAQUE);
    }
    if flags.has(b'b') { base64::decode(key).map(Into::into).ok_or(lines::BAD_BASE64) } else { Ok(key.into()) }
}
