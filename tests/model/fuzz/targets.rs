//! What the fuzzer does with its bytes, for the parsers that have no larger target in `.fuzz/`. Nothing may panic.

use pontoon::keyspace::{AofReplay, Entry, Keyspace, Loader, ReadAt, rdb, read_keys, read_root, unpack};
use pontoon::lua::{Lua, LuaHost, LuaLimits, LuaResult, LuaValue, compile};
use pontoon::protocol::beanstalk::BeanstalkParser;
use pontoon::protocol::command::resolve;
use pontoon::protocol::cron::Cron;
use pontoon::protocol::memcached::{Demand, MemcachedParser, Permissions};
use pontoon::protocol::resp::reply_scan::bulk;
use pontoon::protocol::resp::request::{Args, parse_array, request_of};
use pontoon::protocol::search::{Allowance, Cell, Collector, Definition, Output, Plan, ResultRow, merge_rows};
use pontoon::protocol::tarantool::{features::Features, frame::Frame, info::ServerInfo, request::Request, shutdown};
use pontoon::protocol::wire::Wire;
use pontoon::tools::backup::{Manifest, framing, segment};
use pontoon::tools::import::files::{aof, manifest};
use pontoon::topology::{Epoch, Level, LogTime, Selection, Slot};

const DATA_BYTES_MAX: usize = 1000;
const LUA_LIMITS: LuaLimits = LuaLimits { steps: 100_000, memory_bytes: 1 << 20 };

/// An append-only file and its manifest. A torn end lies within the file, and the file without it is complete.
pub fn aof(bytes: &[u8]) {
    drop(manifest::parse(bytes));
    let count = |bytes: &[u8]| {
        let mut commands = 0;
        let torn = aof::read_commands(bytes, 0, |_, args| {
            AofReplay::names_in(args, |name| assert!(name.len() <= bytes.len()));
            commands += 1;
            Ok(())
        });
        torn.map(|torn| (commands, torn))
    };
    if let Ok((commands, Some(torn))) = count(bytes) {
        assert_eq!(torn.at + torn.bytes, bytes.len() as u64);
        assert_eq!(count(&bytes[..torn.at as usize]).unwrap(), (commands, None));
    }
}

/// A memcached client's input. It gives the same commands when it arrives byte by byte.
pub fn memcached(bytes: &[u8]) {
    let permissions = Permissions { lacks_login: false, may_flush: true, data_bytes_max: DATA_BYTES_MAX };
    let commands = |piece_bytes: usize| {
        let (mut parser, mut found) = (MemcachedParser::default(), Vec::new());
        let (mut start, mut end) = (0, 0);
        while end < bytes.len() {
            end = bytes.len().min(end + piece_bytes);
            while start < end {
                let (mut command, mut spans) = (Vec::new(), Vec::new());
                let Ok(request) = parser.parse(&bytes[start..end], permissions, &mut command, &mut spans) else {
                    break;
                };
                match request.demand {
                    Demand::Quit | Demand::Fatal(_) | Demand::Binary => return found,
                    Demand::Command => {
                        parse_array(&command, &mut Vec::new()).expect("the command is canonical");
                        resolve(Args::new(&command, &spans)).expect("the command exists");
                        found.push(command);
                    }
                    _ => {}
                }
                start += parser.advance(request, end - start);
            }
        }
        found
    };
    // A line that is too long is cut off only if it arrives in pieces.
    let (whole, in_pieces) = (commands(bytes.len()), commands(1));
    assert!(whole.starts_with(&in_pieces) && (whole == in_pieces || bytes.len() > DATA_BYTES_MAX));
}

/// A beanstalkd client's input. It gives the same requests when it arrives byte by byte.
pub fn beanstalkd(bytes: &[u8]) {
    let requests = |piece_bytes: usize| {
        let (mut parser, mut found) = (BeanstalkParser::default(), Vec::new());
        let (mut start, mut end) = (0, 0);
        while end < bytes.len() {
            end = bytes.len().min(end + piece_bytes);
            while start < end
                && let Ok(input) = parser.parse(&bytes[start..end], DATA_BYTES_MAX)
            {
                found.extend(input.demand);
                parser = input.next;
                start += input.bytes;
            }
        }
        found
    };
    assert_eq!(requests(bytes.len()), requests(1));
}

