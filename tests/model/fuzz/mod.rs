//! Runs the fuzz targets on seeded mutations of valid input. `tests/long-runs fuzz` runs them under libFuzzer.

mod targets;

use pontoon::keyspace::{Entry, Keyspace, ReadAt, rdb, read_keys};
use pontoon::protocol::resp::reply_scan::bulk;
use pontoon::protocol::resp::request::{Args, parse_array, request_of};
use pontoon::protocol::wire::Wire;
use pontoon::random::Random;
use pontoon::tools::backup::{framing, segment};
use pontoon::topology::{Epoch, Level, LogIndex, LogTime, Selection, ShardId, Slot};

const ROUNDS: u64 = 2000;

fn mutate(bytes: &mut Vec<u8>, donor: &[u8], random: &mut Random) {
    let at = random.below(bytes.len() + 1);
    let end = bytes.len().min(at + 1 + random.below(4));
    match random.below(6) {
        0 => bytes.insert(at, random.next() as u8),
        1 => drop(bytes.drain(at..end)),
        2 => bytes[at..end].fill([0, 0x7f, 0x80, 0xff][random.below(4)]),
        3 => bytes.truncate(at),
        4 => drop(bytes.splice(at..at, *b"4294967295")),
        _ => drop(bytes.splice(at..end, donor.iter().skip(random.below(donor.len() + 1)).take(8).copied())),
    }
}

/// With `PONTOON_FUZZ_CORPUS=DIR`, saves the examples as libFuzzer's first inputs. It would take long to find valid ones by itself.
fn save_corpus(name: &str, examples: &[impl AsRef<[u8]>]) {
    let Some(corpus) = std::env::var_os("PONTOON_FUZZ_CORPUS") else { return };
    let dir = std::path::Path::new(&corpus).join(name);
    std::fs::create_dir_all(&dir).unwrap();
    for (number, example) in examples.iter().enumerate() {
        std::fs::write(dir.join(format!("example-{number}")), example).unwrap();
    }
}

fn fuzz(name: &str, target: fn(&[u8]), examples: &[impl AsRef<[u8]>]) {
    save_corpus(name, examples);
    for seed in 0..ROUNDS {
        let mut random = Random::new(seed);
        let [example, donor] = [(); 2].map(|()| examples[random.below(examples.len())].as_ref());
        let mut bytes = example.to_vec();
        (0..seed % 4).for_each(|_| mutate(&mut bytes, donor, &mut random));
        assert!(std::panic::catch_unwind(|| target(&bytes)).is_ok(), "seed {seed}: {}", bytes.escape_ascii());
    }
}

fn request(line: &str) -> Vec<u8> {
    request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
}

fn write(request: &[u8]) -> Entry<'_> {
    Entry::Write {
        time: LogTime(1),
        seed: 0,
        resp3: false,
        identity: None,
        seen: u64::MAX,
        selection: Selection::DEFAULT,
        request,
    }
}

/// A tiered shard with a value of each type.
fn filled_keyspace() -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    keyspace.rise(Level::NEWEST);
    keyspace.own(Slot::of_key(b"t"), Epoch(1));
    keyspace.apply(&Entry::Tier { time: LogTime(1), working_set_bytes: 1 << 20 }, &mut Vec::new()).unwrap();
    let lines = "SET {t}s text PX 9000;RPUSH {t}l a 1;HSET {t}h f v g 2;HPEXPIRE {t}h 9000 FIELDS 1 f;SADD {t}e a 1;ZADD {t}z 1.5 a;\
        XADD {t}x IDMP p m * f v;XGROUP CREATE {t}x g 0;XREADGROUP GROUP g c CLAIM 1 STREAMS {t}x >;TASK.PUT {t}q data ID job;\
        JSON.SET {t}j $ [1,{\"a\":null}];BF.MADD {t}f a b";
    for line in lines.split(';') {
        let mut reply = Vec::new();
        keyspace.apply(&write(&request(line)), &mut reply).unwrap();
        assert!(!reply.is_empty() && !reply.starts_with(b"-"), "{line}");
    }
    keyspace
}

#[test]
fn append_only_files() {
    let commands = ["SELECT 1", "MULTI", "SET k v", "XADD s 1-1 f v", "EXEC", "EVAL return 1 k"].map(request).concat();
    let manifest = b"file a.1.base.rdb seq 1 type b\nfile \"a b.1.incr.aof\" seq 1 type i\n".to_vec();
    fuzz("aof", targets::aof, &[[b"#TS:1700000000\r\n", &commands[..]].concat(), commands, manifest]);
}

