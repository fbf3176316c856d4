//! memcached's meta commands. Each takes a key and the client's flags verbatim, and `ms` also data. A reply that `q` suppresses is empty.
//!
//! `mg` is a write if it has `T` or `N`. Otherwise it is a read, which may find that its client should refresh the key. Only the log can
//! decide which client wins that right, so the read returns a follow-up request, `MC.WIN`, which carries the reply and completes it.

use super::item::{self, CachedString, StoreOutcome, Storing};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Write, WriteCall};
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::value::{ExpireAt, Notes, Text, Value};
use crate::protocol::memcached::decimal::DecimalText;
use crate::protocol::memcached::{MetaFlags, around_marks, base64, lines};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::Database;

pub const COMMANDS: Commands = &[
    ("mc.mg", Read(get)),
    ("mc.win", Write(win)),
    ("mc.mgt", Write(|call| get_and_change(call, false))),
    ("mc.mgn", Write(|call| get_and_change(call, true))),
    ("mc.ms", Write(set)),
    ("mc.md", Write(delete)),
    ("mc.ma", Write(count)),
    ("mc.me", Read(debug)),
];

/// The flags that affect each kind of reply.
const OF_GET: &[u8] = b"cfhklNORstT";
const OF_COUNTER: &[u8] = b"ckNOtT";
const OF_SET: &[u8] = b"ckO";
const OF_NOTHING: &[u8] = b"kO";

#[derive(Clone, Copy)]
struct Meta<'a> {
    key: &'a [u8],
    flags: MetaFlags<'a>,
    time: SlotTime,
}

/// The item state that flags report and modify. Flags apply in order: `T30 t` reports the new expiry, and `t T30` the old one.
#[derive(Default)]
struct Told {
    size: usize,
    token: u64,
    notes: Notes,
    idle_seconds: u64,
    expire_at: Option<ExpireAt>,
    /// Whether this request created the item.
    is_new: bool,
    /// Whether the item is due for a refresh.
    is_due: bool,
}

impl Told {
    fn of(item: CachedString<'_>, database: Database) -> Self {
        let (size, token, notes) = (item.text.len(), item.token(database), item.text.notes());
        Self { size, token, notes, expire_at: item.record.expire_at(), is_due: notes.is_stale, ..Self::default() }
    }

    const fn wins(&self) -> bool {
        self.is_due && !self.notes.is_won
    }
}

impl<'a> Meta<'a> {
    fn of(args: Args<'a>, time: SlotTime) -> Result<Self, ErrorReply> {
        Ok(Self { key: args.get(1), flags: MetaFlags::parse(args.get(2), || true)?, time })
    }

    fn expire_at(&self, expiry: Option<i64>) -> Option<ExpireAt> {
        item::expire_at(expiry?, self.time)
    }

    fn put_key(&self, line: &mut Vec<u8>) {
        if self.flags.has(b'b') { base64::encode(self.key, line) } else { line.extend_from_slice(self.key) }
    }

    /// Writes the remaining seconds, rounded up, or -1 for no expiry.
    fn put_seconds_left(&self, line: &mut Vec<u8>, name: &[u8], expire_at: Option<ExpireAt>) {
        match expire_at {
            Some(at) => put_number(line, name, self.time.left_ms(at).div_ceil(1000)),
            None => line.extend_from_slice(&[name, b"-1"].concat()),
        }
    }

    /// Builds a reply line without its terminator: `code`, and the output of the request's flags that are in `letters`.
    fn line(&self, code: &[u8], letters: &[u8], told: &mut Told) -> Vec<u8> {
        let mut line = Vec::with_capacity(64);
        if code == b"VA" {
            put_number(&mut line, b"VA ", told.size as u64);
        } else {
            line.extend_from_slice(code);
        }
        for word in self.flags.words().filter(|word| letters.contains(&word[0])) {
            match word[0] {
                b'T' => told.expire_at = self.expire_at(self.flags.expiry),
                b'N' if told.is_new => told.expire_at = self.expire_at(self.flags.vivify),
                b'R' => told.is_due |= told.expire_at.is_some() && told.expire_at < self.expire_at(self.flags.recache),
                b'c' => put_number(&mut line, b" c", told.token),
                b'f' => put_number(&mut line, b" f", told.notes.flags.into()),
                // Reads leave no trace in the replicated state, so any key that is not new may have been read.
                b'h' => put_number(&mut line, b" h", u64::from(!told.is_new)),
                b'l' => put_number(&mut line, b" l", told.idle_seconds),
                b's' => put_number(&mut line, b" s", told.size as u64),
                b't' => self.put_seconds_left(&mut line, b" t", told.expire_at),
                b'O' => line.extend(b" ".iter().chain(word)),
                b'k' => {
                    line.extend_from_slice(b" k");
                    self.put_key(&mut line);
                    line.extend_from_slice(if self.flags.has(b'b') { b" b" } else { b"" });
                }
                _ => {}
            }
        }
        line
    }