/// The arguments of a search command, one on each line. A definition keeps its meaning when it is stored.
pub fn search(bytes: &[u8]) {
    const SCHEMA: &str =
        "SCHEMA t TEXT g TAG INDEXMISSING n NUMERIC p GEO v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
    let words = Vec::from_iter(bytes.split(|byte| *byte == b'\n'));
    if let Ok(definition) = Definition::parse_at(&words, Level::NEWEST) {
        drop(pontoon::keyspace::check_paths(&definition));
        assert_eq!(Definition::decode(definition.canonical()), Ok(definition));
    }
    let definition = Definition::parse(&Vec::from_iter(SCHEMA.split(' ').map(str::as_bytes))).unwrap();
    drop(Plan::of_command(b"FT.HYBRID", &words, &definition));
    drop(Plan::parse(&words, false, &definition));
    if let Ok(plan) = Plan::parse(&words, true, &definition)
        && let Output::Rows(aggregation) = &plan.output
    {
        let allowance = &mut Allowance::new(1 << 20);
        let mut collector = Collector::first_of(aggregation);
        let mut part = Vec::new();
        for cell in [Cell::Number(2.0), Cell::Number(f64::NAN), Cell::Text(bytes.into()), Cell::Null, Cell::Missing] {
            drop(collector.push(
                &mut ResultRow { cells: vec![cell; plan.projection.names.len()], ..ResultRow::default() },
                allowance,
            ));
        }
        drop(collector.put(|_, _| Ok(()), &mut part, allowance));
        drop(merge_rows(&plan, aggregation, &[&part, &part], allowance));
    }
}

/// The frames of a Tarantool client or server. Each keeps its meaning when its header is rewritten.
pub fn tarantool(mut bytes: &[u8]) {
    ServerInfo::parse(bytes);
    shutdown::is_announced(bytes);
    let features = Features::parse(bytes);
    assert_eq!(Features::parse(&features.body()), features);
    while let Ok(Some(frame)) = Frame::split(&mut bytes, DATA_BYTES_MAX) {
        let _ = Request::parse(&frame);
        frame.error_text();
        for head in [&frame.request_head()[..], &frame.reply_head()] {
            let rewritten = [head, frame.body].concat();
            assert_eq!(Frame::split(&mut &rewritten[..], usize::MAX), Ok(Some(Frame { stream: 0, ..frame })));
        }
    }
}

struct NoHost;

impl LuaHost for NoHost {
    fn call(&mut self, _: &mut Lua, _: u16) -> LuaResult<Option<LuaValue>> {
        Ok(None)
    }
}

/// Runs a program with one argument. Returns whether it succeeded, and the steps left. `None` if it does not compile.
fn run_lua(source: &[u8], argument: &[u8]) -> Option<(bool, impl Eq + std::fmt::Debug)> {
    let (code, mut lua) = (compile(source, "=fuzz").ok()?, Lua::new());
    lua.seal();
    lua.begin(LUA_LIMITS, 0);
    let (function, argument) = (lua.load(&code).ok()?, lua.string(argument).ok()?);
    Some((lua.run(&mut NoHost, function, &[argument]).is_ok(), lua.steps_left()))
}

/// A script. Two runs agree to the step.
pub fn lua(bytes: &[u8]) {
    assert_eq!(run_lua(bytes, b"argument"), run_lua(bytes, b"argument"));
}

/// The input of `cjson.decode` and `cmsgpack.unpack`, whose results are encoded again.
pub fn cjson(bytes: &[u8]) {
    const SOURCE: &[u8] = b"local text = ...
        pcall(function() return cjson.encode(cjson.decode(text)) end)
        pcall(function() return cmsgpack.pack(cmsgpack.unpack(text)) end)";
    assert_eq!(run_lua(SOURCE, bytes), run_lua(SOURCE, bytes));
}

/// A schedule. Its next time is a whole minute in the future.
pub fn cron(bytes: &[u8]) {
    let Ok(cron) = Cron::parse(bytes) else { return };
    let zone = pontoon::net::time_zones::time_zone(b"Europe/Berlin").expect("the zones are built in");
    // The hours before the clocks go forward and back.
    for now_ms in [1_774_742_400_000, 1_792_886_400_000] {
        assert!(cron.next_after(now_ms, &zone).is_none_or(|next_ms| next_ms > now_ms && next_ms % 60_000 == 0));
    }
}

