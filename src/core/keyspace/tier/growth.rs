//! Decides whether a write would grow a value that has reached its size limit, by trying it on a copy of its slots.

use super::DiskView;
use crate::keyspace::commands::streams::approximation_position;
use crate::keyspace::commands::{bloom, json};
use crate::keyspace::poison::command_names;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::Value;
use crate::keyspace::{Entry, Keyspace, SLOW_STEPS, contained};
use crate::protocol::command::{CommandGroup, CommandId, Flag, KeyFlag, Route, resolve};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::txn::Operation;
use crate::protocol::resp::request::{Args, request_of};
use crate::topology::{Database, Selection};

/// Elements may be replaced by longer ones until the value exceeds its limit by this fraction.
const HEADROOM_ONE_IN: u64 = 8;
/// Beyond that, a counter may still gain digits.
const DIGITS_MAX: u64 = 32;

impl DiskView<&Keyspace> {
    /// A write that is too slow to try counts as growth. Scripts are not judged. The request's keys must be in memory.
    ///
    /// Returns `None` if the write panics. It must then be rejected, since it would stop the shard.
    #[cold]
    pub fn grows_full_value(&self, body: RequestBody<'_>, selection: Selection, limit_bytes: u64) -> Option<bool> {
        let grows = contained(|| self.try_for_growth(body, selection, limit_bytes));
        grows.inspect_err(|panic| panic.fail_request("the size check of a write", &command_names(body))).ok()
    }

    fn try_for_growth(&self, body: RequestBody<'_>, selection: Selection, limit_bytes: u64) -> bool {
        let (mut full, mut slots, mut digits_max) = (Vec::new(), Vec::new(), DIGITS_MAX);
        body.any_selected(selection, &mut Vec::new(), |args, selection| {
            let Ok(spec) = resolve(args) else { return false };
            slots.extend(spec.slots(args, selection));
            let mut positions = spec.key_positions(args);
            while let Some((at, flags)) = positions.next_with_flags().filter(|_| spec.flags.has(Flag::DenyOom)) {
                let may_grow = flags.has(KeyFlag::Insert) || flags.has(KeyFlag::Update);
                if may_grow && self.size_at(selection.database, args.get(at)).1 >= limit_bytes {
                    full.push((selection.database, args.get(at).to_vec()));
                    if !args.is(0, "hincrby") && !args.is(0, "hincrbyfloat") {
                        digits_max = 0;
                    }
                }
            }
            false
        });
        if full.is_empty() {
            return false;
        }
        slots.sort_unstable();
        slots.dedup();
        let mut trial = self.keyspace.fork_of(slots.into_iter());
        body.any_selected(selection, &mut Vec::new(), |args, selection| {
            trial
                .disk()
                .lengthens_full_string(args, selection.database, limit_bytes)
                .or_else(|| trial.disk().grows_full_module_value(args, selection.database, limit_bytes))
                .unwrap_or_else(|| !trial.disk_mut().try_write(args, selection))
        }) || full.iter().any(|(database, key)| {
            let [(elements, bytes), after] = [self.keyspace, &trial].map(|it| it.disk().size_at(*database, key));
            let bytes_max = (limit_bytes + limit_bytes / HEADROOM_ONE_IN).max(bytes + digits_max);
            after.0 > elements && after.1 >= limit_bytes || after.1 > bytes_max
        })
    }

    /// The elements and the bytes of a key.
    fn size_at(&self, database: Database, key: &[u8]) -> (usize, u64) {
        let Some(record) = self.keyspace.resident(FullKey::new(database, key)) else { return (0, 0) };
        let elements = match &record.value {
            Value::String(text) => text.len(),
            Value::List(list) => list.len(),
            Value::Set(set) => set.len(),
            Value::Hash(hash) => hash.len(),
            Value::SortedSet(set) => set.len(),
            Value::Stream(stream) => stream.length(),
            Value::Json(_) => 1,
            Value::Bloom(filter) => filter.layers().len(),
            Value::Queue(_) | Value::Head(_) => return (0, 0),
        };
        (elements, record.bytes())
    }

    /// Judges an edit of a full string by its arguments, since a trial would copy the string. `None` for other commands.
    fn lengthens_full_string(&self, args: Args<'_>, database: Database, limit_bytes: u64) -> Option<bool> {
        let record = (args.len() > 2).then(|| self.keyspace.resident(FullKey::new(database, args.get(1))))??;
        let Value::String(text) = &record.value else { return None };
        let length = text.len() as u64;
        edit_end(args, length).filter(|_| record.bytes() >= limit_bytes).map(|end| end > length)
    }

    /// Judges a write to a full document or filter by its arguments, since a trial would be too slow. `None` if they do not settle it.
    fn grows_full_module_value(&self, args: Args<'_>, database: Database, limit_bytes: u64) -> Option<bool> {
        let spec = resolve(args).ok().filter(|spec| spec.is_of_modules() && spec.is_write() && spec.key_step() == 1)?;
        let record =
            self.keyspace.resident(FullKey::new(database, args.get(1))).filter(|it| it.bytes() >= limit_bytes)?;
        match (&record.value, spec.group) {
            (Value::Bloom(filter), CommandGroup::Bloom) => Some(bloom::reach(spec, args, Some(filter)).is_some()),
            (Value::Json(document), CommandGroup::Json) => {
                let length = document.text_len();
                let after = json::length_after(spec, args, length);
                (after <= length || after as u64 <= limit_bytes + limit_bytes / HEADROOM_ONE_IN).then_some(false)
            }
            _ => None,
        }
    }
}

