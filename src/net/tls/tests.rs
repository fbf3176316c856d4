//! Secrets as text, and both ends of a link over a pair of sockets.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::{ServerConnection, SignatureScheme};

use super::*;
use crate::net::{Entropy, Origin};
use crate::topology::config::{AccessConfig, LinkPolicy};
use crate::topology::{Catalog, ClusterId, Level, ShardsConfig};

type End = (Box<TlsSession>, UnixStream);

fn secret(seed: u64) -> String {
    new_secret(&Entropy::seeded(seed))
}

fn key(seed: u64) -> LinkKey {
    read_secrets(&secret(seed)).unwrap().remove(0)
}

fn ends(connecting: &LinkKey, accepting: &LinkKey) -> [End; 2] {
    let (here, there) = UnixStream::pair().unwrap();
    [&here, &there].iter().for_each(|socket| socket.set_nonblocking(true).unwrap());
    let accepting = TlsSession::new(ServerConnection::new(accepting.accepting.clone()).unwrap(), None);
    [(TlsSession::connect(connecting).unwrap(), here), (accepting, there)]
}

fn link(connecting: &LinkKey, accepting: &LinkKey) -> io::Result<[End; 2]> {
    let mut ends = ends(connecting, accepting);
    for (session, socket) in &mut ends {
        assert_eq!(session.handshake(&*socket).unwrap_err().kind(), ErrorKind::WouldBlock);
    }
    ends.iter_mut().try_for_each(|(session, socket)| session.handshake(&*socket))?;
    Ok(ends)
}

#[test]
fn files_of_secrets_are_read_as_people_save_them_and_errors_quote_nothing() {
    let (one, two) = (secret(1), secret(2));
    let read = |text: &str| read_secrets(text).map(|keys| keys.iter().map(|key| key.fingerprint).collect::<Vec<_>>());
    assert_eq!(read(&format!("# ours\r\n {one} \r\n\r\n{two}")), Ok(vec![key(1).fingerprint, key(2).fingerprint]));
    assert_eq!(read("# none\n"), Err(SecretError::Empty));
    assert_eq!(read(&format!("{one}\ncorrect horse")), Err(SecretError::Foreign(2)));
    assert_eq!(read(&format!("{one}\n").repeat(9)), Err(SecretError::TooMany));
    for at in SECRET_PREFIX.len()..one.len() {
        assert_eq!(read(&one[..at]), Err(SecretError::Damaged(1)));
        for typed in [if &one[at..=at] == "0" { "1" } else { "0" }, "é"] {
            assert_eq!(read(&[&one[..at], typed, &one[at + 1..]].concat()), Err(SecretError::Damaged(1)));
        }
    }
}

/// The fingerprint was computed with OpenSSL.
#[test]
fn all_releases_derive_the_same_key() {
    let keys = read_secrets(&format!("{SECRET_PREFIX}{}34b1e4cb", "0".repeat(64))).unwrap();
    assert_eq!(format!("{keys:?}"), "[LinkKey(a0aab4)]");
}

#[test]
fn each_end_has_to_know_the_secret_and_not_only_its_public_key() {
    let (ours, theirs) = (key(1), key(2));
    assert!(link(&ours, &ours).is_ok());
    let reason = link(&ours, &theirs).unwrap_err().to_string();
    assert_eq!(reason, format!("it has secret {}, and does not accept {}", theirs.fingerprint, ours.fingerprint));
    let shown =
        |key: &LinkKey| key.connecting.client_auth_cert_resolver.resolve(&[], &[SignatureScheme::ED25519]).unwrap();
    for public in [&theirs, &ours] {
        let wrong = Arc::new(CertifiedKey::new(shown(public).cert.clone(), shown(&theirs).key.clone()));
        let mut stranger = ours.clone();
        Arc::make_mut(&mut stranger.connecting).client_auth_cert_resolver =
            Arc::new(AlwaysResolvesClientRawPublicKeys::new(wrong.clone()));
        Arc::make_mut(&mut stranger.accepting).cert_resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(wrong));
        assert_eq!(link(&stranger, &ours).unwrap_err().kind(), ErrorKind::Other);
        assert_eq!(link(&ours, &stranger).unwrap_err().kind(), ErrorKind::Other);
    }
}

