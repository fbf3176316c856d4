//! The encryption of backup objects with the operator's key file.
//!
//! Each object has a random salt. HKDF-SHA256 derives the object's own AES-256-GCM key from the salt and the file, and the salt also
//! supplies the nonce. So no key is used twice, however many objects and processes there are.

use std::path::Path;
use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use super::BackupError;
use crate::net::Entropy;
use crate::storage::small_file::{FileRead, read_small_blocking};

const SALT_BYTES: usize = 32;
/// HKDF does not slow down guessing, so a short password will not do.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 16..=64 << 10;

/// The key material from a key file.
#[derive(Clone)]
pub struct BackupKey(Arc<[u8]>);

impl BackupKey {
    /// Reads a key file, which may be a pipe.
    ///
    /// # Errors
    /// The file cannot be read, or is too short or too long to be a key.
    pub fn read(path: &Path) -> Result<Self, BackupError> {
        let found = read_small_blocking(path);
        if found == FileRead::Missing && looks_like_a_key(path) {
            let reason = "--key-file: there is no such file; it takes the name of a file, not the key itself";
            return Err(BackupError::Refused(reason.to_owned()));
        }
        let key = found.bytes().map_err(str::to_owned).and_then(Self::of_file);
        key.map_err(|reason| BackupError::Refused(format!("--key-file {}: {reason}", path.display())))
    }

    /// A key that exists only in memory.
    pub(super) fn random() -> Self {
        Self(Entropy::system().hex(256).as_bytes().into())
    }

    /// Binary files count byte for byte. Text gives the same key whatever its encoding and line ends, because a key is often pasted back
    /// from a password manager on the day of the restore.
    pub(super) fn of_file(bytes: &[u8]) -> Result<Self, String> {
        let text = text_of(bytes).map(|text| text.split(['\r', '\n']).map(str::trim).collect::<String>());
        let key = text.as_ref().map_or(bytes, |text| text.as_bytes());
        if !KEY_BYTES.contains(&key.len()) {
            let (least, most) = (KEY_BYTES.start(), KEY_BYTES.end());
            return Err(format!("a key has {least} to {most} bytes: create one with `openssl rand -hex 32`"));
        }
        Ok(Self(key.into()))
    }

    /// Encrypts `bytes[from..]` in place, and appends the tag and the salt. The tag also covers `name` and `bytes[..from]`.
    pub(super) fn encrypt(&self, name: &str, bytes: &mut Vec<u8>, from: usize) {
        let entropy = Entropy::system();
        let salt = [entropy.next_u128().to_le_bytes(), entropy.next_u128().to_le_bytes()].concat();
        let ((key, nonce), (head, body)) = (self.derive(&salt), bytes.split_at_mut(from));
        let tag = key.seal_in_place_separate_tag(nonce, associated(head, name), body);
        bytes.extend_from_slice(tag.expect("an object is far below the cipher's 64 GiB").as_ref());
        bytes.extend_from_slice(&salt);
    }

    /// Reverses [`encrypt`](Self::encrypt). Returns `None` if the key, the name or any byte differs.
    pub(super) fn decrypt<'a>(&self, name: &str, bytes: &'a mut [u8], from: usize) -> Option<&'a [u8]> {
        let (head, rest) = bytes.split_at_mut_checked(from)?;
        let (body, salt) = rest.split_last_chunk_mut::<SALT_BYTES>()?;
        let (key, nonce) = self.derive(salt);
        key.open_in_place(nonce, associated(head, name), body).ok().map(|content| &*content)
    }

    fn derive(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[b"pontoon backup object"], &AES_256_GCM).expect("one block of output");
        let nonce = Nonce::try_assume_unique_for_key(&salt[..NONCE_LEN]).expect("it has that length");
        (LessSafeKey::new(UnboundKey::from(key)), nonce)
    }
}

fn associated(head: &[u8], name: &str) -> Aad<Vec<u8>> {
    Aad::from([head, name.as_bytes()].concat())
}

/// The content of a text file: UTF-8, or ASCII in UTF-16 as PowerShell writes it.
fn text_of(bytes: &[u8]) -> Option<String> {
    let wide = |rest: &[u8], unit: fn([u8; 2]) -> u16| -> Option<String> {
        let ascii = |pair: &[u8]| u8::try_from(unit(pair.try_into().ok()?)).ok().filter(u8::is_ascii).map(char::from);
        rest.chunks(2).map(ascii).collect()
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes)?,
        _ => std::str::from_utf8(bytes).ok()?.trim_start_matches('\u{feff}').to_owned(),
    };
    text.chars().all(|c| !c.is_control() || c.is_whitespace()).then_some(text)
}

/// Whether an error that quotes this path might put a key into a log.
fn looks_like_a_key(path: &Path) -> bool {
    let bytes = path.as_os_str().as_encoded_bytes();
    bytes.len() >= *KEY_BYTES.start()
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(byte))
        && !path.parent().is_some_and(Path::is_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "00112233445566778899aabbccddeeff";

    #[test]
    fn a_key_is_the_same_however_its_text_was_saved() {
        let key = |bytes: &[u8]| BackupKey::of_file(bytes).map(|key| key.0.to_vec());
        let windows = format!("\u{feff}{HEX}\r\n");
        let wide = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(unit));
        let wrapped = format!("  {}\n{} \n\n", &HEX[..9], &HEX[9..]);
        for file in [HEX.into(), wrapped.into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes), windows.clone().into()]
        {
            assert_eq!(key(&file), Ok(HEX.into()));
        }
        let binary = [&[0xff, 0xfe, b' '][..], &[0x80; 28], b"\n"].concat();
        assert_eq!(key(&binary), Ok(binary));
        for short in ["", "password\n", &"\n".repeat(40)] {
            assert!(key(short.as_bytes()).unwrap_err().contains("openssl rand"));
        }
    }

    #[test]
    fn a_key_in_place_of_its_file_is_not_repeated() {
        let error = |path: &str| BackupKey::read(Path::new(path)).err().unwrap().to_string();
        assert!(!error(HEX).contains(HEX));
        assert_eq!(error("/no/backup.key"), "--key-file /no/backup.key: there is no such file");
    }

    #[test]
    fn the_tag_covers_the_name_the_head_and_the_content() {
        let key = BackupKey::of_file(HEX.as_bytes()).unwrap();
        let [mut sealed, mut again] = [(); 2].map(|()| b"head:content".to_vec());
        key.encrypt("a", &mut sealed, 5);
        key.encrypt("a", &mut again, 5);
        assert_ne!(sealed[5..12], again[5..12]);
        assert_eq!(key.decrypt("a", &mut again, 5), Some(&b"content"[..]));
        assert_eq!(key.decrypt("b", &mut sealed.clone(), 5), None);
        for at in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[at] ^= 1;
            assert_eq!(key.decrypt("a", &mut flipped, 5), None, "{at}");
            assert_eq!(key.decrypt("a", &mut sealed[..at].to_vec(), 5), None, "{at}");
        }
    }
}
