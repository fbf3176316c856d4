//! `SWAPDB`, as a command and as the write sets of two shards. Swaps during slot moves are tested in `migration::tests`.

use super::{request, tick, whole};
use crate::keyspace::apply::watch::is_unchanged;
use crate::keyspace::*;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::pubsub::{Notice, notices};
use crate::protocol::internal::txn::{LockName, Operation, OperationAnswer, SlotList, TxnStep};
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::script::{CallHead, Sha};
use crate::protocol::wire::Wire;
use crate::topology::{Database, Level, LogTime, Selection, SessionId, ShardId, Spread, Term, WriteId};

const ONE: Selection = Spread::DEFAULT.selection(1);
const TWO: Selection = Spread::DEFAULT.selection(2);
const NOW: u64 = 100_000;

/// Both ways to swap databases 1 and 2.
const SWAPS: [fn(&mut Keyspace); 2] = [
    |keyspace| assert_eq!(run(keyspace, Selection::DEFAULT, "SWAPDB 1 2"), "+OK"),
    |keyspace| {
        let [one, two] = [ONE, TWO].map(|it| lend(keyspace, it.database));
        for (lock, database, copy) in [(one.0, ONE.database, two.1), (two.0, TWO.database, one.1)] {
            let work = Operation::PutDatabase { database, copy: &copy.unwrap() }.encoded();
            log(keyspace, TxnStep::Finish { lock, work: &work });
        }
    },
];

fn shard() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level::NEWEST);
    tick(&mut keyspace, NOW);
    keyspace
}

fn run(keyspace: &mut Keyspace, selection: Selection, line: &str) -> String {
    let (request, time, mut out) = (&request(line), keyspace.log_time(), Vec::new());
    let entry = Entry::Write { seen: 0, selection, time, seed: 0, resp3: false, identity: None, request };
    assert_eq!(keyspace.apply(&entry, &mut out), Ok(Applied::Reply), "{line}");
    String::from_utf8(out).unwrap().trim_end().replace("\r\n", " ")
}

fn log(keyspace: &mut Keyspace, step: TxnStep<'_>) {
    keyspace.apply(&Entry::CrossShard { time: keyspace.log_time(), step: &step.encoded() }, &mut Vec::new()).unwrap();
}

/// Locks a database. Returns the lock's number, and the copy unless it is too large.
fn lend(keyspace: &mut Keyspace, database: Database) -> (u64, Option<Vec<u8>>) {
    let lock = keyspace.ledger().last_lock() + 1;
    let name = LockName { coordinator: ShardId(2), term: Term(1), attempt: lock, part: 0 };
    log(keyspace, TxnStep::Lock { lock, name, slots: SlotList::new(&[database.slot(b"")], &mut Vec::new()) });
    let (operation, mut answers) = (Operation::LendDatabase { database }.encoded(), Vec::new());
    ScratchKeyspace::default().try_all(keyspace, &mut keyspace.trial(lock, 0).unwrap(), &operation, &mut answers);
    match OperationAnswer::take(&mut &answers[..]) {
        Some(OperationAnswer::Lent { value }) => (lock, Some(value.to_vec())),
        _ => (lock, None),
    }
}

#[test]
fn keys_change_places_and_keep_their_expiries_although_the_clocks_of_the_slots_differ() {
    for swap in SWAPS {
        let mut k = shard();
        let mut data = std::sync::Arc::unwrap_or_clone(k.store.take_out(TWO.database.slot(b"")).unwrap());
        data.shift_ms = -40_000;
        k.store.install(TWO.database.slot(b""), data);
        for line in ["SET a one PX 5000", "SET gone v PX 1", "HSETEX h PX 7000 FIELDS 1 f v", "TASK.PUT q job"] {
            run(&mut k, ONE, line);
        }
        run(&mut k, ONE, "TASK.TAKE q LEASE 3000");
        run(&mut k, TWO, "RPUSH a x y");
        run(&mut k, Selection::DEFAULT, "SET {db1} beside");
        tick(&mut k, NOW + 1000);
        swap(&mut k);
        assert_eq!(["DBSIZE", "LLEN a", "PTTL a"].map(|line| run(&mut k, ONE, line)), [":1", ":2", ":-1"]);
        let lines = ["DBSIZE", "GET a", "PTTL a", "HPTTL h FIELDS 1 f", "TASK.TAKE q"];
        assert_eq!(lines.map(|line| run(&mut k, TWO, line)), [":3", "$3 one", ":4000", "*1 :6000", "*0"]);
        assert_eq!(run(&mut k, Selection::DEFAULT, "GET {db1}"), "$6 beside");
        tick(&mut k, NOW + 3000);
        assert!(run(&mut k, TWO, "TASK.TAKE q").contains("job"), "the lease ends on time");
        let mut loader = Loader::new();
        k.freeze().pieces(4096).for_each(|piece| loader.push(&piece).unwrap());
        assert_eq!(loader.finish().unwrap().digest(), k.digest());
    }
}

