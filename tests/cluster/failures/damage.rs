//! Corrupt and missing files: the node refuses to start and names the file, and it recovers from an empty directory.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::{Cluster, await_rebuilt, newest};

const ALL: &[usize] = &[1, 2, 3];

fn flip(path: &Path, place: impl Fn(&[u8]) -> usize) {
    let mut bytes = fs::read(path).unwrap();
    let place = place(&bytes);
    // Not to zero, which a torn write leaves too.
    bytes[place] ^= if bytes[place] == 0x10 { 0x20 } else { 0x10 };
    fs::write(path, bytes).unwrap();
}

#[test]
fn damaged_and_missing_files_are_named_and_an_empty_directory_is_the_way_back() {
    let mut cluster = Cluster::start(3, &[ALL], &["--snapshot-entries", "100"]);
    let mut connection = cluster.connect();
    let last = crate::support::last_written;
    type Damage<'a> = (&'a str, &'a dyn Fn(&Path) -> PathBuf);
    let damages: [Damage<'_>; 4] = [
        ("damaged at byte", &|data| {
            let file = newest(&data.join("log"), ".log");
            flip(&file, |bytes| last(bytes) / 2);
            file
        }),
        ("damaged at byte", &|data| {
            let file = newest(&data.join("log"), ".log");
            flip(&file, last);
            file
        }),
        ("damaged at byte", &|data| {
            let file = newest(&data.join("snapshots"), ".snapshot");
            flip(&file, |bytes| bytes.len() / 2);
            file
        }),
        ("the log is gone", &|data| {
            fs::remove_file(newest(&data.join("log"), ".log")).unwrap();
            data.join("log")
        }),
    ];
    for (round, (complaint, damage)) in damages.into_iter().enumerate() {
        for number in 0..250 {
            redis::cmd("SET").arg(format!("{round}:{number}")).arg(&[b'x'; 500][..]).exec(&mut connection).unwrap();
        }
        cluster.await_health();
        let leader = cluster.leader("a");
        let victim = ["n1", "n2", "n3"].into_iter().find(|name| **name != *leader).unwrap();
        cluster.nodes.get_mut(victim).unwrap().kill();
        let file = damage(&cluster.data(victim));
        // Repeated starts fail too: a failed start must not make the next one trust the damaged files.
        for _ in 0..2 {
            let error = cluster.try_start_node(victim).err().unwrap_or_else(|| panic!("{complaint}: it started"));
            let words = error.lines().rfind(|line| line.contains(complaint)).unwrap_or_else(|| panic!("{error}"));
            assert!(error.starts_with("exit status: 1") && words.contains(file.to_str().unwrap()), "{words}");
            assert!(words.contains("start the node with an empty directory"), "{words}");
        }
        redis::cmd("SET").arg("k").arg("v").exec(&mut connection).unwrap();
        fs::remove_dir_all(cluster.data(victim)).unwrap();
        cluster.start_node(victim);
        await_rebuilt(&cluster, victim, &["a"]);
    }
    let keys: Vec<_> = (0..4).flat_map(|round| (0..250).map(move |number| format!("{round}:{number}"))).collect();
    let found: Vec<Option<Vec<u8>>> = redis::cmd("MGET").arg(&keys).query(&mut connection).unwrap();
    assert!(found.iter().all(|value| value.as_ref().is_some_and(|v| v.len() == 500)));
    cluster.end();
}
