//! Tests of forks and of the estimate that decides which commands run on one.

use super::*;
use crate::keyspace::call::meter;
use crate::keyspace::tests::{apply, newest, read, whole};
use crate::keyspace::{Entry, ReadAt};
use crate::protocol::command::{Flag, Route, lookup};
use crate::protocol::resp::request::{parse_array, write_array};
use crate::topology::{Database, Epoch, Level, LogIndex, LogTime};

const THRESHOLD: u64 = 5_000;
const READS: &str = "LRANGE l 0 -1,LPOS l none,SORT_RO l,HGETALL h,HKEYS h,SMEMBERS s,SINTER s s,SUNION s s,ZRANGE z 0 -1,\
                     ZRANGEBYSCORE z -inf +inf,ZUNION 2 z s,DUMP z,LCS t t";
const WRITES: &str = "ZUNIONSTORE d 2 z s,SUNIONSTORE d s s,SORT l STORE d,ZRANGESTORE d z 0 -1,LREM l 0 none,\
                      ZREMRANGEBYRANK z 1 -2";

fn large() -> Keyspace {
    let (mut keyspace, items): (_, String) = (whole(), (0..20_000).map(|n| format!(" {n} {n}")).collect());
    for start in ["RPUSH l", "HSET h", "SADD s", "ZADD z"] {
        apply(&mut keyspace, 1, &format!("{}{items}", tagged(start)));
    }
    apply(&mut keyspace, 1, &tagged(&format!("SET t {}", "ab".repeat(500))));
    keyspace
}

/// Puts the keys, which have one letter, into one slot.
fn tagged(line: &str) -> String {
    let is_key = |word: &str| matches!(word.as_bytes(), [b'a'..=b'z']);
    line.split(' ')
        .map(|word| if is_key(word) { format!("{{k}}{word}") } else { word.into() })
        .collect::<Vec<_>>()
        .join(" ")
}

fn encoded(line: &str) -> Vec<u8> {
    let mut request = Vec::new();
    write_array(&mut request, tagged(line).split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    request
}

const fn entry_of(request: &[u8]) -> Entry<'_> {
    let selection = Selection::DEFAULT;
    Entry::Write { seen: 0, time: LogTime(2), seed: 0, selection, resp3: false, identity: None, request }
}

fn is_slow_write(keyspace: &Keyspace, line: &str) -> bool {
    keyspace.is_slow(&entry_of(&encoded(line)), &SlowLimit::new(THRESHOLD))
}

#[test]
fn a_read_of_a_large_value_is_slow_and_has_the_same_reply_on_a_fork() {
    let (keyspace, at) = (large(), ReadAt::new(LogTime(2), Selection::DEFAULT));
    let quick = "GET t,LRANGE l 0 9,HGET h 1,ZRANGE z 0 9,SCARD s".split(',').map(|line| (line, false));
    for (line, is_slow) in READS.split(',').map(|line| (line, true)).chain(quick) {
        let (request, mut spans, mut replies) = (encoded(line), Vec::new(), [Vec::new(), Vec::new()]);
        parse_array(&request, &mut spans).unwrap();
        let args = Args::new(&request, &spans);
        assert_eq!(keyspace.is_slow_read(args, at, THRESHOLD), is_slow, "{line}");
        keyspace.read(args, at, &mut replies[0]);
        keyspace.fork_for_read(args, at.selection).read(args, at, &mut replies[1]);
        assert!(replies[0] == replies[1], "{line}");
    }
}

#[test]
fn a_write_of_a_large_value_is_slow_and_leaves_the_same_state_on_a_fork() {
    let (mut plain, mut twin) = (large(), large());
    for line in "SET a 1,LPUSH l 1,HSET h 1 2,ZADD z 1 1".split(',') {
        assert!(!is_slow_write(&twin, line), "{line}");
    }
    for line in WRITES.split(',') {
        assert!(is_slow_write(&twin, line), "{line}");
        let (mut fork, before) = (twin.fork(), twin.freeze().digest(LogIndex(0)));
        assert_eq!(apply(&mut fork, 2, &tagged(line)), apply(&mut plain, 2, &tagged(line)), "{line}");
        assert_eq!(twin.freeze().digest(LogIndex(0)), before, "{line}");
        twin.adopt(&mut fork);
        assert_eq!(twin.freeze().digest(LogIndex(0)), plain.freeze().digest(LogIndex(0)), "{line}");
        assert_eq!(read(&twin, 2, "DBSIZE"), read(&plain, 2, "DBSIZE"));
    }
}

#[test]
fn a_fork_does_not_make_the_next_change_of_a_large_string_slow() {
    let mut keyspace = whole();
    assert!(is_slow_write(&keyspace, "SETRANGE b 1000000 x"));
    apply(&mut keyspace, 1, &tagged("SETRANGE b 1000000 x"));
    let mut old = keyspace.fork();
    keyspace.adopt(&mut old);
    assert!(!is_slow_write(&keyspace, "SETBIT b 7 1"));
}

