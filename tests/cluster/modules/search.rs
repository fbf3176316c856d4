//! Search through real proxies: its order, its rights, and what happens to indexes as the cluster changes.

use redis::{Connection, Value};

use crate::support::{
    Cluster, ConfigFile, config_text, free_ports, pontoon, printed, program, until, until_bulk, until_true,
};

const CREATE: &str = "FT.CREATE items PREFIX 1 item: SCHEMA kind TAG n NUMERIC text TEXT";

fn shown(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(shown)).join(" ")),
        Value::ServerError(error) => format!("{} {}", error.code(), error.details().unwrap_or_default()),
        other => redis::from_redis_value_ref(other).unwrap(),
    }
}

/// Sends lines as one pipeline.
fn ask_all(client: &mut Connection, lines: &[impl AsRef<str>]) -> Vec<String> {
    let encode = |line: &str| redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).get_packed_command();
    client.send_packed_command(&Vec::from_iter(lines.iter().flat_map(|line| encode(line.as_ref())))).unwrap();
    lines.iter().map(|_| shown(&client.recv_response().unwrap())).collect()
}

fn ask(client: &mut Connection, line: &str) -> String {
    ask_all(client, &[line]).remove(0)
}

/// Each line has the form `request -> start of the reply`.
#[track_caller]
fn converse(client: &mut Connection, lines: &str) {
    for (line, expected) in lines.trim().lines().map(|line| line.trim().split_once(" -> ").unwrap()) {
        let reply = ask(client, line);
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

fn fill(client: &mut Connection, count: usize) {
    assert_eq!(ask(client, CREATE), "OK");
    let writes = Vec::from_iter(
        (0..count).map(|n| format!("HSET item:{n} kind k{} n {n} text word{}", n % 3, ".filler".repeat(n % 7))),
    );
    assert!(ask_all(client, &writes).iter().all(|reply| reply == "3"));
}

fn indexed(cluster: &Cluster, field: &str) -> u64 {
    cluster.status()["shards"].as_array().unwrap().iter().filter_map(|shard| shard["indexes"][field].as_u64()).sum()
}

#[test]
fn a_pipeline_searches_between_its_writes_and_other_proxies_follow_changes() {
    let mut cluster = Cluster::start_patient(1, &[&[1], &[1]], &[]);
    cluster.start_proxy(&[]);
    let [one, other] = &mut [0, 1].map(|proxy| cluster.connect_to(proxy));
    fill(one, 3000);
    // A search for words takes two rounds, so a write behind it would come first.
    let lines = Vec::from_iter(
        (0..20).flat_map(|n| [format!("HSET item:0 text rare n {n}"), "FT.SEARCH items rare RETURN 1 n".to_owned()]),
    );
    assert_eq!(
        ask_all(other, &lines),
        Vec::from_iter((0..20).flat_map(|n| ["0".to_owned(), format!("[1 item:0 [n {n}]]")]))
    );
    converse(one, "FT.ALTER items SCHEMA ADD extra NUMERIC -> OK\nHSET item:1 extra 5 -> 1\nHSET item:2 extra no -> 1");
    converse(
        other,
        "
        FT.SEARCH items * LIMIT 0 0 -> [2999]
        FT.SEARCH items @extra:[5,5] NOCONTENT -> [1 item:1]
        FT.SEARCH items ισαισα|αντιθετε LANGUAGE greek -> [0]
        FT.TAGVALS items kind -> [k0 k1 k2]
        FT.EXPLAIN items * -> ERR FT.EXPLAIN is not supported in search
        EVAL return(redis.call('ft._list')) 0 -> ERR This Redis command is not allowed from script
        MULTI -> OK
        FT._LIST -> ERR Command not allowed inside a transaction
        DISCARD -> OK
        SELECT 1 -> OK
        FT._LIST -> ERR search works only in database 0
        FLUSHDB -> OK
        SELECT 0 -> OK
        FT.DROPINDEX items DD -> OK
        KEYS * -> [item:2]",
    );
    converse(
        one,
        "FT.SEARCH items * -> SEARCH_INDEX_NOT_FOUND Index not found: items (Unknown index name, no such index)",
    );
    assert_eq!(ask_all(one, &[CREATE, "MULTI", "FLUSHALL", "EXEC", "FT._LIST"]), ["OK", "OK", "QUEUED", "[OK]", "[]"]);
    until_true("the nodes drop the index", || indexed(&cluster, "kept") == 0);
    cluster.end();
}

#[test]
fn an_index_and_its_cursors_answer_only_those_who_may_read_all_its_keys() {
    let users = [("default", "~* +@all"), ("viewer", "%R~item:* +@search"), ("split", "~x +@search (~item:* +get)")];
    let users = users.map(|(name, rules)| format!("[[user]]\nname = \"{name}\"\nrules = \"on nopass {rules}\"\n"));
    let cluster = Cluster::start_with(1, &(config_text(1, &free_ports(1), &[&[1], &[1]]) + &users.concat()), &[]);
    let [owner, viewer] = &mut [(); 2].map(|()| cluster.connect());
    fill(owner, 3);
    converse(owner, "FT.CREATE all SCHEMA n NUMERIC -> OK\nFT.ALIASADD current items -> OK");
    converse(
        viewer,
        "
        AUTH split x -> OK
        FT.INFO items -> NOPERM
        FT.HYBRID items SEARCH word VSIM @v $q PARAMS 2 q a -> NOPERM
        FT.ALTER items SCHEMA ADD kind TAG -> NOPERM
        AUTH viewer x -> OK
        FT.SEARCH current * LIMIT 0 0 -> [3]
        FT.DROPINDEX current -> NOPERM",
    );
    converse(owner, "FT.ALIASUPDATE current all -> OK");
    converse(viewer, "FT.SEARCH current * -> NOPERM");
    let page = ask(viewer, "FT.AGGREGATE items * LOAD 1 n WITHCURSOR COUNT 2");
    let read =
        format!("FT.CURSOR READ items {}", page.strip_prefix("[[3 [n 0] [n 1]] ").expect(&page).trim_end_matches(']'));
    assert_eq!(ask(owner, &read), "Cursor not found");
    assert_eq!(ask_all(viewer, &[&read, &read]), ["[[1 [n 2]] 0]", "Cursor not found"]);
    cluster.end();
}

#[test]
fn a_graph_is_linked_again_after_a_kill_and_serves_hybrid_searches() {
    let mut cluster = Cluster::start_patient(1, &[&[1]], &[]);
    let client = &mut cluster.connect();
    converse(client, "FT.CREATE i SCHEMA t TEXT v VECTOR HNSW 6 TYPE UINT8 DIM 4 DISTANCE_METRIC L2 -> OK");
    ask_all(client, &Vec::from_iter((0..5200).map(|n| format!("HSET k{n} t w{n} v {n:04}"))));
    let search = "FT.HYBRID i SEARCH w7 VSIM @v $q KNN 2 K 1 LOAD 1 @t PARAMS 2 q 1234 \
        -> [total_results 2 results [[t w7] [t w1234]] warnings [] execution_time ";
    let await_links = |cluster: &Cluster, client: &mut Connection| {
        // Linking runs at a low priority, so a busy machine delays it.
        until_bulk("all vectors are linked", || {
            let counts = ["documents", "unlinked_vectors"].map(|field| indexed(cluster, field));
            converse(client, search);
            if counts == [5200, 0] { Ok(()) } else { Err(format!("documents and unlinked vectors: {counts:?}")) }
        });
    };
    await_links(&cluster, client);
    cluster.nodes.remove("n1").unwrap().kill();
    cluster.start_node("n1");
    cluster.await_health();
    await_links(&cluster, client);
    cluster.end();
}

#[test]
fn a_cursor_is_in_a_cluster_slot_of_its_proxy() {
    let mut cluster = Cluster::start_patient(1, &[&[1]], &[]);
    cluster.proxies.clear();
    (0..2).for_each(|_| cluster.start_proxy(&["--cluster-clients=shared", crate::support::LONGEST_DEADLINE]));
    let client = &mut cluster.connect();
    fill(client, 3);
    until_true("the proxies share the slots", || ask(client, "CLUSTER INFO").contains("cluster_size:2"));
    let has_first_half =
        ask(client, "CLUSTER NODES").lines().any(|line| line.contains("myself") && line.ends_with(" 0-8191"));
    for page in ask_all(client, &["FT.AGGREGATE items * WITHCURSOR COUNT 1"; 20]) {
        let id = page.trim_end_matches(']').rsplit(' ').next().unwrap();
        let slot: u16 = ask(client, &format!("CLUSTER KEYSLOT {id}")).parse().unwrap();
        assert_eq!(slot < 8192, has_first_half, "{page}");
    }
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn results_are_the_same_after_resharding_a_kill_a_restore_and_an_import() {
    let searches =
        ["FT.SEARCH items filler|word WITHSCORES LIMIT 20 5", "FT.AGGREGATE items * GROUPBY 1 @kind REDUCE AVG 1 @n"];
    let mut cluster = Cluster::start_patient(1, &[&[1]], &[]);
    let client = &mut cluster.connect();
    fill(client, 100);
    let expected = ask_all(client, &searches);
    assert!(expected[0].starts_with("[100 ") && expected[1].starts_with("[3 "), "{expected:?}");
    let mut file = ConfigFile::of(&cluster, 1, &[("b", &[1]), ("c", &[1])]);
    file.save(&cluster);
    until_true("the first shard has gone", || {
        assert_eq!(ask_all(client, &searches), expected);
        cluster.status()["shards"][0]["name"] != "a"
    });
    cluster.nodes.remove("n1").unwrap().kill();
    cluster.start_node("n1");
    assert_eq!(ask_all(client, &searches), expected);
    until_true("the indexes are rebuilt", || indexed(&cluster, "documents") == 100);

    let [backup, export] = ["backup", "export.rdb"].map(|name| cluster.data(name).to_str().unwrap().to_owned());
    assert!(
        printed(&cluster.run(&["export", &export])).contains("search indexes that were left out: 1; `pontoon indexes`")
    );
    assert!(cluster.run(&["backup", &backup]).status.success());
    let mut copy = Cluster::before_init(program(), 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    let restored = copy.run(&["restore", &backup]);
    assert!(restored.status.success() && printed(&restored).contains(": 100 keys"), "{}", printed(&restored));
    let with_disk = config_text(1, &free_ports(1), &[&[1]]) + "[memory]\nlimit = '1mb'\ndisk = '1gb'\n";
    let on_disk = Cluster::before_init(program(), 1, &with_disk, &[]);
    assert!(printed(&on_disk.run(&["restore", &backup])).contains("warning: the backup has search indexes"));
    on_disk.end();
    copy.start_proxy(&[]);
    assert_eq!(ask_all(&mut copy.connect(), &searches), expected);

    let source = format!("redis://{}", cluster.proxies[0].address);
    let listed = pontoon().args(["indexes", &source]).output().unwrap();
    assert!(
        listed.stdout.starts_with(b"FT.CREATE items ON HASH PREFIX 1 item: SCORE 1 SCHEMA kind AS kind TAG"),
        "{}",
        printed(&listed)
    );
    converse(client, "FT.CREATE other SCHEMA n TAG -> OK");
    converse(&mut copy.connect(), "FLUSHALL -> OK\nFT.CREATE other SCHEMA n TEXT -> OK");
    let import = pontoon()
        .args(["import", &source, "--scan", "--to", &copy.proxies[0].address])
        .current_dir(&copy.dir)
        .output()
        .unwrap();
    assert!(
        printed(&import).contains("the search index other: the cluster's index of that name differs"),
        "{}",
        printed(&import)
    );
    assert_eq!(ask_all(&mut copy.connect(), &searches), expected);
    copy.end();
    cluster.end();
}

#[test]
fn evicted_documents_leave_the_index_and_disk_waits_until_it_is_dropped() {
    let cluster = Cluster::start_patient(1, &[&[1]], &[]);
    let client = &mut cluster.connect();
    fill(client, 6000);
    until_true("all are indexed", || indexed(&cluster, "documents") == 6000);
    // An index shrinks only after its keys are evicted, so one large step could evict all of them.
    for limit in (7..=20).rev().map(|tenths| tenths * 100_000) {
        converse(client, &format!("CONFIG SET maxmemory-policy allkeys-random maxmemory {limit} -> OK"));
        until("the data fits", || {
            let info: redis::InfoDict = redis::cmd("INFO").arg("memory").query(client).unwrap();
            let used: u64 = info.get("used_memory").unwrap();
            if used <= limit { Ok(()) } else { Err(format!("{used} of {limit} bytes")) }
        });
    }
    until("the index has exactly the remaining keys", || {
        let keys = indexed(&cluster, "documents");
        let replies = ask_all(client, &["DBSIZE", "FT.SEARCH items word LIMIT 0 0"]);
        if (1..3000).contains(&keys) && replies == [keys.to_string(), format!("[{keys}]")] {
            Ok(())
        } else {
            Err(format!("{keys}, {replies:?}"))
        }
    });
    let mut file = ConfigFile {
        memory: "[memory]\nlimit = \"64mb\"\ndisk = \"1gb\"\n",
        ..ConfigFile::of(&cluster, 1, &[("a", &[1])])
    };
    file.save(&cluster);
    until_true("the edit waits", || {
        cluster.log("n1").contains("search does not work with `disk`, and the cluster has search indexes")
    });
    converse(client, "FT.DROPINDEX items -> OK");
    until_true("the edit applies", || {
        ask(client, "FT.INFO items").starts_with("ERR search is not available in a cluster with `disk`")
    });
    cluster.end();
}
