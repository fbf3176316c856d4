//! Users in front of Redis servers, and `pontoon user` on a file that no cluster has to accept.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use pontoon::topology::password::{PasswordHash, masked};

use super::fixture::{Proxy, file};
use crate::support::resp::Client;
use crate::support::{RedisServer, cli, until_true};

const SHARD: &str = "version = 1\n[[shard]] # ours\nname = 'a'\nkind = 'redis'\nservers = ['127.0.0.1:1']\n";

/// What `pontoon user` printed, or why it failed.
fn user(path: &Path, line: &str) -> Result<String, String> {
    let output =
        cli::run(&[&["user", "--config", path.to_str().unwrap()], &*line.split(' ').collect::<Vec<_>>()].concat());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn log_in(proxy: &Proxy, words: &str) -> Client {
    let mut client = proxy.client();
    until_true("the login works", || client.ask(&format!("AUTH {words}")) == "+OK");
    client
}

#[test]
fn a_servers_events_name_only_the_keys_that_a_user_may_read() {
    let server = RedisServer::start(&["--notify-keyspace-events", "KEA"]);
    let proxy = Proxy::start(&file(1, "", &[&[&server]]), &[]);
    assert!(user(&proxy.path(), "add jobs --db 1").unwrap_err().contains("only a cluster of nodes"));
    let login = format!("shop {}", user(&proxy.path(), "add shop ~shop:* &*").unwrap());
    let [mut listener, mut other] = [(); 2].map(|()| log_in(&proxy, &login));
    listener.ask("PSUBSCRIBE __key*");
    assert_eq!(server.client().ask("MSET secret 1 shop:a 1"), "+OK");
    assert!(listener.reply().contains("__keyspace@0__:shop:a") && listener.reply().ends_with("shop:a"));
    let mut owner = server.client();
    owner.ask("SUBSCRIBE __keyspace@0__:secret");
    assert_eq!(other.ask("PUBSUB CHANNELS"), "*0");
}

#[test]
fn keys_channels_and_scripts_are_guarded() {
    let server = RedisServer::start(&[]);
    let proxy = Proxy::start(&file(1, "", &[&[&server]]), &[]);
    let path = proxy.path();
    user(&path, "set default off").unwrap();
    let login = format!("shop {}", user(&path, "add shop ~shop:* &shop:* &news").unwrap());
    let [mut shop, mut stays, mut goes] = [(); 3].map(|()| log_in(&proxy, &login));
    assert_eq!(shop.ask("XADD shop:s 1-1 f v"), "$3 1-1");
    for request in [
        "GET other",
        "PUBLISH other m",
        "PSUBSCRIBE *",
        "MOVE other 1",
        "RESTORE-ASKING shop:a 0 x",
        "EVAL return(1) 1 shop:a",
    ] {
        assert!(shop.ask(request).starts_with("-NOPERM"), "{request}");
    }
    stays.ask("PSUBSCRIBE shop:*");
    goes.ask("SUBSCRIBE news");
    assert_eq!(server.client().ask("PUBSUB NUMSUB news"), "*2 $4 news :1");
    user(&path, "set shop resetchannels &shop:* --unchecked-scripts true").unwrap();
    until_true("scripts run", || shop.ask("EVAL return(1) 1 shop:a") == ":1");
    until_true("who may not listen is gone", || server.client().ask("PUBSUB NUMSUB news") == "*2 $4 news :0");
    shop.ask("PUBLISH shop:c hello");
    assert!(stays.reply().ends_with("hello"));
    for kept in [path.clone(), path.with_extension("toml.accepted")] {
        assert_eq!(kept.metadata().unwrap().permissions().mode() & 0o007, 0, "{}", kept.display());
    }
    // An invalid file never grants access, even at startup.
    proxy.edit(
        &std::fs::read_to_string(&path)
            .unwrap()
            .replace("version = 4", "version = 5")
            .replace("-@dangerous", "-flushal"),
    );
    let proxy = proxy.restart(&[]);
    assert!(proxy.client().ask("GET shop:a").starts_with("-NOAUTH"));
    assert!(log_in(&proxy, &login).ask("KEYS shop:*").starts_with("-NOPERM"));
}

#[test]
fn edits_keep_the_form_of_the_file_and_mistakes_change_nothing() {
    let home = tempfile::tempdir().unwrap();
    let (path, secret) = (home.path().join("shards.toml"), home.path().join("secret"));
    let read = || std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("\u{feff}{}", SHARD.replace('\n', "\r\n"))).unwrap();
    std::fs::write(&secret, "password\r\n").unwrap();
    let line = format!("add shop ~shop:* %R~prices:* --connections 5 --password-file {}", secret.display());
    assert_eq!(user(&path, &line).unwrap(), "");
    let before = read();
    let tail = "rules = \"on #5e88… ~shop:* %R~prices:* &shop:* +@all -@admin -@dangerous +info +config|get +role \
                -script|flush -function|load -function|delete -function|flush -function|restore\"\r\nconnections = 5\r\n";
    assert!(
        before.starts_with("\u{feff}version = 2\r\n[[shard]] # ours\r\n") && masked(&before).ends_with(tail),
        "{before}"
    );
    for (line, error) in [
        ("add shop", "already"),
        ("add new >hunter2", "plain text"),
        ("set shop -- -flushal", "the nearest is `flushall`"),
        ("set shop", "has a password"),
        ("rotate nobody", "no user `nobody`"),
        ("drop-old shop", "no old password"),
        ("remove default", "cannot be removed"),
    ] {
        let said = user(&path, line).unwrap_err();
        assert!(said.contains(error) && !said.contains("hunter2"), "{line}: {said}");
    }
    assert_eq!((user(&path, "rotate shop --dry-run").unwrap().as_str(), read()), ("", before));
    let password = user(&path, "set default").unwrap();
    user(&path, "remove shop").unwrap();
    assert!(read().ends_with(&format!("\"on #{} ~* &* +@all\"\r\n", PasswordHash::of(password.as_bytes()).reveal())));
}

