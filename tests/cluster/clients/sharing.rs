//! Several applications on one cluster, each in a database of its own (docs/guides/sharing.md).

use crate::support::access::{add_user, await_status, log_in, says};
use crate::support::resp::Client;
use crate::support::{Cluster, ConfigFile, PATIENCE, await_text, config_text, free_ports, metrics, until};

const GUIDE: &str = include_str!("../../../docs/guides/sharing.md");
const ALL_NODES: &[usize] = &[1, 2, 3];

fn start(nodes: usize, shards: &[&[usize]], tables: &str) -> Cluster {
    let cluster = Cluster::start_with(nodes, &(config_text(1, &free_ports(nodes), shards) + tables), &[]);
    cluster.await_health();
    cluster
}

fn in_database(cluster: &Cluster, number: u8) -> Client {
    let mut client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    assert_eq!(client.ask(&format!("SELECT {number}")), "+OK");
    client
}

/// Writes in one pipeline, and returns the errors.
fn fill(client: &mut Client, prefix: &str, count: usize, bytes: usize) -> Vec<String> {
    let value = "v".repeat(bytes);
    client
        .write(&Vec::from_iter((0..count).map(|at| ["SET".to_owned(), format!("{prefix}{at}"), value.clone()])))
        .unwrap();
    (0..count).map(|_| client.reply()).filter(|reply| reply != "+OK").collect()
}

