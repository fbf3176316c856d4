//! Dashboard authentication: every request needs the access key. Local connections get no exemption, which keeps out other users of the
//! machine, DNS rebinding attacks, and remote clients that a sidecar makes look local.
//!
//! A browser sends the key once in the URL, and receives a cookie. Programs send it as a bearer token.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{anyhow, bail, ensure};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE, HeaderValue};

use crate::cluster::reload::config_file::{all_may_read, create};
use crate::net::Entropy;
use crate::protocol::prose::os_reason;
use crate::storage::small_file::{FileRead, read_small};
use crate::topology::password::PasswordHash;

const KEY_BITS: usize = 128;
/// The allowed key lengths. Guesses are not rate-limited, so a key must be long.
const KEY_CHARS: std::ops::RangeInclusive<usize> = 20..=512;

/// Checks access keys and cookies. Hashes are compared in constant time.
pub struct DashboardAuth {
    key: PasswordHash,
    /// Includes the port, because browsers scope cookies by host only.
    cookie_name: String,
    /// Derived from the key, without revealing it.
    cookie: PasswordHash,
}

impl DashboardAuth {
    /// Creates the gate for a dashboard on this port.
    pub fn new(key: &str, port: u16) -> Self {
        let cookie = PasswordHash::of(format!("cookie {key}").as_bytes());
        Self { key: PasswordHash::of(key.as_bytes()), cookie_name: format!("pontoon-{port}"), cookie }
    }

    /// Whether this is the key. A `+` that was pasted into a URL arrives as a space.
    pub fn is_key(&self, text: &str) -> bool {
        PasswordHash::of(text.replace(' ', "+").as_bytes()) == self.key
    }

    /// Whether a request has the cookie, or the key as its bearer token.
    pub fn admits(&self, headers: &HeaderMap) -> bool {
        // Other applications' cookies may contain arbitrary bytes.
        let texts =
            |name| headers.get_all(name).iter().map(|value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()));
        let is_ours = |pair: &str| {
            let value = pair.trim().strip_prefix(&self.cookie_name).and_then(|rest| rest.strip_prefix('='));
            value.and_then(PasswordHash::parse) == Some(self.cookie)
        };
        let is_token = |text: &str| {
            text.split_once(' ')
                .is_some_and(|(scheme, key)| scheme.eq_ignore_ascii_case("bearer") && self.is_key(key.trim()))
        };
        texts(COOKIE).any(|cookies| cookies.split(';').any(is_ours)) || texts(AUTHORIZATION).any(|text| is_token(&text))
    }

    /// The `Set-Cookie` value. It is marked `Secure` behind a TLS-terminating reverse proxy.
    pub fn cookie_for(&self, headers: &HeaderMap) -> HeaderValue {
        let secure = if headers.get("x-forwarded-proto").is_some_and(|it| it == "https") { "; Secure" } else { "" };
        let text = format!("{}={}; Path=/; HttpOnly; SameSite=Strict{secure}", self.cookie_name, self.cookie.reveal());
        HeaderValue::try_from(text).expect("it has letters and digits only")
    }
}

pub fn new_key(entropy: &Entropy) -> String {
    entropy.hex(KEY_BITS)
}

/// Reads the key from a file, creating the file if it is missing. No error message contains the key.
pub fn key_of(path: &Path) -> anyhow::Result<String> {
    let file = path.display();
    if read_small(path) == FileRead::Missing
        && let Err(error) = create(path, &new_key(&Entropy::system()))
        && error.kind() != ErrorKind::AlreadyExists
    {
        bail!("{file}: there is no key, and none can be written: {}", os_reason(&error));
    }
    let bytes = match read_small(path) {
        FileRead::Bytes(bytes) => bytes,
        FileRead::Missing => bail!("{file}: it is a dangling symlink"),
        FileRead::Unreadable(reason) => return Err(anyhow!("{file}: {reason}")),
    };
    let text = crate::storage::text_file::decode_text(&bytes).map_err(|reason| anyhow!("{file}: {reason}"))?;
    let key = text.trim();
    let is_plain = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.~+/=".contains(&byte));
    ensure!(
        is_plain && KEY_CHARS.contains(&key.len()),
        "{file}: a key is one line of {} to {} letters, digits and -_.~+/=; to generate one, name a file that \
         does not exist",
        KEY_CHARS.start(),
        KEY_CHARS.end()
    );
    if all_may_read(path) == Some(true) {
        tracing::warn!("{file} is world-readable, and holds the dashboard's key: chmod o= {file}");
    }
    Ok(key.to_owned())
}
