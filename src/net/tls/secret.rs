//! The cluster's shared secret: its text in `shards.secret`, and the key with which both ends of a link prove that they know it.
//!
//! HKDF derives an Ed25519 key from a secret. Both ends present it as a raw public key (RFC 7250) in a TLS 1.3 handshake, and accept only
//! that same key, so there is no CA, host name or expiry. The connecting end identifies its key through ALPN, so a node with several can
//! pick it.
//!
//! Invariants: no error or `Debug` output contains any part of the file. Sessions are never resumed, so each link proves the key.

use std::fmt;
use std::sync::Arc;

use ring::{digest, hkdf};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError, ServerConfig, SignatureScheme,
};

use crate::net::Entropy;

/// The prefix of every secret, so that people and secret scanners can recognize one.
pub const SECRET_PREFIX: &str = "pontoon-secret-";
/// The number of hexadecimal digits in a secret, before its checksum.
const SECRET_DIGITS: usize = 64;
const SECRETS_MAX: usize = 8;
/// The ALPN name of links. The connecting end offers it twice: alone, and followed by `/` and its fingerprint.
const PROTOCOL: &str = "pontoon-link";
/// The bytes that precede the seed of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_HEAD: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// It contains no secret.
    #[error("there is no secret in it")]
    Empty,
    /// This line is not a secret.
    #[error("line {0} is no secret: secrets are made by `pontoon secret`, not chosen")]
    Foreign(usize),
    /// The checksum of this line is wrong.
    #[error("the secret in line {0} is cut off or mistyped: copy the file again")]
    Damaged(usize),
    #[error("it has more than {SECRETS_MAX} secrets")]
    TooMany,
}

/// Six hexadecimal digits that identify a secret. They are derived from the public key, which every handshake presents anyway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(u32);

impl Fingerprint {
    fn of(public_key: &[u8]) -> Self {
        let hash = digest::digest(&digest::SHA256, public_key);
        Self(hash.as_ref()[..3].iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    /// Parses the fingerprint in an ALPN protocol name.
    pub(super) fn named_by(protocol: &[u8]) -> Option<Self> {
        let digits = str::from_utf8(protocol).ok()?.strip_prefix(PROTOCOL)?.strip_prefix('/')?;
        u32::from_str_radix(digits, 16).ok().map(Self)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06x}", self.0)
    }
}

/// The TLS configurations for both ends of a link, derived from one secret.
#[derive(Clone)]
pub struct LinkKey {
    /// Identifies the secret.
    pub fingerprint: Fingerprint,
    pub(super) connecting: Arc<ClientConfig>,
    pub(super) accepting: Arc<ServerConfig>,
}

impl fmt::Debug for LinkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LinkKey({})", self.fingerprint)
    }
}

/// Generates a new secret, as a line for the file.
pub fn new_secret(entropy: &Entropy) -> String {
    line_of(&format!("{:032x}{:032x}", entropy.next_u128(), entropy.next_u128()))
}

fn line_of(digits: &str) -> String {
    format!("{SECRET_PREFIX}{digits}{:08x}", crc32fast::hash(digits.as_bytes()))
}

/// The lines of a file that are neither empty nor comments, with their numbers.
pub fn secret_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Derives the keys for a file's secrets, in file order. There is at least one.
pub fn read_secrets(text: &str) -> Result<Vec<LinkKey>, SecretError> {
    let key = |(number, line): (usize, &str)| {
        let rest = line.strip_prefix(SECRET_PREFIX).ok_or(SecretError::Foreign(number))?;
        let digits = rest.get(..SECRET_DIGITS).filter(|digits| line_of(digits) == line);
        Ok(LinkKey::of(digits.ok_or(SecretError::Damaged(number))?).expect("ring has Ed25519 and TLS 1.3"))
    };
    let keys = secret_lines(text).take(SECRETS_MAX + 1).map(key).collect::<Result<Vec<_>, _>>()?;
    match keys.len() {
        0 => Err(SecretError::Empty),
        1..=SECRETS_MAX => Ok(keys),
        _ => Err(SecretError::TooMany),
    }
}

impl LinkKey {
    /// All releases must derive the same key, so the salt and label must never change.
    fn of(digits: &str) -> Result<Self, Error> {
        let mut seed = [0; 32];
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, b"pontoon").extract(digits.as_bytes());
        let expanded = extracted.expand(&[b"link key 1"], hkdf::HKDF_SHA256).and_then(|key| key.fill(&mut seed));
        expanded.expect("a seed is as long as a hash");
        let provider = super::provider();
        let private = PrivateKeyDer::Pkcs8([&PKCS8_HEAD[..], &seed].concat().into());
        let private = provider.key_provider.load_private_key(private)?;
        let public = private.public_key().expect("an Ed25519 key knows its public half").to_vec();
        let fingerprint = Fingerprint::of(&public);
        let shown = Arc::new(CertifiedKey::new(vec![public.clone().into()], private));
        let verifier =
            Arc::new(SameKey { public: public.into(), algorithms: provider.signature_verification_algorithms });

        let mut connecting = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(shown.clone())));
        connecting.alpn_protocols = vec![PROTOCOL.into(), format!("{PROTOCOL}/{fingerprint}").into()];
        connecting.resumption = Resumption::disabled();

        let mut accepting = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(shown)));
        accepting.alpn_protocols = vec![PROTOCOL.into()];
        accepting.session_storage = Arc::new(NoServerSessionStorage {});
        accepting.send_tls13_tickets = 0;
        Ok(Self { fingerprint, connecting: Arc::new(connecting), accepting: Arc::new(accepting) })
    }
}

/// Accepts the other end if it signs the handshake with this end's own key.
#[derive(Debug)]
struct SameKey {
    public: SubjectPublicKeyInfoDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug, thiserror::Error)]
#[error("it has secret {theirs}, and does not accept {ours}")]
struct OtherKey {
    ours: Fingerprint,
    theirs: Fingerprint,
}

type Signed = Result<HandshakeSignatureValid, Error>;

impl SameKey {
    fn compare(&self, shown: &[u8]) -> Result<(), Error> {
        if shown == &*self.public {
            return Ok(());
        }
        let other = OtherKey { ours: Fingerprint::of(&self.public), theirs: Fingerprint::of(shown) };
        Err(Error::Other(OtherError(Arc::new(other))))
    }
}

/// The methods that rustls requires of both the client and the server verifier.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(&self, text: &[u8], _: &CertificateDer<'_>, by: &DigitallySignedStruct) -> Signed {
            verify_tls13_signature_with_raw_key(text, &self.public, by, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for SameKey {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.compare(shown).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for SameKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.compare(shown).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}
