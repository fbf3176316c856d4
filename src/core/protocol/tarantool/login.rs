//! The greeting, and the `chap-sha1` login that uses its salt.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha1::{Digest, Sha1};
use subtle::ConstantTimeEq;

use super::key;
use super::msgpack::Packer;
use crate::topology::config::TarantoolConfig;

/// Two lines of equal length.
pub const GREETING_BYTES: usize = 128;
/// From 2.10.5 on, `net.box` would select from a further system space.
const VERSION: &str = "2.10.0";
const SCRAMBLE_BYTES: usize = 20;

/// Whether the server with this greeting knows `ID`. An older one would log an error for it.
pub fn knows_features(greeting: &[u8; GREETING_BYTES]) -> bool {
    let words = greeting.split(|byte| b" .".contains(byte)).skip(1).take(2);
    words.map(|word| std::str::from_utf8(word).ok()?.parse::<u32>().ok()).ge([Some(2), Some(10)])
}

/// The UUID of the server with this greeting. Empty if it has none.
pub fn uuid_of_greeting(greeting: &[u8; GREETING_BYTES]) -> String {
    let title = String::from_utf8_lossy(&greeting[..GREETING_BYTES / 2]);
    title.split_whitespace().nth(3).unwrap_or_default().to_owned()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Salt(pub [u8; 32]);

impl Salt {
    /// The greeting of the process with this random ID.
    pub fn greeting(&self, instance: u128) -> String {
        let hex = format!("{instance:032x}");
        // Connectors check that it is a UUID of version 4 and variant 1.
        let uuid = format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..]);
        let title = format!("Tarantool {VERSION} (Binary) {uuid}");
        format!("{title:63}\n{:63}\n", STANDARD.encode(self.0))
    }

    /// `None` for another program, and for Tarantool's console.
    pub fn of_greeting(greeting: &[u8; GREETING_BYTES]) -> Option<Self> {
        let (title, salt) = greeting.split_at(GREETING_BYTES / 2);
        let salt = STANDARD.decode(salt.trim_ascii()).ok().filter(|_| title.starts_with(b"Tarantool "))?;
        salt.first_chunk().copied().map(Self)
    }

    /// The body of an `AUTH` request.
    pub fn login(&self, config: &TarantoolConfig) -> Vec<u8> {
        let body = Packer::body(2).number(key::USER).text(&config.username);
        body.number(key::ARGUMENTS).array(2).text("chap-sha1").text(self.scramble(config)).0
    }

    pub fn admits(&self, config: &TarantoolConfig, user: &[u8], scramble: &[u8]) -> bool {
        (user.ct_eq(config.username.as_bytes()) & scramble.ct_eq(&self.scramble(config))).into()
    }

    fn scramble(&self, config: &TarantoolConfig) -> [u8; SCRAMBLE_BYTES] {
        let hash = Sha1::digest(config.password.reveal());
        let mask = Sha1::new().chain_update(&self.0[..SCRAMBLE_BYTES]).chain_update(Sha1::digest(hash)).finalize();
        std::array::from_fn(|at| hash[at] ^ mask[at])
    }
}