/// The test of all commands is scaled down from a million items and the default threshold by this factor.
const SCALE: u64 = 50;
const ITEMS: u64 = 1_000_000 / SCALE;

/// The arguments that each command is tried with. `K` is a large key of each type, and `d` is absent.
#[rustfmt::skip]
const FORMS: &[&str] = &[
    "K", "K 1", "K 99999", "K -99999", "K none", "K 0 -1", "K 0 1", "K 1 0", "K 1 1", "K 1 -2", "K 9999 9999", "K 0 none", "K 1 none",
    "K -inf +inf", "K +inf -inf", "K - +", "K + -", "K 1 0 -1", "K 1 1 1", "K 1 2", "K before none none", "K 0 count 99999",
    "K alpha", "K by nosort store d", "K fields 1 1", "K 100 fields 1 1", "K fields 1 1 1", "K get u8 0", "K maxlen 9999",
    "K maxlen 9999 * aa 1", "K 0 0 100 km", "K 1 100 km", "K frommember 1 byradius 100 km", "K 99999999", "K 9999-0", "K gg",
    "K gg 0", "K hh 0", "K gg cc", "K gg - + 99999", "K gg dd 0 1-0", "K gg dd 0 0 count 99999", "K full count 0", "K count 99999",
    "K ready 0 count 99999", "K d", "K d 1", "K d left left", "K d left left 1", "K K", "d K", "d K K", "d K 0 -1",
    "d K frommember 1 byradius 100 km", "not d K", "2 K K", "d 2 K K", "1 K left count 99999", "1 K min count 99999",
    "1 1 K left count 99999", "1 1 K min count 99999", "streams K 0", "group gg cc streams K 0", "K lease 100",
    "d", "d aa 1", "d aa 1 1", "d 0 1", "d shares 1",
    "K $", "K $[-3]", "K $ 1", "K $..* 1", "K $..* \"aa\"", "K $..* 0 1", "K $[?@==$[9]]", "d 0.01 99999", "K items aa",
];

