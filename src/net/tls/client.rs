//! TLS to servers that present a certificate: Redis, memcached, a proxy, or an object store.

use std::io::{self, Read, Write};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, Error};

use super::certificate::{AUTHORITIES, CHAIN, CertificateError, certificates, certified_key};
use super::session::{TlsSession, explained};
use super::trust::{ServerVerifier, Trust};
use super::validity;
use crate::protocol::reports::tls::CertificateReport;
use crate::topology::config::TlsTarget;

/// A client's TLS settings for one server, and for the servers that it discovers through that one.
#[derive(Debug)]
pub struct TlsClient {
    config: ClientConfig,
    trust: Arc<Trust>,
    uses_system_authorities: bool,
    /// The host that the operator named.
    given: ServerName<'static>,
    /// The summary of the client's own certificate, if it has one.
    pub report: Option<CertificateReport>,
}

/// The configuration of a client that trusts the PEM certificates in `authorities`, or the system's CAs without them.
pub fn client_config(authorities: Option<&[u8]>) -> Result<ClientConfig, CertificateError> {
    configure(trust_in(authorities)?, None)
}

fn trust_in(authorities: Option<&[u8]>) -> Result<Arc<Trust>, CertificateError> {
    let Some(pem) = authorities else {
        let found = rustls_native_certs::load_native_certs();
        if let Some(error) = found.errors.first().filter(|_| found.certs.is_empty()) {
            tracing::warn!("the system's CA certificates cannot be read: {error}");
        }
        return Ok(Arc::new(Trust::new(found.certs)));
    };
    let trust = Trust::new(certificates(pem, AUTHORITIES)?);
    if trust.is_empty() { Err(CertificateError::Malformed(AUTHORITIES)) } else { Ok(Arc::new(trust)) }
}

fn configure(trust: Arc<Trust>, identity: Option<(&[u8], &[u8])>) -> Result<ClientConfig, CertificateError> {
    let builder = ClientConfig::builder_with_provider(super::provider()).with_safe_default_protocol_versions();
    let verifier = Arc::new(ServerVerifier { trust, alias: None });
    let builder = builder.expect("ring has TLS 1.2 and 1.3").dangerous().with_custom_certificate_verifier(verifier);
    let Some((chain, key)) = identity else { return Ok(builder.with_no_client_auth()) };
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(chain, key)?))))
}

impl TlsClient {
    /// The settings for the server at `address`, which is `host:port`. `authorities` is as for [`client_config`], and `identity` is the
    /// client's own chain and key in PEM format.
    pub fn new(address: &str, authorities: Option<&[u8]>, identity: Option<(&[u8], &[u8])>) -> anyhow::Result<Self> {
        let trust = trust_in(authorities)?;
        let report = match identity {
            Some((chain, _)) => {
                let named = authorities.map(|pem| certificates(pem, AUTHORITIES)).transpose()?.unwrap_or_default();
                Some(validity::report(&certificates(chain, CHAIN)?, &named, None)?)
            }
            None => None,
        };
        let (config, given) = (configure(trust.clone(), identity)?, server_name(address)?);
        Ok(Self { config, trust, uses_system_authorities: authorities.is_none(), given, report })
    }

    /// Runs the handshake with the server at `address` on a blocking socket.
    ///
    /// Redis refers to other servers by IP address, while their certificates usually have only the name that clients are given. So the
    /// certificate may be for either that name or the host of `address`.
    pub fn handshake(&self, address: &str, socket: &mut (impl Read + Write)) -> io::Result<ClientConnection> {
        let mut session = self.begin(self.given.clone(), address)?;
        session.complete_io(socket).map_err(|error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(failure) => self.explain(failure),
            None => error,
        })?;
        Ok(session)
    }

    /// A session for a non-blocking socket, whose handshake has yet to run. The target's names replace the one given to [`Self::new`].
    pub fn connect(self: &Arc<Self>, target: &TlsTarget) -> io::Result<Box<TlsSession>> {
        Ok(TlsSession::of_client(self.begin(server_name(&target.given)?, &target.address)?, Arc::clone(self)))
    }

    fn begin(&self, given: ServerName<'static>, address: &str) -> io::Result<ClientConnection> {
        // Only the connection's own name is sent as SNI, and only if it is not an IP address.
        let (name, alias) = match server_name(address)? {
            host @ ServerName::DnsName(_) => (host, given),
            host => (given, host),
        };
        let mut config = self.config.clone();
        let verifier = ServerVerifier { trust: self.trust.clone(), alias: Some(alias) };
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        ClientConnection::new(Arc::new(config), name).map_err(|error| explained(&error))
    }

    pub(super) fn explain(&self, error: &Error) -> io::Error {
        use rustls::CertificateError::{BadSignature, UnknownIssuer};
        match error {
            Error::InvalidCertificate(UnknownIssuer | BadSignature) if self.uses_system_authorities => {
                let problem = if self.trust.is_empty() {
                    "this system has no CA certificates"
                } else {
                    "its certificate is not signed by one of the system's CAs"
                };
                io::Error::other(format!("{problem}: name a directory that has its CA's certificate as {AUTHORITIES}"))
            }
            _ => explained(error),
        }
    }
}

fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host.trim_matches(['[', ']']));
    ServerName::try_from(host.to_owned()).map_err(|_| io::Error::other(format!("`{host}` is not a host name")))
}
