//! Which certificates Pontoon accepts as a client, and what it reports about a chain. `openssl` makes them all.

use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use pontoon::cluster::security::tls_client;
use pontoon::net::Clock;
use pontoon::net::tls::{Certificate, provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, ServerConnection};

use crate::support::certificates::{Authority, DAY, NEW_KEY, openssl};

const UNSIGNED: &str = "not signed by an authority in ca.crt";
const MISNAMED: &str = "not valid for name";

/// A directory of certificates and keys, each called by a name.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Runs `openssl req -x509`, which sets `CA:TRUE` unless told otherwise.
    fn make(&self, name: &str, common_name: &str, more: &str) {
        let line = format!("req -x509 {NEW_KEY} -subj /CN={common_name} -keyout {name}.key -out {name}.crt {more}");
        openssl(self.0.path(), line.trim());
    }

    /// Runs `openssl x509 -req`, which adds no extensions.
    fn make_plain(&self, name: &str, common_name: &str, issuer: &str, days: i32) {
        openssl(self.0.path(), &format!("req {NEW_KEY} -subj /CN={common_name} -keyout {name}.key -out request"));
        let signer = format!("-CA {issuer}.crt -CAkey {issuer}.key -set_serial 1");
        openssl(self.0.path(), &format!("x509 -req -in request {signer} -days {days} -out {name}.crt"));
    }

    fn read(&self, names: &[&str], extension: &str) -> Vec<u8> {
        let read = |name| std::fs::read(self.0.path().join(format!("{name}.{extension}"))).unwrap();
        names.iter().flat_map(read).collect()
    }

    fn check(&self, trusted: &str, chain: &[&str], host: &str) -> Result<(), String> {
        let (chain, key) = (self.read(chain, "crt"), self.read(&chain[..1], "key"));
        handshake(&self.read(&[trusted], "crt"), &chain, &key, [host, host])
    }
}

/// Connects to the second host with settings that were made for the first. TLS 1.2 and 1.3 must agree.
fn handshake(trusted: &[u8], chain: &[u8], key: &[u8], [given, host]: [&str; 2]) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("ca.crt"), trusted).unwrap();
    let client = tls_client(&format!("{given}:1"), Some(dir.path())).unwrap();
    let key = provider().key_provider.load_private_key(PrivateKeyDer::from_pem_slice(key).unwrap()).unwrap();
    let chain = CertificateDer::pem_slice_iter(chain).map(Result::unwrap).collect();
    let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    let [old, new] = [&TLS12, &TLS13].map(|version| {
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
        let config = builder.with_no_client_auth().with_cert_resolver(shown.clone());
        let (mut here, mut there) = UnixStream::pair().unwrap();
        let mut server = ServerConnection::new(Arc::new(config)).unwrap();
        let server = std::thread::spawn(move || server.complete_io(&mut there));
        let outcome = client.handshake(&format!("{host}:1"), &mut here).map(drop).map_err(|error| error.to_string());
        drop(here.shutdown(Shutdown::Write));
        assert_eq!(server.join().unwrap().is_ok(), outcome.is_ok(), "{outcome:?}");
        outcome
    });
    assert_eq!(old, new);
    new
}

#[track_caller]
fn assert_refused(outcome: Result<(), String>, reason: &str) {
    assert!(outcome.as_ref().is_err_and(|error| error.contains(reason)), "{outcome:?}");
}

#[test]
fn a_self_signed_certificate_is_trusted_only_if_it_is_named() {
    let files = Files::new();
    files.make("bare", "Redis", "");
    files.make("named", "other", "-addext subjectAltName=DNS:db");
    files.make("leaf", "db", "-addext basicConstraints=CA:FALSE");
    files.make("twin", "Redis", "");
    for name in ["bare", "named", "leaf"] {
        assert_eq!(files.check(name, &[name], "db"), Ok(()), "{name}");
        assert_refused(files.check("twin", &[name], "db"), UNSIGNED);
    }
    assert_refused(files.check("named", &["named"], "other"), MISNAMED);
    let (public, wrong_key) = (files.read(&["bare"], "crt"), files.read(&["twin"], "key"));
    assert!(handshake(&public, &public, &wrong_key, ["db", "db"]).is_err());

    let saved = format!("\u{feff}{}", String::from_utf8(public.clone()).unwrap().replace('\n', "\r\n  "));
    let wide: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let joined = [files.read(&["leaf"], "crt").trim_ascii(), saved.as_bytes()].concat();
    for trusted in [wide, joined] {
        assert_eq!(handshake(&trusted, &public, &files.read(&["bare"], "key"), ["db", "db"]), Ok(()));
    }
}

