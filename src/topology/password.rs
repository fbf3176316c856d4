//! Passwords as `shards.toml` has them: their SHA-256, as in Redis. Printed, a hash shows four digits only.

use std::fmt;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use subtle::ConstantTimeEq;

/// Digits of a hash that people may see: enough to tell two apart.
const SHOWN_DIGITS: usize = 4;
/// So many hexadecimal digits in a row are taken for a secret.
const SECRET_DIGITS_MIN: usize = 32;

/// The SHA-256 of a password. Compared in constant time.
#[derive(Clone, Copy, Eq)]
pub struct PasswordHash([u8; SHA256_OUTPUT_LEN]);

impl PasswordHash {
    /// The hash of a password.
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

    /// All digits.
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

/// A text in which all that looks like a hash is cut short. That finds those in comments too.
pub fn masked(text: &str) -> String {
    let mut out = String::new();
    for piece in text.split_inclusive(|c: char| !c.is_ascii_hexdigit()) {
        match piece.bytes().take_while(u8::is_ascii_hexdigit).count() {
            digits @ SECRET_DIGITS_MIN.. => out.extend([&piece[..SHOWN_DIGITS], "…", &piece[digits..]]),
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
        for wrong in [&digits[1..], &digits.to_uppercase(), &digits.replace("5e", "é"), &digits.replace("5e", "+5")] {
            assert_eq!(PasswordHash::parse(wrong), None);
        }
    }
}
