//! How the work and the memory of a search grow, and what stops it.

use super::*;
use crate::keyspace::call::meter;
use crate::keyspace::tests::newest;
use crate::keyspace::{DefragmentCursor, Relocation};
use crate::protocol::search::errors;
use crate::protocol::work_limit::WorkLimit;

fn filled(documents: usize) -> (Keyspace, Arc<Definition>) {
    let mut keyspace = newest();
    let definition = create(&mut keyspace, "SCHEMA id TAG all TAG n NUMERIC t TEXT");
    for number in 0..documents {
        write(&mut keyspace, &format!("HSET k{number} id {number} all yes n {number} t 'w{number} filler'"));
    }
    keep(&mut keyspace, std::slice::from_ref(&definition));
    (keyspace, definition)
}

#[test]
fn the_work_of_a_narrow_search_does_not_grow_with_the_index() {
    let [small, large] = [100, 5000].map(|documents| {
        let (mut keyspace, definition) = filled(documents);
        build_all(&mut keyspace, UNLIMITED);
        ["'@all:{yes} @id:{7|8}'", "'@n:[3 (9]'", "w7"].map(|query| {
            meter::metered(1 << 40, || Searcher::of(&keyspace, &definition).ask(&format!("FT.SEARCH i {query}")))
        })
    });
    assert_eq!(small, large);
    assert!(small.iter().all(|(reply, steps)| reply.contains("k7") && *steps > 0), "{small:?}");
}

#[test]
fn defragmentation_moves_an_index_and_changes_no_result() {
    let (mut keyspace, definition) = filled(5000);
    let moved_bytes = |keyspace: &mut Keyspace| {
        let mut cursor = DefragmentCursor::default();
        let mut bytes = 0;
        loop {
            let mut step = Relocation::new(|_| true, 14 << 10, 100);
            let has_ended = keyspace.defragment(&mut cursor, &mut step);
            bytes += step.moved_bytes();
            if has_ended {
                return bytes;
            }
        }
    };
    let data_bytes = moved_bytes(&mut keyspace);
    build_all(&mut keyspace, UNLIMITED);
    let found = Searcher::of(&keyspace, &definition).ask("FT.SEARCH i '@all:{yes} @id:{7|8}'");
    assert!(moved_bytes(&mut keyspace) > data_bytes + keyspace.indexes_mut().bytes() / 2);
    assert_eq!(Searcher::of(&keyspace, &definition).ask("FT.SEARCH i '@all:{yes} @id:{7|8}'"), found);
}

#[test]
fn a_search_beyond_its_time_or_its_memory_fails() {
    let (mut keyspace, definition) = filled(5000);
    keyspace.limit_reads(WorkLimit(100_000));
    let ask = |line| Searcher::of(&keyspace, &definition).ask(line);
    assert_eq!(ask("FT.SEARCH i *ller TIMEOUT 1"), errors::TIMEOUT);
    assert_eq!(ask("FT.SEARCH i *ller LIMIT 0 1 NOCONTENT TIMEOUT 0"), "[5000 k0]");
    for line in ["FT.SEARCH i * LIMIT 0 5000", "FT.AGGREGATE i * GROUPBY 1 @id", "FT.AGGREGATE i * LOAD *"] {
        assert_eq!(ask(line), crate::protocol::errors::WORKING_MEMORY, "{line}");
    }
}

#[test]
fn a_long_query_is_slow_even_without_documents() {
    let (keyspace, definition) = filled(0);
    let query = Vec::from_iter((0..1000).map(|number| format!("w{number}"))).join("|");
    let (_, steps) =
        meter::metered(1 << 40, || Searcher::of(&keyspace, &definition).ask(&format!("FT.SEARCH i {query} LIMIT 0 0")));
    assert!(steps > crate::keyspace::SLOW_STEPS, "{steps}");
}

#[test]
fn an_index_without_room_stops_growing_and_continues_when_it_has_room() {
    let (mut keyspace, definition) = filled(500);
    let full = BuildLimits { room_bytes: 0, ..UNLIMITED };
    build_all(&mut keyspace, BuildLimits { room_bytes: 20_000, ..UNLIMITED });
    let report = keyspace.indexes_report().unwrap();
    assert!(
        report.bytes <= 20_000 && report.documents > 50 && report.deferred > 0 && report.stale_slots == 0,
        "{report:?}"
    );
    keyspace.indexes_mut().tick(|| 0);
    assert!(keyspace.start_build(full).is_none());
    assert_eq!(Searcher::of(&keyspace, &definition).ask("FT.SEARCH i filler LIMIT 0 0"), "[500]");
    build_all(&mut keyspace, UNLIMITED);
    assert_eq!(keyspace.indexes_report().map(|it| (it.documents, it.deferred)), Some((500, 0)));
    (0..500).for_each(|number| _ = write(&mut keyspace, &format!("DEL k{number}")));
    build_all(&mut keyspace, full);
    assert_eq!(keyspace.indexes().bytes(), 0);
}

#[test]
fn only_the_indexes_that_a_replica_starts_with_make_it_cold() {
    let (mut keyspace, _) = filled(10);
    keyspace.indexes_mut().tick(|| u64::MAX);
    assert!(keyspace.indexes().is_cold());
    build_all(&mut keyspace, UNLIMITED);
    keyspace.indexes_mut().tick(|| u64::MAX);
    keep(&mut keyspace, &[with_words("SCHEMA n TAG", Definition::parse).unwrap().into()]);
    assert!(keyspace.indexes().wants_build() && !keyspace.indexes().is_cold());
}