    fn line_of_item(&self, letters: &[u8], told: &mut Told) -> Vec<u8> {
        self.line(if self.flags.has(b'v') { b"VA" } else { b"HD" }, letters, told)
    }

    /// Writes a line with marks, and the data if it was requested.
    fn reply_item(&self, reply: &mut ReplyWriter<'_>, line: &[u8], marks: &[u8], text: &Text) {
        if self.flags.has(b'v') {
            text.with_bytes(|data| reply.bulk_of(&[line, marks, b"\r\n", data, b"\r\n"]));
        } else {
            reply.bulk_of(&[line, marks, b"\r\n"]);
        }
    }

    /// Writes a reply that has no item. `q` suppresses it if `is_usual`.
    fn reply_code(&self, reply: &mut ReplyWriter<'_>, code: &[u8], is_usual: bool) {
        if is_usual && self.flags.has(b'q') {
            return reply.bulk(b"");
        }
        reply.bulk_of(&[&self.line(code, OF_NOTHING, &mut Told::default()), b"\r\n"]);
    }
}

fn put_number(line: &mut Vec<u8>, name: &[u8], number: u64) {
    line.extend_from_slice(name);
    line.extend_from_slice(DecimalText::of(number).as_bytes());
}

/// `Z`: another client is refreshing the item. `X`: it is stale. `W`: this client should refresh it.
const fn marks(notes: Notes, wins: bool) -> &'static [u8] {
    match (notes.is_won, notes.is_stale, wins) {
        (true, true, _) => b" Z X",
        (true, false, _) => b" Z",
        (false, true, true) => b" X W",
        (false, true, false) => b" X",
        (false, false, true) => b" W",
        (false, false, false) => b"",
    }
}

/// Returns 0 for a logged read, because the last access time differs between replicas and a logged reply must not.
fn idle_seconds(call: &ReadCall<'_>, item: CachedString<'_>) -> u64 {
    if call.logged.is_some() { 0 } else { item.record.accessed.get().idle_ms(call.clock.get()) / 1000 }
}

fn get(call: &mut ReadCall<'_>) -> CommandResult {
    let meta = Meta::of(call.args, call.time)?;
    let Some(item) = call.peek(meta.key).and_then(CachedString::of) else {
        meta.reply_code(&mut call.reply, b"EN", true);
        return Ok(());
    };
    let mut told = Told::of(item, call.selection.database);
    told.idle_seconds = idle_seconds(call, item);
    if !meta.flags.has(b'u') {
        call.note_read(item.record);
    }
    let line = meta.line_of_item(OF_GET, &mut told);
    if !told.wins() {
        meta.reply_item(&mut call.reply, &line, marks(told.notes, false), item.text);
        return Ok(());
    }
    call.reply.array(5);
    for argument in [b"MC.WIN", meta.key, DecimalText::of(told.token).as_bytes(), marks(told.notes, false)] {
        call.reply.bulk(argument);
    }
    meta.reply_item(&mut call.reply, &line, b"", item.text);
    Ok(())
}

/// `MC.WIN key token marks reply`. A client also loses if the key has changed, because the value that it read no longer needs a refresh.
fn win(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, token, database) =
        (call.args.get(1), item::number::<u64>(call.args.get(2))?, call.keyspace.selection().database);
    let item = call.find(key).and_then(CachedString::of);
    let wins = item.is_some_and(|item| item.token(database) == token && !item.text.notes().is_won);
    if wins {
        mark_won(call, key);
    }
    let notes = Notes { flags: 0, is_stale: !call.args.get(3).is_empty(), is_won: !wins };
    let (before, behind) = around_marks(call.args.get(4));
    call.reply.bulk_of(&[before, marks(notes, wins), behind]);
    Ok(())
}

fn mark_won(call: &mut WriteCall<'_>, key: &[u8]) {
    call.keyspace.keeping_version(key, |keyspace| item::mark(keyspace, key, |notes| notes.is_won = true));
}

fn get_and_change(call: &mut WriteCall<'_>, vivifies: bool) -> CommandResult {
    let meta = Meta::of(call.args, call.time)?;
    let is_new = vivifies && CachedString::find(call, meta.key)?.is_none();
    if is_new {
        call.keyspace.put(meta.key, Value::String(Text::plain(b"")), None);
        call.notify(EventClass::String, "set", meta.key);
    }
    let Some(item) = call.keyspace.peek(meta.key).and_then(CachedString::of) else {
        meta.reply_code(&mut call.reply, b"EN", true);
        return Ok(());
    };
    item.record.touch(call.keyspace.log_time().get());
    let mut told = Told::of(item, call.keyspace.selection().database);
    (told.is_new, told.is_due) = (is_new, is_new || told.is_due);
    let line = meta.line_of_item(OF_GET, &mut told);
    meta.reply_item(&mut call.reply, &line, marks(told.notes, told.wins()), item.text);
    if told.wins() {
        mark_won(call, meta.key);
    }
    item::touch(call, meta.key, told.expire_at);
    item::end(call, meta.key);
    Ok(())
}