#[test]
fn a_watch_fails_if_its_key_is_in_either_database() {
    for swap in SWAPS {
        let mut k = shard();
        ["SET stale v PX 1", "SET leaves v", "SET both v"].iter().for_each(|line| drop(run(&mut k, ONE, line)));
        ["SET dead v PX 1", "SET comes v", "SET both v"].iter().for_each(|line| drop(run(&mut k, TWO, line)));
        tick(&mut k, NOW + 10);
        let keys = ["leaves", "comes", "both", "neither", "stale", "dead"];
        let watched = keys.map(|key| (key, run(&mut k, ONE, &format!("WATCH {key}"))[4..].parse().unwrap()));
        swap(&mut k);
        let holds = |(key, at): (&str, u64)| is_unchanged(at, k.watch_state(ONE.database, key.as_bytes()).unwrap());
        assert_eq!(watched.map(holds), [false, false, false, true, true, true]);
    }
}

#[test]
fn blocked_clients_stay_with_their_database_and_caches_are_dropped() {
    for swap in SWAPS {
        let mut k = shard();
        run(&mut k, ONE, "XGROUP CREATE stream g $ MKSTREAM");
        run(&mut k, TWO, "RPUSH list job");
        for (line, sequence) in
            ["BLPOP list 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS stream >", "BLPOP none 0"].iter().zip(0..)
        {
            let (time, request, link) = (LogTime(NOW), &request(line), WaiterLink::UNKNOWN);
            let identity = Identity { id: WriteId { session: SessionId(5), sequence }, low: 0, born: time };
            let entry = Entry::Block { link, seen: 0, time, seed: 0, selection: ONE, resp3: false, identity, request };
            assert_eq!(k.apply(&entry, &mut Vec::new()), Ok(Applied::Waits(identity.id)));
        }
        k.set_recording(Recording { events: false, changes: true });
        swap(&mut k);
        let mut served: Vec<u64> = k.take_served().iter().map(|served| served.id.sequence).collect();
        served.sort_unstable();
        assert_eq!((served, run(&mut k, ONE, "DBSIZE")), (vec![0, 1], ":0".to_owned()));
        let mut is_flushed = false;
        k.take_notices(|batch| is_flushed = notices(batch).any(|notice| matches!(notice, Notice::Flushed)));
        assert!(is_flushed);
    }
}

#[test]
fn a_script_can_swap_and_is_undone_if_it_is_stopped() {
    let call = |keyspace: &mut Keyspace, source: &str| {
        let (eval, mut spans, mut request) = (request(&format!("EVAL {source} 0")), Vec::new(), Vec::new());
        parse_array(&eval, &mut spans).unwrap();
        let (sha, source) = (Sha::of(source.as_bytes()), Some(source.as_bytes()));
        let head = CallHead { sha, source, ..Default::default() };
        head.write(Args::new(&eval, &spans), &mut request);
        let (time, request, mut out) = (keyspace.log_time(), &request, Vec::new());
        let entry = Entry::Write { seen: 0, selection: ONE, time, seed: 0, resp3: false, identity: None, request };
        keyspace.apply(&entry, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    };
    let mut k = shard();
    run(&mut k, ONE, "SET a 1");
    k.store.take_out(Spread::DEFAULT.selection(3).database.slot(b""));
    assert!(call(&mut k, "redis.call('swapdb',1,2)redis.call('swapdb',2,3)").starts_with('-'));
    assert_eq!([ONE, TWO].map(|it| run(&mut k, it, "DBSIZE")), [":1", ":0"]);
    assert_eq!(call(&mut k, "return(redis.call('swapdb',1,2))"), "+OK\r\n");
    assert_eq!([ONE, TWO].map(|it| run(&mut k, it, "DBSIZE")), [":0", ":1"]);
    let mut old = whole();
    old.rise(Level(1));
    assert!(call(&mut old, "return(redis.call('swapdb',1,2))").contains("not allowed from script"));
}

#[test]
fn spread_and_large_databases_are_refused() {
    let mut k = shard();
    assert!(run(&mut k, ONE, "SWAPDB 1 0").starts_with("-ERR SWAPDB cannot swap a database that is spread"));
    assert_eq!(run(&mut k, ONE, "SWAPDB 0 0"), "+OK");
    run(&mut k, ONE, "SETRANGE large 16000000 x");
    assert_eq!(lend(&mut k, ONE.database).1, None);
}
