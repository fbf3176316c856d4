//! Password hashes in `shards.toml`: SHA-256, as in Redis. A printed hash is masked to four digits.

use std::fmt;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use subtle::ConstantTimeEq;

/// The number of digits shown of a masked hash, enough to tell two apart.
const SHOWN_DIGITS: usize = 4;
/// A run of this many hexadecimal digits is treated as a secret.
const SECRET_DIGITS_MIN: usize = 32;

/// The SHA-256 of a password. Compared in constant time.
#[derive(Clone, Copy, Eq)]
pub struct PasswordHash([u8; SHA256_OUTPUT_LEN]);

impl PasswordHash {
    pub fn of(password: &[u8]) -> Self {
        Self(digest(&SHA256, password).as_ref().try_into().expect("a SHA-256 has this length"))
    }

    /// Reads 64 hexadecimal digits in lower case.
    pub fn parse(digits: &str) -> Option<Self> {
        if digits.len() != 2 * SHA256_OUTPUT_LEN || !digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            return None;
        }
        let byte = |at: usize| u8::from_str_radix(&digits[2 * at..2 * at + 2], 16).expect("they are digits");
        Some(Self(std::array::from_fn(byte)))
    }

    /// The full hash in hexadecimal.
    pub fn reveal(&self) -> String {
        self.0.map(|byte| format!("{byte:02x}")).concat()
    }
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", masked(&self.reveal()))
    }
}

/// Truncates everything in a text that looks like a hash, including in comments.
pub fn masked(text: &str) -> String {
    masked_from(text, SECRET_DIGITS_MIN)
}

/// Like `masked`, but only for runs as long as a full hash, so that names that resemble part of one are kept.
pub fn without_hashes(text: &str) -> String {
    masked_from(text, 2 * SHA256_OUTPUT_LEN)
}

/// Replaces each hash, masked or not, with its visible digits padded by zeros. The result parses again but reveals nothing more.
pub fn with_stand_ins(text: &str) -> String {
    let mut out = String::new();
    for piece in without_hashes(text).split_inclusive('…') {
        let shown = piece.strip_suffix('…').map(|start| start.bytes().rev().take_while(u8::is_ascii_hexdigit).count());
        match shown {
            Some(SHOWN_DIGITS) => {
                out.extend([piece.trim_end_matches('…'), &"0".repeat(2 * SHA256_OUTPUT_LEN - SHOWN_DIGITS)])
            }
            _ => out.push_str(piece),
        }
    }
    out
}

fn masked_from(text: &str, digits_min: usize) -> String {
    let mut out = String::new();
    for piece in text.split_inclusive(|c: char| !c.is_ascii_hexdigit()) {
        match piece.bytes().take_while(u8::is_ascii_hexdigit).count() {
            digits if digits >= digits_min => out.extend([&piece[..SHOWN_DIGITS], "…", &piece[digits..]]),
            _ => out.push_str(piece),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_sha_256_and_shows_four_digits() {
        let digits = "5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";
        let hash = PasswordHash::of(b"password");
        assert_eq!((hash.reveal().as_str(), PasswordHash::parse(digits)), (digits, Some(hash)));
        assert_ne!(hash, PasswordHash::of(b"Password"));
        assert_eq!(format!("{hash:?}"), "#5e88…");
        assert_eq!(masked(&format!("on #{digits}é ~cafe:* # was {digits}")), "on #5e88…é ~cafe:* # was 5e88…");
        let stand_in = format!("on #5e88{} and so on…", "0".repeat(60));
        assert_eq!(with_stand_ins(&format!("on #{digits} and so on…")), stand_in);
        assert_eq!(with_stand_ins("on #5e88… and so on…"), stand_in);
        for wrong in [&digits[1..], &digits.to_uppercase(), &digits.replace("5e", "é"), &digits.replace("5e", "+5")] {
            assert_eq!(PasswordHash::parse(wrong), None);
        }
    }
}