fn set(call: &mut WriteCall<'_>) -> CommandResult {
    let meta @ Meta { key, flags, .. } = Meta::of(call.args, call.time)?;
    let storing = Storing {
        mode: flags.mode.unwrap_or(b'S'),
        flags: flags.client_flags,
        expiry: flags.expiry.unwrap_or(0),
        token: flags.token,
        may_be_stale: flags.has(b'I'),
        data: call.args.get(3),
    };
    let outcome = storing.store(call, key)?;
    let stored = call.keyspace.peek(key).and_then(CachedString::of).filter(|_| outcome == StoreOutcome::Stored);
    let mut told = stored.map(|item| Told::of(item, call.keyspace.selection().database)).unwrap_or_default();
    item::end(call, key);
    let code = match outcome {
        StoreOutcome::Stored if flags.has(b'q') => {
            call.reply.bulk(b"");
            return Ok(());
        }
        StoreOutcome::Stored => b"HD",
        StoreOutcome::NotStored => b"NS",
        StoreOutcome::Exists => b"EX",
        StoreOutcome::NotFound => b"NF",
    };
    call.reply.bulk_of(&[&meta.line(code, OF_SET, &mut told), b"\r\n"]);
    Ok(())
}

fn delete(call: &mut WriteCall<'_>) -> CommandResult {
    let meta @ Meta { key, flags, .. } = Meta::of(call.args, call.time)?;
    let token = CachedString::find(call, key)?.map(|item| item.token(call.keyspace.selection().database));
    let code = match token {
        None => b"NF",
        Some(token) if flags.token.is_some_and(|wanted| wanted != token) => b"EX",
        Some(_) if flags.has(b'I') => {
            item::mark(&mut call.keyspace, key, |notes| (notes.is_stale, notes.is_won) = (true, false));
            if flags.expiry.is_some() {
                item::touch(call, key, meta.expire_at(flags.expiry));
                item::end(call, key);
            }
            b"HD"
        }
        Some(_) => {
            call.delete(key);
            b"HD"
        }
    };
    meta.reply_code(&mut call.reply, code, code == b"HD");
    Ok(())
}

fn count(call: &mut WriteCall<'_>) -> CommandResult {
    let meta @ Meta { key, flags, .. } = Meta::of(call.args, call.time)?;
    let (old, database) = (CachedString::find(call, key)?, call.keyspace.selection().database);
    let is_new = old.is_none();
    let number = match old {
        Some(old) if old.text.with_bytes(<[u8]>::is_empty) => return Err(lines::NOT_A_NUMBER.into()),
        Some(old) if flags.token.is_some_and(|token| token != 0 && token != old.token(database)) => Err(b"EX"),
        Some(old) => Ok(item::counted(old.text, !matches!(flags.mode, Some(b'D' | b'-')), flags.delta.unwrap_or(1))?),
        None => flags.vivify.map(|_| flags.initial).ok_or(b"NF"),
    };
    match number {
        Ok(number) => item::set_counter(call, key, number),
        Err(code) => {
            meta.reply_code(&mut call.reply, code, false);
            return Ok(());
        }
    }
    let item = call.keyspace.peek(key).and_then(CachedString::of).expect("it was set a moment ago");
    let mut told = Told { is_new, ..Told::of(item, database) };
    let line = meta.line_of_item(OF_COUNTER, &mut told);
    if flags.has(b'q') && !is_new {
        call.reply.bulk(b"");
    } else {
        meta.reply_item(&mut call.reply, &line, b"", item.text);
    }
    item::touch(call, key, told.expire_at);
    item::end(call, key);
    Ok(())
}

fn debug(call: &mut ReadCall<'_>) -> CommandResult {
    let meta = Meta::of(call.args, call.time)?;
    let Some(item) = call.peek(meta.key).and_then(CachedString::of) else {
        call.reply.simple("EN");
        return Ok(());
    };
    let mut line = b"ME ".to_vec();
    meta.put_key(&mut line);
    meta.put_seconds_left(&mut line, b" exp=", item.record.expire_at());
    put_number(&mut line, b" la=", idle_seconds(call, item));
    put_number(&mut line, b" cas=", item.token(call.selection.database));
    put_number(&mut line, b" fetch=yes cls=1 size=", item.record.bytes());
    call.reply.bulk_of(&[&line, b"\r\n"]);
    Ok(())
}
