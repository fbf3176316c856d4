//! Commands that modify a stream's entries: XADD, XTRIM, XDEL, XSETID.

use super::arguments::{self, INVALID_ID};
use super::references::{REFERENCE_STEPS, References};
use super::replies::write_id;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, integer, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Collection, Message, Stream, StreamHead, StreamId};
use crate::planted::{self, Bug};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::gates::READ_COUNTS_FROM;
use crate::topology::history::REDIS_8_FROM;

pub const COMMANDS: Commands =
    &[("xadd", Write(xadd)), ("xtrim", Write(xtrim)), ("xdel", Write(xdel)), ("xsetid", Write(xsetid))];

/// `~` trims whole blocks, which end at this many entries or bytes. These are Redis's default node limits.
const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 4096;
/// The maximum number of entries that `~` trims, unless `LIMIT` overrides it.
const TRIMMED_MAX: usize = 100 * BLOCK_ENTRIES;

const TWO_THRESHOLDS: &str = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
const NEGATIVE_LENGTH: &str = "ERR The MAXLEN argument must be >= 0.";
const NEGATIVE_LIMIT: &str = "ERR The LIMIT argument must be >= 0.";
const LIMIT_ALONE: &str = "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy";
const LIMIT_OF_EXACT: &str = "ERR syntax error, LIMIT cannot be used without the special ~ option";
const NO_THRESHOLD: &str = "ERR syntax error, XTRIM must be called with a trimming strategy";
const TWO_PRODUCERS: &str = "ERR syntax error, IDMP/IDMPAUTO specified multiple times";
const PRODUCER_WITH_ID: &str = "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs";
const NO_PRODUCER: &str = "ERR syntax error, IDMP requires a non-empty producer ID";
const NO_AUTO_PRODUCER: &str = "ERR syntax error, IDMPAUTO requires a non-empty producer ID";
const NO_MESSAGE: &str = "ERR syntax error, IDMP requires a non-empty idempotent ID";
const LEAST_ID: &str = "ERR The ID specified in XADD must be greater than 0-0";
const OLD_ID: &str = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
const NO_ID_LEFT: &str = "ERR The stream has exhausted the last possible ID, unable to add more items";
const NEGATIVE_ADDED: &str = "ERR entries_added must be positive";
const BELOW_GIVEN_DELETED: &str = "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id";
const BELOW_DELETED: &str = "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id";
const BELOW_LAST_ENTRY: &str = "ERR The ID specified in XSETID is smaller than the target stream top item";
const BELOW_LENGTH: &str = "ERR The entries_added specified in XSETID is smaller than the target stream length";

/// The ID argument of XADD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum NewId {
    #[default]
    Any,
    OfTime(u64),
    Exactly(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, &'static str> {
        let sequence = |text: &[u8]| if text == b"*" { Some(None) } else { StreamId::parse_part(text).map(Some) };
        Ok(match StreamId::parse_parts(text, sequence).ok_or(INVALID_ID)? {
            (ms, Some(None)) => Self::OfTime(ms),
            (ms, given) => Self::Exactly(StreamId { ms, sequence: given.flatten().unwrap_or(0) }),
        })
    }

    /// While the clock is behind the last ID, the sequence is incremented. So IDs never repeat, whatever the next leader's clock shows.
    fn after(self, last: StreamId, now_ms: u64) -> Result<StreamId, &'static str> {
        let next = last.next().ok_or(NO_ID_LEFT)?;
        if planted::is(Bug::IdByClockAlone) && matches!(self, Self::Any) && now_ms < last.ms {
            return Ok(StreamId { ms: now_ms, sequence: 0 });
        }
        let id = match self {
            Self::Any => next.max(StreamId { ms: now_ms, sequence: 0 }),
            Self::OfTime(ms) if ms == next.ms => next,
            Self::OfTime(ms) => StreamId { ms, sequence: 0 },
            Self::Exactly(id) => id,
        };
        if id > last { Ok(id) } else { Err(OLD_ID) }
    }
}

/// Which entries a trim keeps.
#[derive(Clone, Copy, Debug)]
enum Threshold {
    Length(usize),
    From(StreamId),
}

impl Threshold {
    /// How many of a stream's `length` entries it does not keep.
    #[inline]
    fn excess(self, stream: &Stream, length: usize) -> usize {
        match self {
            Self::Length(most) => length.saturating_sub(most),
            Self::From(id) => length - stream.entries(id..=StreamId::MAX).len(),
        }
    }
}

