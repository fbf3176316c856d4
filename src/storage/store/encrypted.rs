//! A temporary store whose values are encrypted with a random key. The key exists only in memory, so what a killed process leaves on disk
//! cannot be read. The store's own keys are hashes, times and numbers, and stay as they are, because it sorts them.
//!
//! A stored value is the AES-256-GCM ciphertext, its tag, and the number from which its nonce is made. An empty value stays empty.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::{Bounds, Change, DiskStore, Entries, KeyFilter, Live, NotCached, Usage, View};
use crate::storage::StorageError;

const NUMBER_BYTES: usize = 8;
const TAG_BYTES: usize = 16;

pub struct EncryptedStore {
    store: Arc<dyn DiskStore>,
    cipher: Arc<Cipher>,
}

struct EncryptedView {
    view: Arc<dyn View>,
    cipher: Arc<Cipher>,
}

struct Cipher {
    key: LessSafeKey,
    /// Counts the encrypted values, so that no nonce repeats.
    next_number: AtomicU64,
    path: PathBuf,
}

impl EncryptedStore {
    /// Wraps the empty store at `path`. `key` must be random, and used for nothing else.
    pub fn new(store: Arc<dyn DiskStore>, path: &Path, key: &[u8; 32]) -> Self {
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("it has the cipher's length"));
        Self { store, cipher: Arc::new(Cipher { key, next_number: AtomicU64::new(0), path: path.to_owned() }) }
    }
}

impl Cipher {
    fn encrypt(&self, key: &[u8], value: Bytes) -> Bytes {
        if value.is_empty() {
            return value;
        }
        let number = self.next_number.fetch_add(1, Ordering::Relaxed).to_le_bytes();
        let mut bytes = Vec::with_capacity(value.len() + TAG_BYTES + NUMBER_BYTES);
        bytes.extend_from_slice(&value);
        let sealed = self.key.seal_in_place_append_tag(nonce(number), Aad::from(key), &mut bytes);
        sealed.expect("a value is far below the cipher's 64 GiB");
        bytes.extend_from_slice(&number);
        bytes.into()
    }

    fn decrypt(&self, key: &[u8], stored: Bytes) -> Result<Bytes, StorageError> {
        if stored.is_empty() {
            return Ok(stored);
        }
        let opened = stored.split_last_chunk().and_then(|(sealed, number)| {
            let mut bytes = sealed.to_vec();
            let length = self.key.open_in_place(nonce(*number), Aad::from(key), &mut bytes).ok()?.len();
            bytes.truncate(length);
            Some(bytes.into())
        });
        let what = || "a value cannot be decrypted".to_owned();
        opened.ok_or_else(|| StorageError::Damaged { path: self.path.clone(), offset: 0, what: what() })
    }
}

fn nonce(number: [u8; NUMBER_BYTES]) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..NUMBER_BYTES].copy_from_slice(&number);
    Nonce::assume_unique_for_key(bytes)
}

impl DiskStore for EncryptedStore {
    fn commit(&self, changes: &mut dyn Iterator<Item = Result<Change, StorageError>>) -> Result<(), StorageError> {
        self.store.commit(&mut changes.map(|change| {
            let (key, value) = change?;
            let value = value.map(|value| self.cipher.encrypt(&key, value));
            Ok((key, value))
        }))
    }

    fn view(&self) -> Arc<dyn View> {
        Arc::new(EncryptedView { view: self.store.view(), cipher: Arc::clone(&self.cipher) })
    }

    fn maintain(&self, live: &Live) -> Result<bool, StorageError> {
        self.store.maintain(live)
    }

    fn overhead_bytes(&self) -> usize {
        TAG_BYTES + NUMBER_BYTES
    }
}

impl View for EncryptedView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.view.get(key)?.map(|stored| self.cipher.decrypt(key, stored)).transpose()
    }

    /// Leaves it to a blocking read to report damage.
    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, NotCached> {
        self.view.get_cached(key)?.map(|stored| self.cipher.decrypt(key, stored).map_err(|_| NotCached)).transpose()
    }

    fn range<'a>(&'a self, bounds: Bounds<'a>, wanted: &'a KeyFilter) -> Entries<'a> {
        let mut has_failed = false;
        let entries = self.view.range(bounds, wanted).map(|entry| {
            let (key, stored) = entry?;
            let value = self.cipher.decrypt(&key, stored)?;
            Ok((key, value))
        });
        Box::new(entries.take_while(move |entry| !std::mem::replace(&mut has_failed, entry.is_err())))
    }

    fn is_surely_absent(&self, key: &[u8]) -> bool {
        self.view.is_surely_absent(key)
    }

    fn usage(&self) -> Usage {
        self.view.usage()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::Unbounded;

    use super::*;
    use crate::storage::store::lsm::{StoreOptions, Stores};
    use crate::storage::store::{BLOB_BYTES_MIN, part_bytes};

    #[test]
    fn values_come_back_only_through_the_key_and_small_parts_stay_out_of_blobs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        let plain: Arc<dyn DiskStore> = Arc::new(Stores::new(StoreOptions::default()).create(&path).unwrap());
        let store = EncryptedStore::new(Arc::clone(&plain), &path, &[1; 32]);
        let part = Bytes::from(vec![7; part_bytes(0, store.overhead_bytes())]);
        let entries = [("a", part.clone()), ("b", part.clone()), ("c", Bytes::new())]
            .map(|(key, value)| (Bytes::from(key), value));
        store.commit(&mut entries.iter().map(|(key, value)| Ok((key.clone(), Some(value.clone()))))).unwrap();

        let view = store.view();
        assert_eq!(view.range((Unbounded, Unbounded), &|_| true).collect::<Result<Vec<_>, _>>().unwrap(), entries);
        assert_eq!(view.get(b"a").unwrap(), Some(part.clone()));
        assert_eq!(view.get_cached(b"a"), Ok(Some(part.clone())));
        assert_eq!(view.get(b"d").unwrap(), None);

        let [first, second] = [b"a", b"b"].map(|key| plain.view().get(key).unwrap().unwrap());
        assert_eq!(first.len(), BLOB_BYTES_MIN - 1);
        assert!(first[..16] != part[..16] && first[..16] != second[..16]);
        let other = EncryptedStore::new(plain, &path, &[2; 32]).view();
        assert!(other.get(b"a").unwrap_err().is_damage());
        assert_eq!(other.range((Unbounded, Unbounded), &|_| true).count(), 1, "an error is the last item");
    }
}
