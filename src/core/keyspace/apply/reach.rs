//! Predicts from the current state how large a short write will make a value. The leader needs this before it proposes many such writes at
//! once, because apply must execute everything in the log.
//!
//! The prediction covers commands that take an offset or a capacity, and those whose result is at least as large as one of their inputs. Other results
//! (`SINTERSTORE`, `SORT` with `STORE` and so on) are counted only once they exist.

use crate::keyspace::Store;
use crate::keyspace::call::{integer, text_of};
use crate::keyspace::commands::{bits, bloom};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::Record;
use crate::keyspace::value::{Bloom, Collection};
use crate::protocol::command::{CommandGroup, CommandId, resolve};
use crate::protocol::resp::request::Args;
use crate::topology::Database;

/// A key that a write may grow by more than the size of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach<'a> {
    pub key: &'a [u8],
    /// A lower bound on its size after the write.
    pub bytes: u64,
    /// Its current size.
    pub present_bytes: u64,
}

impl Store {
    /// Predicts the growth that a request causes, if it is a command that can amplify its size.
    pub fn reach<'a>(&self, args: Args<'a>, database: Database) -> Option<Reach<'a>> {
        use CommandId as C;
        let spec = resolve(args).ok()?;
        let bytes_of = |key: &[u8]| self.resident(FullKey::new(database, key)).map_or(0, Record::bytes);
        let (place, bytes) = match spec.id {
            C::SetBit => (1, bits::reach_of_setbit(args, self.limits())?),
            C::BitField => (1, bits::reach_of_bitfield(args, self.limits())?),
            C::SetRange => {
                let (offset, patch) = (u64::try_from(integer(args, 2).ok()?).ok()?, args.get(3).len() as u64);
                let end = offset.saturating_add(patch);
                (1, Some(end).filter(|end| patch > 0 && *end <= u64::from(self.limits().value_bytes_max))?)
            }
            C::BitOp => {
                let length = |key: &[u8]| Some(text_of(self.resident(FullKey::new(database, key))?).ok()?.len() as u64);
                (2, args.from(3).filter_map(length).max()?)
            }
            C::Copy => (2, bytes_of(args.get(1))),
            C::PfMerge | C::SUnionStore => (1, args.from(2).map(bytes_of).max()?),
            C::ZUnionStore => (1, spec.key_positions(args).skip(1).map(|at| bytes_of(args.get(at))).max()?),
            _ if spec.group == CommandGroup::Bloom && spec.is_write() => {
                let present = self.resident(FullKey::new(database, args.get(1)));
                (1, bloom::reach(spec, args, present.and_then(|record| Bloom::of(&record.value)))?)
            }
            _ => return None,
        };
        let key = args.get(place);
        // A copy to another database may have the same name as its source.
        let present_bytes = if spec.id == C::Copy && key == args.get(1) { 0 } else { bytes_of(key) };
        (bytes > present_bytes).then_some(Reach { key, bytes, present_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::{apply, whole};
    use crate::protocol::resp::request::{parse_array, write_array};

    #[test]
    fn a_write_reaches_its_predicted_size() {
        let mut keyspace = whole();
        keyspace.rise(crate::topology::Level::NEWEST);
        for line in
            ["SETRANGE long 99999 x", "SADD set a b c", "ZADD sorted 1 a 2 b", "PFADD dense", "PFDEBUG TODENSE dense"]
        {
            apply(&mut keyspace, 1, line);
        }
        (0..100).for_each(|n| drop(apply(&mut keyspace, 1, &format!("SADD large member:{n}"))));
        for (line, reaches) in [
            ("SETBIT new:1 799999 1", true),
            ("SETBIT long 799999 1", false),
            ("SETBIT long 8000000 1", true),
            ("SETBIT new 99999999999 1", false),
            ("SETRANGE new:2 100000 abc", true),
            ("SETRANGE new 100000 ", false),
            ("SETRANGE new 99999999 x", false),
            ("BITFIELD new:3 GET u8 0 SET u8 #70000 1", true),
            ("BITFIELD new GET u8 #70000", false),
            ("BITOP NOT new:4 long", true),
            ("BITOP OR new none", false),
            ("COPY large new:5", true),
            ("SUNIONSTORE new:6 set large", true),
            ("ZUNIONSTORE new:7 2 sorted none", true),
            ("PFMERGE new:9 none dense", true),
            ("BF.RESERVE new:10 0.01 100000", true),
            ("BF.ADD new:10 a", false),
            ("BF.INSERT new:11 CAPACITY 1 EXPANSION 30000 ITEMS a", true),
            ("BF.ADD new:11 b", true),
            ("BF.RESERVE new 0.01 1000000000", false),
            ("SET new:8 x", false),
        ] {
            let (mut request, mut spans) = (Vec::new(), Vec::new());
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            write_array(&mut request, words.into_iter());
            parse_array(&request, &mut spans).unwrap();
            let args = Args::new(&request, &spans);
            let reach = keyspace.reach(args, Database::FIRST);
            let before = keyspace.usage().bytes;
            apply(&mut keyspace, 1, line);
            let grown = keyspace.usage().bytes - before;
            assert_eq!(reach.is_some(), reaches, "{line}: {reach:?}");
            let expected = reach.map_or(0, |reach| reach.bytes - reach.present_bytes);
            assert!(grown + 200 > expected && (!reaches || grown < 2 * expected + 200), "{line}: {grown} {expected}");
        }
    }
}
