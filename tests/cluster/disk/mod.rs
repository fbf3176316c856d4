//! Clusters with `disk`, which hold ten times their memory limit.

mod cliffs;
mod sample;

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use redis::{Commands, cmd};
use serde_json::Value;

use crate::support::{
    Cluster, ConfigFile, Process, await_rebuilt, await_stored, check_all, config_text, connect, files_below,
    free_ports, pontoon, printed, store_bytes, under_load, until, until_bulk, write_during,
};
use sample::{BYTES, KEYS};

const ALL: &[usize] = &[1, 2, 3];
const MEMORY: &str = "[memory]\nlimit = '2mb'\ndisk = '1gb'\n";
/// What the limit forces out of memory, at the least.
const COLD_BYTES: u64 = BYTES - (2 << 20);

fn start(nodes: usize, shards: &[&[usize]], memory: &str) -> Cluster {
    let text = config_text(1, &free_ports(nodes), shards) + memory;
    Cluster::start_with(nodes, &text, &["--move-bytes-per-second", "256mb"])
}

/// Stops all nodes with a signal, and starts them again. Every key that the log does not change is then cold.
fn restart(cluster: &mut Cluster, signal: &str) {
    cluster.nodes.values().for_each(|node| node.signal(signal));
    let codes: Vec<_> = cluster.nodes.values_mut().map(Process::wait).collect();
    assert!(signal == "KILL" || codes.iter().all(|code| *code == Some(0)), "{codes:?}");
    for name in Vec::from_iter(cluster.nodes.keys().cloned()) {
        cluster.start_node(&name);
    }
}

