//! DUMP and RESTORE, which transfer values between servers (see `rdb`).

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{
    CommandResult, Commands, ErrorReply, Read, ReadCall, Word, Write, WriteCall, integer, meter,
};
use crate::keyspace::rdb::file::{Untaken, translate};
use crate::keyspace::rdb::{RdbError, decode, dump, unseal, version_of};
use crate::keyspace::store::last_access::Stamp;
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::value::{Collection, ExpireAt, Stream, Value};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::gates::{LATER_PAYLOADS_FROM, READ_COUNTS_FROM};
use crate::topology::history::NEWER_PAYLOADS_FROM;
use crate::topology::{EvictionPolicy, Level};

pub const COMMANDS: Commands =
    &[("restore", Write(restore)), ("restore-asking", Write(restore)), ("dump", Read(dump_key))];

/// The bytes of a payload that are verified and copied in one step of a script. The decoder reports its work on items.
const PAYLOAD_BYTES_PER_STEP: usize = 4;

const BUSY_KEY: &str = "BUSYKEY Target key name already exists.";
const INVALID_TTL: &str = "ERR Invalid TTL value, must be >= 0";
const INVALID_IDLE_TIME: &str = "ERR Invalid IDLETIME value, must be >= 0";
const INVALID_FREQUENCY: &str = "ERR Invalid FREQ value, must be >= 0 and <= 255";
const BAD_FOOTER: &str = "ERR DUMP payload version or checksum are wrong";
const BAD_FORMAT: &str = "ERR Bad data format";

fn dump_key(call: &mut ReadCall<'_>) -> CommandResult {
    match call.find(call.args.get(1)) {
        Some(record) if matches!(record.value, Value::Queue(_)) => return Err(errors::NO_DUMP_FORM.into()),
        Some(record) => {
            // The payload is built, and then copied into the reply.
            meter::hold(2 * record.value.heap_bytes())?;
            call.reply.bulk(&dump(&record.value, call.time));
        }
        None => call.reply.null(),
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, Default)]
struct Options {
    replace: bool,
    absolute: bool,
    idle_seconds: Option<i64>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Self, ErrorReply> {
        let mut options = Self::default();
        let mut position = 4;
        while position < args.len() {
            let has_more = position + 1 < args.len();
            match Word::of(args.get(position)).as_slice() {
                b"REPLACE" => options.replace = true,
                b"ABSTTL" => options.absolute = true,
                b"IDLETIME" if has_more && options.frequency.is_none() => {
                    position += 1;
                    let seconds = integer(args, position)?;
                    if seconds < 0 {
                        return Err(INVALID_IDLE_TIME.into());
                    }
                    options.idle_seconds = Some(seconds);
                }
                b"FREQ" if has_more && options.idle_seconds.is_none() => {
                    position += 1;
                    options.frequency = Some(u8::try_from(integer(args, position)?).map_err(|_| INVALID_FREQUENCY)?);
                }
                _ => return Err(errors::SYNTAX.into()),
            }
            position += 1;
        }
        Ok(options)
    }

    /// As in Redis, only the option that the eviction policy uses (FREQ or IDLETIME) has an effect.
    fn stamp(self, policy: EvictionPolicy, now_ms: u64) -> Stamp {
        match (self.frequency, self.idle_seconds) {
            (Some(frequency), _) if policy.is_lfu() => Stamp::counted(now_ms, frequency),
            (_, Some(idle)) if !policy.is_lfu() => Stamp::idle_for((idle as u64).saturating_mul(1000), now_ms),
            _ => Stamp::at(now_ms),
        }
    }
}

