//! Searches during a rolling upgrade from the latest release, and during the way back.

use std::sync::atomic::{AtomicBool, Ordering};

use redis::{Cmd, Connection, Value};

use crate::releases;
use crate::support::{Cluster, Stop, config_text, connect, free_ports, program, until, verify};
use crate::upgrade::{replace, run};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const DOCUMENTS: usize = 120;
const DIMENSIONS: usize = 256;
const WORDS: [&str; 5] = ["river", "rivet", "road", "running", "stone"];

fn command(line: &str) -> Cmd {
    let mut command = Cmd::new();
    command.arg(Vec::from_iter(line.split(' ')));
    command
}

/// Points on a line, so that no two are equally far from the first.
fn vector(number: usize) -> Vec<u8> {
    (0..DIMENSIONS).flat_map(|dimension| ((number * (dimension % 7 + 1)) as f32).to_le_bytes()).collect()
}

fn fill(client: &mut Connection) {
    let schema =
        format!("title TEXT kind TAG price NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2");
    command(&format!("FT.CREATE fixed PREFIX 1 item: SCHEMA {schema}")).exec(client).unwrap();
    command("FT.CREATE edited PREFIX 1 note: SCHEMA round NUMERIC writer TAG").exec(client).unwrap();
    for number in 0..DOCUMENTS {
        let title = format!("{} {}", WORDS[number % 5], WORDS[number % 3].repeat(1 + number % 2));
        let mut write = command(&format!("HSET item:{number} kind k{} price {number}", number % 4));
        write.arg("title").arg(title).arg("v").arg(vector(number)).exec(client).unwrap();
    }
}

fn queries() -> Vec<Cmd> {
    let mut nearest = command("FT.SEARCH fixed");
    nearest.arg("*=>[KNN 3 @v $q AS distance]").arg(&["PARAMS", "2", "q"]).arg(vector(0));
    nearest.arg(&["SORTBY", "distance", "RETURN", "1", "distance", "DIALECT", "2"]);
    vec![
        nearest,
        command("FT.SEARCH fixed riv* SORTBY price RETURN 1 title"),
        command("FT.SEARCH fixed * SORTBY price DESC NOCONTENT"),
        command("FT.AGGREGATE fixed * GROUPBY 1 @kind REDUCE SUM 1 @price AS total SORTBY 2 @kind ASC"),
    ]
}

fn scored_queries() -> Vec<Cmd> {
    let queries = ["riv*", "%rivem%", "@kind:{k1}", "road|stone"];
    queries.map(|query| command(&format!("FT.SEARCH fixed {query} WITHSCORES NOCONTENT"))).to_vec()
}

fn replies(queries: &[Cmd], client: &mut Connection) -> Vec<Value> {
    queries.iter().map(|query| query.query(client).unwrap()).collect()
}

/// Repeats the queries, and searches for its own writes.
fn search_until(stop: &AtomicBool, address: &str, queries: &[Cmd], expected: &[Value]) {
    let mut client = connect(address);
    let writer = address.rsplit(':').next().unwrap();
    for round in 1_u64.. {
        assert_eq!(replies(queries, &mut client), expected);
        let key = format!("note:{writer}:{}", round % 10);
        command(&format!("HSET {key} round {round} writer {writer}")).exec(&mut client).unwrap();
        let mut own = command("FT.SEARCH edited");
        own.arg(format!("@writer:{{{writer}}} @round:[{round} {round}]")).arg("NOCONTENT");
        assert_eq!(own.query(&mut client), Ok((1, key)));
        if stop.load(Ordering::Relaxed) {
            return;
        }
    }
}

#[test]
fn searches_keep_their_results_through_an_upgrade_and_a_rollback() {
    let old = releases::latest();
    let text = config_text(1, &free_ports(3), &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]);
    let mut cluster = Cluster::start_by(&old, 3, &text, &[]);
    fill(&mut cluster.connect());
    let all = [queries(), scored_queries()].concat();
    let expected = replies(&all, &mut cluster.connect());
    program().clone_into(&mut cluster.program);
    cluster.start_proxy(&[]);
    let proxies: Vec<String> = cluster.proxies.iter().map(|proxy| proxy.address.clone()).collect();

    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for address in &proxies {
            scope.spawn(|| search_until(&stop, address, &all, &expected));
        }
        for to in [program(), &old, program()] {
            for name in NODES {
                replace(&mut cluster, name, to);
            }
            verify(&cluster.dir.path().join("operators.toml"));
        }
    });

    drop(cluster.proxies.remove(0));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| search_until(&stop, &proxies[1], &all, &expected));
        until("the end of the upgrade", || {
            let (finished, text) = run(&cluster, &["upgrade", "--finish"]);
            if finished { Ok(()) } else { Err(text) }
        });
    });
    cluster.end();
}
