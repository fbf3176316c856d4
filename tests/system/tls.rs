//! Clients with TLS, at proxies and at nodes.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use pontoon::protocol::internal::frame::PREAMBLE;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::access::{await_status, demand, save, says};
use crate::support::certificates::{Authority, DAY, NEW_KEY, openssl};
use crate::support::{Cluster, PATIENCE, Process, await_text, free_ports, metric, until};

type Client = StreamOwned<ClientConnection, TcpStream>;

const REFUSED: &str = "ERR this server accepts only TLS connections";

fn socket(address: &str) -> TcpStream {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.set_nodelay(true).unwrap();
    socket
}

/// It trusts the authority of a directory, and has sent nothing yet.
fn client(address: &str, dir: &Path) -> Client {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(dir.join("ca.crt")).unwrap()).unwrap();
    #[allow(deprecated, reason = "there is only one provider")]
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    StreamOwned::new(ClientConnection::new(Arc::new(config), Ipv4Addr::LOCALHOST.into()).unwrap(), socket(address))
}

fn exchange(client: &mut (impl Read + Write), requests: &str, replies: &str) {
    client.write_all(requests.as_bytes()).unwrap();
    let mut got = vec![0; replies.len()];
    client.read_exact(&mut got).unwrap();
    assert!(got == replies.as_bytes(), "{:.200}", String::from_utf8_lossy(&got));
}

fn ping(client: &mut (impl Read + Write)) {
    exchange(client, "PING\r\n", "+PONG\r\n");
}

/// What `redis-cli` makes of a `PING`, in a directory of certificates.
fn redis_cli(address: &str, dir: &Path, flags: &str) -> String {
    let mut command = Command::new("redis-cli");
    command.args(["-p", address.rsplit(':').next().unwrap()]).args(flags.split_whitespace()).arg("ping");
    let output = command.current_dir(dir).output().expect("redis-cli is needed");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned()
}

/// One node and a second proxy that have this certificate, and their addresses. The first proxy has none.
fn start(dir: &Path, proxy_args: &[&str]) -> (Cluster, [String; 2]) {
    let flag = ["--tls", dir.to_str().unwrap()];
    let mut cluster = Cluster::start(1, &[&[1]], &flag);
    cluster.start_proxy(&[&flag, proxy_args].concat());
    let addresses = [cluster.proxies[1].address.clone(), cluster.nodes["n1"].address.clone()];
    (cluster, addresses)
}

