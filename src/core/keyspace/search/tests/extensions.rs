//! What feature level 7 adds to the language of search.

use super::*;
use crate::keyspace::tests::newest;
use crate::topology::Slot;
use crate::topology::gates::SEARCH_FROM;

/// Each case is a line of the form `request -> start of the reply`. It must hold with and without an index, in one part and
/// with a part for each key. At level 6, it must be refused.
#[track_caller]
fn check(schema: &str, writes: &[&str], cases: &str) {
    let mut keyspace = newest();
    let definition = create(&mut keyspace, schema);
    writes.iter().for_each(|line| assert!(!write(&mut keyspace, line).starts_with("ERR"), "{line}"));
    let slot_of = |line: &&str| SlotRuns::of([with_words(line, |words| Slot::of_key(words[1]))]);
    for _ in ["scanned", "indexed"] {
        let whole = || Searcher::of(&keyspace, &definition);
        let split = Searcher { rounds: writes.iter().rev().map(slot_of).collect(), ..whole() };
        for (line, expected) in cases.trim().lines().map(|line| line.trim().split_once(" -> ").unwrap()) {
            let reply = whole().ask(line);
            assert!(reply.starts_with(expected), "{line}: {reply}");
            assert_eq!(split.ask(line), reply, "{line}");
            assert!(!Searcher { level: SEARCH_FROM, ..whole() }.ask(line).starts_with('['), "{line}");
        }
        keep(&mut keyspace, std::slice::from_ref(&definition));
        build_all(&mut keyspace, UNLIMITED);
    }
}

#[test]
fn in_dialect_1_a_field_covers_alternatives_and_a_negation_the_operands_after_it() {
    check(
        "SCHEMA t TEXT u TEXT n NUMERIC g TAG",
        &["HSET a t red n 1 g x", "HSET b t blue n 2 g x", "HSET c t green u blue n 3"],
        "
        FT.SEARCH i (@t:red|blue|pink) NOCONTENT SORTBY n -> [2 a b]
        FT.SEARCH i '@t:red|blue @n:[2 3]' NOCONTENT -> [1 b]
        FT.SEARCH i '-@g:{x} @n:[2 3]' NOCONTENT -> [2 a c]
        FT.SEARCH i '(-(@t:red) | (@t:blue))' NOCONTENT -> [1 c]
        FT.SEARCH i '-(blue) (green) -red' NOCONTENT -> [1 b]
        FT.SEARCH i @g:{x}|@g:{y} -> Syntax error at offset 6: add parentheses",
    );
}
