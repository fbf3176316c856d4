//! Draws histories for two shards with indexes, and applies them to one shard without. After each step, both must give
//! the same replies, and those of the model.

use std::collections::BTreeMap;

use super::model::{Document, Query, Schema, pick, value};
use super::*;
use crate::keyspace::migration::tests as moves;
use crate::keyspace::scripts::tests::{call, head};
use crate::keyspace::store::record::HashPosition;
use crate::keyspace::tests::{SEED, newest, tick};
use crate::keyspace::{Build, Ceiling, ExportEndHow, Loader};
use crate::protocol::resp::reply_scan::elements;
use crate::protocol::work_limit::WorkLimit;
use crate::random::Random;
use crate::test_size::{self, sampled_or};
use crate::topology::Slot;

/// The hash tags. The helper for scripts declares a key with the first.
const TAGS: [&str; 4] = ["t", "u", "v", "w"];
const FIELDS: [&str; 5] = ["g", "n", "t", "u", "v"];

/// Some keys for each tag and prefix, and two that share their ID.
fn keys() -> Vec<String> {
    let mut seen = std::collections::HashMap::new();
    let mut names = (0..).map(|number| format!("a{{t}}:{number}"));
    let twins =
        names.find_map(|key| Some([seen.insert(HashPosition::of_key(key.as_bytes(), SEED).0, key.clone())?, key]));
    let plain =
        TAGS.iter().flat_map(|tag| (0..6).map(move |number| format!("{}{{{tag}}}{number}", ["a", "b"][number % 2])));
    plain.chain(twins.unwrap()).collect()
}

struct World<'a> {
    random: Random,
    keys: &'a [String],
    schema: Schema,
    definition: Arc<Definition>,
    /// The first stores the definition.
    shards: [Keyspace; 2],
    builds: [Option<Build>; 2],
    scanned: Keyspace,
}

impl<'a> World<'a> {
    fn new(seed: u64, keys: &'a [String]) -> Self {
        let mut random = Random::new(seed);
        let schema = Schema::draw(&mut random, seed % 2 == 1);
        let mut shards = [newest(), Keyspace::new(SEED)];
        let mut scanned = newest();
        shards[1].rise(Level::NEWEST);
        create(&mut shards[0], &schema.arguments());
        let definition = create(&mut scanned, &schema.arguments());
        Self { random, keys, schema, definition, shards, builds: [None, None], scanned }
    }

    fn owner(&self, key: &str) -> usize {
        usize::from(self.shards[1].owns(Slot::of_key(key.as_bytes())).is_some())
    }

    fn field_value(&mut self, field: &str, is_json: bool) -> String {
        let vector = [(); 2].map(|()| self.random.below(4) as f32);
        let text = value(&mut self.random, field);
        match (field, is_json) {
            ("v", true) => format!("{vector:?}"),
            ("v", false) => blob(&vector),
            _ if text.parse::<f64>().is_ok() => text,
            _ => format!("\"{text}\""),
        }
    }

