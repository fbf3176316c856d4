//! The keys that the scripts of a request have read, for `CLIENT TRACKING`. They precede the reply if a call
//! [asks for them](super::CallHead::reports_reads), so a retry gets them from the reply cache too.
//!
//! Little endian: `'^' | u32 length`, then `u32 length | key` for each key. An empty list means that there were too many.

use std::collections::BTreeSet;

use super::call::split_sized;

/// No RESP reply starts with this byte.
const MARK: u8 = b'^';
/// The size limit of the list. A client whose scripts read more is told to drop its whole cache.
const LIST_BYTES_MAX: usize = 1 << 20;

/// The keys collected so far.
#[derive(Debug, Default)]
pub struct KeysRead {
    keys: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl KeysRead {
    pub fn add(&mut self, key: &[u8]) {
        if self.bytes <= LIST_BYTES_MAX && !self.keys.contains(key) {
            self.bytes += size_of::<u32>() + key.len();
            self.keys.insert(key.into());
        }
    }

    pub fn merge(&mut self, other: &Self) {
        other.keys.iter().for_each(|key| self.add(key));
    }

    /// Inserts the list before the reply that begins at `start`, unless no key was read.
    #[inline]
    pub fn put_before(&self, start: usize, out: &mut Vec<u8>) {
        if self.keys.is_empty() {
            return;
        }
        let length = if self.bytes <= LIST_BYTES_MAX { self.bytes } else { 0 };
        let mut list = vec![MARK];
        list.extend_from_slice(&(length as u32).to_le_bytes());
        for key in self.keys.iter().take_while(|_| length > 0) {
            list.extend_from_slice(&(key.len() as u32).to_le_bytes());
            list.extend_from_slice(key);
        }
        out.splice(start..start, list);
    }
}

/// The list and the rest of an answer, if it has a list.
#[inline]
pub fn split_keys_read(answer: &[u8]) -> Option<(&[u8], &[u8])> {
    split_sized(answer.strip_prefix(&[MARK])?)
}

/// The keys of a list; none if there were too many to list.
pub fn listed_keys(mut list: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    (!list.is_empty()).then(|| {
        std::iter::from_fn(move || {
            let (key, rest) = split_sized(list)?;
            list = rest;
            Some(key)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_each_key_once_or_says_that_it_is_too_long() {
        let listed = |keys: &[&[u8]]| {
            let (mut read, mut merged, mut out) = (KeysRead::default(), KeysRead::default(), b"+OK\r\n".to_vec());
            keys.iter().for_each(|key| read.add(key));
            merged.merge(&read);
            merged.put_before(0, &mut out);
            let (list, reply) = split_keys_read(&out)?;
            assert_eq!(reply, b"+OK\r\n");
            Some(listed_keys(list).map(|keys| keys.map(<[u8]>::len).collect::<Vec<_>>()))
        };
        assert_eq!(listed(&[]), None);
        assert_eq!(listed(&[b"ab", b"", b"ab"]), Some(Some(vec![0, 2])));
        assert_eq!(listed(&[b"a", &vec![0; LIST_BYTES_MAX]]), Some(None));
    }
}
