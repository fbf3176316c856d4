//! `pontoon setup`, and a cluster that runs from its folder.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::cli::json_of;
use crate::support::resp::Client;
use crate::support::{PATIENCE, Process, await_text, free_ports, pontoon, printed};

fn run(dir: &Path, line: &str) -> Output {
    pontoon().args(line.split(' ')).current_dir(dir).output().unwrap()
}

/// The one-line replies to requests over TLS, or the reason why the server is not accepted under this name.
fn ask(folder: &Path, address: &str, name: &str, requests: &[&str]) -> String {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(folder.join("tls/ca.crt")).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(pontoon::net::tls::provider());
    let config =
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
    let session = ClientConnection::new(Arc::new(config), name.to_owned().try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(session, TcpStream::connect(address).unwrap());
    stream.sock.set_read_timeout(Some(PATIENCE)).unwrap();
    if let Err(error) = stream.write_all(format!("{}\r\n", requests.join("\r\n")).as_bytes()) {
        return error.to_string();
    }
    Vec::from_iter(BufReader::new(stream).lines().take(requests.len()).map(Result::unwrap)).join(" ")
}

#[test]
fn its_folder_runs_a_closed_cluster_whose_certificate_is_renewed_without_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let line = format!("setup n1=127.0.0.1:{} --name redis.example.com --zones a --json", free_ports(1)[0]);
    let result = json_of(&run(home.path(), &line));
    let folder = home.path().join("pontoon-cluster");
    for name in ["shards.toml", "shards.secret", "backup.key", "tls/tls.key", "../pontoon-ca.key"] {
        assert_eq!(fs::metadata(folder.join(name)).unwrap().permissions().mode() & 0o077, 0, "{name}");
    }
    let start = |line: &str| {
        Process::start_command(pontoon().args(line.split(' ')).current_dir(&folder), &home.path().join("log")).unwrap()
    };
    let _node = start("node --name n1 --data ../n1");
    assert!(run(&folder, "init").status.success());
    let proxy = start("proxy --listen 127.0.0.1:0");
    let login = |user: &str| format!("AUTH {user} {}", result["passwords"][user].as_str().unwrap());
    let ask = |name: &str, requests: &[&str]| ask(&folder, &proxy.address, name, requests);
    await_text(&["+OK +OK -NOPERM"], || ask("redis.example.com", &[&login("app"), "SET k v", "FLUSHALL"]));
    assert_eq!(ask("127.0.0.1", &[&login("admin"), "FLUSHALL"]), "+OK +OK");
    assert!(ask("localhost", &["GET k"]).starts_with("-NOAUTH"));
    assert!(Client::open(&proxy.address, PATIENCE).unwrap().ask("PING").contains("only TLS"));
    assert!(run(&folder, "backup ../backup --key-file backup.key").status.success());

    assert!(ask("new.example.com", &["GET k"]).contains("not valid for name"));
    assert!(run(home.path(), "setup --renew --name new.example.com").status.success());
    await_text(&["+OK"], || ask("new.example.com", &[&login("app")]));
    assert_eq!(ask("redis.example.com", &[&login("app")]), "+OK");
}

#[test]
fn it_overwrites_nothing_and_leaves_nothing_behind_if_it_refuses() {
    let home = tempfile::tempdir().unwrap();
    let refuses = |line: &str, reason: &str| {
        let output = run(home.path(), line);
        assert!(!output.status.success() && printed(&output).contains(reason), "{line}: {}", printed(&output));
    };
    refuses("setup n1=10.0.0.1 n1=10.0.0.2", "nothing was written");
    refuses("setup n1=10.0.0.1 --zones a,b", "one zone for each node");
    refuses("setup n1=10.0.0.1 --ca-key pontoon-cluster/ca.key", "--ca-key");
    refuses("setup --renew", "--dir");
    assert_eq!(fs::read_dir(&home).unwrap().count(), 0);

    let folder = home.path().join("pontoon-cluster");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("backup.key"), "mine").unwrap();
    refuses("setup n1=10.0.0.1", "backup.key");
    assert_eq!(fs::read_to_string(folder.join("backup.key")).unwrap(), "mine");
    assert_eq!([home.path(), &folder].map(|dir| fs::read_dir(dir).unwrap().count()), [1, 1]);

    for name in ["a", "b"] {
        assert!(run(home.path(), &format!("setup n1=10.0.0.1 --dir {name} --ca-key {name}.key")).status.success());
    }
    refuses("setup --renew --dir a --ca-key b.key", "b.key");
}
