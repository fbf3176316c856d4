//! The less common parts of the language of search.

use super::*;
use crate::keyspace::tests::newest;
use crate::topology::Slot;

/// Each case is a line of the form `request -> start of the reply`. It must hold with and without an index, in one part and
/// with a part for each key.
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

#[test]
fn reducers_skip_missing_values_and_lists_join_one_group_for_each_element() {
    let writes = ["HSET a g 'x, y' n 10", "HSET b g x n 3", "HSET c g x n 8", "HSET d g ''"];
    check("SCHEMA g TAG n NUMERIC m NUMERIC", &writes, "
        FT.AGGREGATE i * GROUPBY 0 REDUCE STDDEV 1 n AS s REDUCE TOLIST 1 @n AS l -> [1 [s 3.60555127546 l [3 8 10]]]
        FT.AGGREGATE i * GROUPBY 0 REDUCE QUANTILE 2 @n 0.5 -> [1 [__generated_aliasquantilen,0.5 8]]
        FT.AGGREGATE i * GROUPBY 0 REDUCE QUANTILE 2 n 0 AS a REDUCE QUANTILE 2 n 1 AS z -> [1 [a 3 z 10]]
        FT.AGGREGATE i * GROUPBY 0 REDUCE QUANTILE 2 n 2 -> ERR bad arguments for QUANTILE
        FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT_DISTINCT 1 g AS c REDUCE FIRST_VALUE 1 n AS f -> [1 [c 3 f 10]]
        FT.AGGREGATE i * GROUPBY 0 REDUCE FIRST_VALUE 3 g BY n AS a REDUCE FIRST_VALUE 4 g BY n DESC AS z -> [1 [a x z x, y]]
        FT.AGGREGATE i * SORTBY 1 @n GROUPBY 0 REDUCE FIRST_VALUE 1 n AS f -> [1 [f 3]]
        FT.AGGREGATE i * GROUPBY 0 REDUCE TOLIST 1 m AS l REDUCE QUANTILE 2 m 1 AS q REDUCE STDDEV 1 m AS s -> [1 [l [] q nan s 0]]
        FT.AGGREGATE i * APPLY split(@g) AS p GROUPBY 1 @p REDUCE COUNT 0 AS c -> [3 [p -1 c 1] [p x c 3] [p y c 1]]
        FT.AGGREGATE i @g:{y} APPLY split(@g) AS p APPLY @p AS q GROUPBY 2 @p @q -> [4 [p x q x] [p x q y] [p y q x] [p y q y]]");
}

#[test]
fn a_deviation_with_an_infinite_value_is_nan_in_any_order() {
    for values in [["1", "2", "inf"], ["1", "inf", "2"], ["inf", "1", "2"], ["1", "2", "-inf"]] {
        let writes = [0, 1, 2].map(|at| format!("HSET k{at} n {}", values[at]));
        let query = "FT.AGGREGATE i * GROUPBY 0 REDUCE STDDEV 1 n AS s -> [1 [s nan]]";
        check("SCHEMA n NUMERIC", &writes.each_ref().map(String::as_str), query);
    }
}

#[test]
fn expressions_have_functions_of_numbers_strings_and_times() {
    let cases = [
        ("1 + 2 * 3 ^ 2 % 5", "4"),
        ("-7.5 % 2", "-1.5"),
        ("floor(sqrt(17)) + ceil(log2('5')) + abs(-1) + log(exp(0))", "8"),
        ("log('x')", "nan"),
        ("format('%s%%%s %s', upper('a'), 1/3, lower(1))", "A%0.333333333333 (null)"),
        ("format('%s %s %s', substr('hello', 1, 99), substr('hello', -3, 2), substr('hello', 1, -2))", "ello ll el"),
        ("contains('abbb', 'bb') + 10 * contains('ab', '') + 100 * startswith('ab', 'a')", "132"),
        ("strlen(to_str(to_number('1.50')))", "3"),
        ("split('a b,  c,,d,')", "[a b c d]"),
        ("split('-a;b-', ';', '-')", "[a b]"),
        ("case(exists(@n), @n, 'none')", "none"),
        ("format('%s %s %s %s', minute(T), hour(T), day(T), month(T))", "1517417100 1517414400 1517356800 1514764800"),
        (
            "format('%s %s %s %s %s', year(T), monthofyear(T), dayofyear(T), dayofmonth(T), dayofweek(T))",
            "2018 0 30 31 3",
        ),
        ("timefmt(T)", "2018-01-31T16:45:44Z"),
        ("timefmt(parsetime('20210401', '%Y%m%d'), '%c')", "Thu Apr  1 00:00:00 2021"),
        ("format('%s%s%s', timefmt(1e29), day(-1), parsetime('x', '%F'))", "(null)(null)(null)"),
    ];
    let refusals = [
        ("2^3^2", "Syntax error at offset 4: add parentheses"),
        ("substr('a')", "ERR bad arguments for substr: expected exactly 3"),
        ("strlen(1)", "ERR bad arguments for strlen: expected a string as argument 1"),
        ("format('%d', 1)", "ERR bad arguments for format"),
    ];
    let case = |text: &str, reply| {
        format!("FT.AGGREGATE i * APPLY \"{}\" AS x -> {reply}\n", text.replace("(T)", "(1517417144)"))
    };
    let lines = cases.map(|(text, value)| case(text, format!("[1 [x {value}]]"))).concat();
    check(
        "SCHEMA n NUMERIC",
        &["HSET a z 1"],
        &(lines + &refusals.map(|(text, error)| case(text, error.into())).concat()),
    );
}

#[test]
fn a_hybrid_search_fuses_ranks_or_scores() {
    // By text: k1, then k9 and k10. By vector: k2, k9, k1, at the distances 0, 1 and 4.
    let writes = [
        "HSET k1 t 'cat cat' v c g x",
        "HSET k9 t 'cat dog' v b g x",
        "HSET k10 t 'cat dog'",
        "HSET k2 t 'dog dog' v a",
    ];
    let cases = "
        cat VSIM @v $q LIMIT 0 1 -> [4 [__key k1 __score 0.032266458496]]
        cat VSIM @v $q COMBINE RRF 6 WINDOW 2 CONSTANT 2 YIELD_SCORE_AS s -> [3 [__key k9 s 0.5] [__key k1 s 0.333333333333] [__key k2
        cat VSIM @v $q KNN 2 K 1 FILTER @g:{x} YIELD_SCORE_AS b LOAD 1 @__key -> [3 [b 0.5 __key k9] [__key k1] [__key k10]]
        cat YIELD_SCORE_AS a VSIM @v $q COMBINE LINEAR 4 ALPHA 1 BETA 2 LIMIT 1 1 -> [4 [__key k9 __score 1.35667494394 a 0.356674943939]]
        @g:{x} VSIM @v $q RANGE 2 RADIUS 1 COMBINE LINEAR 0 LOAD 1 @__score -> [3 [__score 0.7] [__score 0.35] [__score 0]]
        cat VSIM @v $q GROUPBY 1 @g REDUCE COUNT 0 AS c FILTER \"@g=='x'\" -> [1 [g x c 2]]
        cat VSIM @v $q LOAD * SORTBY 2 @__score DESC -> [4 [__score 0.032266458496
        cat YIELD_SCORE_AS g VSIM @v $q -> Property `g` already exists
        cat VSIM @t $q -> ERR bad arguments for VSIM
        cat VSIM @v $q WITHCURSOR -> ERR WITHCURSOR is not supported";
    let cases = cases.replace('\n', "\nFT.HYBRID i SEARCH").replace(" -> ", " PARAMS 2 q a -> ");
    check("SCHEMA t TEXT g TAG v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2", &writes, &cases);
}

#[test]
fn the_words_that_have_matched_are_highlighted_and_summarized() {
    let writes = ["HSET a t 'Grey Cats' u 'One cat  sat. w w w w w w w w w so the grey cat ran far away' g cat"];
    check("SCHEMA t TEXT u TEXT g TAG", &writes, "
        FT.SEARCH i 'cat | (grey dog)' HIGHLIGHT RETURN 2 t g -> [1 a [t Grey <b>Cats</b> g cat]]
        FT.SEARCH i 'gr* %cots%' HIGHLIGHT TAGS < > RETURN 1 t -> [1 a [t <Grey> <Cats>]]
        FT.SEARCH i cat HIGHLIGHT FIELDS 1 u RETURN 1 t -> [1 a [t Grey Cats]]
        FT.SEARCH i 'grey cat' SUMMARIZE FRAGS 1 LEN 2 HIGHLIGHT TAGS < > RETURN 1 u -> [1 a [u the <grey> <cat> ran... ]]
        FT.SEARCH i cat SUMMARIZE LEN 2 SEPARATOR | RETURN 1 u -> [1 a [u cat sat|grey cat ran|]]
        FT.SEARCH i * SUMMARIZE FRAGS 1 LEN 1 RETURN 1 u -> [1 a [u One cat]]
        FT.SEARCH i cat HIGHLIGHT FIELDS 1 z -> Property `z`");
    for schema in ["NOHL SCHEMA t TEXT", "ON JSON SCHEMA $.t TEXT"] {
        check(schema, &writes, "FT.SEARCH i cat SUMMARIZE -> ERR bad arguments for SUMMARIZE");
    }
}

#[test]
fn each_scorer_has_its_formula() {
    // The classic IDF of each word is 1, and the mean length is 3.
    check(
        "SCHEMA t TEXT",
        &["HSET a t 'red shoes'", "HSET b t 'red red old shoes'"],
        "
        FT.SEARCH i shoes SCORER TFIDF WITHSCORES NOCONTENT -> [2 a 2 b 1]
        FT.SEARCH i 'red shoes' VERBATIM SCORER TFIDF.DOCNORM WITHSCORES NOCONTENT -> [2 a 1 b 0.375]
        FT.SEARCH i red SCORER BM25 WITHSCORES NOCONTENT -> [2 b 0.4545454446
        FT.SEARCH i red|shoes SCORER DISMAX WITHSCORES NOCONTENT -> [2 b 2 a 1]
        FT.AGGREGATE i * SCORER DOCSCORE ADDSCORES -> [2 [__score 1] [__score 1]]
        FT.SEARCH i shoes SCORER BM25STD.NORM WITHSCORES NOCONTENT -> [2 a 1 b 0.7
        FT.SEARCH i old SCORER BM25STD.TANH WITHSCORES NOCONTENT -> [1 b 0.1513",
    );
}

#[test]
fn options_restrict_a_query_to_ranges_fields_and_keys() {
    let writes = ["HSET a t tea n 1 p 13.4,52.5 v a", "HSET b u tea n 2 p 0,0 v b", "HSET c t tea n 3 v c"];
    check(
        "SCHEMA t TEXT u TEXT n NUMERIC p GEO v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2",
        &writes,
        "
        FT.SEARCH i tea FILTER n (1 +inf FILTER n -inf 2.5 NOCONTENT -> [1 b]
        FT.SEARCH i * GEOFILTER p 13.4 52.51 2 km NOCONTENT -> [1 a]
        FT.SEARCH i * FILTER z 1 2 -> [0]
        FT.SEARCH i * FILTER t 1 2 DIALECT 2 -> ERR bad arguments for FILTER
        FT.SEARCH i * FILTER n 1 2]|* -> ERR bad arguments for FILTER
        FT.SEARCH i tea INFIELDS 2 u z NOCONTENT -> [1 b]
        FT.SEARCH i * INKEYS 4 c a z a LIMIT 0 0 -> [2]
        FT.SEARCH i '*=>[KNN 1 @v $q]' INKEYS 2 b c NOCONTENT PARAMS 2 q a DIALECT 2 -> [1 b]",
    );
}

#[test]
fn dialect_3_shows_all_matches_of_a_path_and_computes_with_the_first() {
    let writes = [r#"JSON.SET a $ '{"n":[3,1],"g":"x"}'"#, r#"JSON.SET b $ '{"n":[3,7]}'"#];
    check(
        "ON JSON SCHEMA $.n[*] AS n NUMERIC $.g AS g TAG $.g AS s TAG SORTABLE",
        &writes,
        r#"
        FT.SEARCH i @n:[7] DIALECT 3 -> [1 b [$ [{"n":[3,7]}]]]
        FT.SEARCH i * RETURN 4 n $.n g s LIMIT 0 1 DIALECT 4 -> [2 a [n [3,1] $.n [[3,1]] g ["x"] s x]]
        FT.AGGREGATE i * GROUPBY 1 @n REDUCE SUM 1 @n AS t APPLY @n+1 AS m DIALECT 3 -> [1 [n [3,1] t 6 m 4]]"#,
    );
}
