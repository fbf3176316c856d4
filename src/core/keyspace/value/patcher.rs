//! Applies a [patch](super::patch). The target of a slot migration uses this to update its earlier version of a value.
//!
//! Invariant: every operation is validated against the value. A mismatch is an error, never a panic.

use std::sync::Arc;

use super::Value;
use super::codec::{item, string_of};
use super::patch::{END, HEADER_BYTES, document};

/// Members are removed in batches, because a small sorted set is sorted for each lookup by position.
const MEMBERS_AT_ONCE: usize = 32;

/// Strings up to this length are rebuilt on completion, in the representation that suits their length.
const SHORT_BYTES_MAX: u64 = 4096;

/// A value that is being patched from an earlier version to a later one.
#[derive(Clone, Debug)]
pub struct Patcher {
    value: Value,
    /// Form and size of the later version.
    form: u8,
    size: u64,
    /// How many items of the later version are in place.
    at: usize,
    /// Items that the current operation has yet to insert. For a document: where the next operation starts in the buffered patch.
    left: u32,
    is_over: bool,
    /// The buffered bytes of an incomplete operation or item. Shared with frozen copies.
    rest: Arc<Vec<u8>>,
}

/// The progress of a [`Patcher`], from which another one can resume with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patching {
    /// The form of the later version.
    pub form: u8,
    /// The size of the later version.
    pub size: u64,
    /// How many items of the later version are in place.
    pub at: u64,
    /// Items that the current operation has yet to insert. For a document: where the next operation starts in the buffered patch.
    pub left: u32,
}

impl Patcher {
    /// Starts from the earlier version. `form` and `size` describe the later one.
    pub fn new(value: Value, form: u8, size: u64) -> Self {
        // A patch applies to the stream, including the notes. `finish` separates them from the bytes again.
        let value = if let Value::String(text) = value { Value::String(text.into_stream()) } else { value };
        Self { value, form, size, at: 0, left: 0, is_over: false, rest: Arc::default() }
    }