/// The payload is validated here, when the entry is applied, so that all replicas reach the same result.
fn restore(call: &mut WriteCall<'_>) -> CommandResult {
    let options = Options::parse(call.args)?;
    let (key, time) = (call.args.get(1), call.time);
    if !options.replace && call.find(key).is_some() {
        return Err(BUSY_KEY.into());
    }
    let ttl = u64::try_from(integer(call.args, 2)?).map_err(|_| INVALID_TTL)?;
    let expire_at = match ttl {
        0 => None,
        // Each number fits in an `i64`, but their sum may not.
        ttl => ExpireAt::new(ttl.saturating_add_signed(time.origin_ms(options.absolute)).max(1)),
    };
    if expire_at.is_some_and(|at| i64::try_from(at.get()).is_err()) {
        return Err(errors::invalid_expire("restore").into());
    }
    meter::charge(call.args.get(3).len() / PAYLOAD_BYTES_PER_STEP)?;
    let string_bytes_max = call.keyspace.limits().value_bytes_max as usize;
    let value = value_of(call.args.get(3), string_bytes_max, call.keyspace.level()).map_err(text_of)?;
    let left = live(value, time).filter(|_| expire_at.is_none_or(|at| at.get() > time.now_ms));
    match left {
        Some(value) => {
            call.keyspace.put_as_new(key, value, expire_at);
            call.notify(EventClass::Generic, "restore", key);
            let stamp = options.stamp(call.keyspace.policy(), call.keyspace.log_time().get());
            call.keyspace.peek(key).into_iter().for_each(|record| record.accessed.set(stamp));
        }
        None => drop(call.delete(key)),
    }
    call.reply.ok();
    Ok(())
}

fn value_of(payload: &[u8], string_bytes_max: usize, level: Level) -> Result<Value, RdbError> {
    const VERSION_OF_REDIS_8_10: u16 = 15;
    let is_later = version_of(payload).is_some_and(|version| version > VERSION_OF_REDIS_8_10);
    let translated_from = if is_later { LATER_PAYLOADS_FROM } else { NEWER_PAYLOADS_FROM };
    let payload = if level >= translated_from { translate(payload) } else { Ok(payload.into()) };
    let payload = payload.map_err(|untaken| match untaken {
        Untaken::NoValue(error) => error,
        Untaken::TooLarge => RdbError::TooLarge,
        Untaken::Module(_) | Untaken::Array => RdbError::Malformed("an object of unknown form"),
    })?;
    let mut value = decode(unseal(&payload)?, string_bytes_max, level)?;
    if let Some(stream) = Stream::of_mut(&mut value).filter(|_| level >= READ_COUNTS_FROM) {
        stream.limit_read_counts();
    }
    Ok(value)
}

/// Converts field expiries from wall-clock time to the slot's time, and drops expired fields. Returns `None` if nothing is left.
fn live(mut value: Value, time: SlotTime) -> Option<Value> {
    let now_ms = time.now_ms;
    if time.distance_ms != 0 {
        value.shift_expiries(time.origin_ms(true));
    }
    if value.is_gone(now_ms) {
        return None;
    }
    if let Value::Hash(hash) = &mut value
        && hash.next_expiry().is_some_and(|at| at.get() <= now_ms)
    {
        hash.remove_expired(now_ms, usize::MAX);
    }
    Some(value)
}