/// Values of each type with [`ITEMS`] items, in one slot.
fn of_every_type() -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    keyspace.own(Slot::of_key(b"k"), Epoch(1));
    keyspace.rise(Level::NEWEST);
    let all = |item: fn(u64) -> String| (1..=ITEMS).map(item).collect::<String>();
    let mut lines = vec![
        format!("RPUSH l{}", all(|n| format!(" {n}"))),
        format!("SADD s{}", all(|n| format!(" {n}"))),
        format!("HSET h{}", all(|n| format!(" {n} {n}"))),
        format!("ZADD z{}", all(|n| format!(" {} {n}", (3_u64 << 50) + n))),
        format!("SETRANGE b {} xx", ITEMS * 64),
        "SET n 1".into(),
        "PFADD p 1".into(),
        format!("JSON.SET j $ [{}0]", all(|n| format!(r#"{n},[{n}],"",true,"#))),
        "BF.RESERVE f 0.01 100000".into(),
    ];
    lines.extend((1..=ITEMS).flat_map(|n| [format!("XADD x {n} aa 1"), "TASK.PUT q aa".into()]));
    lines.extend(["XGROUP CREATE x gg 0".into(), "XREADGROUP GROUP gg cc STREAMS x >".into()]);
    for line in lines {
        assert!(!apply(&mut keyspace, 1, &tagged(&line)).starts_with('-'), "{line}");
    }
    keyspace
}

/// Executes a request unless it is slow, and returns its steps as a script would pay them. `None` if it is an error.
fn steps_on_engine(keyspace: &mut Keyspace, request: &[u8], args: Args<'_>) -> Option<u64> {
    let (spec, entry, mut reply) = (resolve(args).ok()?, entry_of(request), Vec::new());
    if keyspace.is_slow(&entry, &SlowLimit::new(SLOW_STEPS / SCALE)) {
        return Some(0);
    }
    // These have no price of their own, and would be charged for all of their keys.
    let is_priced = !spec.flags.has(Flag::Blocking) && !spec.flags.has(Flag::NoScript) && !spec.name.starts_with("bs.");
    let prepaid = if is_priced { keyspace.price_in_advance(Database::FIRST, spec, args) } else { 0 };
    let (_, metered) = meter::metered(u64::MAX / 2, || keyspace.apply(&entry, &mut reply));
    let lines = std::io::BufRead::split(&reply[..], b'\n').count();
    (!reply.starts_with(b"-")).then_some(prepaid + metered + (lines * meter::ITEM_STEPS) as u64)
}

#[test]
fn every_command_on_a_large_key_forks_or_stays_within_ten_thresholds() {
    let (original, mut spans, mut untried, mut missed) = (of_every_type(), Vec::new(), Vec::new(), Vec::new());
    let mut keyspace = original.fork();
    let specs = lookup::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    for spec in specs.filter(|spec| !spec.keys.is_empty() && !matches!(spec.route, Route::Script | Route::Connection)) {
        let (name, mut is_tried) = (spec.name.replace('|', " "), false);
        for form in FORMS {
            for key in ["l", "s", "h", "z", "b", "n", "p", "x", "q", "j", "f"] {
                let line = format!("{name} {}", form.replace('K', key));
                let request = encoded(&line);
                parse_array(&request, &mut spans).unwrap();
                let args = Args::new(&request, &spans);
                if resolve(args).is_err() {
                    break;
                }
                let Some(steps) = steps_on_engine(&mut keyspace, &request, args) else { continue };
                missed.extend((steps > 10 * SLOW_STEPS / SCALE).then(|| format!("{line}: {steps}")));
                is_tried = true;
                if spec.is_write() && steps > 0 {
                    keyspace = original.fork();
                }
            }
        }
        // Only proxies and imports send these, with arguments of their own.
        let is_internal = ["bs.", "mc.", "import."].iter().any(|prefix| name.starts_with(prefix));
        untried.extend((!is_tried && !is_internal).then_some(name));
    }
    assert!(
        missed.is_empty() && untried.is_empty(),
        "too slow for the engine: {missed:?}; without a form: {untried:?}"
    );
}

#[test]
fn commands_over_all_keys_are_slow_where_there_are_many() {
    let mut keyspace = whole();
    let lines = ["KEYS *", "SCAN 0 COUNT 99999", "FLUSHALL"];
    assert_eq!(lines.map(|line| is_slow_write(&keyspace, line)), [false; 3]);
    (0..2_000).for_each(|n| _ = apply(&mut keyspace, 1, &format!("SET key{n} 1")));
    assert_eq!(lines.map(|line| is_slow_write(&keyspace, line)), [true; 3]);
    assert!(!is_slow_write(&keyspace, "SCAN 0") && !is_slow_write(&keyspace, "DBSIZE"));
}

#[test]
fn a_slow_script_leaves_no_trace_in_place_and_has_the_same_effect_on_a_fork() {
    use crate::keyspace::{Applied, Read};
    use crate::protocol::script::{CallHead, Sha};
    let call = |source: &str, read_only| {
        let (sha, mut spans, mut body) = (Sha::of(source.as_bytes()), Vec::new(), Vec::new());
        let request = encoded("EVAL - 3 z a l");
        parse_array(&request, &mut spans).unwrap();
        let head = CallHead { sha, source: Some(source.as_bytes()), read_only, ..CallHead::default() };
        head.write(Args::new(&request, &spans), &mut body);
        body
    };
    let [mut plain, mut twin] = [large(), large()];
    plain.rise(Level::NEWEST);
    twin.rise(Level::NEWEST);
    for (work, is_write, is_slow) in [
        ("redis.call('zremrangebyrank', KEYS[1], 0, 0)", true, false),
        ("redis.call('zremrangebyscore', KEYS[1], 0, 5000)", true, true),
        ("for i = 1, 100 do redis.call('zremrangebyrank', KEYS[1], 0, 20) end", true, true),
        ("redis.call('zrange', KEYS[1], 0, 1)", false, false),
        ("redis.call('lpos', KEYS[3], 'none')", false, true),
        ("for i = 1, 100000 do end", false, true),
        ("pcall(function() for i = 1, 100000 do end end)", false, true),
    ] {
        let request = call(&format!("redis.call('incr', KEYS[2]) {work} return redis.call('zcard', KEYS[1])"), false);
        let (entry, mut replies) = (entry_of(&request), [Vec::new(), Vec::new()]);
        crate::keyspace::tests::tick(&mut twin, 2);
        let before = twin.freeze().digest(LogIndex(0));
        plain.apply(&entry, &mut replies[0]).unwrap();
        let applied = twin.apply_in_place(&entry, &SlowLimit::new(THRESHOLD), &mut replies[1]).unwrap();
        assert_eq!(applied == Applied::Missed, is_slow, "{work}");
        if is_slow {
            assert_eq!(twin.freeze().digest(LogIndex(0)), before, "{work}");
            let mut fork = twin.fork();
            fork.apply_blocking(&entry, &mut replies[1]).unwrap();
            twin.adopt(&mut fork);
        }
        assert!(replies[0] == replies[1] && replies[0][0] == b':', "{work}");
        assert_eq!(twin.freeze().digest(LogIndex(0)), plain.freeze().digest(LogIndex(0)), "{work}");
        if !is_write {
            let (request, mut spans) = (call(work, true), Vec::new());
            parse_array(&request, &mut spans).unwrap();
            let at = ReadAt::new(LogTime(2), Selection::DEFAULT);
            let read = twin.read_unless_slow(Args::new(&request, &spans), at, THRESHOLD, &mut Vec::new());
            assert_eq!(read, Some(if is_slow { Read::Missed } else { Read::Answered }), "{work}");
        }
    }
    assert_eq!(twin.script_counts().over_budget, 0);
}

#[test]
fn a_transaction_that_could_not_start_over_starts_on_a_fork() {
    use crate::protocol::script::{CallHead, Sha};
    let (request, source, mut spans, mut call) = (encoded("EVAL - 1 w"), b"return 1", Vec::new(), Vec::new());
    parse_array(&request, &mut spans).unwrap();
    CallHead { sha: Sha::of(source), source: Some(source), ..CallHead::default() }
        .write(Args::new(&request, &spans), &mut call);
    let (mut keyspace, mut body) = (whole(), Vec::new());
    keyspace.rise(Level::NEWEST);
    apply(&mut keyspace, 1, &tagged("SET w 1 PX 5"));
    let watched = [(Database::FIRST, &b"{k}w"[..], 1)];
    crate::protocol::internal::transaction::put(&mut body, watched.into_iter(), &call);
    for (ms, is_slow) in [(2, false), (9, true)] {
        let (time, selection) = (LogTime(ms), Selection::DEFAULT);
        let entry = Entry::Exec { seen: 0, time, seed: 0, selection, resp3: false, identity: None, body: &body };
        assert_eq!(keyspace.is_slow(&entry, &SlowLimit::default()), is_slow);
    }
}

fn is_slow_transaction(keyspace: &Keyspace, lines: &[&str]) -> bool {
    let mut body = Vec::new();
    let commands = Vec::from_iter(lines.iter().flat_map(|line| encoded(line)));
    crate::protocol::internal::transaction::put(&mut body, std::iter::empty(), &commands);
    let time = LogTime(2);
    let selection = Selection::DEFAULT;
    let entry = Entry::Exec { seen: 0, time, seed: 0, selection, resp3: false, identity: None, body: &body };
    let limit = SlowLimit::default();
    keyspace.is_slow(&entry, &limit)
        || keyspace.fork().apply_in_place(&entry, &limit, &mut Vec::new()) == Ok(crate::keyspace::Applied::Missed)
}

#[test]
fn a_transaction_that_builds_a_document_and_then_searches_it_is_slow() {
    let keyspace = newest();
    for (elements, is_slow) in [(1, false), (5000, true)] {
        let set = format!("JSON.SET d $ [{}0]", "0,".repeat(elements));
        let mut lines = vec![set.as_str()];
        lines.extend(["JSON.ARRINDEX d $ 1"; 50]);
        assert_eq!(is_slow_transaction(&keyspace, &lines), is_slow);
    }
}

#[test]
fn a_transaction_cannot_hide_a_costly_document_or_filter_under_another_name() {
    let mut keyspace = newest();
    apply(&mut keyspace, 1, &tagged(&format!("JSON.SET j $ [{}0]", "0,".repeat(20_000))));
    apply(&mut keyspace, 1, &tagged("BF.RESERVE f 1e-300 100"));
    let search = "JSON.GET d $[?@==1]";
    let add = &format!("BF.MADD d{}", " aa".repeat(10));
    for (first, then) in
        [("RENAME j d", search), ("COPY j d", search), ("RENAME f d", add), ("BF.RESERVE d 1e-300 100", add)]
    {
        assert!(!is_slow_transaction(&keyspace, &[first]) && !is_slow_transaction(&keyspace, &[then]), "{first}");
        assert!(is_slow_transaction(&keyspace, &[first, then]), "{first}");
    }
    assert!(!is_slow_transaction(&keyspace, &["BF.RESERVE d 0.01 100", add, add]));
    apply(&mut keyspace, 1, &tagged("BF.RESERVE d 0.01 100"));
    assert!(is_slow_transaction(&keyspace, &["DEL d", "BF.RESERVE d 1e-300 100", add]));
}

#[test]
fn an_insertion_is_slow_if_its_filter_has_or_gets_many_hashes() {
    let keyspace = newest();
    for (options, items, is_slow) in [
        ("ERROR 0.01", 10, false),
        ("ERROR 1e-300", 10, true),
        ("CAPACITY 1000", 100, false),
        ("CAPACITY 1 EXPANSION 1", 100, true),
    ] {
        let line = format!("BF.INSERT d {options} ITEMS{}", " aa".repeat(items));
        assert_eq!(is_slow_transaction(&keyspace, &[&line]), is_slow, "{options}");
    }
}