/// An object of a backup: its framing, with and without a valid checksum, and the content of each kind of object.
pub fn backup(bytes: &[u8]) {
    const NAME: &str = "object";
    drop(framing::unseal(NAME, bytes.to_vec(), None));
    drop(framing::unseal(NAME, framing::with_trailer(NAME, bytes.to_vec()), None));
    assert_eq!(framing::unseal(NAME, framing::seal(NAME, bytes, None), None).unwrap(), bytes);
    if let Ok(manifest) = serde_json::from_slice::<Manifest>(bytes) {
        manifest.times();
    }
    for run in segment::decode(bytes).into_iter().flat_map(|(_, runs)| runs) {
        <&[u8]>::all_in(run.entries).flat_map(unpack).flatten().for_each(|entry| drop(Entry::decode(entry)));
    }
    drop(Loader::new().push(bytes));
}

/// A value in a replica's store.
pub fn stored(bytes: &[u8]) {
    drop(read_keys(&[0; 16], bytes));
    let _ = read_root(Some(bytes));
}

/// A shard with the one key `k`.
struct OneKey(Keyspace);

impl OneKey {
    fn new() -> Self {
        let mut keyspace = Keyspace::new(1);
        keyspace.rise(Level::NEWEST);
        keyspace.own(Slot::of_key(b"k"), Epoch(1));
        Self(keyspace)
    }

    fn ask(&mut self, name: &str, words: &[&[u8]]) -> Vec<u8> {
        let request = &request_of(&[&[name.as_bytes(), b"k"], words].concat());
        let (time, selection) = (LogTime(1), Selection::DEFAULT);
        let (mut spans, mut reply) = (Vec::new(), Vec::new());
        parse_array(request, &mut spans).unwrap();
        let args = Args::new(request, &spans);
        if resolve(args).unwrap().is_write() {
            let entry =
                Entry::Write { time, seed: 0, resp3: false, identity: None, seen: u64::MAX, selection, request };
            self.0.apply(&entry, &mut reply).unwrap();
        } else {
            self.0.read(args, ReadAt::new(time, selection), &mut reply);
        }
        assert!(!reply.is_empty());
        reply
    }

    /// Whatever a command leaves is canonical JSON: storing it again changes nothing.
    fn check_document(&mut self) {
        let stored = self.ask("JSON.GET", &[]);
        if let Some(text) = bulk(&stored) {
            assert_eq!(self.ask("JSON.SET", &[b"$", text]), b"+OK\r\n");
            assert_eq!(self.ask("JSON.GET", &[]), stored);
        }
    }
}

/// A JSON document, which is also merged into itself and read in every form.
pub fn json_document(bytes: &[u8]) {
    let mut shard = OneKey::new();
    for name in ["JSON.SET", "JSON.MERGE"] {
        shard.ask(name, &[b"$", bytes]);
        shard.check_document();
        shard.ask("JSON.RESP", &[b"$..*"]);
        shard.ask("JSON.GET", &[b"INDENT", b" ", b"$..[?@>0||@==$[0]]"]);
    }
}

/// A JSON path, with each kind of write.
pub fn json_path(bytes: &[u8]) {
    const DOCUMENT: &[u8] = br#"{"a":[1,2.5,"x\n",[true,[]],{"a":null}],"b":{"a":{"b":-7},"c":""}}"#;
    let writes = "SET {\"a\":[]};MERGE {\"a\":null,\"d\":1};DEL;CLEAR;TOGGLE;NUMMULTBY 1e9;STRAPPEND \"y\";ARRINSERT 0 1 2;ARRPOP 0;ARRTRIM 1 1";
    let mut shard = OneKey::new();
    for write in writes.split(';') {
        let mut words = write.split(' ');
        let name = format!("JSON.{}", words.next().unwrap());
        shard.ask("JSON.SET", &[b"$", DOCUMENT]);
        shard.ask(&name, &Vec::from_iter([bytes].into_iter().chain(words.map(str::as_bytes))));
        shard.check_document();
    }
}

