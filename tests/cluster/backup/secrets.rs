//! What a backup does with secrets: the cluster's secret, its users, and its own key.

use std::fs;

use redis::Commands;

use super::{Follower, check, done, empty_nodes, refused};
use crate::support::access::says;
use crate::support::{Cluster, await_text, config_text, free_ports, program, until};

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
