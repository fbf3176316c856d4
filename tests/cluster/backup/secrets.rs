//! What a backup does with secrets: the cluster's secret, its users, and its own key.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

use pontoon::net::Entropy;
use redis::Commands;

use super::{Follower, check, done, empty_nodes, refused};
use crate::support::access::says;
use crate::support::{Cluster, Process, await_text, config_text, free_ports, pontoon, program, until};

const KEY: &str = "5f1c0e7d9a3b48e2b6d04c8f71a2935e";
const VALUE: &str = "a value that nobody else may read";

#[test]
fn an_encrypted_backup_follows_a_rotation_and_an_edit_and_gives_nothing_away() {
    let text = config_text(1, &free_ports(1), &[&[1]]) + "[access]\nlinks = \"secret\"\n";
    let mut old = Cluster::before_init(program(), 0, &text, &[]);
    done(&old.run(&["secret"]));
    old.start_node("n1");
    old.init();
    old.start_proxy(&[]);
    let (dir, keys) = (old.data("backup"), ["key", "pasted", "other"].map(|name| old.data(name)));
    for (path, text) in keys.iter().zip([format!("{KEY}\n"), format!("\u{feff}{KEY}\r\n"), KEY.replace('5', "6")]) {
        fs::write(path, text).unwrap();
    }
    let (url, [key, pasted, other]) = (dir.to_str().unwrap(), keys.each_ref().map(|path| path.to_str().unwrap()));
    let follower = Follower::start(&old, &dir, &["--key-file", key]);
    for step in ["add", "promote", "drop-old"] {
        await_text(&["copy it to every node"], || says(&old, &["secret", step]));
    }
    until("the node has only the new secret", || {
        let tls = &old.status()["tls"];
        if tls["processes"][0]["secrets"].as_array().map(Vec::len) == Some(1) { Ok(()) } else { Err(tls.to_string()) }
    });
    let () = old.connect().set("key", VALUE).unwrap();
    follower.catch_up(&old);
    done(&old.run(&["user", "set", "default"]));
    follower.stop();

    let file = done(&old.run(&["backup", url, "--print-config", "--key-file", pasted]));
    assert_eq!(file.trim_end(), fs::read_to_string(old.data("operators.toml")).unwrap().trim_end());
    let hash = file.split('#').find(|rest| rest.len() > 64 && rest.bytes().take(64).all(|it| it.is_ascii_hexdigit()));
    for object in fs::read_dir(&dir).unwrap() {
        let bytes = fs::read(object.unwrap().path()).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        assert!([&VALUE[..12], &hash.unwrap()[..12], "version"].iter().all(|plain| !text.contains(plain)));
    }
    let mut new = empty_nodes(1, &[&[1]]);
    refused(&check(url), "the backup is encrypted: pass its key with --key-file");
    refused(&old.run(&["backup", url]), "the backup is encrypted");
    refused(&old.run(&["backup", url, "--key-file", other]), "wrong key");
    refused(&new.run(&["restore", url, "--key-file", other]), "wrong key");
    refused(&new.run(&["restore", url, "--key-file", pasted]), "confirm_open = 1");
    let open = fs::read_to_string(new.config()).unwrap().replacen('\n', "\nconfirm_open = 1\n", 1);
    for path in [new.config(), new.data("operators.toml")] {
        fs::write(path, &open).unwrap();
    }
    let said = done(&new.run(&["restore", url, "--key-file", pasted]));
    let (before, _) = said.split_once("created cluster").unwrap();
    for warning in ["the old cluster required a login, but the new cluster is open", "[access]", "--print-config"] {
        assert!(before.contains(warning), "{said}");
    }
    new.start_proxy(&[]);
    assert_eq!(new.connect().get("key"), Ok(VALUE.to_owned()));
    for name in ["manifest", "manifest-2"] {
        fs::remove_file(dir.join(name)).unwrap();
    }
    refused(&old.run(&["backup", url]), "the backup is encrypted");
    old.end();
    new.end();
}

