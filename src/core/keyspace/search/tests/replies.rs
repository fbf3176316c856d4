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
        FT.SEARCH i '-café @u:-cup' NOCONTENT -> [1 a]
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
        FT.SEARCH i '@t:green|@u:tea' -> Syntax error at offset 8: add parentheses
        FT.SEARCH i '(one) (two) | tea' -> Syntax error at offset 12: add parentheses
        FT.SEARCH i '~green (tea)' -> Syntax error at offset 7: add parentheses
        FT.SEARCH i '@t:green te*' DIALECT 2 -> Syntax error at offset 9: add parentheses
        FT.SEARCH i @z:tea -> Unknown field
        FT.SEARCH i tea INORDER -> ERR INORDER is not supported in search"#,
    );
}

#[test]
fn scores_are_bm25() {
    // ln 1.2 + ln 2, and ln 1.2. A word that shares only the stem counts half.
    check(
        "SCHEMA t TEXT",
        &["HSET a t 'foo baz'", "HSET b t 'foo bars'"],
        "
        FT.AGGREGATE i 'foo ~bars' ADDSCORES -> [2 [__score 0.182321556794] [__score 0.875468737354]]
        FT.AGGREGATE i 'foo ~bar' ADDSCORES -> [2 [__score 0.182321556794] [__score 0.528895147074]]
        FT.SEARCH i 'baz | bars=>{$weight: 1.1}' NOCONTENT -> [2 b a]",
    );
}

#[test]
fn the_exact_word_outranks_others_with_its_stem() {
    check(
        "SCHEMA t TEXT",
        &["HSET a t university", "HSET b t universe", "HSET c t university", "HSET d t chair"],
        "
        FT.SEARCH i universe NOCONTENT -> [3 b a c]
        FT.SEARCH i university NOCONTENT -> [3 a c b]
        FT.AGGREGATE i universe ADDSCORES SCORER BM25STD.NORM -> ERR bad arguments for ADDSCORES",
    );
}

#[test]
fn a_filter_may_have_parentheses_for_each_of_200_values() {
    let filter = (1..200).fold("(@n:[0 0])".to_owned(), |before, n| format!("({before} | (@n:[{n} {n}]))"));
    let cases = format!("FT.SEARCH i '{filter}' NOCONTENT -> [2 a b]");
    check("SCHEMA n NUMERIC", &["HSET a n 0", "HSET b n 199", "HSET c n 200"], &cases);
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
        FT.AGGREGATE i * APPLY matched_terms() AS u -> ERR MATCHED_TERMS is not supported in search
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

#[test]
fn patterns_and_tags_score_like_words_unless_the_query_has_vectors() {
    let schema = "SCHEMA t TEXT WEIGHT 5 u TEXT g TAG v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
    let writes =
        ["HSET a t chair u laptop g x,x v a", "HSET b t laptop u light g x,y v b", "HSET c t lamp u bright g z v c"];
    // ln 1.6 for two documents of three, ln 2.67 for one, and a frequency of 5 raises a score by 11 / 6.2.
    let like_the_word = ["laptop", "lapt*", "*top", "*apto*", "%laptob%", "\"w'l?p*'\""].map(|query| {
        format!("FT.AGGREGATE i {query} ADDSCORES DIALECT 2 -> [2 [__score 0.470003629246] [__score 0.83387740672")
    });
    check(schema, &writes, &like_the_word.join("\n"));
    check(
        schema,
        &writes,
        "
        FT.AGGREGATE i @g:{x} ADDSCORES -> [2 [__score 0.470003629246] [__score 0.470003629246]]
        FT.SEARCH i @g:{x|y|z} NOCONTENT -> [3 b c a]
        FT.SEARCH i '(@g:{x})=>{$weight: 3} | (@g:{z})' NOCONTENT -> [3 a b c]
        FT.SEARCH i '(la* @g:{x|y|z})=>[KNN 3 @v $q]' NOCONTENT PARAMS 2 q a DIALECT 2 -> [3 a b c]",
    );
}

#[test]
fn equal_scores_need_no_statistics() {
    let definition = create(&mut newest(), "SCHEMA t TEXT g TAG");
    for (line, expected) in [("'@g:{x} @g:{y} -foo'", false), ("@g:{x} WITHSCORES", true), ("@g:{x|y}", true)] {
        let plan = with_words(line, |words| Plan::parse(words, false, &definition)).unwrap();
        assert_eq!(plan.needs_scores, expected, "{line}");
    }
}

#[test]
fn groups_and_pages_have_the_values_of_the_documents() {
    let writes = [
        r#"JSON.SET a $ '{"g":"x","n":[5,1]}'"#,
        r#"JSON.SET b $ '{"g":"X","n":[2,9]}'"#,
        r#"JSON.SET c $ '{"g":["x"],"n":2}'"#,
        r#"JSON.SET d $ '{"g":true}'"#,
    ];
    check(
        "ON JSON SCHEMA $.g AS g TAG $.n AS n NUMERIC",
        &writes,
        r#"
        FT.AGGREGATE i * GROUPBY 1 @g -> [4 [g 1] [g X] [g x] [g ["x"]]]
        FT.SEARCH i * SORTBY n LIMIT 0 1 NOCONTENT -> [4 b]
        FT.SEARCH i * SORTBY n DESC LIMIT 0 2 NOCONTENT -> [4 a c]
        FT.SEARCH i * SORTBY n LIMIT 2 2 NOCONTENT -> [4 a d]
        FT.AGGREGATE i * LOAD 2 g n APPLY 7 AS g LIMIT 2 1 APPLY @n*2 AS m -> [4 [g 7 n 2 m 4]]"#,
    );
}

#[test]
fn info_names_a_rejected_key_and_the_reason_until_it_is_corrected() {
    let mut keyspace = newest();
    let definition = create(&mut keyspace, "SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2");
    keep(&mut keyspace, std::slice::from_ref(&definition));
    for (line, expected) in [
        ("HSET k n ask v abc", "Invalid numeric value in `n`: expected a number last indexing error key k "),
        ("HSET k n 1", "in `v`: expected a blob size of 2 bytes instead of 3 last indexing error key k "),
        ("HSET k v ab", "[indexing failures 0 last indexing error N/A last indexing error key N/A "),
    ] {
        write(&mut keyspace, line);
        for _ in ["stale", "indexed"] {
            let info = Searcher::of(&keyspace, &definition).info();
            assert!(info.contains(expected), "{info}");
            build_all(&mut keyspace, UNLIMITED);
        }
    }
}

#[test]
fn a_path_without_its_dot_gets_one_only_in_a_new_json_field() {
    let writes = [r#"JSON.SET a $ '{"city":"Oslo"}'"#];
    check("ON JSON SCHEMA $city AS city TAG", &writes, "FT.SEARCH i @city:{Oslo} NOCONTENT -> [1 a]");
    check("SCHEMA $city AS city TAG", &["HSET a $city Oslo"], "FT.SEARCH i @city:{Oslo} NOCONTENT -> [1 a]");
    let stored = Definition::decode(&with_words("ON JSON SCHEMA $old TAG", request_of)).unwrap();
    let altered = with_words("SCHEMA ADD $new TAG $[0] TAG", |words| stored.altered(words)).unwrap();
    assert_eq!(
        Vec::from_iter(altered.fields.iter().map(|it| str::from_utf8(&it.path).unwrap())),
        ["$old", "$.new", "$[0]"]
    );
}