impl DiskView<&mut Keyspace> {
    /// Returns `false` if the command cannot be tried.
    fn try_write(&mut self, args: Args<'_>, selection: Selection) -> bool {
        let Some(spec) = resolve(args).ok().filter(|it| it.is_write() && it.route != Route::Script) else {
            return true;
        };
        let mut words = Vec::from_iter(args.from(0));
        // Approximate trimming bounds a stream too, although most calls remove nothing.
        if let Some(at) = (spec.id == CommandId::XAdd).then(|| approximation_position(args)).flatten() {
            words[at] = b"=";
            if args.len() > at + 3 && args.is(at + 2, "limit") {
                words.drain(at + 2..at + 4);
            }
        }
        let (request, time, resp3, seed) = (&request_of(&words), self.keyspace.log_time(), false, 0);
        let entry = Entry::Write { time, seed, resp3, identity: None, seen: u64::MAX, selection, request };
        let operation = Operation::Command { selection, resp3, seed, request };
        self.needs(&entry).is_ready()
            && self.keyspace.estimate_operation(operation, SLOW_STEPS, &mut Vec::new()) < SLOW_STEPS
            && self.keyspace.apply(&entry, &mut Vec::new()).is_ok()
    }
}

/// The length that a command which edits a string in place needs. A malformed number counts as 0, since the command will fail.
fn edit_end(args: Args<'_>, length: u64) -> Option<u64> {
    let number = |text: &[u8]| str::from_utf8(text).ok().and_then(|it| it.parse::<u32>().ok()).map_or(0, u64::from);
    if args.is(0, "append") {
        Some(length + args.get(2).len() as u64)
    } else if args.is(0, "setrange") && args.len() == 4 {
        Some(number(args.get(2)) + args.get(3).len() as u64)
    } else if args.is(0, "setbit") {
        Some(number(args.get(2)) / 8 + 1)
    } else if args.is(0, "bitfield") {
        let ends = (2..args.len() - 2).filter(|at| args.is(*at, "set") || args.is(*at, "incrby")).map(|at| {
            let (bits, offset) = (args.get(at + 1).get(1..).map_or(0, number), args.get(at + 2));
            (offset.strip_prefix(b"#").map_or_else(|| number(offset), |it| number(it) * bits) + bits).div_ceil(8)
        });
        Some(ends.max().unwrap_or(0))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::{apply, whole};
    use crate::topology::Level;

    #[test]
    fn a_full_document_or_filter_takes_writes_that_are_too_slow_to_try() {
        let mut keyspace = crate::keyspace::tests::newest();
        apply(&mut keyspace, 1000, &format!(r#"JSON.SET d $ {{"n":1,"s":"{}"}}"#, "x".repeat(1 << 20)));
        apply(&mut keyspace, 1000, "BF.RESERVE f 1e-100 20000");
        let add = |count| format!("BF.MADD f{}", " item".repeat(count));
        let append = format!(r#"JSON.STRAPPEND d s "{}""#, "x".repeat(1 << 18));
        for (line, grows) in [
            ("JSON.SET d $ {}", false),
            ("JSON.NUMINCRBY d n 1", false),
            (&append, true),
            (&add(500), false),
            (&add(20_001), true),
        ] {
            let request = request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
            let judged = keyspace.disk().grows_full_value(RequestBody::Command(&request), Selection::DEFAULT, 1 << 20);
            assert_eq!(judged, Some(grows), "{line:.30}");
        }
    }

    #[test]
    fn a_full_value_takes_every_write_but_those_that_grow_it() {
        let mut keyspace = whole();
        keyspace.rise(Level::NEWEST);
        for number in 0..50 {
            for line in ["HSET h # 9", "RPUSH l #", "XADD s * f #", "ZADD z 1 #"] {
                apply(&mut keyspace, 1000, &line.replace('#', &format!("element-{number:02}")));
            }
        }
        apply(&mut keyspace, 1000, "SETRANGE t 999 x");
        let grows = |line: &str| {
            let request = request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
            keyspace.disk().grows_full_value(RequestBody::Command(&request), Selection::DEFAULT, 500)
        };
        let allowed = "HSET h element-01 x;HINCRBY h element-01 1;BLMOVE l other LEFT RIGHT 0;RPOPLPUSH l l;LSET l 0 x;\
            XADD s MAXLEN 50 * f v;XADD s MAXLEN ~ 50 LIMIT 200 * f v;XADD s NOMKSTREAM KEEPREF MAXLEN ~ 50 * f v;\
            ZINCRBY z 1 element-01;ZUNIONSTORE other 1 z;SET h v;\
            SETRANGE t 998 ab;SETBIT t 7999 1;BITFIELD t GET u8 9000 INCRBY u8 #999 1";
        let refused = format!(
            "APPEND t x;SETRANGE t 999 ab;SETBIT t 8000 1;BITFIELD t SET u8 7993 1;\
            HSET h new x;RPUSH l x;XADD s MAXLEN ~ 99 * f v;ZADD z 1 new;LSET l 0 {}",
            "x".repeat(999)
        );
        allowed.split(';').for_each(|line| assert_eq!(grows(line), Some(false), "{line}"));
        refused.split(';').for_each(|line| assert_eq!(grows(line), Some(true), "{line}"));
        if cfg!(debug_assertions) {
            crate::keyspace::failpoint::arm(Some("panic:bad"));
            assert_eq!(grows("RPUSH l bad"), None);
        }
    }
}
