//! The certificate that a process presents to clients, and the certificate authorities (CAs) that verify client certificates.
//!
//! The certificate's expiry is reported but not enforced: clients decide whether to accept an expired one. Errors never quote a file,
//! because any of them may contain a private key.

use std::fmt;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::BasicConstraints;

use super::mutual::{client_verifier, unfit_authorities};
use super::rewriting::Rewritten;
use super::validity;
use crate::protocol::reports::tls::CertificateReport;
use crate::topology::config::ClientPolicy;

pub(super) type X509 = CertificateInner<Raw>;

pub(super) const CHAIN: &str = "tls.crt";
const KEY: &str = "tls.key";
pub(super) const AUTHORITIES: &str = "ca.crt";
/// The files in a certificate directory, with cert-manager's names: chain, key and CA bundle. The last is optional.
pub const CERTIFICATE_FILES: [&str; 3] = [CHAIN, KEY, AUTHORITIES];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// This file has no certificates, or a broken one.
    #[error("{0} is cut off, or has no certificates in PEM form")]
    Malformed(&'static str),
    /// There is no readable private key.
    #[error("{KEY} is cut off, has a passphrase, or has no private key in PEM form")]
    NoKey,
    /// The key's type or size is not supported.
    #[error("{KEY} is not a key of RSA (2048 to 4096 bits), ECDSA (P-256, P-384) or Ed25519")]
    UnsupportedKey,
    /// The key does not match the certificate.
    #[error("{KEY} is not the key of the first certificate in {CHAIN}")]
    Mismatch,
}

/// Parses any valid certificate, also one that exceeds the library's limits.
pub(super) fn parse(certificate: &CertificateDer<'_>) -> Option<X509> {
    X509::from_der(&Rewritten::within_limits(certificate).certificate).ok()
}

/// The subject's first common name. Like Redis, it takes any string type, and does not check the type's alphabet.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
    let parsed = parse(certificate)?;
    let subject = parsed.tbs_certificate().subject();
    if let Ok(name) = subject.common_name() {
        return name.map(String::from);
    }
    let name = subject.iter().find(|attribute| attribute.oid == COMMON_NAME)?;
    String::from_utf8(name.value.value().to_vec()).ok()
}

/// The first and the last second of a certificate's validity, in Unix time.
pub(super) fn valid_seconds(certificate: &X509) -> [u64; 2] {
    let period = certificate.tbs_certificate().validity();
    [period.not_before, period.not_after].map(|time| time.to_unix_duration().as_secs())
}

/// A certificate with its key.
#[derive(Clone)]
pub struct Certificate {
    /// The summary for operators.
    pub report: CertificateReport,
    /// The configuration without client certificates.
    anonymous: Arc<ServerConfig>,
    /// The configuration for mutual TLS, if there are CAs.
    mutual: Option<Arc<ServerConfig>>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.fmt(f)
    }
}

impl Certificate {
    /// Parses the contents of [`CERTIFICATE_FILES`]. Empty `authorities` means no CAs. `now` is in Unix seconds.
    pub fn read(chain: &[u8], key: &[u8], authorities: &[u8], now: u64) -> Result<Self, CertificateError> {
        let (provider, certified) = (super::provider(), certified_key(chain, key)?);
        let authorities =
            if authorities.trim_ascii().is_empty() { Vec::new() } else { certificates(authorities, AUTHORITIES)? };
        let mut report = validity::report(&certified.cert, &authorities, Some(now))?;
        report.unfit_authorities = unfit_authorities(&authorities, now);
        let shown = Arc::new(SingleCertAndKey::from(certified));
        let config = |verifier| {
            let builder = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
            let builder = builder.expect("ring has TLS 1.2 and 1.3");
            builder.with_client_cert_verifier(verifier).with_cert_resolver(shown.clone())
        };
        let mutual = client_verifier(authorities)?.map(|verifier| {
            let mut config = config(verifier);
            // A resumed session would outlive its client's certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            Arc::new(config)
        });
        Ok(Self { report, anonymous: Arc::new(config(WebPkiClientVerifier::no_client_auth())), mutual })
    }

    /// The server configuration for a policy, or `None` if the policy cannot be enforced.
    pub(super) fn config(&self, policy: ClientPolicy) -> Option<Arc<ServerConfig>> {
        match policy {
            ClientPolicy::Any | ClientPolicy::Tls => Some(self.anonymous.clone()),
            ClientPolicy::Certificate => self.mutual.clone(),
        }
    }
}

/// Parses a chain and its key, and checks that they match.
pub(super) fn certified_key(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, CertificateError> {
    let chain = certificates(chain, CHAIN)?;
    let key = PrivateKeyDer::from_pem_slice(&tidied(key)).map_err(|_| CertificateError::NoKey)?;
    let key = super::provider().key_provider.load_private_key(key).map_err(|_| CertificateError::UnsupportedKey)?;
    // Avoid rustls's own check. It rejects X.509 version 1 certificates, which `openssl x509 -req` creates and clients accept.
    let leaf = parse(&chain[0]).ok_or(CertificateError::Malformed(CHAIN))?;
    let public = leaf.tbs_certificate().subject_public_key_info().to_der();
    if public.ok().as_deref() != key.public_key().as_deref() {
        return Err(CertificateError::Mismatch);
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Whether a trusted certificate vouches for other servers. One with `CA:FALSE` vouches only for itself, which rustls does not check.
pub(super) fn may_issue(trusted: &CertificateDer<'_>) -> bool {
    let Some(parsed) = parse(trusted) else { return true };
    !matches!(parsed.tbs_certificate().get_extension::<BasicConstraints>(), Ok(Some((_, constraints))) if !constraints.ca)
}

/// Parses the certificates in a PEM file, which must have at least one.
pub(super) fn certificates(pem: &[u8], file: &'static str) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&tidied(pem)).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or(CertificateError::Malformed(file))
}

/// Removes what would hide a `BEGIN` line: indentation, and the byte order marks and missing newlines of concatenated files.
fn tidied(pem: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(pem).replace('\u{feff}', "").replace("-----BEGIN", "\n-----BEGIN");
    text.split(['\r', '\n']).map(str::trim).collect::<Vec<_>>().join("\n").into_bytes()
}