    /// Resumes from another patcher's progress. Fails if that progress is impossible for this value.
    pub fn resume(value: Value, place: Patching) -> Result<Self, &'static str> {
        let Patching { form, size, at, left } = place;
        let at = usize::try_from(at).ok().filter(|at| *at as u64 <= value.stream_size());
        let at = at.ok_or("a patch beyond the end of its value")?;
        Ok(Self { value, form, size, at, left, is_over: false, rest: Arc::default() })
    }

    pub const fn place(&self) -> Patching {
        Patching { form: self.form, size: self.size, at: self.at as u64, left: self.left }
    }

    /// The partly patched value, and the buffered bytes of an incomplete operation or item.
    pub fn so_far(&self) -> (&Value, &[u8]) {
        (&self.value, &self.rest)
    }

    pub const fn is_complete(&self) -> bool {
        self.is_over
    }

    /// Approximate memory usage.
    pub fn bytes_by(&self, size_of: impl FnOnce(&Value) -> u64) -> u64 {
        size_of(&self.value) + self.rest.len() as u64
    }

    /// Returns the partly patched value, so that the caller can free it.
    pub fn into_unfinished(self) -> Value {
        self.value
    }

    /// Consumes the prefix of `bytes` that belongs to the patch, and returns the rest.
    ///
    /// # Errors
    /// The patch does not match the value.
    pub fn push<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], &'static str> {
        let before = self.rest.len();
        let mut all = Arc::unwrap_or_clone(std::mem::take(&mut self.rest));
        let taken = if before == 0 {
            self.take(bytes)?
        } else {
            all.extend_from_slice(bytes);
            self.take(&all)?
        };
        if self.is_over {
            return Ok(&bytes[taken - before..]);
        }
        if before == 0 {
            all.extend_from_slice(&bytes[taken..]);
        } else {
            all.drain(..taken);
        }
        self.rest = Arc::new(all);
        Ok(&[])
    }

    /// Returns the later version. Fails if it does not have the expected size or form.
    pub fn finish(mut self) -> Result<Value, &'static str> {
        if !self.is_over || self.value.stream_size() != self.size {
            return Err("a patched value of another size");
        }
        self.value.take_form(self.form)?;
        if let Value::String(text) = &self.value
            && (self.size <= SHORT_BYTES_MAX || self.value.stream_form() != self.form)
        {
            return text.with_bytes(|bytes| string_of(self.form, bytes));
        }
        Ok(self.value)
    }

    /// Applies the complete operations and items in `bytes`. Returns the number of bytes consumed.
    fn take(&mut self, bytes: &[u8]) -> Result<usize, &'static str> {
        if let Value::Json(earlier) = &mut self.value {
            let Some(length) = document::find_end(bytes, &mut self.left)? else { return Ok(0) };
            if length > HEADER_BYTES {
                *earlier = Arc::new(earlier.patched(&bytes[..length])?);
            }
            self.is_over = true;
            return Ok(length);
        }
        let mut taken = 0;
        loop {
            while self.left > 0 {
                let Some(length) = self.insert(&bytes[taken..])? else { return Ok(taken) };
                taken += length;
            }
            let Some(header) = bytes[taken..].first_chunk::<HEADER_BYTES>() else { return Ok(taken) };
            let number = |range: std::ops::Range<usize>| {
                header[range].iter().rev().fold(0_u64, |number, byte| number << 8 | u64::from(*byte))
            };
            let (keep, drop, insert) = (number(0..8), number(8..12), number(12..16) as u32);
            if insert == END {
                self.is_over = true;
                return Ok(taken + HEADER_BYTES);
            }
            let (size, at) = (self.value.stream_size(), self.at as u64);
            if keep > size - at || drop > size - at - keep {
                return Err("a patch of more items than exist");
            }
            if let Value::String(_) = self.value
                && bytes.len() - taken - HEADER_BYTES < insert as usize
            {
                return Ok(taken);
            }
            taken += HEADER_BYTES;
            self.at += keep as usize;
            if let Value::String(text) = &mut self.value {
                let (at, added) = (self.at, &bytes[taken..taken + insert as usize]);
                text.edit(|whole| replace_bytes(whole, at, drop as usize, added));
                self.at += added.len();
                taken += added.len();
            } else {
                self.drop_items(drop as usize)?;
                self.left = insert;
            }
        }
    }

    fn drop_items(&mut self, count: usize) -> Result<(), &'static str> {
        const GONE: &str = "a patch of a missing item";
        let at = self.at;
        match &mut self.value {
            Value::String(_) => {}
            Value::Head(_) => super::Head::not_fetched(),
            Value::List(list) => list.remove_range(at..at + count),
            Value::Stream(stream) => Arc::make_mut(stream).remove_items(at..at + count),
            Value::Queue(queue) => Arc::make_mut(queue).remove_items(at..at + count),
            Value::Bloom(filter) => Arc::make_mut(filter).remove_items(at..at + count),
            Value::Json(_) => return Err("a patch of a document"),
            Value::Set(set) => {
                for _ in 0..count {
                    let member = set.with_nth(at, <[u8]>::to_vec).ok_or(GONE)?;
                    set.remove(&member);
                }
            }
            Value::Hash(hash) => {
                for _ in 0..count {
                    let name = hash.nth(at).ok_or(GONE)?.name.to_vec();
                    hash.remove(&name);
                }
            }
            Value::SortedSet(set) => {
                for removed in (0..count).step_by(MEMBERS_AT_ONCE) {
                    let wanted = MEMBERS_AT_ONCE.min(count - removed);
                    let members =
                        Vec::from_iter(set.iter_from_item(at).take(wanted).map(|(_, member, _)| member.to_vec()));
                    if members.len() < wanted {
                        return Err(GONE);
                    }
                    for member in members {
                        set.remove(&member);
                    }
                }
            }
        }
        Ok(())
    }

    /// Inserts the item at the start of `bytes` and returns its length, or `None` if it is incomplete.
    fn insert(&mut self, bytes: &[u8]) -> Result<Option<usize>, &'static str> {
        let Some(length) = self.value.insert_item(self.at, bytes)? else { return Ok(None) };
        let is_named = |name: Option<&[u8]>| name == item(bytes).map(|([name], _)| name);
        let is_in_place = match &self.value {
            Value::Set(set) => set.with_nth(self.at, |member| is_named(Some(member))) == Some(true),
            Value::Hash(hash) => is_named(hash.nth(self.at).map(|field| field.name)),
            Value::SortedSet(set) => is_named(set.iter_from_item(self.at).next().map(|(_, member, _)| member)),
            Value::String(_)
            | Value::List(_)
            | Value::Stream(_)
            | Value::Queue(_)
            | Value::Json(_)
            | Value::Bloom(_)
            | Value::Head(_) => true,
        };
        if !is_in_place {
            return Err("an item that is invalid at its position");
        }
        self.at += 1;
        self.left -= 1;
        Ok(Some(length))
    }
}

/// Replaces the `count` bytes at `at` with `added`.
fn replace_bytes(whole: &mut Vec<u8>, at: usize, count: usize, added: &[u8]) {
    if count == added.len() {
        whole[at..at + count].copy_from_slice(added);
    } else {
        whole.splice(at..at + count, added.iter().copied());
    }
}