#[test]
fn a_trusted_certificate_that_is_no_authority_vouches_only_for_itself() {
    let files = Files::new();
    let leaf = "-addext basicConstraints=CA:FALSE";
    files.make("own", "other", &format!("{leaf} -addext subjectAltName=DNS:other"));
    files.make("issued", "db", &format!("{leaf} -addext subjectAltName=DNS:db -CA own.crt -CAkey own.key"));
    assert_eq!(files.check("own", &["own"], "other"), Ok(()));
    assert_refused(files.check("own", &["issued"], "db"), UNSIGNED);
    assert_refused(files.check("own", &["issued", "own"], "db"), "EndEntityUsedAsCa");
}

#[test]
fn a_certificate_without_extensions_is_checked_like_any_other() {
    let files = Files::new();
    files.make("root", "root", "");
    files.make("forged", "root", "");
    files.make("middle", "middle", "-CA root.crt -CAkey root.key -addext nameConstraints=permitted;DNS:db");
    files.make("authority", "db", "-CA root.crt -CAkey root.key");
    for (name, common_name, issuer, days) in [
        ("plain", "db", "root", 1),
        ("address", "10.0.0.1", "root", 1),
        ("deep", "db", "middle", 1),
        ("outside", "other", "middle", 1),
        ("expired", "db", "root", -1),
        ("foreign", "db", "forged", 1),
        ("grandchild", "db", "address", 1),
    ] {
        files.make_plain(name, common_name, issuer, days);
    }
    for (chain, host) in
        [(&["plain"][..], "db"), (&["authority"], "db"), (&["address"], "10.0.0.1"), (&["deep", "middle"], "db")]
    {
        assert_eq!(files.check("root", chain, host), Ok(()), "{chain:?}");
        assert_refused(files.check("root", chain, "other"), MISNAMED);
    }
    assert_refused(files.check("root", &["expired"], "db"), "has expired");
    assert_refused(files.check("root", &["foreign", "forged"], "db"), UNSIGNED);
    assert_refused(files.check("root", &["outside", "middle"], "other"), "NameConstraintViolation");
    assert!(files.check("root", &["grandchild", "address"], "db").is_err());
}

#[test]
fn a_discovered_server_may_have_the_given_name_or_its_own() {
    let files = Files::new();
    files.make("root", "root", "");
    files.make("server", "server", "-CA root.crt -CAkey root.key -addext subjectAltName=DNS:db,IP:10.0.0.2");
    let [root, chain] = ["root", "server"].map(|name| files.read(&[name], "crt"));
    let check = |hosts| handshake(&root, &chain, &files.read(&["server"], "key"), hosts);
    for hosts in [["db", "10.0.0.1"], ["db", "[::1]"], ["db", "db-2"], ["seed", "10.0.0.2"], ["10.0.0.1", "db"]] {
        assert_eq!(check(hosts), Ok(()), "{hosts:?}");
    }
    assert_refused(check(["seed", "10.0.0.1"]), MISNAMED);
}

#[test]
fn a_certificate_that_is_not_yet_valid_is_refused() {
    let authority = Authority::new();
    let dir = authority.issue_between("early", DAY, 2 * DAY);
    let [root, chain, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| std::fs::read(dir.join(name)).unwrap());
    assert_refused(handshake(&root, &chain, &key, ["127.0.0.1"; 2]), "not yet valid");
}

#[test]
fn the_warning_names_the_certificate_that_ends_first() {
    let files = Files::new();
    files.make("root", "root", "-days 3650");
    files.make("brief", "brief", "-days 3");
    files.make("middle", "middle", "-days 2 -CA root.crt -CAkey root.key");
    for (name, issuer, days) in
        [("deep", "middle", 365), ("year", "root", 365), ("week", "root", 7), ("old", "brief", -1)]
    {
        files.make_plain(name, name, issuer, days);
    }
    let now = Clock::system().wall().get() / 1000;
    let warning = |chain: &[&str], authorities: &[&str]| {
        let (key, authorities) = (files.read(&chain[..1], "key"), files.read(authorities, "crt"));
        Certificate::read(&files.read(chain, "crt"), &key, &authorities, now).unwrap().report.warning(now)
    };
    assert_eq!(warning(&["week"], &["root"]), None);
    assert_eq!(warning(&["year", "brief"], &["root", "old"]), None);
    for (chain, authorities, start) in [
        (&["deep", "middle"][..], &[][..], "depends on CN=middle in tls.crt, which expires within 2 days"),
        (&["deep"], &["root", "middle"], "depends on CN=middle in ca.crt, which expires within 2 days"),
        (&["year"], &["root", "brief"], "is valid, but the CA CN=brief in ca.crt expires within 3 days"),
        (&["year"], &["old"], "is valid, but the CA CN=old in ca.crt expired at"),
    ] {
        let found = warning(chain, authorities);
        assert!(found.as_ref().is_some_and(|text| text.starts_with(start)), "{chain:?}: {found:?}");
    }
}
