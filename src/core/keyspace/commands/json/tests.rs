//! The replies of the `JSON.` commands, and their limits. redis-py's tests define the usual cases (docs/internals/testing.md).

use crate::keyspace::call::meter;
use crate::keyspace::tests::{apply, converse, newest, whole};
use crate::topology::history::{MODULE_TYPES_FROM, REDIS_8_FROM};

fn level_4() -> crate::keyspace::Keyspace {
    let mut keyspace = whole();
    keyspace.rise(MODULE_TYPES_FROM);
    keyspace
}

#[test]
fn documents_are_set_and_read_whole_or_by_path() {
    converse(
        &mut newest(),
        r#"
        JSON.SET d $.a 1                         -> -ERR new objects must be created at the root
        JSON.SET d $ 1 XX                        -> $-1
        JSON.SET d . {"b":[1,2.50],"a-1":{}}     -> +OK
        JSON.SET d $ 1 NX                        -> $-1
        PEXPIRE d 5000                           -> :1
        JSON.SET d a-1.c "x" NX FPHA fp32        -> +OK
        JSON.SET d $.none.c 1                    -> $-1
        JSON.SET d $.b[2] 1                      -> -ERR array index out of range
        JSON.SET d $..none 1                     -> -ERR wrong static path
        JSON.SET d $.b 1 NX XX                   -> -ERR syntax error
        JSON.SET d $.b {                         -> -ERR invalid JSON at byte 1
        PTTL d                                   -> :5000
        TYPE d                                   -> +ReJSON-RL
        JSON.GET d                               -> $29 {"b":[1,2.5],"a-1":{"c":"x"}}
        JSON.GET d $.b[::-1]                     -> $7 [2.5,1]
        JSON.GET d .b[0] b[1] .b[0]              -> $22 {".b[0]":1,"b[1]":2.5}
        JSON.GET d $.none .b[0]                  -> $25 {"$.none":[],".b[0]":[1]}
        JSON.GET d INDENT _ NEWLINE | SPACE ~ $.a-1 -> $20 [|_{|__"c":~"x"|_}|]
        JSON.GET d .none                         -> -ERR Path does not exist
        JSON.GET d FORMAT EXPAND $               -> -ERR the option FORMAT
        JSON.GET d $[?@[*]>2&&@.*!=7]            -> $9 [[1,2.5]]
        JSON.GET d $[?@[-1]==2.5][0]             -> $3 [1]
        JSON.TOGGLE d .b                         -> -ERR Path does not exist or not a bool
        JSON.DEBUG MEMORY d $.*                  -> *2 :7 :9
        SET s text                               -> +OK
        JSON.GET s                               -> -WRONGTYPE
        JSON.SET s $ 1                           -> -WRONGTYPE
        GET d                                    -> -WRONGTYPE
        JSON.MGET d s none d $.b[0]              -> *4 $3 [1] $-1 $-1 $3 [1]
        JSON.MGET d .none                        -> *1 $-1
    "#,
    );
}

#[test]
fn at_level_4_nested_and_repeated_matches_change_once() {
    converse(
        &mut level_4(),
        r#"
        JSON.SET d $ {"a":{"a":1},"b":[[1],2,3]} -> +OK
        JSON.SET d $..a 5                        -> +OK
        JSON.NUMINCRBY d $['a','a','b'] 1        -> $10 [6,6,null]
        JSON.ARRAPPEND d $..* 0                  -> *6 $-1 :4 :2 $-1 $-1 $-1
        JSON.ARRINSERT d $..* 1 8 9              -> *8 $-1 :6 :4 $-1 $-1 $-1 $-1 $-1
        JSON.GET d                               -> $33 {"a":6,"b":[[1,8,9,0],8,9,2,3,0]}
        JSON.ARRINSERT d $..* 5 7                -> -ERR index out of bounds
        JSON.ARRTRIM d $.b 0 -3                  -> *1 :4
        JSON.ARRPOP d ..* 0                      -> $1 1
        JSON.DEL d $.b[0,0,-1]                   -> :2
        JSON.GET d                               -> $15 {"a":6,"b":[9]}
        JSON.DEL d $..*                          -> :2
        EXISTS d                                 -> :0
    "#,
    );
}

#[test]
fn numbers_are_exact_and_never_overflow() {
    converse(&mut newest(), "
        JSON.SET d $ [1,9223372036854775807]     -> +OK
        JSON.NUMINCRBY d $[*] 1                  -> $23 [2,9223372036854775808]
        JSON.NUMMULTBY d $[*] 2                  -> -ERR numeric overflow
        JSON.NUMMULTBY d $[*] 1e308              -> -ERR numeric overflow
        JSON.NUMINCRBY d [0] true                -> -WRONGTYPE wrong type of path value - expected number but found boolean
        JSON.GET d $[?@==9223372036854775807]    -> $21 [9223372036854775808]
        JSON.NUMMULTBY d [0] 1.5                 -> $3 3.0
        JSON.RESP d                              -> *3 +[ $1 3 $19 9223372036854775808
    ");
}

#[test]
fn at_level_4_several_documents_change_together_or_not_at_all() {
    converse(
        &mut level_4(),
        r#"
        JSON.MSET a $ {} b $ [] a $.x 1          -> +OK
        JSON.MSET a $.x 2 c $.x 2                -> -ERR new objects must be created at the root
        JSON.MSET a $.x 2 b $                    -> -ERR wrong number of arguments for 'json.mset' command
        JSON.MERGE a $ {"x":null,"y":{"z":null}} -> +OK
        JSON.MERGE a $.w {"v":1,"u":null}        -> +OK
        JSON.MGET a b c .                        -> *3 $20 {"y":{},"w":{"v":1}} $2 [] $-1
    "#,
    );
}

#[test]
fn at_level_4_a_command_beyond_a_limit_changes_nothing() {
    let deep = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    let zeros = format!("[{}0]", "0,".repeat(999));
    let long = format!(r#""{}""#, "x".repeat(2 << 20));
    let selectors = |count: usize| format!("$[{}0]", "0,".repeat(count - 1));
    converse(
        &mut level_4(),
        &format!(
            "
        JSON.SET d $ {{}}                         -> +OK
        JSON.SET d $.a {}                        -> -ERR the JSON document would nest
        JSON.SET d $.a {}                        -> +OK
        JSON.ARRAPPEND d $..* []                 -> -ERR the JSON document would nest
        JSON.GET d $..*..*..*..*                 -> -ERR the JSON path costs too much
        JSON.SET z $ {zeros}                     -> +OK
        JSON.SET z $[*] {long}                   -> -ERR the JSON document would exceed 64 MiB
        JSON.DEBUG MEMORY z                      -> :2001
        JSON.SET l $ [{long}]                    -> +OK
        JSON.DEL l {}                            -> -ERR the JSON path costs too much
        JSON.DEL l {}                            -> :1
    ",
            deep(128),
            deep(127),
            selectors(65),
            selectors(63)
        ),
    );
}

#[test]
fn at_level_4_a_path_pays_only_for_the_text_that_it_scans() {
    let items = Vec::from_iter((0..2000).map(|price| format!(r#"{{"name":"an-item","price":{price}}}"#))).join(",");
    let first_hundred = Vec::from_iter((0..100).map(|index| index.to_string())).join(",");
    converse(
        &mut level_4(),
        &format!(
            r#"
        JSON.SET d $ {{"items":[{items}],"limit":2}}        -> +OK
        JSON.GET d $.items[?@.price<$.limit].price          -> $5 [0,1]
        JSON.GET d $.items[?$.limit&&!$.none&&@.price<1].price -> $3 [0]
        JSON.GET d $.items[?@[?@==$.limit]].price           -> $3 [2]
        JSON.GET d $.items[{first_hundred}].none            -> $2 []
        JSON.GET d $.items[{}-1]                            -> -ERR the JSON path costs too much
    "#,
            "-1,".repeat(99)
        ),
    );
}

#[test]
fn a_descent_pays_for_each_level_wherever_its_match_is() {
    let mut keyspace = newest();
    let opening = r#"{"a":0,"b":"#.repeat(20);
    let zeros = "0,".repeat(4000);
    let closing = "}".repeat(20);
    apply(&mut keyspace, 1, &format!("JSON.SET d $ {opening}[{zeros}0]{closing}"));
    let steps = meter::metered(1_000_000, || apply(&mut keyspace, 1, "JSON.GET d $..a")).1;
    assert!(steps > 20 * 1000, "{steps}");
}

#[test]
fn a_script_pays_for_parsing_the_numbers_that_it_compares() {
    let mut keyspace = newest();
    let [naturals, floats] = ["150", "1.5"].map(|number| {
        apply(&mut keyspace, 1, &format!("JSON.SET d $ [{}]", [number; 1000].join(",")));
        meter::metered(1_000_000, || apply(&mut keyspace, 1, "JSON.GET d $[?@>200]")).1
    });
    assert_eq!(floats - naturals, 4 * 1000);
}

#[test]
fn each_key_of_a_command_may_have_the_most_matches() {
    let mut keyspace = newest();
    apply(&mut keyspace, 1, &format!("JSON.SET z $ [{}0]", "0,".repeat(1_500_000)));
    converse(&mut keyspace, "COPY z y -> :1\n COPY z x -> :1\n JSON.MGET x y z [*] -> *3 $1 0 $1 0 $1 0");
}

#[test]
fn payloads_restore_only_where_all_replicas_know_the_type() {
    use crate::keyspace::rdb::{decode, dump, unseal};
    let mut keyspace = newest();
    apply(&mut keyspace, 1, r#"JSON.SET d $ {"a":[1]}"#);
    let key = crate::keyspace::store::full_key::FullKey::new(crate::topology::Database::FIRST, b"d");
    let payload = dump(&keyspace.record(key).unwrap().value, Default::default());
    let object = unseal(&payload).unwrap();
    assert_eq!(object, b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x09{\"a\":[1]}\0");
    assert!(decode(object, 0, keyspace.level()).is_ok() && decode(object, 0, REDIS_8_FROM).is_err());
    let as_cbor =
        decode(b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05\x07\xa1\x61a\xd8\x40\x41\x01\0", 0, keyspace.level());
    assert_eq!(dump(&as_cbor.unwrap(), Default::default()), payload);

    let mut older = whole();
    older.rise(REDIS_8_FROM);
    assert!(apply(&mut older, 1, "JSON.SET d $ 1").starts_with("-ERR"));
}

/// Each row has a document, a command, and the documents after it at levels 5 and 4. `=` stands for no change.
#[test]
fn redis_decides_where_it_departs_from_the_standards() {
    let rows = r#"
        [{"a":1},0] | DEL d $[?(@.x>=@.y)]       | = | -
        [{"a":1},0] | DEL d $[?(@.x!=@.y)]       | - | =
        [true,false] | DEL d $[?(@>false)]       | [false] | =
        [[],1] | DEL d $[?(@<=$[0])]             | = | [1]
        [9007199254740993,0] | DEL d $[?(@==9007199254740992.0)] | [0] | =
        [{"n":1,"v":[{"x":1}]},0] | DEL d $[?(@.v[?(@.x==$.n)])] | [0] | =
        [{"`":1},0] | DEL d $[?(@`==1&&false)]   | [0] | =
        [1,2] | DEL d $[-99999999999999999999]   | [2] | =
        [1,2,3] | DEL d $[0,0] surplus           | [3] | =
        {"a":1,"b":2,"c":3,"d":4} | DEL d $['b','a'] | {"d":4,"c":3} | {"c":3,"d":4}
        {"x":1,"b":2,"c":{"x":1,"y":2,"z":3}} | DEL d $..x | {"c":{"z":3,"y":2},"b":2} | {"b":2,"c":{"y":2,"z":3}}
        {"a":1,"b":2,"c":3} | MERGE d $ {"a":null,"d":4} | {"c":3,"b":2,"d":4} | {"b":2,"c":3,"d":4}
        {"a":1,"b":2} | MERGE d $ {"d":4,"a":null} | {"d":4,"b":2} | {"b":2,"d":4}
        {} | MERGE d $.a {"x":null}              | {"a":{"x":null}} | {"a":{}}
        {"a":{"a":{}}} | MERGE d $..a {"x":1}    | {"a":{"a":{"x":1},"x":1}} | {"a":{"a":{},"x":1}}
        {"a":{"a":1}} | MERGE d $..a {"a":2}     | {"a":{"a":{"a":2}}} | {"a":{"a":2}}
        {} | SET d $type 1                       | {"$type":1} | =
        {} | MSET d $.a 1 d $.a 2                | {"a":1} | {"a":2}
        {} | MSET d $.a {} d $.a.b 2             | {"a":{}} | {"a":{"b":2}}
        {"a":1} | MSET d $ {"b":0,"a":0} d $.* 2 | {"b":0,"a":2} | {"b":2,"a":2}
        {} | MSET d $.a 1 none $.a 1             | = | =
        [1] | NUMINCRBY d $[0,0] 1               | [3] | [2]
        [[1,2,3]] | ARRPOP d $[0,0]              | [[1]] | [[1,2]]
        [[[0]]] | ARRINSERT d $..[0,0] 0 7       | [[7,7,[7,7,0]]] | [[7,[7,0]]]
        [1,2] | ARRPOP d $ x                     | [1] | =
        9223372036854775807 | NUMINCRBY d $ 1    | = | 9223372036854775808
        9223372036854775808 | NUMINCRBY d $ 1    | 9.223372036854776e18 | 9223372036854775809
        [3,390625.0] | NUMPOWBY d $[*] 3         | [27,5.960464477539062e16] | =
        2 | NUMPOWBY d $ -1                      | = | =
        0 | SET d $ [1,3.14159,0.3] FPHA FP16    | [1.0,3.14,0.3] | [1,3.14159,0.3]
        0 | SET d $ [0.1,[0.7],1] FPHA FP32      | [0.10000000149011612,[0.7],1] | [0.1,[0.7],1]
        0 | SET d $ [65520] FPHA FP16            | = | [65520]
    "#;
    for (column, mut keyspace) in [(2, newest()), (3, level_4())] {
        for row in rows.trim().lines() {
            let cells = Vec::from_iter(row.split(" | ").map(str::trim));
            apply(&mut keyspace, 1, &format!("JSON.SET d $ {}", cells[0]));
            let reply = apply(&mut keyspace, 1, &format!("JSON.{}", cells[1]));
            let after = apply(&mut keyspace, 1, "JSON.GET d");
            let expected = if cells[column] == "=" { cells[0] } else { cells[column] };
            assert_eq!(after.lines().nth(1).unwrap_or("-"), expected, "column {column} of {row}: {reply}");
        }
    }
}

#[test]
fn new_documents_have_127_levels_and_old_ones_of_128_stay_usable() {
    use crate::keyspace::rdb::{decode, dump, unseal};
    let [deep, too_deep] = [127, 128].map(|depth| "[".repeat(depth) + &"]".repeat(depth));
    let mut keyspace = level_4();
    apply(&mut keyspace, 1, &format!("JSON.SET old $ {too_deep}"));
    keyspace.rise(crate::topology::Level::NEWEST);
    let lines = format!(
        "JSON.SET d $ {too_deep} -> -ERR recursion limit
         JSON.SET d $ {deep} -> +OK
         JSON.SET d $[0] {deep} -> $-1
         JSON.ARRAPPEND d $ {deep} -> -ERR recursion limit
         JSON.GET d $..*..*..*..* -> -ERR the JSON path costs too much
         JSON.ARRAPPEND old $ 1 -> *1 :2"
    );
    converse(&mut keyspace, &lines);
    let key = crate::keyspace::store::full_key::FullKey::first(b"old");
    let payload = dump(&keyspace.record(key).unwrap().value, Default::default());
    assert!(decode(unseal(&payload).unwrap(), 0, keyspace.level()).is_ok());
}

#[test]
fn a_small_change_to_a_large_document_costs_little() {
    let members = Vec::from_iter((0..30_000).map(|number| format!(r#""p{number}":{{"score":{number}}}"#))).join(",");
    let mut keyspace = newest();
    apply(
        &mut keyspace,
        1,
        &format!(r#"JSON.SET d $ {{"v":0,"a":[{}0],"o":{{{members}}}}}"#, "12345,".repeat(100_000)),
    );
    for command in [
        "ARRAPPEND d $.a 1",
        "ARRINSERT d $.a 50000 1",
        "ARRPOP d $.a 0",
        "ARRTRIM d $.a 9 -9",
        "NUMINCRBY d $.o.p29000.score 1",
        "SET d $.o.new 1",
        "MSET d $.o.p7 1 d $.a[-1] 2",
        "DEL d $.o.p15000",
        "DEL d $.v",
    ] {
        let (reply, steps) = meter::metered(1_000_000, || apply(&mut keyspace, 1, &format!("JSON.{command}")));
        assert!(!reply.starts_with('-') && steps < 20_000, "{command}: {steps} steps, {reply}");
    }
    let paths = Vec::from_iter((29_500..30_000).map(|number| format!("$.o.p{number}.score"))).join(" ");
    assert!(apply(&mut keyspace, 1, &format!("JSON.GET d {paths}")).contains(":[29999]}"));
}

#[test]
fn nested_merges_count_a_large_value_once() {
    let mut keyspace = newest();
    let set = format!(r#"JSON.SET d $ {{"a":{{"a":{{"a":{{"v":"{}"}}}}}}}}"#, "x".repeat(25 << 20));
    converse(&mut keyspace, &format!("{set} -> +OK"));
    converse(&mut keyspace, r#"JSON.MERGE d $..a {"n":1} -> +OK"#);
    converse(&mut keyspace, "JSON.GET d $..n -> $7 [1,1,1]");
}
