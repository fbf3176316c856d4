//! The details of replies, with and without an index, and the list of indexes.

use super::*;
use crate::keyspace::tests::newest;
use crate::protocol::search::errors;

/// Each case is a line of the form `request -> reply`. Of an error, its start is enough.
#[track_caller]
fn check(schema: &str, writes: &[&str], cases: &str) {
    let mut keyspace = newest();
    let definition = create(&mut keyspace, schema);
    for line in writes {
        assert!(!write(&mut keyspace, line).starts_with("ERR"), "{line}");
    }
    for _ in ["scanned", "indexed"] {
        for (line, expected) in cases.trim().lines().map(|line| line.trim().split_once(" -> ").unwrap()) {
            let reply = Searcher::of(&keyspace, &definition).ask(&line.replace("VECTOR!", &blob(&[1.0, 0.0])));
            assert!(reply.starts_with(expected), "{line}: {reply}");
        }
        keep(&mut keyspace, std::slice::from_ref(&definition));
        build_all(&mut keyspace, UNLIMITED);
    }
}

#[test]
fn the_dialects_group_words_differently_and_refuse_what_redis_groups_irregularly() {
    let writes = ["HSET a t 'green tea' g x-y", "HSET b t green u 'tea cups' p 13.4,52.5", r"HSET c t 'Café one\-off'"];
    check(
        "SCHEMA t TEXT u TEXT g TAG p GEO",
        &writes,
        r#"
        FT.SEARCH i '@t:green tea' NOCONTENT -> [1 a]
        FT.SEARCH i '@t:green tea' NOCONTENT DIALECT 2 -> [2 a b]
        FT.SEARCH i '-green cup' NOCONTENT -> [2 a c]
        FT.SEARCH i '"green tea"' NOCONTENT -> [1 a]
        FT.SEARCH i cup VERBATIM -> [0]
        FT.SEARCH i 'the one\-off' NOCONTENT -> [1 c]
        FT.SEARCH i "w'c*f?'" NOCONTENT DIALECT 2 -> [1 c]
        FT.SEARCH i %cpus% NOCONTENT -> [1 b]
        FT.SEARCH i g* -> [0]
        FT.SEARCH i '@p:[13.4 52.51 2 km]' NOCONTENT -> [1 b]
        FT.SEARCH i '@p:[13.4 52.51 1 km]' -> [0]
        FT.SEARCH i @g:{$g} PARAMS 2 g X-Y NOCONTENT DIALECT 2 -> [1 a]
        FT.SEARCH i @g:{x-y} -> Syntax error at offset 5
        FT.SEARCH i '"on tea"' -> Syntax error at offset 1 near on
        FT.SEARCH i '@t:green|tea' -> Syntax error at offset 8: add parentheses
        FT.SEARCH i '(one) (two) | tea' -> Syntax error at offset 12: add parentheses
        FT.SEARCH i '-green (tea)' -> Syntax error at offset 7: add parentheses
        FT.SEARCH i '@t:green te*' DIALECT 2 -> Syntax error at offset 9: add parentheses
        FT.SEARCH i @z:tea -> Unknown field
        FT.SEARCH i tea HIGHLIGHT -> ERR HIGHLIGHT is not supported in search"#,
    );
}

#[test]
fn scores_are_bm25() {
    // ln 1.2 + ln 2, and ln 1.2.
    check(
        "SCHEMA t TEXT",
        &["HSET a t 'foo baz'", "HSET b t 'foo bars'"],
        "
        FT.AGGREGATE i 'foo ~bar' ADDSCORES -> [2 [__score 0.182321556794] [__score 0.875468737354]]
        FT.SEARCH i 'baz | bar=>{$weight: 1.1}' NOCONTENT -> [2 b a]",
    );
}

