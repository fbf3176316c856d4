//! TLS on memcached's port.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::certificates::Authority;
use crate::support::memcached::{Client, start_proxy};
use crate::support::{Cluster, config_text, free_ports, program};

#[test]
fn tls_is_demanded_as_on_the_other_port() {
    let authority = Authority::new();
    let dir = authority.issue("server", 90);
    let flags = ["--tls", dir.to_str().unwrap()];
    let text = config_text(1, &free_ports(1), &[&[1]]) + "[access]\nclients = \"tls\"\n";
    let mut cluster = Cluster::before_init(program(), 1, &text, &flags);
    cluster.init();
    let address = start_proxy(&mut cluster, &flags);
    let told = Client::connect(&address).last_words(b"set k 0 0 1\r\nv\r\n");
    assert_eq!(told, b"SERVER_ERROR this server accepts only TLS connections\r\n");
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(dir.join("ca.crt")).unwrap()).unwrap();
    #[allow(deprecated, reason = "there is only one provider")]
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let session = ClientConnection::new(Arc::new(config), Ipv4Addr::LOCALHOST.into()).unwrap();
    let (mut client, mut reply) = (StreamOwned::new(session, Client::connect(&address).0), [0; 8]);
    client.write_all(b"add k 0 0 1\r\nv\r\n").unwrap();
    client.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"STORED\r\n");
    cluster.end();
}
