//! A private certificate authority (CA), and the certificate that it issues to the proxies.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use crate::net::{Clock, Entropy};

const AUTHORITY_DAYS: i32 = 3650;
const CERTIFICATE_DAYS: i32 = 365;

/// The CA, with its key.
pub struct Authority {
    key: KeyPair,
}

/// A certificate as PEM, and the day on which it expires.
pub struct Issued {
    pub pem: String,
    pub expires: Date,
}

impl Authority {
    pub fn generate() -> Result<Self> {
        Ok(Self { key: KeyPair::generate()? })
    }

    /// Reads the CA that [`generate`](Self::generate) made, from its key and its certificate.
    pub fn read(key: &str, certificate: &str) -> Result<Self> {
        let authority =
            Self { key: KeyPair::from_pem(key).context("the CA's key is not a private key in PEM format")? };
        let [theirs, own] = [certificate, &authority.certificate()?].map(parse);
        let [theirs, own] = [theirs.context("ca.crt")?, own?].map(|it| it.tbs_certificate().clone());
        ensure!(
            theirs.subject_public_key_info().to_der()? == authority.key.subject_public_key_info(),
            "ca.crt belongs to another key"
        );
        ensure!(
            theirs.subject() == own.subject(),
            "`pontoon setup` did not create ca.crt: renew with the tool that did"
        );
        Ok(authority)
    }

    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    pub fn certificate(&self) -> Result<String> {
        Ok(self.parameters()?.self_signed(&self.key)?.pem())
    }

    /// Issues a server's certificate for these host names and addresses.
    pub fn issue(&self, names: &[String], key: &KeyPair) -> Result<Issued> {
        let (mut parameters, expires) = new_parameters("pontoon", names, CERTIFICATE_DAYS)?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Python 3.13 and later refuse a certificate without it.
        parameters.use_authority_key_identifier_extension = true;
        let pem = parameters.signed_by(key, &Issuer::new(self.parameters()?, &self.key))?.pem();
        Ok(Issued { pem, expires })
    }

    /// The name derives from the key, so that a client can trust the CAs of several clusters, and a renewal needs only the key.
    fn parameters(&self) -> Result<CertificateParams> {
        let name = format!("Pontoon CA {:08x}", crc32fast::hash(self.key.der_bytes()));
        let (mut parameters, _) = new_parameters(&name, &[], AUTHORITY_DAYS)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(parameters)
    }
}

fn new_parameters(common_name: &str, names: &[String], days: i32) -> Result<(CertificateParams, Date)> {
    let today = Timestamp::from_millisecond(Clock::system().wall().get().cast_signed())?
        .to_zoned_datetime(TimeZone::UTC)
        .date();
    let midnight =
        |day: Date| rcgen::date_time_ymd(day.year().into(), day.month().cast_unsigned(), day.day().cast_unsigned());
    let expires = today + days.days();
    let mut parameters = CertificateParams::new(names)?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    // The clocks of other machines may be behind.
    parameters.not_before = midnight(today - 1.day());
    parameters.not_after = midnight(expires);
    parameters.serial_number = Some(Entropy::system().next_u128().to_be_bytes().to_vec().into());
    Ok((parameters, expires))
}

fn parse(pem: &str) -> Result<x509_cert::Certificate> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok().context("it has no certificate in PEM format")?;
    Ok(x509_cert::Certificate::from_der(&der)?)
}

/// The host names and addresses that a certificate is valid for.
pub fn names_in(pem: &str) -> Result<Vec<String>> {
    let found = parse(pem)?.tbs_certificate().get_extension::<SubjectAltName>()?;
    let names = found.into_iter().flat_map(|(_, names)| names.0).filter_map(|name| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from)).ok().map(|it| it.to_string())
        }
        _ => None,
    });
    Ok(names.collect())
}
