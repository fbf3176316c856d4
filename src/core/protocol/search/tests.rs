//! Definitions, numbers and limits. `keyspace/search/tests/` has the tests of results.

use super::cell::format_number;
use super::{Definition, Plan, SearchResult, text};

fn define(line: &str) -> SearchResult<Definition> {
    Definition::parse(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
}

#[test]
fn the_stored_form_of_a_definition_spells_out_its_defaults() {
    let definition =
        define("nohl score 1.0 schema t text sortable nostem weight numeric sortable g as tag tag").unwrap();
    let stored = "ON HASH PREFIX 1  LANGUAGE english SCHEMA t AS t TEXT WEIGHT 1 NOSTEM SORTABLE \
        weight AS weight NUMERIC SORTABLE UNF g AS tag TAG SEPARATOR ,";
    assert_eq!(definition.arguments().join(&b' '), stored.as_bytes());
    assert_eq!(define(stored), Ok(definition));
}

#[test]
fn options_that_would_change_results_are_refused() {
    for (line, name) in [
        ("SKIPINITIALSCAN SCHEMA t TEXT", "SKIPINITIALSCAN"),
        ("SCORE 0.5 SCHEMA t TEXT", "SCORE"),
        ("LANGUAGE chinese SCHEMA t TEXT", "LANGUAGE CHINESE"),
        ("SCHEMA t TEXT PHONETIC dm:en", "PHONETIC"),
        ("SCHEMA s GEOSHAPE", "GEOSHAPE"),
    ] {
        assert_eq!(define(line), Err(format!("ERR {name} is not supported in search")));
    }
}

#[test]
fn input_is_accepted_up_to_each_limit_and_refused_beyond_it() {
    let definition = define("SCHEMA t TEXT g TAG").unwrap();
    let plan = |words: &[&str]| {
        Plan::parse(&Vec::from_iter(words.iter().map(|it| it.as_bytes())), true, &definition).map(drop)
    };
    let nested = |depth| format!("{}1{}", "(".repeat(depth), ")".repeat(depth));
    let check = |most: usize, parse: &dyn Fn(usize) -> SearchResult| {
        assert_eq!(parse(most), Ok(()));
        assert!(parse(most + 1).unwrap_err().starts_with(&format!("ERR search allows at most {most} ")));
    };
    check(16, &|count| define(&format!("PREFIX {count} {}SCHEMA t TEXT", "p ".repeat(count))).map(drop));
    check(1024, &|count| {
        define(&format!("SCHEMA{}", String::from_iter((0..count).map(|it| format!(" f{it} TAG"))))).map(drop)
    });
    check(32_768, &|count| {
        define(&format!("SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM {count} DISTANCE_METRIC IP")).map(drop)
    });
    check(256, &|depth| plan(&[&nested(depth)]));
    check(64, &|depth| plan(&["*", "FILTER", &nested(depth)]));
    check(10_000, &|count| plan(&[&"w ".repeat(count)]));
    check(10_000, &|count| plan(&[&format!("@g:{{{}x}}", "x|".repeat(count - 1))]));
    check(1 << 20, &|bytes| plan(&[&"w".repeat(bytes)]));
    check(1_000_000, &|count| plan(&["*", "LIMIT", &(count - 1).to_string(), "1"]));
}

#[test]
fn numbers_are_printed_as_redis_prints_them() {
    let numbers = [-0.0, 1e18, 1e19, 0.1 + 0.2, 1e-5, 0.000_123_4, 999_999_999_999.5, f64::NEG_INFINITY, f64::NAN];
    assert_eq!(numbers.map(format_number).join(" "), "0 1000000000000000000 1e+19 0.3 1e-05 0.0001234 1e+12 -inf nan");
}

#[test]
fn a_binary_tag_keeps_its_bytes_and_has_no_delimiter() {
    let bytes = Vec::from_iter(0..=u8::MAX);
    let term = text::term(&bytes, true);
    assert!(!term.contains(&text::TERM_END) && !term.contains(&text::MARKER));
    assert_eq!(text::spelling(&term), bytes);
}