#[test]
fn the_guides_three_applications_keep_to_their_databases() {
    let (_, example) = GUIDE.split_once("```toml\n").unwrap();
    let mut cluster = start(1, &[&[1], &[1]], example.split_once("```").unwrap().0);
    let additions = GUIDE.lines().filter_map(|line| line.split('#').next()?.trim().strip_prefix("pontoon user add "));
    let passwords = Vec::from_iter(additions.take(3).map(|words| add_user(&cluster, words)));
    let [mut cache, mut jobs] = [("cache", 0), ("jobs", 1)].map(|(name, at)| log_in(&cluster, name, &passwords[at]));
    assert_eq!(jobs.ask("GET k"), "-NOPERM No permissions to access database 0: user jobs may select 1");
    assert_eq!([jobs.ask("SELECT 1"), jobs.ask("SET job 1"), cache.ask("SET page 1")], ["+OK"; 3]);
    for line in ["SELECT 0", "MOVE job 0", "COPY job page DB 0", "FLUSHALL", "SCRIPT FLUSH", "FT._LIST"] {
        assert!(jobs.ask(line).starts_with("-NOPERM"), "{line}");
    }
    let script = jobs.ask_words(&["EVAL", "redis.call('SELECT', 0) return redis.call('GET', 'page')", "0"]);
    assert!(script.contains("No permissions to access database 0"), "{script}");
    assert_eq!(jobs.ask("KEYS *"), "*1 $3 job");

    assert!(cache.ask("CONFIG GET maxmemory-policy").contains("allkeys-"));
    assert!(jobs.ask("INFO memory").contains("maxmemory_policy:noeviction"));
    let mut operator = in_database(&cluster, 1);
    assert_eq!(operator.ask("CONFIG SET maxmemory-policy noeviction"), "+OK");
    assert!(operator.ask("CONFIG SET maxmemory-policy allkeys-random").contains("`evict`"));
    assert!(cache.ask("CONFIG GET maxmemory-policy").contains("allkeys-l"), "a queue cannot end the cache's eviction");

    let mut listener = log_in(&cluster, "jobs", &passwords[1]);
    listener.ask("PSUBSCRIBE __keyspace@*");
    assert_eq!([cache.ask("SET secret 1"), operator.ask("SELECT 2"), operator.ask("SET secret 1")], ["+OK"; 3]);
    assert_eq!(jobs.ask("SET own 1"), "+OK");
    assert!(listener.reply().contains("__keyspace@1__:own"));

    assert!(operator.ask("SUBSCRIBE __keyspace@2__:secret news").starts_with("*3"));
    assert_eq!(jobs.ask("PUBSUB CHANNELS"), "*1 $4 news");
    let mut monitor = log_in(&cluster, "wide", &add_user(&cluster, "wide +@all"));
    assert_eq!(monitor.ask("MONITOR"), "+OK");
    assert!(cluster.run(&["user", "set", "wide", "--db", "1"]).status.success());
    until("the monitor is disconnected", || {
        assert_eq!(cache.ask("PING"), "+PONG");
        monitor.read().err().map(drop).ok_or_else(|| "it still listens".to_owned())
    });
    assert!(says(&cluster, &["user", "set", "wide", "(~* +get)", "--db", "1"]).contains("write `db=1` in each"));

    let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.start_proxy(&["--admin-listen", &admin]);
    let mut worker = Client::open(&cluster.proxies[1].address, PATIENCE).unwrap();
    await_text(&["+OK"], || worker.ask_words(&["AUTH", "jobs", &passwords[1]]));
    assert_eq!(worker.ask("SELECT 1"), "+OK");
    until("`top` names the user whose scripts keep the node busy", || {
        (0..20).for_each(|_| drop(worker.ask_words(&["EVAL", "for i = 1, 1e6 do end", "0"])));
        let top = says(&cluster, &["top", "--once"]);
        let is_named =
            top.lines().any(|line| line.starts_with("LOAD") && line.contains("user jobs") && line.contains("of a CPU"));
        if is_named && top.contains("1.0 GiB") { Ok(()) } else { Err(top) }
    });
    let text = metrics(&admin).unwrap();
    let seconds = |user: &str| {
        let series = format!("pontoon_proxy_user_node_seconds_total{{user=\"{user}\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok()).unwrap()
    };
    assert!(seconds("jobs") > 0.0 && seconds("cache") == 0.0, "{text}");
    cluster.end();
}

fn a_flooded_cache_spares_the_other_databases(memory: &'static str) {
    let mut cluster = start(4, &[ALL_NODES, ALL_NODES], memory);
    let mut file = ConfigFile { memory, ..ConfigFile::of(&cluster, 4, &[("a", ALL_NODES), ("b", ALL_NODES)]) };
    let [mut cache, mut jobs, mut sessions] = [0, 1, 2].map(|number| in_database(&cluster, number));
    assert_eq!([fill(&mut jobs, "job", 300, 200), fill(&mut sessions, "session", 300, 200)], [[""; 0]; 2]);
    for round in 0..40 {
        let errors = fill(&mut cache, &format!("page{round}:"), 50, 4000);
        assert!(errors.is_empty(), "{errors:?}");
        if round == 15 {
            let leader = cluster.leader("a");
            cluster.nodes.get_mut(&leader).unwrap().kill();
            cluster.start_node(&leader);
            cluster.await_health();
        } else if round == 25 {
            file.shards = vec![("a", vec![1, 2, 4]), ("b", ALL_NODES.to_vec()), ("c", vec![2, 3, 4])];
            file.save(&cluster);
        }
    }
    file.await_done(&cluster);
    assert!(cluster.status()["memory"]["evicted_keys"].as_u64() > Some(0));
    assert_eq!([jobs.ask("DBSIZE"), sessions.ask("DBSIZE")], [":300"; 2]);
    assert_eq!([jobs.ask("SET more 1"), sessions.ask("SET more 1")], ["+OK"; 2]);
    cluster.end();
}

#[test]
fn only_the_cache_loses_keys_through_a_failover_a_new_replica_and_a_reshard() {
    a_flooded_cache_spares_the_other_databases(
        "[memory]\nlimit = '3mb'\npolicy = 'allkeys-lru'\nevict = [0]\n[databases]\nspread = [0, 2]\n",
    );
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn only_the_cache_loses_keys_with_disk() {
    a_flooded_cache_spares_the_other_databases(
        "[memory]\nlimit = '256kb'\ndisk = '3mb'\npolicy = 'allkeys-lru'\nevict = [0]\n[databases]\nspread = [0, 2]\n",
    );
}

#[test]
fn a_quota_stops_every_way_of_adding_data_but_no_reshard() {
    let memory = "[memory]\nquota = { 1 = '100kb', 2 = '4mb' }\n[databases]\nspread = [0, 2]\n";
    let cluster = start(1, &[&[1], &[1]], memory);
    let [mut other, mut jobs, mut sessions] = [0, 1, 2].map(|number| in_database(&cluster, number));
    let job = "j".repeat(10_000);
    let accepted = (0..100).take_while(|_| !jobs.ask(&format!("RPUSH queue {job}")).starts_with("-OOM")).count();
    assert!((8..=12).contains(&accepted), "{accepted}");
    let script = jobs.ask_words(&["EVAL", "return redis.call('RPUSH', 'queue', 1)", "0"]);
    assert!(script.contains("OOM"), "{script}");
    for last in ["RPUSH queue 1", "SET a 1"] {
        let replies = ["MULTI", "SET kept 1", "SELECT 1", last, "EXEC", "SELECT 0"].map(|line| other.ask(line));
        assert!(replies[4].contains("OOM"), "{replies:?}");
    }
    assert_eq!([other.ask("EXISTS kept"), other.ask("MSETNX a 1 b 1 c 1 d 1")], [":0", ":1"]);
    await_status(&cluster, "database 1 has reached its quota");
    assert!(!jobs.ask("LPOP queue 5").starts_with('-'));
    assert!(jobs.ask("RPUSH queue 1").starts_with(':'));

    // With their tables, these take about 85% of the quota.
    assert_eq!(fill(&mut sessions, "session", 3000, 700), [""; 0]);
    let mut file = ConfigFile { memory, ..ConfigFile::of(&cluster, 1, &[("a", &[1]), ("b", &[1]), ("c", &[1])]) };
    file.save(&cluster);
    until("the slots have moved", || {
        assert_eq!(fill(&mut sessions, "session", 300, 700), [""; 0]);
        let status = cluster.status();
        let is_even =
            |shard: &serde_json::Value| shard["slots"].as_u64().is_some_and(|slots| slots.abs_diff(5461) <= 1);
        let shards = status["shards"].as_array().unwrap();
        if shards.len() == 3 && shards.iter().all(is_even) { Ok(()) } else { Err(status.to_string()) }
    });
    let refused: usize = (0..30).map(|round| fill(&mut sessions, &format!("more{round}:"), 100, 700).len()).sum();
    assert!((1500..2900).contains(&refused), "{refused}");
    cluster.end();
}

#[test]
fn config_set_cannot_turn_on_eviction_for_a_users_own_database() {
    let cluster = start(1, &[&[1]], "");
    log_in(&cluster, "jobs", &add_user(&cluster, "jobs --db 1"));
    let refusal = in_database(&cluster, 0).ask("CONFIG SET maxmemory-policy allkeys-lru");
    assert!(refusal.contains("user jobs has databases of its own") && refusal.contains("`evict`"), "{refusal}");
    cluster.end();
}
