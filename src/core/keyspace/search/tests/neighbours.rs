//! The recall, the work and the memory of `HNSW` fields. The thresholds are lowered, so that small graphs are walked.

use std::ops::Range;

use super::*;
use crate::keyspace::call::meter;
use crate::keyspace::tests::newest;
use crate::protocol::reports::indexes::IndexesReport;
use crate::random::Random;
use crate::topology::history::SEARCH_FROM;

const LIMITS: BuildLimits =
    BuildLimits { graphs: GraphThresholds { vectors_min: 64, exact_max: 50, width_min: 32 }, ..UNLIMITED };
const KNN: &str = "*=>[KNN 10 @v $q POLICY]";

/// Draws a vector.
type Shape = fn(&mut Random) -> Vec<f32>;

fn noise(random: &mut Random, dimensions: usize) -> Vec<f32> {
    (0..dimensions).map(|_| random.below(2_000_001) as f32 / 1e6 - 1.0).collect()
}

fn cube(random: &mut Random) -> Vec<f32> {
    noise(random, 4)
}

struct Fixture {
    keyspace: Keyspace,
    definition: Arc<Definition>,
    random: Random,
    shape: Shape,
}

impl Fixture {
    fn new(shape: Shape, metric: &str, count: usize) -> Self {
        let mut random = Random::new(1);
        let mut keyspace = newest();
        let dimensions = shape(&mut random).len();
        let options = format!("TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC {metric} M 8 EF_CONSTRUCTION 32");
        let definition =
            create(&mut keyspace, &format!("SCHEMA n NUMERIC g TAG INDEXMISSING v VECTOR HNSW 10 {options}"));
        keep(&mut keyspace, std::slice::from_ref(&definition));
        let mut fixture = Self { keyspace, definition, random, shape };
        fixture.write(0..count);
        fixture.settle();
        fixture
    }

    fn write(&mut self, numbers: Range<usize>) {
        for number in numbers {
            let vector = blob(&(self.shape)(&mut self.random));
            let tag = if number % 100 == 0 { String::new() } else { format!("g t{}", number % 3) };
            write(&mut self.keyspace, &format!("HSET k{number} n {number} {tag} v {vector}"));
        }
    }

    fn settle(&mut self) {
        build_all(&mut self.keyspace, LIMITS);
        link_all(&mut self.keyspace);
        build_all(&mut self.keyspace, LIMITS);
        assert_eq!(self.report().unlinked_vectors, 0);
    }

    fn report(&self) -> IndexesReport {
        self.keyspace.indexes_report().unwrap()
    }

    /// The keys that a search finds, and its steps.
    fn search(&self, query: &str, policy: &str, vector: &[f32]) -> (BTreeSet<String>, u64) {
        let query = query.replace("POLICY", &format!("HYBRID_POLICY {policy}"));
        let line = format!("FT.SEARCH i '{query}' NOCONTENT LIMIT 0 9999 PARAMS 2 q {} DIALECT 2", blob(vector));
        let (reply, steps) = meter::metered(1 << 40, || Searcher::of(&self.keyspace, &self.definition).ask(&line));
        (reply.strip_suffix(']').expect(&reply).split(' ').skip(1).map(String::from).collect(), steps)
    }

    /// Compares some searches with exact ones. Returns their steps.
    #[track_caller]
    fn check_recall(&mut self, query: &str) -> u64 {
        let mut found = 0;
        let mut wanted = 0;
        let mut all_steps = 0;
        for _ in 0..10 {
            let vector = (self.shape)(&mut self.random);
            let [(hits, steps), (exact, _)] = ["BATCHES", "ADHOC_BF"].map(|policy| self.search(query, policy, &vector));
            assert!(if query.contains("KNN") { hits.len() == exact.len() } else { hits.is_subset(&exact) }, "{query}");
            found += hits.intersection(&exact).count();
            wanted += exact.len();
            all_steps += steps;
        }
        assert!(wanted > 0 && found * 100 >= wanted * 95, "{query}: {found} of {wanted}");
        all_steps
    }
}

