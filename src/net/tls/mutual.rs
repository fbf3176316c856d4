//! Verifies a client's certificate, for mutual TLS.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use x509_cert::certificate::Version;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage};

use super::certificate::{AUTHORITIES, CertificateError, parse, valid_seconds};
use super::rewriting::{Rewritten, as_signed};
use crate::net::lock;
use crate::protocol::reports::tls::UnfitAuthority;

/// The extended key usages that allow client certificates: `clientAuth` and `anyExtendedKeyUsage`.
const CLIENT_USAGES: [ObjectIdentifier; 2] =
    [ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2"), ObjectIdentifier::new_unwrap("2.5.29.37.0")];

/// Keeps reports small if `ca.crt` is a large bundle.
const UNFIT_REPORTED_MAX: usize = 100;

type Verifier = Arc<dyn ClientCertVerifier>;

/// Trusted certificates, and rustls's verifier for them.
#[derive(Clone, Debug)]
struct Anchors {
    roots: Arc<RootCertStore>,
    verifier: Verifier,
}

impl Anchors {
    fn verify(&self, leaf: &Rewritten, issuers: &[Rewritten], now: UnixTime) -> Result<ClientCertVerified, Error> {
        let intermediates = Vec::from_iter(issuers.iter().map(|it| it.certificate.clone()));
        let chain = Vec::from_iter(issuers.iter().chain([leaf]));
        let refusal = match self.verifier.verify_client_cert(&leaf.certificate, &intermediates, now) {
            Err(refusal) if chain.iter().any(|it| it.has_changed()) => refusal,
            outcome => return outcome,
        };
        // rustls's verifier takes no other algorithms, so it has found a bad signature on a rewritten certificate.
        let Ok(parsed) = webpki::EndEntityCert::try_from(&leaf.certificate) else { return Err(refusal) };
        let is_valid = as_signed(super::provider().signature_verification_algorithms.all, &chain, |algorithms| {
            let usage = webpki::KeyUsage::client_auth();
            parsed.verify_for_usage(algorithms, &self.roots.roots, &intermediates, now, usage, None, None).is_ok()
        });
        if is_valid { Ok(ClientCertVerified::assertion()) } else { Err(refusal) }
    }
}

/// The verifier for the contents of `ca.crt`, or `None` if it is empty.
pub fn client_verifier(trusted: Vec<CertificateDer<'static>>) -> Result<Option<Verifier>, CertificateError> {
    let Some(all) = anchored_at(&trusted)? else { return Ok(None) };
    let authorities = trusted.iter().filter_map(|it| Some((it.clone(), period_as_issuer(it).ok()?))).collect();
    let issuers = Issuers { authorities, cached: Mutex::default() };
    Ok(Some(Arc::new(ClientVerifier { trusted, all, issuers })))
}

/// The certificates of `ca.crt` that cannot vouch for clients at `now`, in Unix seconds.
pub fn unfit_authorities(trusted: &[CertificateDer<'_>], now: u64) -> Vec<UnfitAuthority> {
    let unfit = |(number, certificate): (usize, &CertificateDer<'_>)| {
        let (why, until) = match period_as_issuer(certificate) {
            Err(why) => (why, None),
            Ok(period) if now < *period.start() => ("is not yet valid", Some(*period.start())),
            Ok(period) if now > *period.end() => ("has expired", None),
            Ok(_) => return None,
        };
        let subject = parse(certificate).map(|it| it.tbs_certificate().subject().to_string());
        Some(UnfitAuthority { number, subject, why: why.to_owned(), until })
    };
    (1..).zip(trusted).filter_map(unfit).take(UNFIT_REPORTED_MAX).collect()
}

/// When a certificate may sign those of clients, in Unix seconds, or why it never may. rustls checks none of this for a trusted one.
fn period_as_issuer(certificate: &CertificateDer<'_>) -> Result<RangeInclusive<u64>, &'static str> {
    const MALFORMED: &str = "is malformed";
    let parsed = parse(certificate).ok_or(MALFORMED)?;
    let body = parsed.tbs_certificate();
    let signs = body.get_extension::<KeyUsage>().or(Err(MALFORMED))?.map(|(_, usage)| usage.key_cert_sign());
    let is_authority = match body.get_extension::<BasicConstraints>().or(Err(MALFORMED))? {
        Some((_, constraints)) => constraints.ca,
        None => body.version() != Version::V3 || signs == Some(true),
    };
    let purposes = body.get_extension::<ExtendedKeyUsage>().or(Err(MALFORMED))?;
    let is_for_clients = purposes.is_none_or(|(_, purposes)| purposes.0.iter().any(|it| CLIENT_USAGES.contains(it)));
    let [from, until] = valid_seconds(&parsed);
    match () {
        () if !is_authority => Err("lacks CA:TRUE, and so admits only a client that presents this very certificate"),
        () if signs == Some(false) => Err("lacks the key usage keyCertSign"),
        () if !is_for_clients => Err("lacks the extended key usage clientAuth"),
        () => Ok(from..=until),
    }
}

fn anchored_at(anchors: &[CertificateDer<'static>]) -> Result<Option<Anchors>, CertificateError> {
    if anchors.is_empty() {
        return Ok(None);
    }
    let mut roots = RootCertStore::empty();
    for anchor in anchors {
        roots.add(anchor.clone()).map_err(|_| CertificateError::Malformed(AUTHORITIES))?;
    }
    let roots = Arc::new(roots);
    let built = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), super::provider()).build();
    built.map(|verifier| Some(Anchors { roots, verifier })).map_err(|_| CertificateError::Malformed(AUTHORITIES))
}

/// The CAs of client certificates.
#[derive(Debug)]
struct Issuers {
    authorities: Vec<(CertificateDer<'static>, RangeInclusive<u64>)>,
    /// Which of them were valid at the last handshake, and the verifier for those.
    cached: Mutex<(Vec<bool>, Option<Anchors>)>,
}

impl Issuers {
    /// The verifier that trusts the CAs which are valid now, if there are any.
    fn verifier_at(&self, now: UnixTime) -> Option<Anchors> {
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
    all: Anchors,
    /// Verify any other certificate.
    issuers: Issuers,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.all.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_listed = self.trusted.iter().any(|known| known[..] == presented[..]);
        let issuers = intermediates.iter().filter(|it| period_as_issuer(it).is_ok()).map(Rewritten::within_limits);
        match if is_listed { Some(self.all.clone()) } else { self.issuers.verifier_at(now) } {
            Some(anchors) => anchors.verify(&Rewritten::within_limits(presented), &Vec::from_iter(issuers), now),
            None => Err(Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.all.verifier.verify_tls12_signature(message, presented, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.all.verifier.verify_tls13_signature(message, presented, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.all.verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CertifiedIssuer, CustomExtension, DnType, KeyPair, date_time_ymd};

    use super::*;

    /// `CA:TRUE` with the path length that Java writes for "unlimited".
    const UNLIMITED: &[u8] = b"\x30\x09\x01\x01\xff\x02\x04\x7f\xff\xff\xff";
    /// The year 2033.
    const NOW: u64 = 2_000_000_000;

    type Issuer = CertifiedIssuer<'static, KeyPair>;

    fn issue(name: &str, constraints: Option<&[u8]>, years: [i32; 2], issuer: Option<&Issuer>) -> Issuer {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        [parameters.not_before, parameters.not_after] = years.map(|year| date_time_ymd(year, 1, 1));
        let constraints = constraints.map(|der| CustomExtension::from_oid_content(&[2, 5, 29, 19], der.to_vec()));
        parameters.custom_extensions.extend(constraints);
        let key = KeyPair::generate().unwrap();
        match issuer {
            Some(issuer) => CertifiedIssuer::signed_by(parameters, key, issuer).unwrap(),
            None => CertifiedIssuer::self_signed(parameters, key).unwrap(),
        }
    }

    #[test]
    fn a_ca_with_a_long_path_or_an_early_start_vouches_only_for_its_own_clients() {
        for start in [1900, 1960, 2020] {
            let authority = |name, issuer| issue(name, Some(UNLIMITED), [start, 2040], issuer);
            let [root, impostor] = [authority("root", None), authority("root", None)];
            let verifier = client_verifier(vec![root.der().clone()]).unwrap().unwrap();
            let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(NOW));
            for (top, is_trusted) in [(&root, true), (&impostor, false)] {
                let middle = authority("middle", Some(top));
                for issuer in [top, &middle] {
                    let client = issue("shop", None, [2020, 2040], Some(issuer));
                    let outcome = verifier.verify_client_cert(client.der(), &[middle.der().clone()], now);
                    assert_eq!(outcome.is_ok(), is_trusted, "{start}: {outcome:?}");
                }
            }
            assert_eq!(unfit_authorities(&[root.der().clone()], NOW), []);
        }
    }

    #[test]
    fn each_certificate_that_cannot_vouch_is_named_with_its_reason() {
        let all = [("leaf", &b"\x30\x00"[..], 2020), ("old", UNLIMITED, 1990), ("new", UNLIMITED, 2035)];
        let all = all.map(|(name, der, start)| issue(name, Some(der), [start, start + 20], None).der().clone());
        let found = unfit_authorities(&all, NOW).into_iter();
        let found = Vec::from_iter(found.map(|it| format!("{} {} {:.16}", it.number, it.subject.unwrap(), it.why)));
        assert_eq!(found, ["1 CN=leaf lacks CA:TRUE, a", "2 CN=old has expired", "3 CN=new is not yet valid"]);
    }
}