#[test]
fn one_port_serves_with_tls_and_without() {
    let authority = Authority::new();
    let dir = authority.issue("server", 90);
    let (cluster, addresses) = start(&dir, &[]);
    let value = format!("$3000000\r\n{}\r\n", "0123456789".repeat(300_000));
    for address in &addresses {
        assert_eq!(redis_cli(address, &dir, ""), "PONG");
        assert_eq!(redis_cli(address, &dir, "--tls --cacert ca.crt"), "PONG");
        for version in ["-tls1_2", "-tls1_3"] {
            openssl(
                &dir,
                &format!(
                    "s_client {version} -connect {address} -CAfile ca.crt -verify_return_error -verify_ip 127.0.0.1"
                ),
            );
        }
        let mut tls = client(address, &dir);
        exchange(&mut tls, &format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n{value}"), "+OK\r\n");
        exchange(&mut tls, &"PING\r\n".repeat(20_000), &"+PONG\r\n".repeat(20_000));
        // More than sockets hold, and the end right behind it.
        exchange(&mut tls, &("GET k\r\n".repeat(5) + "QUIT\r\n"), &(value.repeat(5) + "+OK\r\n"));
        assert_eq!(tls.read(&mut [0]).expect("the end is announced"), 0);
        let still_sending = format!("*1\r\n$-5\r\n{}", "x".repeat(12 << 20));
        exchange(&mut client(address, &dir), &still_sending, "-ERR Protocol error: invalid bulk length\r\n");
    }
    // A client's handshake opens no link.
    let mut tls = client(&addresses[1], &dir);
    tls.write_all(&PREAMBLE).unwrap();
    exchange(&mut tls, &"\r\n".repeat(40_000), "-ERR");
    assert!(redis_cli(&cluster.proxies[0].address, &dir, "--tls --cacert ca.crt").contains("handshake failure"));
    await_text(&["this process has no certificate: start it with --tls DIR"], || cluster.log("proxy0"));
    cluster.end();
}

#[test]
fn tls_and_then_certificates_are_demanded_when_all_proxies_can() {
    let (authority, other) = (Authority::new(), Authority::new());
    let (dir, expired) = (authority.issue("server", 90), authority.issue("expired", 0));
    let (mut cluster, addresses) = start(&dir, &[]);
    let mut plain = addresses.each_ref().map(|address| socket(address));
    plain.iter_mut().for_each(ping);
    await_status(&cluster, "no certificate: proxy");
    demand(&cluster, 2, "clients = \"tls\"");
    await_status(&cluster, "`clients = \"tls\"` needs a certificate, and proxy proxy-");
    let plan = || says(&cluster, &["plan", cluster.config().to_str().unwrap()]);
    await_text(&["shuts out clients that connected without TLS in the last hour: 127.0.0.1"], plan);
    cluster.proxies[0].kill();
    await_status(&cluster, "clients: TLS only");
    for address in &addresses {
        await_text(&[REFUSED], || redis_cli(address, &dir, ""));
        ping(&mut client(address, &dir));
    }
    plain.iter_mut().for_each(ping);

    // A proxy whose file is old learns it from the cluster.
    let old_file = cluster.dir.path().join("operators.toml");
    cluster.nodes["n1"].signal("STOP");
    cluster.start_proxy_with(&old_file, &[]);
    cluster.start_proxy_with(&old_file, &["--tls", dir.to_str().unwrap()]);
    let mut early = socket(&cluster.proxies[3].address);
    early.write_all(b"SET early 1\r\n").unwrap();
    client(&cluster.proxies[3].address, &dir).flush().unwrap();
    cluster.nodes["n1"].signal("CONT");
    assert_eq!(early.read(&mut [0]).unwrap(), 0);
    let mut later = client(&cluster.proxies[3].address, &dir);
    exchange(&mut later, "SET later 1\r\nEXISTS early\r\n", "+OK\r\n:0\r\n");
    until("the end of a proxy without a certificate", || cluster.proxies[2].ended().ok_or_else(String::new));
    await_text(&["needs a certificate, and this proxy has none"], || cluster.log("proxy2"));

    demand(&cluster, 3, "clients = \"certificate\"");
    let (good, foreign) = (authority.issue("good", 90), other.issue("foreign", 90));
    let shown = "--tls --insecure --cert tls.crt --key tls.key";
    for (address, log) in addresses.iter().zip(["proxy1", "n1"]) {
        for (dir, flags, reason) in [
            (&good, "--tls --insecure", "it presented no certificate"),
            (&foreign, shown, "its certificate is not signed by an authority in ca.crt"),
            (&expired, shown, "its certificate has expired"),
        ] {
            await_text(&[reason], || redis_cli(address, dir, flags) + &cluster.log(log));
            assert_ne!(redis_cli(address, dir, flags), "PONG");
        }
        assert_eq!(redis_cli(address, &good, shown), "PONG");
    }

    // A certificate with `CA:FALSE` in ca.crt admits its own client, but none that it signed.
    for (name, signer) in [("own", ""), ("issued", " -CA own.crt -CAkey own.key")] {
        let output = format!("-subj /CN={name} -keyout {name}.key -out {name}.crt{signer}");
        openssl(&good, &format!("req -x509 {NEW_KEY} -addext basicConstraints=CA:FALSE {output}"));
    }
    let bundle = ["ca.crt", "own.crt"].map(|name| std::fs::read_to_string(good.join(name)).unwrap()).concat();
    save(&dir.join("ca.crt"), &bundle);
    let reply = |name| redis_cli(&addresses[0], &good, &format!("--tls --insecure --cert {name}.crt --key {name}.key"));
    await_text(&["PONG"], || reply("own"));
    assert_ne!(reply("issued"), "PONG");

    std::fs::remove_file(dir.join("ca.crt")).unwrap();
    await_text(&["`clients = \"certificate\"` needs a ca.crt"], || cluster.log("proxy1"));
    assert_eq!(redis_cli(&addresses[0], &good, shown), "PONG");
    cluster.end();
}

#[test]
fn only_a_valid_authority_vouches_for_a_client() {
    use pontoon::net::tls::client_verifier;
    use rustls::pki_types::UnixTime;

    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    // Without a configuration, openssl adds no extension of its own.
    std::fs::write(dir.join("empty"), "").unwrap();
    let make = |name: &str, days: u32, options: &str| {
        let files = format!("-config empty -subj /CN={name} -keyout {name}.key -out {name}.crt");
        openssl(dir, &format!("req -x509 {NEW_KEY} -days {days} {files} {options}"));
        CertificateDer::from_pem_file(dir.join(format!("{name}.crt"))).unwrap()
    };
    let in_days = |days: u64| {
        UnixTime::since_unix_epoch(std::time::Duration::from_secs(UnixTime::now().as_secs() + days * DAY as u64))
    };
    for (extensions, vouches) in [
        ("basicConstraints=CA:TRUE", true),
        ("keyUsage=keyCertSign", true),
        ("basicConstraints=CA:TRUE keyUsage=keyCertSign extendedKeyUsage=clientAuth", true),
        ("subjectKeyIdentifier=hash", false),
        ("basicConstraints=CA:FALSE keyUsage=keyCertSign", false),
        ("basicConstraints=CA:TRUE keyUsage=digitalSignature", false),
        ("basicConstraints=CA:TRUE extendedKeyUsage=serverAuth", false),
    ] {
        let trusted = make("trusted", 10, &format!("-addext {}", extensions.replace(' ', " -addext ")));
        let issued = make("admin", 90, "-addext basicConstraints=CA:FALSE -CA trusted.crt -CAkey trusted.key");
        let verifier = client_verifier(vec![trusted.clone()]).unwrap().unwrap();
        let admits = |certificate, days| verifier.verify_client_cert(certificate, &[], in_days(days)).is_ok();
        assert_eq!([1, 11, 2].map(|days| admits(&issued, days)), [vouches, false, vouches], "{extensions}");
        assert_eq!(admits(&trusted, 1), !extensions.contains("CA:TRUE"), "{extensions}");
    }
}

#[test]
fn a_client_certificate_is_the_login() {
    let authority = Authority::new();
    let dir = authority.issue("server", 90);
    let (mut cluster, [proxy, node]) = start(&dir, &["--parameter=tls-auth-clients-user=CN"]);
    cluster.proxies[0].kill();
    exchange(&mut socket(&node), "CONFIG SET tls-auth-clients-user CN\r\n", "+OK\r\n");
    let users = "[[user]]\nname = 'default'\nrules = 'off'\n[[user]]\nname = 'shop'\nrules = 'on ~* +@all'";
    demand(&cluster, 2, &format!("clients = 'certificate'\n{users}"));
    let [shop, stranger] = ["shop", "stranger"].map(|name| authority.issue(name, 90));
    let shown = "--tls --insecure --cert tls.crt --key tls.key";
    for address in [&proxy, &node] {
        await_text(&["NOAUTH"], || redis_cli(address, &stranger, shown));
        await_text(&["PONG"], || redis_cli(address, &shop, shown));
    }
    // OpenSSL's masks for the string types T61String, BMPString and PrintableString.
    for mask in ["0x4", "0x800", "0x2"] {
        std::fs::write(shop.join("mask.cnf"), format!("[req]\nstring_mask = MASK:{mask}\n")).unwrap();
        openssl(&shop, "req -new -config mask.cnf -key tls.key -subj /CN=shop -out typed.csr");
        // Without an extension, OpenSSL 3.0 would issue version 1.
        openssl(
            &shop,
            "x509 -req -in typed.csr -CA ca.crt -CAkey ../ca.key -set_serial 7 -extfile names -out typed.crt",
        );
        assert_eq!(redis_cli(&proxy, &shop, &shown.replace("tls.crt", "typed.crt")), "PONG", "{mask}");
    }
    await_text(&["login by certificate failed"], || redis_cli(&proxy, &stranger, shown) + &cluster.log("proxy1"));
    let mut worker = Command::new("redis-cli");
    worker.args(["-p", proxy.rsplit(':').next().unwrap()]).args(shown.split(' ')).args(["blpop", "jobs", "0"]);
    let _connected = Process::spawn(worker.current_dir(&shop));
    await_status(&cluster, "connections of user shop that logged in by certificate: 1");
    cluster.abandon();
}

#[test]
fn a_certificate_is_replaced_only_by_a_whole_pair() {
    let authority = Authority::new();
    let dir = authority.issue_between("server", -85 * DAY, 5 * DAY);
    let [renewed, expired] = [("renewed", 90), ("expired", 0)].map(|(name, days)| authority.issue(name, days));
    let (mut cluster, addresses) = start(&dir, &[]);
    let text = |dir: &Path, name| std::fs::read_to_string(dir.join(name)).unwrap();
    let shown = |address: &String| {
        let mut client = client(address, &dir);
        ping(&mut client);
        client.conn.peer_certificates().unwrap()[0].clone().into_owned()
    };
    let (first, mut old) = (shown(&addresses[0]), client(&addresses[0], &dir));
    ping(&mut old);
    await_status(&cluster, "the certificate of node n1 expires within 5 days");
    let whole = text(&renewed, "tls.crt");
    for (written, reason) in
        [(&whole[..300], "tls.crt is cut off"), (&whole, "tls.key is not the key of the first certificate")]
    {
        std::fs::write(dir.join("tls.crt"), written).unwrap();
        ["proxy1", "n1"].iter().for_each(|name| _ = await_text(&[reason], || cluster.log(name)));
        await_status(&cluster, reason);
        assert!(addresses.iter().all(|address| shown(address) == first));
        assert!(cluster.try_start_node("n9").err().unwrap().contains(reason));
    }
    save(&dir.join("tls.key"), &format!("\u{feff}{}", text(&renewed, "tls.key").replace('\n', "\r\n")));
    until("the new certificate", || {
        addresses.iter().all(|address| shown(address) != first).then_some(()).ok_or_else(String::new)
    });
    ping(&mut old);

    cluster.start_proxy(&["--tls", expired.to_str().unwrap()]);
    await_text(&["the certificate expired at"], || cluster.log("proxy2"));
    assert_eq!(redis_cli(&cluster.proxies[2].address, &dir, "--tls --insecure"), "PONG");
    assert_ne!(redis_cli(&cluster.proxies[2].address, &dir, "--tls --cacert ca.crt"), "PONG");
    await_text(&["it reports that this process's certificate has expired"], || cluster.log("proxy2"));
    cluster.end();
}

#[test]
fn a_working_certificate_is_kept_until_its_successor_is_valid() {
    let authority = Authority::new();
    let dir = authority.issue("server", 7);
    let (cluster, addresses) = start(&dir, &[]);
    let shown = || {
        let mut client = client(&addresses[0], &dir);
        ping(&mut client);
        client.conn.peer_certificates().unwrap()[0].clone().into_owned()
    };
    let first = shown();
    for (name, from, until, reason) in [("old", -2 * DAY, -DAY, "expired at"), ("early", 5, DAY, "is not yet valid")] {
        let new = authority.issue_between(name, from, until);
        ["tls.crt", "tls.key"].iter().for_each(|file| _ = std::fs::copy(new.join(file), dir.join(file)).unwrap());
        await_text(&[&format!("the new certificate {reason}")], || cluster.log("proxy1"));
        assert!(shown() == first);
    }
    // Each attempt verifies the certificate, so switching too early fails.
    until("the successor", || (shown() != first).then_some(()).ok_or_else(String::new));
    assert!(!cluster.log("proxy1").contains("expires within"));
    cluster.end();
}

#[test]
fn dev_takes_an_rsa_certificate_without_extensions() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, data) = (dir.path(), dir.path().join("data"));
    openssl(dir, "req -newkey rsa:2048 -nodes -subj /CN=dev -keyout tls.key -out request");
    openssl(dir, "x509 -req -in request -signkey tls.key -out tls.crt");
    let args = [
        "dev",
        "--replicas",
        "1",
        "--listen",
        "127.0.0.1:0",
        "--data",
        data.to_str().unwrap(),
        "--tls",
        dir.to_str().unwrap(),
    ];
    let dev = Process::start(&args, &dir.join("log")).unwrap();
    assert_eq!(redis_cli(&dev.address, dir, "--tls --cacert tls.crt"), "PONG");
}