#[test]
fn broken_users_get_one_error_with_its_place_and_no_secret() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("shards.toml");
    for (rest, error) in [
        ("name = 'shop'\nrules = 'on'".to_owned(), ":6:1: a file with users needs one called `default`"),
        ("name = 'default'\nrules = 'on >hunter2'".to_owned(), ":8:9: word 2 of the rules: a password may not"),
        ("name = 'default'\nrules = 'on >hunter2".to_owned(), "not TOML"),
        ("name = 'default'\nrules = 'on'\npassword = 'hunter2'".to_owned(), ":9:1: unknown key `password` in [[user]]"),
        ("name = 'default'\nrules = '-@admn'".to_owned(), ":8:9: user `default`: there is no category `@admn`"),
        (
            "name = 'default'\nrules = ''\nrequests_per_second = 0".to_owned(),
            ":9:23: `requests_per_second` is an integer from 1",
        ),
        ("name = 'default'\nrules = ''\n[[user]]\nname = 'default'\nrules = ''".to_owned(), "already (line 7)"),
        (format!("name = 'default'\nrules = '~{}'", "k".repeat(1024)), "at most 1024 bytes"),
        (
            (0..257)
                .map(|n| {
                    format!("name = '{}'\nrules = ''\n", if n == 0 { "default".to_owned() } else { n.to_string() })
                })
                .collect::<Vec<_>>()
                .join("[[user]]\n"),
            "at most 256 [[user]]",
        ),
    ] {
        std::fs::write(&path, format!("{SHARD}[[user]]\n{rest}\n")).unwrap();
        let output = cli::run(&["check", path.to_str().unwrap()]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(error) && !said.contains("hunter2"), "{error}: {said}");
    }
}