#[test]
fn bytes_arrive_whole_however_reads_and_writes_are_cut() {
    let bytes: Vec<u8> = (0..2_000_000_u32).map(|at| (at % 251) as u8).collect();
    for seed in 0..8 {
        let entropy = Entropy::seeded(seed);
        let size = || 1 + (entropy.next() % (1 << (entropy.next() % 19))) as usize;
        let [(mut writer, here), (mut reader, mut there)] = link(&key(1), &key(1)).unwrap();
        let (mut sent, mut offered, mut got, mut blocked) = (0, 0, Vec::new(), 0);
        while got.len() < bytes.len() {
            while sent < bytes.len() {
                offered = offered.max(sent + size()).min(bytes.len());
                let Ok(count) = writer.write(&here, &[IoSlice::new(&bytes[sent..offered])]) else {
                    blocked += 1;
                    break;
                };
                sent += count;
            }
            let mut out = vec![0; size()];
            match reader.read(|records| there.read(records), &mut out) {
                Ok(count) => got.extend_from_slice(&out[..count]),
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
            assert!(
                !reader.is_drained() || got.len() >= sent,
                "seed {seed}: nothing would wake the reader for the rest"
            );
        }
        assert!(got == bytes && blocked > 0, "seed {seed}");
        writer.close(&here);
        assert_eq!(reader.read(|records| there.read(records), &mut [0]).unwrap(), 0);
    }
}

#[test]
fn a_record_shows_nothing_and_a_changed_one_breaks_the_connection() {
    let [(mut writer, mut here), (mut reader, mut there)] = link(&key(1), &key(1)).unwrap();
    let mut record = Vec::new();
    writer.write(&mut record, &[IoSlice::new(b"SET balance 100")]).unwrap();
    assert!(!record.windows(7).any(|window| window == b"balance"));
    record[10] ^= 1;
    here.write_all(&record).unwrap();
    assert_eq!(reader.read(|records| there.read(records), &mut [0; 64]).unwrap_err().kind(), ErrorKind::Other);
}

#[test]
fn a_handshake_has_a_greatest_length() {
    let [(_, mut here), (mut session, there)] = ends(&key(1), &key(1));
    // Records of 4 KiB, of a greeting that says it has 60.
    let record = [&[FIRST_BYTE, 3, 1, 0x10, 0, 1, 0, 0xf0, 0][..], &[0; 4092]].concat();
    here.write_all(&record.repeat(9)).unwrap();
    assert_eq!(session.handshake(&there).unwrap_err().to_string(), "its handshake is longer than 32 KiB");
}

fn catalog(version: u64, level: Level, links: LinkPolicy) -> Catalog {
    let text = "version = 1\n[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
    let first = Catalog::found(ClusterId(1), 0, &ShardsConfig::parse(text, "f").unwrap(), &Default::default());
    Catalog { version, level, access: AccessConfig { links, ..first.access }, ..first }
}

#[test]
fn plain_links_are_admitted_by_origin_and_open_lifts_only_the_defaults() {
    let admitted = |catalog: Option<&Catalog>, is_open: bool| {
        let keyring = Keyring::default();
        keyring.update(|credentials| credentials.is_open = is_open);
        catalog.inspect(|catalog| keyring.follow(catalog));
        [Origin::Local, Origin::Remote].map(|origin| keyring.load().admits_link(None, origin))
    };
    let closed = catalog(1, Level(9), LinkPolicy::Any);
    let guarded = Catalog { guards_loopback: true, ..closed.clone() };
    assert_eq!(admitted(Some(&catalog(1, Level(8), LinkPolicy::Any)), false), [true, true]);
    for (catalog, by_default) in [(None, [true, false]), (Some(&closed), [true, false]), (Some(&guarded), [false; 2])] {
        assert_eq!(admitted(catalog, false), by_default);
        assert_eq!(admitted(catalog, true), [true; 2]);
    }
    assert_eq!(admitted(Some(&catalog(1, Level(9), LinkPolicy::Secret)), true), [false; 2]);
}

#[test]
fn a_process_with_the_secret_does_not_fall_back_to_plaintext_towards_another_machine() {
    let keyring = Keyring::default();
    let allowed = || [Origin::Local, Origin::Remote].map(|origin| keyring.load().may_open_plain(origin));
    keyring.follow(&catalog(1, Level(9), LinkPolicy::Any));
    assert_eq!(allowed(), [true; 2], "without a secret, it lets the node decide");
    keyring.update(|credentials| credentials.keys = vec![key(1)]);
    assert_eq!(allowed(), [true, false]);
}

#[test]
fn an_older_catalog_opens_nothing() {
    let keyring = Keyring::default();
    keyring.update(|credentials| credentials.keys = vec![key(1), key(2)]);
    keyring.follow(&catalog(3, Level::OLDEST, LinkPolicy::Secret));
    keyring.follow(&catalog(2, Level::OLDEST, LinkPolicy::Any));
    let proven = [None, Some(1), Some(2), Some(3)].map(|seed| seed.map(|seed| key(seed).fingerprint));
    assert_eq!(proven.map(|proven| keyring.load().admits_link(proven, Origin::Local)), [false, true, true, false]);
    assert_eq!(proven.map(|proven| keyring.load().renewal(proven).is_some()), [true, false, true, true]);
}