fn resident_kib(process: &Process) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB")?.parse().ok()).unwrap()
}

#[test]
fn a_thousand_handshakes_that_stop_and_a_slow_sender_disturb_nobody() {
    const STALLED: usize = 1000;
    pontoon::net::descriptors::raise_limit();
    let (authority, admin) = (Authority::new(), format!("127.0.0.1:{}", free_ports(1)[0]));
    let dir = authority.issue("server", 90);
    let (cluster, addresses) = start(&dir, &["--admin-listen", &admin]);
    let (mut stalled, mut served) = (Vec::new(), Vec::new());
    for (address, process) in addresses.iter().zip([&cluster.proxies[1], &cluster.nodes["n1"]]) {
        let (mut other, mut greeting) = (client(address, &dir), Vec::new());
        exchange(&mut other, "SET k v\r\n", "+OK\r\n");
        client(address, &dir).conn.write_tls(&mut greeting).unwrap();
        let before = resident_kib(process);
        for number in 0..STALLED {
            let mut socket = socket(address);
            socket.write_all(&greeting[..[1, 50, greeting.len()][number % 3]]).unwrap();
            stalled.push(socket);
            if number % 50 == 0 {
                exchange(&mut other, "GET k\r\n", "$1\r\nv\r\n");
            }
        }
        let (mut slow, mut record) = (client(address, &dir), Vec::new());
        ping(&mut slow);
        let grown = resident_kib(process).saturating_sub(before);
        assert!(grown < STALLED * 40, "{grown} KiB");
        slow.conn.writer().write_all(b"PING\r\n").unwrap();
        slow.conn.write_tls(&mut record).unwrap();
        for byte in record {
            slow.sock.write_all(&[byte]).unwrap();
            ping(&mut other);
        }
        exchange(&mut slow, "", "+PONG\r\n");
        served.push(other);
    }
    for mut socket in stalled {
        socket.read_to_end(&mut Vec::new()).expect("it is closed in time");
    }
    served.iter_mut().for_each(ping);
    assert_eq!(metric(&admin, "pontoon_proxy_tls_handshake_failures_total"), Some(STALLED as u64));
    await_text(&["handshake failed: timed out"], || cluster.log("proxy1"));
    assert!(cluster.log("proxy1").matches("handshake failed").count() <= 2, "once a minute");
    cluster.end();
}