fn key_count(cluster: &Cluster) -> usize {
    cmd("DBSIZE").query(&mut cluster.connect()).unwrap()
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn ten_times_the_limit_is_served_and_survives_restarts() {
    let mut cluster = start(3, &[ALL, &[2, 3, 1]], MEMORY);
    let client = &mut cluster.connect();
    // The tags `{a}` and `{d}` belong to different shards.
    let mut setup = redis::pipe();
    setup.set("{a}count", 7).set("{a}text", "x".repeat(5000)).set("{a}balance", 100).set("{d}balance", 100);
    (0..50).for_each(|link| _ = setup.set(format!("{{a}}link:{link}"), link + 1));
    setup.exec(client).unwrap();
    sample::write(client, KEYS);
    await_stored(&cluster, COLD_BYTES);
    sample::check(client, KEYS).unwrap();

    restart(&mut cluster, "TERM");
    sample::check_scan(client, KEYS);
    let follow = "local at = redis.call('GET', KEYS[1]) \
                  while redis.call('EXISTS', '{a}link:' .. at) == 1 do at = redis.call('GETDEL', '{a}link:' .. at) end \
                  return at";
    assert_eq!(cmd("EVAL").arg(follow).arg(1).arg("{a}link:0").query(client), Ok(50));
    let on_all_shards =
        "local sum = 0 for i = 1, 3901, 100 do sum = sum + redis.call('LLEN', 'key:' .. i) end return sum";
    assert_eq!(cmd("EVAL").arg(on_all_shards).arg(0).query(client), Ok(20 * 3 + 20 * 300));
    assert_eq!(redis::pipe().atomic().incr("{a}count", 1).append("{a}text", "!").query(client), Ok((8, 5001)));
    assert_eq!(redis::pipe().atomic().decr("{a}balance", 30).incr("{d}balance", 30).query(client), Ok((70, 130)));
    sample::check(client, KEYS).unwrap();

    // The last of these writes are only in the log.
    let more = KEYS.end + 250;
    sample::write(client, KEYS.end..more);
    let (written, _unknown) = write_during(&mut cluster, |cluster| restart(cluster, "KILL"));
    check_all(&cluster, &written);
    sample::check(client, 0..more).unwrap();
    let changed = ["{a}count", "{a}balance", "{d}balance", "{a}link:25"];
    assert_eq!(client.mget(&changed), Ok(vec![Some(8), Some(70), Some(130), None]));
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn cold_keys_move_to_a_new_shard_and_a_new_node_and_are_exported() {
    let mut cluster = start(4, &[ALL], MEMORY);
    let mut file = ConfigFile { memory: MEMORY, ..ConfigFile::of(&cluster, 4, &[("a", ALL)]) };
    sample::write(&mut cluster.connect(), KEYS);
    let written = under_load(&mut cluster, |cluster| {
        file.shards.push(("b", vec![2, 3, 1]));
        file.save(cluster);
        until_bulk("the wanted slots in each shard", || {
            let status = cluster.status();
            let shards = status["shards"].as_array().unwrap();
            let is_even = shards.len() == 2 && shards.iter().all(|shard| shard["slots"] == shard["slots_wanted"]);
            if is_even { Ok(()) } else { Err(status.to_string()) }
        });
        // While slots move, some replica nearly always lags.
        file.await_done(cluster);
        file.nodes = vec![2, 3, 4];
        file.shards = vec![("a", vec![4, 2, 3]), ("b", vec![2, 3, 4])];
        file.save(cluster);
        file.await_done(cluster);
    });
    until("the replaced node has no stores", || match store_bytes(&cluster, "n1") {
        0 => Ok(()),
        bytes => Err(format!("{bytes} bytes")),
    });
    cluster.nodes.remove("n1");
    await_stored(&cluster, COLD_BYTES);
    check_all(&cluster, &written);
    sample::check(&mut cluster.connect(), KEYS).unwrap();

    let (dump, keys) = (cluster.data("dump.rdb"), KEYS.len() + written.values().map(Vec::len).sum::<usize>());
    let output = cluster.run(&["export", dump.to_str().unwrap(), "--json"]);
    assert!(output.status.success(), "{}", printed(&output));
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["keys"], keys);
    let in_memory = Cluster::start(1, &[&[1]], &[]);
    let mut import = pontoon();
    import.arg("import").arg(dump).args(["--to", &in_memory.proxies[0].address]).current_dir(&in_memory.dir);
    let output = import.output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
    assert_eq!([key_count(&cluster), key_count(&in_memory)], [keys; 2]);
    sample::check(&mut in_memory.connect(), KEYS).unwrap();
    in_memory.end();
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_cluster_without_disk_converts_while_it_serves() {
    let shards: [(&str, &[usize]); 2] = [("a", ALL), ("b", &[2, 3, 1])];
    let mut cluster = start(3, &shards.map(|(_, nodes)| nodes), "");
    sample::write(&mut cluster.connect(), KEYS);
    assert_eq!(store_bytes(&cluster, "n1"), 0);
    let mut file = ConfigFile { memory: MEMORY, ..ConfigFile::of(&cluster, 3, &shards) };
    let written = under_load(&mut cluster, |cluster| {
        file.save(cluster);
        sample::check(&mut cluster.connect(), KEYS).unwrap();
        await_stored(cluster, BYTES);
    });
    restart(&mut cluster, "KILL");
    check_all(&cluster, &written);
    sample::check(&mut cluster.connect(), KEYS).unwrap();
    cluster.end();
}

/// Changes a byte in each block of the first half of every table, where the records are. Each attempt changes different bytes.
fn flip_bytes(store: &Path, attempt: u64) -> std::io::Result<()> {
    for (bytes, path) in files_below(&store.join("tables")) {
        let (file, mut byte) = (fs::File::options().read(true).write(true).open(path)?, [0]);
        for at in (100 + attempt..bytes / 2).step_by(4096) {
            file.read_exact_at(&mut byte, at)?;
            file.write_all_at(&[byte[0] ^ 0x10], at)?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_follower_with_a_damaged_table_is_rebuilt() {
    let cluster = start(3, &[ALL], MEMORY);
    sample::write(&mut cluster.connect(), KEYS);
    cluster.await_health();
    await_stored(&cluster, COLD_BYTES);
    let leader = cluster.leader("a");
    let victim = ["n1", "n2", "n3"].into_iter().find(|name| **name != *leader).unwrap();
    let stores = || fs::read_dir(cluster.data(victim).join("stores")).unwrap().map(|entry| entry.unwrap().path());
    let damaged = stores().max_by_key(|store| files_below(store).len()).unwrap();
    let read_at_victim = || {
        let mut client = connect(&cluster.nodes[victim].address);
        cmd("CLIENT").arg("READS").arg("any").exec(&mut client).unwrap();
        sample::check(&mut client, KEYS).map_err(|error| error.to_string())
    };
    // One flip is not enough: its block may hold only keys that are in memory, and the first read caches all other blocks.
    let mut attempts = 0..;
    until("the damage is noticed", || {
        let flipped = flip_bytes(&damaged, attempts.next().unwrap());
        let read = read_at_victim();
        let is_noticed = cluster.log(victim).contains("stored data is damaged");
        if is_noticed { Ok(()) } else { Err(format!("flip: {flipped:?}, read: {read:?}")) }
    });
    sample::check(&mut cluster.connect(), KEYS).unwrap();
    // Stores are copied at a low priority.
    until_bulk("the follower serves all keys again", read_at_victim);
    await_rebuilt(&cluster, victim, &["a"]);
    assert!(stores().any(|store| store != damaged));
    cluster.end();
}

#[test]
fn cold_keys_expire_without_being_read() {
    let mut cluster = start(3, &[ALL], MEMORY);
    let (client, mut pipeline) = (&mut cluster.connect(), redis::pipe());
    for number in 0..600 {
        let value = "v".repeat([100, 20_000][number % 2]);
        pipeline.set_ex(format!("key:{number}"), value, if number < 100 { 100_000 } else { 3 });
    }
    pipeline.exec(client).unwrap();
    restart(&mut cluster, "TERM");
    until("only the lasting keys are counted", || {
        let shard = cluster.shard("a");
        if shard["keys"] == 100 { Ok(()) } else { Err(shard.to_string()) }
    });
    sample::check_scan(client, 0..100);
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn the_policy_acts_at_disk_and_not_at_the_limit() {
    const DISK: u64 = 10 << 20;
    const VALUE_BYTES: u64 = 50_000;
    let cluster = start(1, &[&[1], &[1]], "[memory]\nlimit = '1mb'\ndisk = '10mb'\n");
    let (client, value) = (&mut cluster.connect(), "v".repeat(VALUE_BYTES as usize));
    let refusal = (0..1000_u64).find_map(|number| client.set::<_, _, ()>(number, &value).err().map(|it| (number, it)));
    let (accepted, error) = refusal.expect("`disk` is a limit");
    assert_eq!(error.code(), Some("OOM"), "{error}");
    assert!(accepted * VALUE_BYTES > DISK * 3 / 4, "{accepted} keys");

    cmd("CONFIG").arg(&["SET", "maxmemory-policy", "allkeys-lru"]).exec(client).unwrap();
    let written = 3 * accepted;
    (accepted..written).for_each(|number| client.set(number, &value).unwrap());
    until("each key is either there or evicted", || {
        let (status, keys) = (cluster.status(), key_count(&cluster) as u64);
        let fits = (DISK / 2..=DISK).contains(&(keys * VALUE_BYTES));
        let adds_up = status["memory"]["evicted_keys"] == written - keys;
        if fits && adds_up { Ok(()) } else { Err(format!("{keys} keys: {status}")) }
    });
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn the_space_returns_after_flushall_without_further_writes() {
    let cluster = start(1, &[&[1]], MEMORY);
    let (client, value) = (&mut cluster.connect(), vec![b'v'; 1 << 19]);
    // A store below 32 MiB is not worth a full compaction.
    (0..96).for_each(|number| client.set(number, &value).unwrap());
    await_stored(&cluster, 44 << 20);
    cmd("FLUSHALL").exec(client).unwrap();
    until("an almost empty store", || match store_bytes(&cluster, "n1") {
        bytes if bytes < 8 << 20 => Ok(()),
        bytes => Err(format!("{bytes} bytes")),
    });
    assert_eq!(client.get(0), Ok(None::<String>));
    cluster.end();
}