#[test]
fn an_expression_pays_for_the_length_of_its_operands() {
    let (mut keyspace, definition) = filled(0);
    write(&mut keyspace, &format!("HSET k long {}", "x".repeat(1 << 20)));
    // After `LIMIT`, the proxy evaluates it.
    for before in ["", "LIMIT 0 1"] {
        let line = format!("FT.AGGREGATE i * LOAD 1 long {before} FILTER {}1", "@long==@long&&".repeat(50_000));
        assert_eq!(Searcher::of(&keyspace, &definition).ask(&line), errors::TIMEOUT);
    }
}

#[test]
fn a_document_that_was_too_large_to_index_is_forgotten_when_it_goes() {
    let (mut keyspace, _) = filled(0);
    for (line, deferred) in [(format!("HSET k t {}", "x".repeat(2000)), 1), ("DEL k".to_owned(), 0)] {
        write(&mut keyspace, &line);
        build_all(&mut keyspace, BuildLimits { work_bytes: 1000, ..UNLIMITED });
        assert_eq!(keyspace.indexes_report().unwrap().deferred, deferred);
    }
}

/// The steps of some requests, on an index of these hashes.
fn steps_of<const N: usize>(documents: impl Iterator<Item = String>, lines: [&str; N]) -> [u64; N] {
    let (mut keyspace, definition) = filled(0);
    for (number, fields) in documents.enumerate() {
        write(&mut keyspace, &format!("HSET k{number} {fields}"));
    }
    build_all(&mut keyspace, UNLIMITED);
    lines.map(|line| {
        let (reply, steps) = meter::metered(1 << 40, || Searcher::of(&keyspace, &definition).ask(line));
        assert!(reply.starts_with('[') && reply != "[0]", "{line}: {reply}");
        steps
    })
}

#[test]
fn patterns_and_sorted_pages_do_not_visit_all_documents() {
    let lines =
        ["FT.SEARCH i %volcamo%", "FT.SEARCH i *cano", "FT.SEARCH i @all:{*ar*}", "FT.SEARCH i * SORTBY n DESC"];
    let [few, many] = [400, 2000].map(|count| {
        let common = (0..count).map(|number| format!("t w{} all yes n {number}", number % 100));
        steps_of(common.chain(["t volcano all rare".to_owned()]), lines)
    });
    assert!(few.iter().zip(many).all(|(few, many)| many < 2 * few), "{few:?} and {many:?}");
}

#[test]
fn the_length_of_documents_does_not_affect_ranking_grouping_or_the_rows_behind_a_limit() {
    let lines =
        ["FT.SEARCH i w1|w2|w3* NOCONTENT", "FT.AGGREGATE i * GROUPBY 1 @all", "FT.AGGREGATE i * LOAD * LIMIT 0 1"];
    let [brief, long] = [1, 600].map(|words| {
        steps_of((0..100).map(|number| format!("t '{}w{}' all yes", "foo ".repeat(words), number % 4)), lines)
    });
    assert!(brief.iter().zip(long).all(|(brief, long)| long < brief + brief / 5), "{brief:?} and {long:?}");
}

#[test]
fn info_counts_stale_keys_only_during_a_backlog() {
    let (mut keyspace, definition) = filled(0);
    let is_built = |keyspace: &Keyspace| {
        let info = Searcher::of(keyspace, &definition).info();
        assert_eq!(info.contains(" indexing 0 "), info.contains(" percent_indexed 1 "), "{info}");
        info.contains(" indexing 0 ")
    };
    write(&mut keyspace, "HSET steady n 1");
    assert!(is_built(&keyspace));
    (0..6).for_each(|number| _ = write(&mut keyspace, &format!("HSET k{number} other {}", "x".repeat(300_000))));
    for _ in ["the first build", "the rest"] {
        assert!(!is_built(&keyspace));
        keyspace.indexes_mut().tick(|| u64::MAX);
        let build = keyspace.start_build(UNLIMITED).unwrap();
        write(&mut keyspace, "HINCRBY steady n 1");
        assert!(!is_built(&keyspace) && !keyspace.indexes().is_cold());
        keyspace.indexes_mut().publish(build.run(), &mut Garbage::default()).unwrap();
    }
    assert!(is_built(&keyspace));
}

#[test]
fn lists_and_functions_count_toward_the_limits() {
    let (mut keyspace, definition) = filled(5000);
    write(&mut keyspace, &format!("HSET k0 t {}", "x,".repeat(200)));
    keyspace.limit_reads(WorkLimit(100_000));
    let ask = |rest: &str| Searcher::of(&keyspace, &definition).ask(&format!("FT.AGGREGATE i {rest}"));
    let doubling = format!("@id:{{0}} {}", "APPLY \"format('%s%s', @t, @t)\" AS t ".repeat(60));
    for line in ["* GROUPBY 0 REDUCE TOLIST 1 id", "* GROUPBY 0 REDUCE QUANTILE 2 n 1", &doubling] {
        assert_eq!(ask(line), crate::protocol::errors::WORKING_MEMORY, "{line}");
    }
    let product = "@id:{0} APPLY split(@t) AS a APPLY @a AS b APPLY @a AS c APPLY @a AS d GROUPBY 4 @a @b @c @d";
    assert_eq!(ask(product), errors::TIMEOUT);
}