#[test]
fn small_collections() {
    let mut random = Random::new(1);
    let mut example = |kind: u8, length_mask: u32| {
        let steps = (0..60).flat_map(|_| (random.next() as u32 & (0xff00_0fff | length_mask << 16)).to_le_bytes());
        Vec::from_iter(std::iter::once(kind).chain(steps))
    };
    let examples = [0, 1, 2, 3].map(|kind| [0x21, 0x9f, 0xff].map(|length_mask| example(kind, length_mask)));
    fuzz("collections", targets::collections, examples.as_flattened());
}

#[test]
fn memcached_requests() {
    let examples = [
        "set k 1 60 2\r\nab\r\nget k l\r\nincr k 1 noreply\r\n",
        "ms eCB5 1 b T9 F3\r\nx\r\nmg k v t f\r\nmd k I\r\nmn\r\n",
    ];
    fuzz("memcached", targets::memcached, &examples);
}

#[test]
fn beanstalkd_requests() {
    fuzz(
        "beanstalkd",
        targets::beanstalkd,
        &["use a\r\nput 1 0 60 2\r\nab\r\nreserve-with-timeout 1\r\nrelease 1 2 3\r\nstats-tube a\r\n"],
    );
}

#[test]
fn search_definitions_queries_and_expressions() {
    let examples: [&[u8]; 12] = [
        b"ON\nJSON\nPREFIX\n1\np\nSTOPWORDS\n1\nx\nSCHEMA\n$.t[*]\nAS\nt\nTEXT\nWEIGHT\n2\n$..g\nTAG\nSORTABLE\nUNF",
        b"(@t|t:red fo* -\"x y\") | (%%z%% @g:{a\\-b | 3.5 c} @n:[(1 +inf])=>{$weight: 2}\nSORTBY\nn\nRETURN\n1\nt",
        b"w'a?*' ~'b c' ismissing(@g) @n>=.5 @p:[1 2 3 km] @g:{*\"d\"*|$q}\nDIALECT\n2\nPARAMS\n2\nq\nab",
        b"@v:[VECTOR_RANGE 1 $q]=>{$YIELD_DISTANCE_AS: e}=>[KNN 2 @v $q AS d]\nDIALECT\n2\nPARAMS\n2\nq\nab",
        b"*\nLOAD\n1\n@x\nFILTER\n!exists(@t) || (@n*-2/(1+@x) <= 3 && @g != 'a')\nSORTBY\n2\n@n\nDESC\nLIMIT\n1\n2",
        b"*\nGROUPBY\n1\n@g\nREDUCE\nAVG\n1\nn\nAS\na\nAPPLY\n@a+1\nAS\nb\nSORTBY\n1\nb\nGROUPBY\n1\nb\nWITHCURSOR",
        b"-(@t:a|b c|d*) @g:{x} -y",
        b"*\nAPPLY\nsplit(format('%s,%s',@t,2^3%5),',')\nAS\ns\nGROUPBY\n1\ns\nREDUCE\nQUANTILE\n2\nn\n0.5\nREDUCE\nTOLIST\n1\ns",
        b"*\nAPPLY\ncase(day(@n),parsetime(timefmt(@n),'%FT%T'),substr('ab',-1,9))\nGROUPBY\n0\nREDUCE\nFIRST_VALUE\n3\nt\nBY\nn",
        b"SEARCH\na\nVSIM\n@v\n$q\nKNN\n2\nK\n3\nFILTER\n3\nb\nPOLICY\nADHOC\nCOMBINE\nRRF\n4\nWINDOW\n2\nYIELD_SCORE_AS\ns\nPARAMS\n2\nq\nab",
        b"cats\nSCORER\nTFIDF\nHIGHLIGHT\nFIELDS\n1\nt\nTAGS\n[\n]\nSUMMARIZE\nFRAGS\n2\nLEN\n5\nSEPARATOR\n|",
        b"a\nFILTER\nn\n(1\n+inf\nGEOFILTER\np\n1\n2\n3\nkm\nINFIELDS\n1\nt\nINKEYS\n2\nk\nl\nDIALECT\n4\nWITHOUTCOUNT",
    ];
    fuzz("search", targets::search, &examples);
}