/// An upper bound on the steps of the trim of an XADD or XTRIM. `None` if it has none, or only one with the default limit.
pub(super) fn trim_steps<'a>(args: Args<'_>, adds: bool, find: impl Fn(&[u8]) -> Option<&'a Stream>) -> Option<u64> {
    let options = Options::parse(args, adds, Level::NEWEST).ok();
    let options = options.filter(|it| !it.is_approximate || it.limit.is_some() || it.considers_groups().is_some())?;
    let (threshold, stream) = (options.threshold?, find(args.get(1))?);
    let length = stream.length();
    Some(match threshold.excess(stream, length) {
        // It may also pass every pending entry.
        excess @ 1.. if options.considers_groups().is_some() => {
            (excess + stream.len() - length) * (stream.groups().len() + 1) * REFERENCE_STEPS
        }
        excess => excess,
    } as u64)
}

#[derive(Clone, Copy, Debug, Default)]
struct Options {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// The position after `MAXLEN` or `MINID`.
    threshold_start: usize,
    limit: Option<usize>,
    references: Option<References>,
    must_exist: bool,
    /// The position of `IDMP` or `IDMPAUTO`, and its number of arguments.
    producer: Option<(usize, usize)>,
    id: NewId,
    /// The position after the options, where XADD has its ID.
    end: usize,
}

impl Options {
    #[inline]
    fn parse(args: Args<'_>, adds: bool, level: Level) -> Result<Self, ErrorReply> {
        let (mut options, mut at) = (Self::default(), 2);
        while at < args.len() && !(adds && args.get(at) == b"*") {
            let has_more = at + 1 < args.len();
            match Word::of(args.get(at)).as_slice() {
                word @ (b"MAXLEN" | b"MINID") if has_more => at = options.take_threshold(args, at, word == b"MINID")?,
                b"LIMIT" if has_more => {
                    at += 1;
                    options.limit = Some(usize::try_from(integer(args, at)?).map_err(|_| NEGATIVE_LIMIT)?);
                }
                b"NOMKSTREAM" if adds => options.must_exist = true,
                word if options.references.is_none() && level >= REDIS_8_FROM && References::of(word).is_some() => {
                    options.references = References::of(word);
                }
                b"IDMP" if adds && at + 2 < args.len() && level >= REDIS_8_FROM => {
                    at = options.take_producer(args, at, 2)?
                }
                b"IDMPAUTO" if adds && has_more && level >= REDIS_8_FROM => at = options.take_producer(args, at, 1)?,
                _ if adds => {
                    options.id = NewId::parse(args.get(at))?;
                    break;
                }
                _ => return Err(errors::SYNTAX.into()),
            }
            at += 1;
        }
        match (options.threshold, options.limit) {
            (None, Some(1..)) => Err(LIMIT_ALONE.into()),
            (None, _) if !adds => Err(NO_THRESHOLD.into()),
            (_, Some(_)) if !options.is_approximate => Err(LIMIT_OF_EXACT.into()),
            _ => Ok(Self { end: at, ..options }),
        }
    }

    /// Parses the threshold, and returns the position of its last argument.
    fn take_threshold(&mut self, args: Args<'_>, mut at: usize, is_id: bool) -> Result<usize, ErrorReply> {
        if self.threshold.is_some() {
            return Err(TWO_THRESHOLDS.into());
        }
        at += 1;
        self.threshold_start = at;
        if at + 1 < args.len() && matches!(args.get(at), b"~" | b"=") {
            self.is_approximate = args.get(at) == b"~";
            at += 1;
        }
        self.threshold = Some(match is_id {
            true => Threshold::From(arguments::id(args.get(at))?),
            false => Threshold::Length(usize::try_from(integer(args, at)?).map_err(|_| NEGATIVE_LENGTH)?),
        });
        Ok(at)
    }