#[test]
fn json_values_are_typed_and_arrays_are_several_values() {
    let schema = "ON JSON SCHEMA $.n AS n NUMERIC $.g AS g TAG INDEXMISSING $.t AS t TEXT \
        $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE";
    let writes = [
        r#"JSON.SET a $ '{"n":[7,1],"g":true,"t":["one two","three"],"v":[[0,1],[2,0]]}'"#,
        r#"JSON.SET b $ '{"n":2.50,"g":null,"v":[-1,0]}'"#,
        r#"JSON.SET c $ '{"n":"2"}'"#,
        "JSON.SET d $ 5",
    ];
    check(
        schema,
        &writes,
        r#"
        FT.SEARCH i * SORTBY n RETURN 4 n $.g AS x -> [3 b [n 2.5 x -1] a [n [7,1] x 1] d []]
        FT.SEARCH i '@n:[1 1] @g:{true}' NOCONTENT -> [1 a]
        FT.SEARCH i '"two three"' -> [0]
        FT.SEARCH i ismissing(@g) DIALECT 2 -> [1 d [$ 5]]
        FT.SEARCH i '*=>[KNN 9 @v $q AS d]' RETURN 1 d PARAMS 2 q VECTOR! DIALECT 2 -> [2 a [d 0] b [d 2]]
        FT.AGGREGATE i '*=>[KNN 1 @v $q]' LOAD 1 __key PARAMS 2 q VECTOR! DIALECT 2 -> [1 [__v_score 0 __key a]]"#,
    );
}

#[test]
fn aggregations_run_their_steps_in_order() {
    check("SCHEMA g TAG SORTABLE n NUMERIC", &["HSET a g X n 1", "HSET b g x n 2", "HSET c g y n 4", "HSET d z 1"], "
        FT.AGGREGATE i * GROUPBY 1 @g REDUCE SUM 1 @n AS s SORTBY 2 @s DESC MAX 2 -> [3 [g y s 4] [g x s 3]]
        FT.AGGREGATE i * GROUPBY 1 @g REDUCE COUNT 0 AS c APPLY @c/3 AS d GROUPBY 0 REDUCE MAX 1 d AS m -> [1 [m 0.666666666667]]
        FT.AGGREGATE i * FILTER 'exists(@n) && @n > 1' APPLY '1 + @n * -2' AS n LIMIT 1 5 -> [2 [n -7]]
        FT.AGGREGATE i * LOAD * FILTER !exists(@n) -> [1 [z 1]]
        FT.AGGREGATE i * APPLY @n+1 AS m -> ERR a row has no value for `n`
        FT.AGGREGATE i * APPLY upper(@g) AS u -> ERR UPPER is not supported in search
        FT.AGGREGATE i * GROUPBY 1 @g SORTBY 1 @n -> Property `n` not loaded");
}

#[test]
fn a_change_applies_only_if_its_names_still_mean_the_same() {
    let mut keyspace = newest();
    let first = create(&mut keyspace, "PREFIX 1 shop: SCHEMA n NUMERIC");
    for line in ["FT.CREATE other SCHEMA g TAG", "FT.ALIASADD current i"] {
        assert_eq!(change(&mut keyspace, line), "OK");
    }
    let outdated = list_of(&keyspace);
    assert_eq!(change(&mut keyspace, "FT.ALIASUPDATE current other"), "OK");
    assert_eq!(change_by(&outdated, &mut keyspace, "FT.ALIASDEL current"), errors::OUTDATED);
    assert_eq!(Searcher::of(&keyspace, &first).ask("FT.SEARCH current *"), errors::OUTDATED);
    assert_eq!(change_by(&outdated, &mut keyspace, "FT.ALTER i SCHEMA ADD g TAG"), "OK");
    assert_eq!(change(&mut keyspace, "FT.DROPINDEX other"), "OK");
    assert_eq!(change(&mut keyspace, "FT.ALIASDEL current"), errors::NO_ALIAS);
    for number in 1..512 {
        assert_eq!(change(&mut keyspace, &format!("FT.CREATE {number} SCHEMA g TAG")), "OK");
    }
    assert_eq!(change(&mut keyspace, "FT.CREATE more SCHEMA g TAG"), "ERR search allows at most 512 indexes");
    write(&mut keyspace, "FLUSHDB");
    assert_eq!(keyspace.usage().keys, 0);
}