#[test]
fn recall_does_not_depend_on_the_shape_of_the_data() {
    let shapes: [(&str, Shape); 6] = [
        ("a plane", |random| noise(random, 2)),
        ("one long axis", |random| [vec![400.0 + 200.0 * noise(random, 1)[0]], noise(random, 7).repeat(10)].concat()),
        ("tight groups", |random| {
            let centre = noise(&mut Random::new(random.below(4) as u64), 8);
            centre.iter().zip(noise(random, 8)).map(|(centre, offset)| 300.0 * centre + offset).collect()
        }),
        ("copies", |random| cube(&mut Random::new(random.below(70) as u64))),
        ("far from the origin", |random| cube(random).iter().map(|it| it + 30.0).collect()),
        ("outliers", |random| {
            let factor = [0.0, 1e9, f32::NAN].get(random.below(300)).unwrap_or(&1.0);
            cube(random).iter().map(|it| it * factor).collect()
        }),
    ];
    for (name, shape) in shapes {
        for metric in ["L2", "COSINE", "IP"] {
            println!("{name}, {metric}");
            Fixture::new(shape, metric, 800).check_recall(KNN);
        }
    }
}

#[test]
fn the_cosine_distance_does_not_depend_on_the_length_of_a_vector() {
    let mut fixture = Fixture::new(cube, "COSINE", 300);
    let target = cube(&mut fixture.random);
    let other = cube(&mut fixture.random);
    for (name, vector, factor) in [("tiny", &target, 1e-24), ("huge", &target, 1e22), ("far", &other, 1e-24)] {
        let scaled = Vec::from_iter(vector.iter().map(|element| element * factor));
        write(&mut fixture.keyspace, &format!("HSET {name} n 0 v {}", blob(&scaled)));
    }
    fixture.settle();
    for policy in ["ADHOC_BF", "BATCHES"] {
        let (found, _) = fixture.search("@n:[0 +inf]=>[KNN 2 @v $q POLICY]", policy, &target);
        assert_eq!(Vec::from_iter(found), ["huge", "tiny"], "{policy}");
    }
}

#[test]
fn ten_times_the_vectors_take_less_than_twice_the_work() {
    let [few, many] = [(600, 0.2), (6000, 0.07)].map(|(count, radius)| {
        let mut test = Fixture::new(cube, "L2", count);
        [KNN, &format!("@v:[VECTOR_RANGE {radius} $q POLICY]")].map(|query| test.check_recall(query))
    });
    assert!(few.iter().zip(many).all(|(few, many)| many < 2 * few), "{few:?} and {many:?}");
}

#[test]
fn filters_and_ranges_of_any_selectivity_find_their_matches() {
    let mut test = Fixture::new(cube, "L2", 2000);
    for filter in ["@g:{t1}", "-@g:{t1}", "@n:[0 150]", "@n:[0 5]", "ismissing(@g)", "-@v:[VECTOR_RANGE 1 $q POLICY]"] {
        test.check_recall(&format!("({filter})=>[KNN 10 @v $q POLICY]"));
    }
    test.check_recall("*=>[KNN 300 @v $q POLICY]");
    for radius in [0.1, 1.0, 100.0] {
        test.check_recall(&format!("@g:{{t1}} @v:[VECTOR_RANGE {radius} $q POLICY]"));
    }
}

#[test]
fn i13_i14_a_search_sees_each_write_while_it_is_stale_unlinked_and_linked() {
    let mut test = Fixture::new(cube, "L2", 3000);
    let origin = [0.0; 4];
    for key in test.search(KNN, "BATCHES", &origin).0 {
        write(&mut test.keyspace, &format!("HSET {key} v {}", blob(&[1.0; 4])));
    }
    write(&mut test.keyspace, &format!("HSET new v {}", blob(&origin)));
    let (exact, _) = test.search(KNN, "ADHOC_BF", &origin);
    assert!(exact.contains("new"));
    assert_eq!(test.search(KNN, "BATCHES", &origin).0, exact);
    build_all(&mut test.keyspace, LIMITS);
    assert_eq!(test.report().unlinked_vectors, 2, "equal vectors share a node");
    assert_eq!(test.search(KNN, "BATCHES", &origin).0, exact);
    test.settle();
    assert_eq!(test.search(KNN, "BATCHES", &origin).0, exact);
}