/// The object in a payload. If it restores, its value can be used, and comes back from its own dump.
pub fn module_payload(bytes: &[u8]) {
    let mut shard = OneKey::new();
    let mut payload = bytes.to_vec();
    rdb::seal(&mut payload, 13);
    if shard.ask("RESTORE", &[b"0", &payload]).starts_with(b"+") {
        shard.check_document();
        shard.ask("BF.MADD", &[b"a", b"b", b"c"]);
        shard.ask("BF.INFO", &[]);
        let dumped = shard.ask("DUMP", &[]);
        assert!(
            bulk(&dumped).is_none_or(|payload| shard.ask("RESTORE", &[b"0", payload, b"REPLACE"]).starts_with(b"+"))
        );
    }
}

/// Each four bytes are a command on a small list, set, hash or sorted set. Its contents must equal those of a plain model, and a copy of
/// the key must keep what it had.
pub fn collections(bytes: &[u8]) {
    const READS: [&[&str]; 4] =
        [&["LRANGE", "0", "-1"], &["SMEMBERS"], &["HGETALL"], &["ZRANGE", "0", "-1", "WITHSCORES"]];
    let Some((kind, steps)) = bytes.split_first() else { return };
    let kind = usize::from(*kind) % READS.len();
    let mut keyspace = Keyspace::new(1);
    keyspace.rise(Level::NEWEST);
    keyspace.own(Slot::of_key(b"t"), Epoch(1));
    let mut run = |words: &[&str]| {
        let request = request_of(&Vec::from_iter(words.iter().map(|word| word.as_bytes())));
        let selection = Selection::DEFAULT;
        let entry = Entry::Write {
            time: LogTime(1),
            seed: 0,
            resp3: false,
            identity: None,
            seen: u64::MAX,
            selection,
            request: &request,
        };
        let mut reply = Vec::new();
        keyspace.apply(&entry, &mut reply).unwrap();
        assert!(!reply.starts_with(b"-"), "{words:?}");
        let reply = String::from_utf8(reply).unwrap();
        Vec::from_iter(reply.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned))
    };
    // Each item is a name, and for two of the types a value.
    let mut model: Vec<Vec<String>> = Vec::new();
    let mut copied = Vec::new();
    for &[action, number, length, value] in steps.as_chunks().0 {
        let name = match length {
            0..128 => (i64::from(number) << (length % 56)).to_string(),
            _ => format!("{number}{}", "x".repeat(usize::from(length % 128).pow(2) / 50)),
        };
        let item = [name, value.to_string()][..1 + kind / 2].to_vec();
        let found = model.iter().position(|other| other[0] == item[0]);
        match action % 8 {
            0 => {
                run(&["DEL", "{t}copy"]);
                run(&["COPY", "{t}key", "{t}copy"]);
                copied.clone_from(&model);
            }
            1 => drop(run(&["PEXPIRE", "{t}key", "1000"])),
            2 => drop(run(&["PERSIST", "{t}key"])),
            3 => {
                let command =
                    [&["LREM", "{t}key", "1"][..], &["SREM", "{t}key"], &["HDEL", "{t}key"], &["ZREM", "{t}key"]];
                run(&[command[kind], &[&item[0]]].concat());
                found.map(|at| model.remove(at));
            }
            _ => {
                let mut words = Vec::from_iter(item.iter().map(String::as_str));
                // The score of a sorted set comes first.
                words.rotate_left(usize::from(kind == 3));
                run(&[&[["RPUSH", "SADD", "HSET", "ZADD"][kind], "{t}key"], &words[..]].concat());
                match found.filter(|_| kind > 0) {
                    Some(at) => model[at] = item,
                    None => model.push(item),
                }
            }
        }
    }
    for (key, mut expected) in [("{t}key", model), ("{t}copy", copied)] {
        let words = run(&[&[READS[kind][0], key], &READS[kind][1..]].concat());
        let mut items = Vec::from_iter(words.chunks(1 + kind / 2).map(<[String]>::to_vec));
        if kind > 0 {
            items.sort();
            expected.sort();
        }
        assert_eq!(items, expected, "{key}");
    }
}