#[test]
#[cfg(debug_assertions)]
fn a_tls_1_2_connection_that_has_used_up_its_keys_gets_a_reply_for_each_write() {
    use std::io::BufRead;

    let authority = Authority::new();
    let dir = authority.issue("server", 90);
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let mut command = crate::support::pontoon();
    command.args(["proxy", "--listen=127.0.0.1:0", "--tls"]).arg(&dir).arg("--config").arg(cluster.config());
    command.env("PONTOON_TLS_RECORDS", "100").env("PONTOON_DEADLINE_MS", "30000");
    let proxy = Process::start_command(&mut command, &cluster.dir.path().join("worn.log")).unwrap();
    let old_client = || {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(dir.join("ca.crt")).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(pontoon::net::tls::provider());
        let builder = builder.with_protocol_versions(&[&rustls::version::TLS12]).unwrap();
        let config = Arc::new(builder.with_root_certificates(roots).with_no_client_auth());
        StreamOwned::new(ClientConnection::new(config, Ipv4Addr::LOCALHOST.into()).unwrap(), socket(&proxy.address))
    };

    // Two writes are in flight all the time.
    let mut writer = std::io::BufReader::new(old_client());
    let mut replies = 0;
    writer.get_mut().write_all(b"INCR n\r\n").unwrap();
    while writer.get_mut().write_all(b"INCR n\r\n").is_ok() && writer.read_line(&mut String::new()).unwrap() > 0 {
        replies += 1;
        assert!(replies < 1000, "the connection stays open");
    }
    assert_eq!(redis::cmd("GET").arg("n").query(&mut cluster.connect()), Ok(replies));
    assert!(cluster.log("worn").contains("has nearly used up its keys"));

    let mut subscriber = std::io::BufReader::new(old_client());
    subscriber.get_mut().write_all(b"SUBSCRIBE c\r\n").unwrap();
    let mut publisher = cluster.connect();
    let mut lines = subscriber.lines().map(Result::unwrap);
    assert!(lines.any(|line| line == ":1"));
    let is_closed = (0..1000).any(|_| {
        redis::cmd("PUBLISH").arg("c").arg("news").exec(&mut publisher).unwrap();
        !lines.any(|line| line == "news")
    });
    assert!(is_closed);
    cluster.end();
}