fn text_of(error: RdbError) -> ErrorReply {
    match error {
        RdbError::Footer => BAD_FOOTER.into(),
        RdbError::Malformed(_) => BAD_FORMAT.into(),
        RdbError::FilterTooLarge => "ERR the payload has a Bloom filter that exceeds the limit of 64 MiB".into(),
        RdbError::TooLarge => errors::STRING_TOO_LONG.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::rdb::seal;
    use crate::keyspace::tests::{apply, read, whole};
    use crate::keyspace::{Entry, Keyspace};
    use crate::protocol::resp::request::write_array;
    use crate::topology::{Database, LogTime, Selection};

    fn restore(keyspace: &mut Keyspace, time: u64, ttl: &str, object: &[u8], options: &str) -> String {
        let (mut payload, mut request, mut out) = (object.to_vec(), Vec::new(), Vec::new());
        seal(&mut payload, 11);
        let mut words = vec![&b"RESTORE"[..], b"k", ttl.as_bytes(), &payload];
        words.extend(options.split_whitespace().map(str::as_bytes));
        write_array(&mut request, words.into_iter());
        let entry = Entry::Write {
            seen: 0,
            time: LogTime(time),
            seed: 0,
            selection: Selection::DEFAULT,
            resp3: false,
            identity: None,
            request: &request,
        };
        keyspace.apply(&entry, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn restore_sets_the_expiry_and_the_idle_time() {
        let mut keyspace = whole();
        let time = 100_000_000;
        assert_eq!(restore(&mut keyspace, time, "500", b"\0\x01a", ""), "+OK\r\n");
        assert_eq!(read(&keyspace, time, "PTTL k"), ":500\r\n");
        assert_eq!(restore(&mut keyspace, time, "0", b"\0\x01b", ""), format!("-{BUSY_KEY}\r\n"));
        assert_eq!(read(&keyspace, time, "PTTL k"), ":500\r\n");
        assert_eq!(restore(&mut keyspace, time, "100000700", b"\0\x01b", "replace absttl idletime 1000"), "+OK\r\n");
        assert_eq!(read(&keyspace, time, "OBJECT IDLETIME k"), ":1000\r\n");
        assert_eq!(read(&keyspace, time, "PTTL k"), ":700\r\n");
        assert_eq!(read(&keyspace, time, "GET k"), "$1\r\nb\r\n");
        assert_eq!(read(&keyspace, time, "OBJECT IDLETIME k"), ":0\r\n");
    }

    #[test]
    fn restoring_an_expired_value_removes_the_key() {
        let mut keyspace = whole();
        apply(&mut keyspace, 1000, "SET k v");
        assert_eq!(restore(&mut keyspace, 1000, "1000", b"\0\x01b", "ABSTTL REPLACE"), "+OK\r\n");
        assert_eq!(read(&keyspace, 1000, "EXISTS k"), ":0\r\n");
        // Fields at 500 and never; then the first alone.
        let fields = b"\x16\x02\x01a\x01v\xf4\x01\0\0\0\0\0\0\x01b\x01v\xff\xff\xff\xff\xff\xff\xff\xff";
        assert_eq!(restore(&mut keyspace, 1000, "0", fields, ""), "+OK\r\n");
        assert_eq!(keyspace.next_expiry(), None, "no timer for a field that is not there");
        assert_eq!(read(&keyspace, 1000, "EXISTS k"), ":1\r\n");
        let field = b"\x16\x01\x01a\x01v\xf4\x01\0\0\0\0\0\0";
        assert_eq!(restore(&mut keyspace, 1000, "0", field, "REPLACE"), "+OK\r\n");
        assert_eq!(read(&keyspace, 1000, "EXISTS k"), ":0\r\n");
    }

    #[test]
    fn values_of_redis_7_4_need_their_level() {
        let mut payload = b"\x18\x64\0\0\0\0\0\0\0\x01\x03\x01a\x01v".to_vec();
        seal(&mut payload, 12);
        assert_eq!(value_of(&payload, 10, Level::FIRST).err(), Some(RdbError::Footer));
        let Ok(Value::Hash(hash)) = value_of(&payload, 10, NEWER_PAYLOADS_FROM) else { panic!("no hash") };
        assert_eq!(hash.next_expiry(), ExpireAt::new(102));
    }

    #[test]
    fn a_refused_restore_changes_nothing() {
        let mut keyspace = whole();
        apply(&mut keyspace, 1000, "SET k v");
        let version = keyspace.version_of(Database::FIRST, b"k");
        for (ttl, object, options, error) in [
            ("0", &b"\0\x01a"[..], "", BUSY_KEY),
            ("x", b"\0\x01a", "", BUSY_KEY),
            ("x", b"", "REPLACE", errors::NOT_AN_INTEGER),
            ("-1", b"", "REPLACE", INVALID_TTL),
            ("9223372036854775807", b"\0\x01a", "REPLACE", "ERR invalid expire time in 'restore' command"),
            ("0", b"\0\x02a", "REPLACE", BAD_FORMAT),
            ("0", b"\0\x01a", "REPLACE foo", errors::SYNTAX),
            ("0", b"\0\x01a", "REPLACE IDLETIME", errors::SYNTAX),
            ("0", b"\0\x01a", "REPLACE IDLETIME -1", INVALID_IDLE_TIME),
            ("0", b"\0\x01a", "REPLACE FREQ 256", INVALID_FREQUENCY),
            ("0", b"\0\x01a", "REPLACE FREQ 1 IDLETIME 1", errors::SYNTAX),
        ] {
            assert_eq!(restore(&mut keyspace, 1000, ttl, object, options), format!("-{error}\r\n"));
        }
        assert_eq!(apply(&mut keyspace, 1000, "RESTORE k 0 tooshort REPLACE"), format!("-{BAD_FOOTER}\r\n"));
        assert_eq!(keyspace.version_of(Database::FIRST, b"k"), version);
    }
}