#[test]
fn a_killed_feed_leaves_no_plain_data_of_an_encrypted_backup() {
    let text = crate::support::config_text(1, &crate::support::free_ports(1), &[&[1]]);
    let cluster = Cluster::start_with(1, &format!("{text}[memory]\nlimit = '8mb'\ndisk = '1gb'\n"), &[]);
    let mut client = cluster.connect();
    // Random text does not compress, so it is found again if it is stored as it is.
    let noise = Entropy::seeded(1);
    let values = Vec::from_iter((0..400).map(|at| (0..1 + at % 2 * 600).map(|_| noise.hex(256)).collect::<String>()));
    for (key, value) in values.iter().enumerate() {
        let () = client.set(key, value).unwrap();
    }
    fs::write(cluster.data("key"), KEY).unwrap();
    let command = |line: &str| {
        let mut command = pontoon();
        command.args(line.split(' ')).current_dir(&cluster.dir);
        command
    };
    done(&command("backup backup --key-file ./key").output().unwrap());
    fs::create_dir(cluster.data("work")).unwrap();
    let line = "feed backup --key-file ./key --work-dir work --work-memory 1mb";
    let mut feed = Process::spawn(command(line).stdout(Stdio::piped()));
    let mut lines = BufReader::new(feed.child.stdout.take().unwrap()).lines();
    assert!(lines.next().is_some(), "the feed has loaded the backup");
    feed.kill();
    let left = String::from_utf8_lossy(&all_bytes(&cluster.data("work"))).into_owned();
    assert!(left.len() > 1 << 20, "the data did not leave memory");
    assert!(values.iter().step_by(7).all(|value| !left.contains(&value[..32])));
    cluster.end();
}

fn all_bytes(path: &Path) -> Vec<u8> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| all_bytes(&entry.unwrap().path())).collect(),
        Err(_) => fs::read(path).unwrap(),
    }
}

#[test]
fn an_optional_key_encrypts_a_new_backup_and_continues_a_plain_one() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let run = |line: &str| pontoon().args(line.split(' ')).current_dir(&cluster.dir).output().unwrap();
    done(&run("backup plain --optional-key-file ./key"));
    fs::write(cluster.data("key"), KEY).unwrap();
    done(&run("backup plain --check --optional-key-file ./key"));
    done(&run("backup plain --check"));
    cluster.end();

    let cluster = Cluster::start(1, &[&[1]], &[]);
    let run = |line: &str| pontoon().args(line.split(' ')).current_dir(&cluster.dir).output().unwrap();
    fs::write(cluster.data("key"), KEY).unwrap();
    done(&run("backup secret --optional-key-file ./key"));
    done(&run("backup secret --check --optional-key-file ./key"));
    refused(&run("backup secret --check"), "the backup is encrypted");
    cluster.end();
}

#[test]
fn a_mirror_needs_a_password_once_its_cluster_needs_a_login() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let follower = Follower::start(&cluster, &cluster.data("backup"), &[]);
    fs::write(cluster.data("password"), "sesame").unwrap();
    let start = |flags: &[&str]| {
        let mut command = pontoon();
        command.args(["mirror", "backup", "--listen", "127.0.0.1:0"]).args(flags).current_dir(&cluster.dir);
        Process::start_command(&mut command, &cluster.data("mirror.log"))
    };
    let mut open = start(&["--replica-password-file", "./password"]).unwrap();
    await_text(&["--replica-password-file is not used"], || fs::read_to_string(cluster.data("mirror.log")).unwrap());
    done(&cluster.run(&["user", "set", "default"]));
    follower.catch_up(&cluster);
    assert_eq!(open.wait(), Some(1));
    assert!(start(&[]).err().expect("it has no password").contains("add --password-file"));
    start(&["--password-file", "./password"]).unwrap();
    follower.stop();
    cluster.end();
}
