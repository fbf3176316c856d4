//! Verifies a client's certificate, for mutual TLS.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use x509_cert::certificate::Version;
use x509_cert::der::Decode;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage};

use super::certificate::{AUTHORITIES, CertificateError, X509, valid_seconds};
use crate::net::lock;

/// The extended key usages that allow client certificates: `clientAuth` and `anyExtendedKeyUsage`.
const CLIENT_USAGES: [ObjectIdentifier; 2] =
    [ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2"), ObjectIdentifier::new_unwrap("2.5.29.37.0")];

type Verifier = Arc<dyn ClientCertVerifier>;

/// The verifier for the contents of `ca.crt`, or `None` if it is empty.
pub fn client_verifier(trusted: Vec<CertificateDer<'static>>) -> Result<Option<Verifier>, CertificateError> {
    let Some(all) = anchored_at(&trusted)? else { return Ok(None) };
    let authorities = trusted.iter().filter_map(|it| Some((it.clone(), period_as_issuer(it)?))).collect();
    let issuers = Issuers { authorities, cached: Mutex::default() };
    Ok(Some(Arc::new(ClientVerifier { trusted, all, issuers })))
}

/// When a certificate may sign those of clients, in Unix seconds. `None` if it never may. rustls checks none of this for a trusted one.
fn period_as_issuer(certificate: &CertificateDer<'_>) -> Option<RangeInclusive<u64>> {
    let parsed = X509::from_der(certificate).ok()?;
    let body = parsed.tbs_certificate();
    let signs = body.get_extension::<KeyUsage>().ok()?.map(|(_, usage)| usage.key_cert_sign());
    let is_authority = match body.get_extension::<BasicConstraints>().ok()? {
        Some((_, constraints)) => constraints.ca,
        None => body.version() != Version::V3 || signs == Some(true),
    };
    let purposes = body.get_extension::<ExtendedKeyUsage>().ok()?;
    let is_for_clients = purposes.is_none_or(|(_, purposes)| purposes.0.iter().any(|it| CLIENT_USAGES.contains(it)));
    let [from, until] = valid_seconds(&parsed);
    (is_authority && signs != Some(false) && is_for_clients).then_some(from..=until)
}

fn anchored_at(anchors: &[CertificateDer<'static>]) -> Result<Option<Verifier>, CertificateError> {
    if anchors.is_empty() {
        return Ok(None);
    }
    let mut roots = RootCertStore::empty();
    for anchor in anchors {
        roots.add(anchor.clone()).map_err(|_| CertificateError::Malformed(AUTHORITIES))?;
    }
    let built = WebPkiClientVerifier::builder_with_provider(roots.into(), super::provider()).build();
    built.map(Some).map_err(|_| CertificateError::Malformed(AUTHORITIES))
}

/// The CAs of client certificates.
#[derive(Debug)]
struct Issuers {
    authorities: Vec<(CertificateDer<'static>, RangeInclusive<u64>)>,
    /// Which of them were valid at the last handshake, and the verifier for those.
    cached: Mutex<(Vec<bool>, Option<Verifier>)>,
}

impl Issuers {
    /// The verifier that trusts the CAs which are valid now, if there are any.
    fn verifier_at(&self, now: UnixTime) -> Option<Verifier> {
        let are_valid = Vec::from_iter(self.authorities.iter().map(|(_, period)| period.contains(&now.as_secs())));
        let mut cached = lock(&self.cached);
        if cached.0 != are_valid {
            let valid = self.authorities.iter().zip(&are_valid).filter(|(_, is_valid)| **is_valid);
            let anchors = Vec::from_iter(valid.map(|((certificate, _), _)| certificate.clone()));
            *cached = (are_valid, anchored_at(&anchors).ok().flatten());
        }
        cached.1.clone()
    }
}

#[derive(Debug)]
struct ClientVerifier {
    trusted: Vec<CertificateDer<'static>>,
    /// Verifies a certificate that is itself one of `trusted`.
    all: Verifier,
    /// Verify any other certificate.
    issuers: Issuers,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.all.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_listed = self.trusted.iter().any(|known| known[..] == presented[..]);
        let intermediates = Vec::from_iter(intermediates.iter().filter(|it| period_as_issuer(it).is_some()).cloned());
        match if is_listed { Some(Arc::clone(&self.all)) } else { self.issuers.verifier_at(now) } {
            Some(verifier) => verifier.verify_client_cert(presented, &intermediates, now),
            None => Err(Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.all.verify_tls12_signature(message, presented, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.all.verify_tls13_signature(message, presented, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.all.supported_verify_schemes()
    }
}
