//! Verifies a server's certificate.
//!
//! rustls follows the rules of the public web, and rejects three kinds of certificate that `openssl` makes by default and that redis-cli
//! accepts: X.509 version 1, a server's own certificate with `CA:TRUE`, and one that names its host only in the common name (CN).
//!
//! Such a certificate is [rewritten](super::rewriting) into an equivalent that rustls accepts, and its signature is checked against the original bytes. So
//! rustls still does all of the path validation: signatures, validity periods, key usage, path lengths and name constraints.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_cert::Version;
use x509_cert::der::asn1::{Ia5String, OctetString};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};

use super::certificate::{X509, may_issue};
use super::rewriting::{Rewritten, as_signed, explicit, is_explicit, tagged};

/// The certificates that a client trusts.
#[derive(Debug)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    /// The anchors for a certificate that is itself one of `certificates`.
    roots: RootCertStore,
    /// The anchors for any other.
    issuers: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Skips certificates that rustls cannot parse, which a system's bundle may contain.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let (mut roots, mut issuers) = (RootCertStore::empty(), RootCertStore::empty());
        roots.add_parsable_certificates(certificates.iter().cloned());
        issuers.add_parsable_certificates(certificates.iter().filter(|it| may_issue(it)).cloned());
        Self { certificates, roots, issuers, algorithms: super::provider().signature_verification_algorithms }
    }

    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }
}

#[derive(Debug)]
pub struct ServerVerifier {
    pub trust: Arc<Trust>,
    /// A name that the certificate may have instead of the connection's server name.
    pub alias: Option<ServerName<'static>>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (trust, leaf) = (&self.trust, Leaf::of(presented));
        let parsed = ParsedCertificate::try_from(&leaf.rewritten.certificate)?;
        let issuers = Vec::from_iter(intermediates.iter().map(Rewritten::within_limits));
        let intermediates = Vec::from_iter(issuers.iter().map(|it| it.certificate.clone()));
        let is_listed = trust.certificates.iter().any(|known| known[..] == presented[..]);
        let anchors = if is_listed { &trust.roots } else { &trust.issuers };
        as_signed(trust.algorithms.all, &Vec::from_iter(issuers.iter().chain([&leaf.rewritten])), |algorithms| {
            verify_server_cert_signed_by_trust_anchor(&parsed, anchors, &intermediates, now, algorithms)
        })?;
        // A certificate that is itself trusted identifies its server, and its CN is often a mere label.
        let is_pinned = is_listed && leaf.lacks_alt_names;
        if !is_pinned && self.alias.as_ref().is_none_or(|alias| verify_server_name(&parsed, alias).is_err()) {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &Leaf::of(presented).rewritten.certificate, signed, &self.trust.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &Leaf::of(presented).rewritten.certificate, signed, &self.trust.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

/// A server's own certificate, in the form that rustls gets to see.
#[derive(Debug)]
struct Leaf {
    rewritten: Rewritten,
    /// Whether the original has no subject alternative names (SANs).
    lacks_alt_names: bool,
}

impl Leaf {
    fn of(presented: &CertificateDer<'_>) -> Self {
        let mut leaf = Self { rewritten: Rewritten::within_limits(presented), lacks_alt_names: false };
        leaf.modernize();
        leaf
    }

    /// Makes it version 3, drops its basic constraints, and turns its CN into a SAN if it has none. `None` if it needs no change, or is
    /// malformed.
    fn modernize(&mut self) -> Option<()> {
        let parsed = X509::from_der(&self.rewritten.certificate).ok()?;
        let body = parsed.tbs_certificate();
        let is_authority = body.get_extension::<BasicConstraints>().ok()?.is_some_and(|(_, it)| it.ca);
        let mut extensions = body.extensions().cloned().unwrap_or_default();
        let lacks_alt_names = extensions.iter().all(|it| it.extn_id != SubjectAltName::OID);
        if body.version() == Version::V3 && !is_authority && !lacks_alt_names {
            return None;
        }
        extensions.retain(|it| it.extn_id != BasicConstraints::OID);
        extensions.extend(common_name(&parsed).filter(|_| lacks_alt_names));
        let version = tagged(explicit(0), &Version::V3.to_der().ok()?)?;
        let extensions = tagged(explicit(3), &extensions.to_der().ok()?)?;
        self.rewritten.edit(|fields| {
            fields.retain(|field| !is_explicit(field));
            fields.insert(0, version);
            fields.push(extensions);
            Some(())
        });
        self.lacks_alt_names = lacks_alt_names;
        Some(())
    }
}

/// A certificate's CN, as a SAN extension.
fn common_name(certificate: &X509) -> Option<Extension> {
    let name = String::from(certificate.tbs_certificate().subject().common_name().ok()??);
    let name = match name.parse() {
        Ok(IpAddr::V4(address)) => GeneralName::IpAddress(OctetString::new(address.octets()).ok()?),
        Ok(IpAddr::V6(address)) => GeneralName::IpAddress(OctetString::new(address.octets()).ok()?),
        Err(_) => GeneralName::DnsName(Ia5String::new(&name).ok()?),
    };
    let extn_value = OctetString::new(SubjectAltName(vec![name]).to_der().ok()?).ok()?;
    Some(Extension { extn_id: SubjectAltName::OID, critical: false, extn_value })
}