#[test]
fn i12_replaced_vectors_cost_neither_recall_nor_unlimited_memory() {
    for is_linking in [true, false] {
        let mut test = Fixture::new(cube, "L2", 1000);
        let first_bytes = test.report().bytes;
        for round in 0..120 {
            test.write(round % 20 * 50..round % 20 * 50 + 50);
            // A successor takes several such builds.
            test.keyspace.indexes_mut().tick(|| u64::MAX);
            let build = test.keyspace.start_build(BuildLimits { batch_bytes: 40_000, ..LIMITS }).unwrap();
            test.keyspace.indexes_mut().publish(build.run(), &mut Garbage::default()).unwrap();
            if is_linking {
                link_all(&mut test.keyspace);
            }
            assert!(test.report().bytes < 3 * first_bytes, "{:?} after {first_bytes}", test.report());
            if round % 13 == 0 {
                test.check_recall(KNN);
            }
        }
    }
}

#[test]
fn without_room_a_graph_does_not_grow_and_searches_still_answer() {
    let mut test = Fixture::new(cube, "L2", 1000);
    let first_bytes = test.report().bytes;
    let full = BuildLimits { room_bytes: 0, ..LIMITS };
    for _ in 0..2 {
        test.write(0..700);
        build_all(&mut test.keyspace, full);
        assert!(test.report().bytes < first_bytes + first_bytes / 8, "{:?} after {first_bytes}", test.report());
        test.check_recall(KNN);
    }
    assert!(test.report().unlinked_vectors > 0);
    assert!(!Searcher::of(&test.keyspace, &test.definition).info().contains(" percent_indexed 1 "));
    test.keyspace.indexes_mut().tick(|| 0);
    assert!(test.keyspace.start_build(full).is_none());
    test.settle();
    assert_eq!(test.report().documents, 1000);
    test.check_recall(KNN);
}

#[test]
fn dead_nodes_give_way_to_rows_that_would_fit_without_them() {
    let mut test = Fixture::new(|random| cube(random).repeat(64), "L2", 4000);
    let limit_bytes = test.report().bytes + 300_000;
    test.write(0..1500);
    for _ in 0..50 {
        let room_bytes = limit_bytes.saturating_sub(test.report().bytes);
        test.keyspace.indexes_mut().tick(|| room_bytes);
        if let Some(build) = test.keyspace.start_build(BuildLimits { room_bytes, ..LIMITS }) {
            test.keyspace.indexes_mut().publish(build.run(), &mut Garbage::default()).unwrap();
        }
    }
    link_all(&mut test.keyspace);
    assert_eq!([test.report().documents, test.report().unlinked_vectors], [4000, 0], "{:?}", test.report());
}

#[test]
fn an_index_from_before_level_7_keeps_its_exact_searches() {
    let field =
        |name, dimensions, metric| format!("{name} VECTOR HNSW 6 TYPE INT8 DIM {dimensions} DISTANCE_METRIC {metric}");
    let schema = format!("SCHEMA {} {}", field("a", 256, "L2"), field("b", 256, "IP"));
    let range = format!("'@a:[VECTOR_RANGE 1 $q]' PARAMS 2 q {} DIALECT 2", "x".repeat(256));
    for (level, graphs) in [(SEARCH_FROM, &[0][..]), (Level::NEWEST, &[0, 1, 2])] {
        let created = with_words(&schema, |words| Definition::parse_at(words, level)).unwrap();
        let altered =
            with_words(&format!("SCHEMA ADD {}", field("c", 255, "L2")), |words| created.altered(words)).unwrap();
        let stored = Definition::decode(altered.canonical()).unwrap();
        assert_eq!(Vec::from_iter(stored.graph_fields().map(|(field, _)| field)), graphs);
        assert_eq!(shown(stored.canonical()).starts_with("[ON HASH "), level == SEARCH_FROM);
        let plan = with_words(&range, |words| Plan::parse(words, false, &stored)).unwrap();
        assert_eq!(plan.query.ranges[0].options.is_approximate, level > SEARCH_FROM);
    }
}