    /// Parses `IDMP` or `IDMPAUTO`, which has `count` arguments, and returns the position of the last.
    fn take_producer(&mut self, args: Args<'_>, at: usize, count: usize) -> Result<usize, &'static str> {
        match self.producer.replace((at, count)) {
            Some(_) => Err(TWO_PRODUCERS),
            None if args.get(at + 1).is_empty() => Err(if count == 1 { NO_AUTO_PRODUCER } else { NO_PRODUCER }),
            None if args.get(at + count).is_empty() => Err(NO_MESSAGE),
            None => Ok(at + count),
        }
    }

    #[inline]
    fn message(&self, args: Args<'_>) -> Option<Message> {
        Some(match self.producer? {
            (at, 1) => Message::of_content(args.get(at + 1), args.from(self.end + 1)),
            (at, _) => Message::named(args.get(at + 1), args.get(at + 2)),
        })
    }

    fn considers_groups(&self) -> Option<References> {
        self.references.filter(|references| *references != References::Keep)
    }

    /// Returns the number of removed entries.
    #[inline]
    fn trim(&self, stream: &mut Stream) -> usize {
        let Some(threshold) = self.threshold else { return 0 };
        let length = stream.length();
        let excess = threshold.excess(stream, length);
        if let Some(references) = self.considers_groups().filter(|_| excess > 0) {
            let limit = self.limit.or(self.is_approximate.then_some(TRIMMED_MAX)).filter(|limit| *limit > 0);
            let last = match threshold {
                Threshold::Length(_) => StreamId::MAX,
                Threshold::From(id) => id.previous().unwrap_or(StreamId::MIN),
            };
            return references.trim(stream, limit.map_or(excess, |limit| excess.min(limit)), last);
        }
        let count = match self.limit {
            _ if !self.is_approximate => excess,
            Some(0) => whole_blocks(stream, length, excess),
            limit => whole_blocks(stream, length, excess.min(limit.unwrap_or(TRIMMED_MAX))),
        };
        if count > 0 && meter::spend(meter::of_cutting(count, length)) {
            stream.trim(count);
        }
        count
    }
}

/// The number of entries in the leading whole blocks that total at most `most`. Blocks are aligned to the first entry ever added.
fn whole_blocks(stream: &Stream, length: usize, most: usize) -> usize {
    let (gone_before, mut count) = (stream.head().added.saturating_sub(length as u64) as usize, 0);
    while count < most
        && let Some(first) = stream.first_of_last(length - count)
    {
        let entries = (BLOCK_BYTES / first.fields.bytes().max(1)).clamp(1, BLOCK_ENTRIES);
        let end = length.min(count + entries - (gone_before + count) % entries);
        if end > most {
            break;
        }
        count = end;
    }
    count
}

/// The position of the `~` in an XADD that trims approximately.
pub fn approximation_position(args: Args<'_>) -> Option<usize> {
    let options = Options::parse(args, true, Level::NEWEST).ok()?;
    options.is_approximate.then_some(options.threshold_start)
}

/// What an import makes of an idempotent XADD that Redis has logged. An import leaves out the messages that a stream remembers.
#[derive(Debug, PartialEq, Eq)]
pub enum ImportedAdd<'a> {
    /// The same request without its producer.
    Plain(Vec<&'a [u8]>),
    /// It added nothing: Redis replaces the `*` of any other with the new ID.
    Duplicate,
}

/// `None` unless this XADD has a producer.
pub fn imported_add(args: Args<'_>) -> Option<ImportedAdd<'_>> {
    let options = Options::parse(args, true, Level::NEWEST).ok()?;
    let (at, count) = options.producer?;
    Some(match options.id {
        NewId::Any => ImportedAdd::Duplicate,
        _ => ImportedAdd::Plain(args.from(0).take(at).chain(args.from(at + 1 + count)).collect()),
    })
}

fn xadd(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, now_ms) = (call.args, call.time.date_ms());
    let (key, options) = (args.get(1), Options::parse(args, true, call.keyspace.level())?);
    if options.producer.is_some() && options.id != NewId::Any {
        return Err(PRODUCER_WITH_ID.into());
    }
    let strings = args.len().saturating_sub(options.end + 1);
    if strings == 0 || !strings.is_multiple_of(2) {
        return Err(errors::wrong_arity("xadd").into());
    }
    if options.id == NewId::Exactly(StreamId::MIN) {
        return Err(LEAST_ID.into());
    }
    let message = options.message(args);
    // Returns the entry's ID and, unless the message is a duplicate, the number of trimmed entries.
    let add = |stream: &mut Stream| {
        if let Some(id) = message.and_then(|message| stream.note_if_duplicate(message, now_ms)) {
            return Ok((id, None));
        }
        let head = stream.head();
        let id = options.id.after(head.last, now_ms)?;
        stream.push(id, args.from(options.end + 1));
        stream.set_head(StreamHead { last: id, added: head.added.wrapping_add(1), ..head });
        if let Some(message) = message {
            stream.remember(message, id, now_ms);
        }
        Ok::<_, &str>((id, Some(options.trim(stream))))
    };
    let present = call.keyspace.edit_present(key, |stream| {
        let added = add(stream);
        (Changed::when(added.is_ok()), added)
    })?;
    let (id, trimmed) = match present {
        Some(added) => added?,
        None if options.must_exist => {
            call.reply.null();
            return Ok(());
        }
        None => {
            let mut stream = Stream::default();
            let added = add(&mut stream)?;
            call.keyspace.put(key, stream.into_value(), None);
            added
        }
    };
    write_id(&mut call.reply, id);
    let Some(trimmed) = trimmed else { return Ok(()) };
    call.notify(EventClass::Stream, "xadd", key);
    if trimmed > 0 {
        call.notify(EventClass::Stream, "xtrim", key);
    }
    call.note_ready(key);
    Ok(())
}

fn xtrim(call: &mut WriteCall<'_>) -> CommandResult {
    let options = Options::parse(call.args, false, call.keyspace.level())?;
    remove(call, "xtrim", |stream| options.trim(stream))
}

fn xdel(call: &mut WriteCall<'_>) -> CommandResult {
    // If the key does not exist, the IDs are not validated.
    if call.collection::<Stream>(call.args.get(1))?.is_none() {
        call.reply.integer(0);
        return Ok(());
    }
    let ids = arguments::ids(call.args, 2)?;
    remove(call, "xdel", |stream| ids.filter(|id| stream.delete(*id)).count())
}

/// Removes entries, and replies with the count.
fn remove(call: &mut WriteCall<'_>, event: &str, remove: impl FnOnce(&mut Stream) -> usize) -> CommandResult {
    let key = call.args.get(1);
    let edited = call.keyspace.edit_present(key, |stream| {
        let count = remove(stream);
        (Changed::when(count > 0), count)
    })?;
    let count = edited.unwrap_or(0);
    if count > 0 {
        call.notify(EventClass::Stream, event, key);
    }
    call.reply.integer(count as i64);
    Ok(())
}

fn xsetid(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let (key, last) = (args.get(1), arguments::id(args.get(2))?);
    let (mut added, mut deleted) = (None, StreamId::MIN);
    for at in (3..args.len()).step_by(2) {
        match Word::of(args.get(at)).as_slice() {
            b"ENTRIESADDED" if at + 1 < args.len() => {
                added = Some(u64::try_from(integer(args, at + 1)?).map_err(|_| NEGATIVE_ADDED)?);
            }
            b"MAXDELETEDID" if at + 1 < args.len() => {
                deleted = Some(arguments::id(args.get(at + 1))?).filter(|id| *id <= last).ok_or(BELOW_GIVEN_DELETED)?;
            }
            _ => return Err(errors::SYNTAX.into()),
        }
    }
    let stream: &Stream = call.collection(key)?.ok_or(errors::NO_SUCH_KEY)?;
    let head = stream.head();
    if last < head.deleted {
        return Err(BELOW_DELETED.into());
    }
    if stream.entries_after(last).len() > 0 {
        return Err(BELOW_LAST_ENTRY.into());
    }
    if added.is_some_and(|added| added < stream.length() as u64) {
        return Err(BELOW_LENGTH.into());
    }
    let group_count = stream.groups().len();
    let limits_groups = call.keyspace.level() >= READ_COUNTS_FROM && added.is_some_and(|added| added < head.added);
    if limits_groups {
        meter::charge(group_count * REFERENCE_STEPS)?;
    }
    let deleted = if deleted == StreamId::MIN { head.deleted } else { deleted };
    let head = StreamHead { last, deleted, added: added.unwrap_or(head.added) };
    call.edit(key, |stream: &mut Stream| {
        stream.set_head(head);
        if limits_groups {
            stream.limit_read_counts();
        }
        (Changed::Yes, ())
    })?;
    call.notify(EventClass::Stream, "xsetid", key);
    call.reply.ok();
    Ok(())
}