#[test]
fn tarantool_frames() {
    let examples: [&[u8]; 3] = [
        b"\x14\x82\x00\x0a\x01\x07\x82\x22\xa1f\x21\x93\xd1\xfe\x00\x81\x01\xc0\xd4\x01\x00\x03\x81\x00\x40",
        b"\xce\0\0\0\x0e\x81\x00\x07\x82\x23\xa1u\x21\x92\xa1m\xc4\x01s",
        b"\x81\x30\x91\x84\xa4uuid\xa1b\xa6status\xa1r\xa2ro\xc3\xabreplication\x92\xc0\x81\xa4uuid\xa1a",
    ];
    fuzz("tarantool", targets::tarantool, &examples);
}

#[test]
fn scripts() {
    let examples = [
        "local t = {1, 2, x = ...} for k, v in pairs(t) do t[k] = v .. '1' end return table.concat(t, ',')",
        "local function f(n) if n < 2 then return n end return f(n - 1) + f(n - 2) end return ('%5d'):format(f(9)):gsub('%s+', '')",
    ];
    fuzz("lua", targets::lua, &examples);
}

#[test]
fn json_and_msgpack() {
    fuzz(
        "cjson",
        targets::cjson,
        &[
            &br#"{"a": [1, -2.5e3, null, true], "\ud83d\ude00": {"b": "\n"}}"#[..],
            b"\x82\xa1a\x92\x01\xcb12345678\xa1b\xc0",
        ],
    );
}

#[test]
fn json_documents_and_paths() {
    let document = r#"[1, {"a": [-2.5e3, null, true], "\ud83d\ude00": {"b": "\n", "b": 18446744073709551615}}]"#;
    fuzz("json_document", targets::json_document, &[document]);
    let paths =
        ["$..*", "$.a[0,-1,1:9:2,::-1]", "b.a['b']", "$..[?(@.a && !(@.b >= -7.5 || $.b.c == \"\"))]", "$..a.new"];
    fuzz("json_path", targets::json_path, &paths);
}

#[test]
fn module_payloads() {
    let document = b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c";
    let as_text = [document, &b"\x03\x05\x09{\"a\":[1]}\0"[..]].concat();
    let as_cbor = [document, &b"\x04\x05\x0d\xa1\x61a\x83\xd8\x54\x42\x00\x3e\xf5\x39\x03\xe7\0"[..]].concat();
    let mut dumped = Vec::new();
    let (request, mut spans) = (request("DUMP {t}f"), Vec::new());
    parse_array(&request, &mut spans).unwrap();
    let at = ReadAt::new(LogTime(1), Selection::DEFAULT);
    filled_keyspace().read(Args::new(&request, &spans), at, &mut dumped);
    let filter = rdb::unseal(bulk(&dumped).unwrap()).unwrap().to_vec();
    fuzz("module_payload", targets::module_payload, &[as_text, as_cbor, filter]);
}

#[test]
fn schedules() {
    fuzz("cron", targets::cron, &["*/15 2,3 1-31 mar-oct sun", "30 2 29 2 *", "@daily"]);
}

#[test]
fn backup_objects() {
    let mut entry = Vec::new();
    write(&request("SET k v")).encode(Level::NEWEST, &mut entry);
    let run =
        segment::EntryRun { shard: ShardId(1), after: LogIndex(7), entries: &entry.as_slice().encoded() }.encoded();
    let segment = segment::encode(&segment::SegmentHead { written_ms: 1, sealed: None }, &run);
    let mut framed = framing::seal("object", &segment.repeat(4), None);
    framed.truncate(framed.len() - framing::with_trailer("object", Vec::new()).len());
    let mut examples = vec![segment, framed];
    examples.extend(filled_keyspace().freeze().pieces(1 << 20));
    fuzz("backup", targets::backup, &examples);
}

#[test]
fn stored_records() {
    let commit = filled_keyspace().disk_mut().begin_checkpoint().unwrap().prepare(Vec::new());
    let values = Vec::from_iter(commit.changes(1 << 20).filter_map(|change| change.unwrap().1));
    assert!(values.iter().filter(|value| read_keys(&[0; 16], value).is_ok_and(|keys| !keys.is_empty())).count() >= 7);
    fuzz("stored", targets::stored, &values);
}