    fn draw_write(&mut self, key: &str) -> Vec<u8> {
        let is_json = self.schema.is_json != (self.random.below(12) == 0);
        let [g, n, t, u, v] = FIELDS.map(|field| self.field_value(field, is_json));
        let (field, value) = pick(&mut self.random, &[("g", &g), ("n", &n), ("t", &t), ("u", &u), ("v", &v)]);
        let other = format!("{}{}{}", pick(&mut self.random, &["a", "b"]), &key[1..4], self.random.below(6));
        let ms = 1 + self.random.below(60);
        let line = match (self.random.below(16), is_json) {
            (0..5, false) => format!("HSET {key} g {g} n {n} t {t} u {u} v {v}"),
            (0..5, true) => format!(r#"JSON.SET {key} $ '{{"g":{g},"n":{n},"t":{t},"u":{u},"v":{v}}}'"#),
            (5..8, false) => format!("HSET {key} {field} {value}"),
            (5..8, true) => format!("JSON.SET {key} $.{field} '{value}'"),
            (8, false) => format!("HDEL {key} {field}"),
            (8, true) => format!("JSON.DEL {key} $.{field}"),
            (9, false) => format!("HPEXPIRE {key} {ms} FIELDS 1 {field}"),
            (9, true) => format!("JSON.NUMINCRBY {key} $.n 1"),
            (10, _) => format!("PEXPIRE {key} {ms}"),
            (11, _) => format!("RENAME {key} {other}"),
            (12, _) => format!("COPY {key} {other} REPLACE"),
            (13, _) => format!("SET {key} text PX {ms}"),
            (14, _) if key.contains("{t}") => {
                // A script that runs out of steps is rolled back.
                let ending = pick(&mut self.random, &["", "error('stop')", "while true do string.rep('x', 1e5) end"]);
                return call(head(&format!(
                    "redis.pcall('hset', '{key}', 'n', 1) redis.call('del', '{other}') {ending}"
                )));
            }
            _ => format!("DEL {key}"),
        };
        with_words(&line, request_of)
    }

    fn write(&mut self, key: &str) {
        let request = self.draw_write(key);
        let owner = self.owner(key);
        let reply = if self.random.below(10) == 0 {
            let mut fork = self.shards[owner].fork();
            let reply = log(&mut fork, &request);
            self.build(owner);
            self.shards[owner].adopt(&mut fork);
            reply
        } else {
            log(&mut self.shards[owner], &request)
        };
        assert_eq!(shown(&reply), shown(&log(&mut self.scanned, &request)), "{}", request.escape_ascii());
    }

    /// Publishes the running build, or starts one.
    fn build(&mut self, shard: usize) {
        let keyspace = &mut self.shards[shard];
        keep(keyspace, std::slice::from_ref(&self.definition));
        if let Some(build) = self.builds[shard].take() {
            return keyspace.indexes_mut().publish(build.run(), &mut Garbage::default()).unwrap();
        }
        let mut limit = |small: u64| pick(&mut self.random, &[small, 1 << 30, 1 << 30, 1 << 30]);
        let limits = BuildLimits {
            batch_bytes: limit(900),
            room_bytes: limit(300),
            work_bytes: limit(500) as usize,
            copied_bytes: limit(9000) as usize,
            graphs: GraphThresholds { vectors_min: 2, exact_max: 0, width_min: 2 },
        };
        keyspace.indexes_mut().tick(|| limits.room_bytes);
        self.builds[shard] = keyspace.start_build(limits);
    }

    fn redefine(&mut self) {
        for keyspace in [&mut self.shards[0], &mut self.scanned] {
            change(keyspace, "FT.DROPINDEX i");
            self.definition = create(keyspace, &self.schema.arguments());
        }
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        self.shards.iter_mut().chain([&mut self.scanned])
    }

    fn step(&mut self) {
        let key = pick(&mut self.random, self.keys);
        let slot = Slot::of_key(key.as_bytes());
        let owner = self.owner(&key);
        match self.random.below(200) {
            0 => {
                self.all().for_each(|keyspace| assert_eq!(write(keyspace, "FLUSHALL"), "OK"));
                self.redefine();
            }
            1..3 => {
                self.schema = Schema::draw(&mut self.random, self.schema.is_json);
                self.redefine();
            }
            3..5 => {
                let mut loader = Loader::new();
                self.shards[owner].freeze().pieces(0).for_each(|piece| loader.push(&piece).unwrap());
                let restarted = loader.finish().unwrap();
                assert_eq!(
                    (restarted.digest(), restarted.usage()),
                    (self.shards[owner].digest(), self.shards[owner].usage())
                );
                self.shards[owner] = restarted;
            }
            5..10 => {
                let [source, target] = self.shards.get_disjoint_mut([owner, 1 - owner]).unwrap();
                moves::move_slots(source, target, &[slot]);
            }
            10..13 => {
                let number = moves::export(&mut self.shards[owner], moves::TARGET, &[slot]);
                moves::freeze(&mut self.shards[owner], number);
                (0..self.random.below(4)).for_each(|_| self.build(owner));
                moves::end(&mut self.shards[owner], number, ExportEndHow::UndoRefused);
            }
            13..28 => {
                let time = self.scanned.log_time().get() + 10;
                self.all().for_each(|keyspace| tick(keyspace, time));
            }
            28..34 => self.shards[owner].sweep(slot, 2),
            34..82 => self.build(owner),
            82..90 => link_all(&mut self.shards[owner]),
            _ => self.write(&key),
        }
    }

    /// The documents by key, as ordinary commands return them.
    fn documents(&mut self) -> BTreeMap<String, Document> {
        let keys = log(&mut self.scanned, &request_of(&[b"KEYS", format!("{}*", self.schema.prefix).as_bytes()]));
        let read = |key: String| {
            let reply = log(
                &mut self.scanned,
                &request_of(&[if self.schema.is_json { b"JSON.GET" } else { b"HGETALL" }, key.as_bytes()]),
            );
            let fields = if self.schema.is_json {
                let members: BTreeMap<String, serde_json::Value> = serde_json::from_slice(bulk(&reply)?).unwrap();
                members.into_iter().map(|(name, value)| (name, value.to_string().replace('"', ""))).collect()
            } else {
                array(&reply)?.chunks(2).map(|pair| (shown(pair[0]), shown(pair[1]))).collect()
            };
            Some((key, Document(fields)))
        };
        elements(&keys).into_iter().map(shown).filter_map(read).collect()
    }

    /// Returns the number of hits.
    fn check(&mut self) -> usize {
        let documents = self.documents();
        let Query { text, matches } = Query::draw(&mut self.random, self.schema, 2);
        // One slot is covered late, as if it had been locked.
        let late = SlotRuns::of([Slot::of_key(pick(&mut self.random, &TAGS).as_bytes())]);
        let indexed = Searcher {
            shards: &self.shards,
            rounds: vec![SlotRuns::all().without(&late), late],
            definition: &self.definition,
            forks: self.random.below(40) == 0,
        };

        let mut hits = Vec::from_iter(
            documents
                .iter()
                .filter(|(_, it)| !it.is_rejected() && matches(it))
                .map(|(key, it)| (it.number().unwrap_or(f64::MAX), key)),
        );
        hits.sort_by(|one, other| one.partial_cmp(other).unwrap());
        let offset = self.random.below(3);
        let page = String::from_iter(hits.iter().skip(offset).take(6).map(|(_, key)| format!(" {key}")));
        let line = format!("FT.SEARCH i '{text}' NOCONTENT SORTBY n LIMIT {offset} 6 DIALECT 2");
        assert_eq!(indexed.ask(&line), format!("[{}{page}]", hits.len()), "{line}");

        let check_rejection = |parts: &[&[u8]]| {
            let (counts, health) = IndexCounts::sum(parts)?;
            let named = health.rejection.map(|(key, _)| documents[str::from_utf8(key).unwrap()].is_rejected());
            assert_eq!(named, (counts.rejected > 0).then_some(true));
            Ok(counts)
        };
        let counts = indexed.parts(&[b"FT.INFO", b"i"], Task::Health, check_rejection).unwrap();
        let rejected = documents.values().filter(|it| it.is_rejected()).count();
        assert_eq!([counts.documents, counts.rejected], [documents.len() - rejected, rejected].map(|it| it as u64));

        let lines = [
            format!("FT.SEARCH i '{text}' WITHSCORES NOCONTENT LIMIT 0 {offset}"),
            format!("FT.SEARCH i '{text}' SORTBY n DESC LIMIT {offset} 1 RETURN 1 g"),
            format!("FT.SEARCH i '{text}' WITHSCORES RETURN 3 g n t"),
            format!("FT.SEARCH i '({text})=>[KNN 4 @v $q AS d]' SORTBY t DESC RETURN 1 d"),
            format!("FT.SEARCH i '({text})=>[KNN 1 @v $q AS d]' RETURN 1 d"),
            "FT.SEARCH i '*=>[KNN 1 @v $q]' NOCONTENT".to_owned(),
            format!("FT.SEARCH i '({text}) | @v:[VECTOR_RANGE 0 $q]' NOCONTENT"),
            format!("FT.SEARCH i '({text}) @v:[VECTOR_RANGE 2 $q]' NOCONTENT"),
            format!("FT.AGGREGATE i '{text}' GROUPBY 1 @g REDUCE COUNT 0 REDUCE AVG 1 @n"),
            format!("FT.AGGREGATE i '{text}' ADDSCORES LOAD 2 g u FILTER exists(@n) SORTBY 2 @n DESC LIMIT 1 3"),
        ];
        let line = format!("{} PARAMS 2 q {} DIALECT 2", pick(&mut self.random, &lines), blob(&[1.0, 2.0]));
        let scorer = pick(&mut self.random, &["TFIDF", "TFIDF.DOCNORM", "BM25", "DISMAX", "BM25STD.TANH"]);
        let line = match self.random.below(8) {
            0 => format!("{line} SCORER {scorer}"),
            1 => format!(
                "FT.HYBRID i SEARCH '{text}' VSIM @v $q COMBINE RRF 2 WINDOW 2 PARAMS 2 q {}",
                blob(&[1.0, 2.0])
            ),
            2 if !self.schema.is_json => format!("FT.SEARCH i '{text}' HIGHLIGHT SUMMARIZE LEN {offset} DIALECT 2"),
            _ => line,
        };
        let scanned = Searcher::of(&self.scanned, &self.definition);
        if self.random.below(8) == 0 {
            assert_eq!(indexed.tags(0), scanned.tags(0));
        }
        let expected = scanned.ask(&line);
        assert!(expected.starts_with('['), "{line}: {expected}");
        assert_eq!(indexed.ask(&line), expected, "{line}");
        hits.len()
    }
}

#[test]
fn an_index_never_changes_a_result() {
    let keys = keys();
    let mut hits = 0;
    let mut indexed = 0;
    let first_seed = test_size::seed();
    for seed in (0..sampled_or(16, 200)).map(|number| first_seed.wrapping_add(number)) {
        println!("seed {seed}");
        let mut world = World::new(seed, &keys);
        for _ in 0..400 {
            world.step();
            hits += world.check();
            indexed += world.shards[0].indexes_report().unwrap().documents;
        }
    }
    assert!(hits > 5000 && indexed > 5000, "the histories are too empty: {hits} hits, {indexed} indexed rows");
}

#[test]
fn i8_replicas_with_and_without_an_index_reach_their_ceiling_together() {
    let [indexed, plain] = [true, false].map(|is_indexed| {
        let mut keyspace = newest();
        let definition = create(&mut keyspace, "SCHEMA t TEXT");
        let ceiling = Ceiling { pause_bytes: 10_000, ..Ceiling::NONE };
        keyspace.apply(&Entry::Ceiling { time: keyspace.log_time(), ceiling }, &mut Vec::new()).unwrap();
        keep(&mut keyspace, is_indexed.then_some(definition).as_slice());
        for number in 0..40 {
            write(&mut keyspace, &format!("HSET k{number} t 'some words for the index'"));
            build_all(&mut keyspace, UNLIMITED);
        }
        assert_eq!(keyspace.indexes().bytes() > 0, is_indexed);
        (keyspace.usage(), keyspace.digest())
    });
    assert_eq!(indexed, plain);
}

#[test]
fn scores_count_documents_that_share_an_id_or_the_start_of_a_long_word() {
    let long = "x".repeat(64);
    let mut keyspace = newest();
    let definition = create(&mut keyspace, "SCHEMA t TEXT");
    for (number, key) in keys().iter().enumerate() {
        write(&mut keyspace, &format!("HSET {key} t 'cat {long}{number}'"));
    }
    let lines = ["cat".to_owned(), format!("{long}1")].map(|word| format!("FT.SEARCH i {word} WITHSCORES NOCONTENT"));
    let results = |keyspace: &Keyspace| lines.each_ref().map(|line| Searcher::of(keyspace, &definition).ask(line));
    let scanned = results(&keyspace);
    assert!(scanned[0].starts_with("[26 ") && scanned[1].starts_with("[1 "), "{scanned:?}");
    keep(&mut keyspace, std::slice::from_ref(&definition));
    build_all(&mut keyspace, UNLIMITED);
    assert_eq!(results(&keyspace), scanned);
}

/// The histories above have too few documents for a search to skip any by its score, or to run out of room for postings.
#[test]
fn the_first_page_of_many_matches_is_that_of_a_scan() {
    let keys = Vec::from_iter(keys().into_iter().rev().chain((0..300).map(|number| format!("a{number}"))));
    for seed in 0..sampled_or(4, 100) {
        let random = &mut Random::new(seed);
        let mut schema = Schema::draw(random, false);
        schema.prefix = "";
        let mut both = [newest(), newest()];
        let [definition, _] = both.each_mut().map(|keyspace| create(keyspace, &schema.arguments()));
        keep(&mut both[0], std::slice::from_ref(&definition));
        // The second round stays stale.
        for keys in [&keys[..], &keys[100..][..random.below(3)]] {
            build_all(&mut both[0], UNLIMITED);
            for key in keys {
                let [g, n, t, u] = ["g", "n", "t", "u"].map(|field| value(random, field));
                let repeats = if random.below(100) == 0 { 260 } else { random.below(3) };
                let line = format!("HSET {key} g '{g}' n {n} t '{t}' u '{u}{}'", " cat".repeat(repeats));
                both.iter_mut().for_each(|keyspace| _ = write(keyspace, &line));
            }
        }
        if seed % 4 == 3 {
            both[0].limit_reads(WorkLimit(40_000));
        }
        for _ in 0..40 {
            let text = Query::draw(random, schema, 3).text;
            let line = format!("FT.SEARCH i '{text}' WITHSCORES NOCONTENT LIMIT 0 {} DIALECT 2", random.below(5));
            let [indexed, scanned] = both.each_ref().map(|keyspace| Searcher::of(keyspace, &definition).ask(&line));
            assert!(scanned.starts_with('['), "{line}: {scanned}");
            assert_eq!(indexed, scanned, "seed {seed}: {line}");
        }
    }
}
