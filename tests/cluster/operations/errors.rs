//! Errors name the flag that helps, and never quote a password.

use std::io::{Read, Write};
use std::net::TcpListener;

use crate::support::cli::{ConfigDir, file};
use crate::support::{Process, await_text, free_ports, pontoon, printed};

const PASSWORD: &str = "hunter2";

/// Runs a command line in `home`. It must fail.
fn failure(home: &ConfigDir, line: &str) -> String {
    let output = pontoon().args(line.split(' ')).current_dir(home.path("")).output().unwrap();
    assert!(!output.status.success(), "{line}: {output:?}");
    printed(&output)
}

/// Checks that a command's error names `flag`, and no flag that the command lacks.
fn names_flag(home: &ConfigDir, line: &str, flag: &str) {
    let flags = |text: &str| -> Vec<String> {
        let words = text.split(|c: char| !c.is_ascii_lowercase() && c != '-');
        words.filter(|word| word.starts_with("--")).map(str::to_owned).collect()
    };
    let error = failure(home, line);
    let known = flags(&printed(&pontoon().args([line.split(' ').next().unwrap(), "--help"]).output().unwrap()));
    let named = flags(&error);
    assert!(named.iter().any(|it| it == flag) && named.iter().all(|it| known.contains(it)), "{line}: {error}");
}

/// A server that answers every connection with one error. Returns its address.
fn refusing_server(error: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            let _ = connection.read(&mut [0; 1024]);
            let _ = connection.write_all(format!("-{error}\r\n").as_bytes());
            let _ = connection.read_to_end(&mut Vec::new());
        }
    });
    address
}

fn redis_shard(server: &str) -> String {
    format!("version = 1\n[[shard]]\nname = 'a'\nkind = 'redis'\nservers = ['{server}']\npassword = '{PASSWORD}'\n")
}

#[test]
fn a_missing_file_names_its_flag() {
    let home = ConfigDir::with("");
    std::fs::remove_file(home.config()).unwrap();
    let commands = "status,init,proxy,dashboard,top,where k,verify,export out.rdb,balance,upgrade,evict-leaders n1,\
                    release-locks a,node --name n1 --data data";
    for line in commands.split(',') {
        names_flag(&home, line, "--config");
    }
    names_flag(&home, "secret add", "--secret");
    assert!(!failure(&home, "check").contains("--"), "its file is not a flag");
}

#[test]
fn a_server_that_cannot_start_names_the_flag_to_change() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap();
    let home = ConfigDir::with(&file(1, &[taken]));
    for flag in ["--admin-listen", "--memcached-listen", "--beanstalk-listen"] {
        names_flag(&home, &format!("proxy --listen 127.0.0.1:0 {flag} {taken}"), flag);
        names_flag(&home, &format!("dev --listen 127.0.0.1:0 {flag} {taken}"), flag);
    }
    for command in ["proxy", "dev", "dashboard", "node --name n1 --data data"] {
        names_flag(&home, &format!("{command} --listen {taken}"), "--listen");
    }
    let admin = format!("node --name n1 --data data --listen 127.0.0.1:0 --admin-listen {taken}");
    names_flag(&home, &admin, "--admin-listen");
    names_flag(&home, "node --name n1 --data data", "--name");
    names_flag(&home, "node --name n9 --data data", "--name");
    names_flag(&home, "node --name n1 --data .", "--data");
    names_flag(&home, "node --name n1 --data shards.toml/data", "--data");
    names_flag(&home, "dev --listen 127.0.0.1:0 --data .", "--data");
    let closed = ConfigDir::with(&(file(1, &[taken]) + "\n[access]\nlinks = 'secret'\n"));
    names_flag(&closed, "node --name n1 --data data", "--secret");
}

#[test]
fn a_refused_login_names_its_flags() {
    let server = refusing_server("NOAUTH Authentication required.".to_owned());
    names_flag(&ConfigDir::with(""), &format!("balance --redis-cluster {server}"), "--password");
}

#[test]
fn a_misplaced_password_is_not_quoted() {
    let home = ConfigDir::with(&file(1, &[format!("127.0.0.1:{}", free_ports(1)[0]).parse().unwrap()]));
    let digits = "5e".repeat(32);
    let (url, secret) = (format!("redis://shop:{PASSWORD}@127.0.0.1:1"), format!("pontoon-secret-{digits}"));
    let mut lines = vec![
        format!("balance --password my {PASSWORD}"),
        format!("balance --password --{PASSWORD}"),
        format!("status --log-level {url}=a=b"),
        format!("dashboard --listen 127.0.0.1:0 --key {digits}"),
    ];
    for start in ["status ", "verify --config ", "status --secret=", "check ", "secret ", "balance --redis-cluster "] {
        lines.extend([format!("{start}{url}"), format!("{start}{secret}")]);
    }
    for line in lines {
        let error = failure(&home, &line);
        assert!(!error.contains(PASSWORD) && !error.contains(&digits), "{line}: {error}");
    }
    for server in [url, format!("{PASSWORD}@host:1"), format!("host:1,password={PASSWORD}")] {
        for line in ["check", "check --json", "status", "proxy --listen 127.0.0.1:0"] {
            let error = failure(&ConfigDir::with(&redis_shard(&server)), line);
            assert!(error.contains("shards.toml:5:12: ") && !error.contains(PASSWORD), "{line}: {error}");
        }
    }
}

#[test]
fn a_password_that_a_server_quotes_is_not_passed_on() {
    let server = refusing_server(format!("ERR unknown command 'AUTH', with args beginning with: '{PASSWORD}' "));
    let home = ConfigDir::with(&redis_shard(&server));
    for line in ["status", "status --json", &format!("balance --redis-cluster {server} --password {PASSWORD}")] {
        let error = failure(&home, line);
        assert!(error.contains("unknown command 'AUTH'") && !error.contains(PASSWORD), "{line}: {error}");
    }
    let log = home.0.path().join("log");
    let _proxy = Process::start(&["proxy", "--config", &home.config(), "--listen", "127.0.0.1:0"], &log).unwrap();
    let logged = await_text(&["unknown command 'AUTH'"], || std::fs::read_to_string(&log).unwrap());
    assert!(!logged.contains(PASSWORD), "{logged}");
}
