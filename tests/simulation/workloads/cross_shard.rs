//! Logical keys whose parts are in several slots, and so in several shards. The checkers treat each as one key.
//!
//! | kind | its parts |
//! | --- | --- |
//! | register, counter, list, fleeting | two copies that are written together, and read one by one |
//! | set | three sets or lists, between which the members travel |
//! | bank | the accounts and the log |
//! | queue | the list, one that stays empty, and one that takes what is moved |

use pontoon::protocol::resp::request::{Args, parse_array};
use pontoon::protocol::script::Sha;
use pontoon::topology::Slot;

use crate::checkers::bank::Bank;
use crate::checkers::history::{Level, Outcome, Reply};
use crate::checkers::queue::Queue;
use crate::checkers::set::Set;
use crate::random::Random;
use crate::replies::Answer;
use crate::workload::{self, ACCOUNTS, Action, Key, Kind, command};
use crate::world::World;

/// The tags that other keys are in all the time.
const TAGS: usize = 6;
const RING: usize = 3;
/// The copy that is read unless reads are `strong`. A connection reads only one copy, because pipelined reads of two
/// shards are unordered.
const READ_COPY: usize = 1;

/// Runs the commands in its arguments.
const SCRIPT: &str = "local replies = {} for i, line in ipairs(ARGV) do local words = {} \
        for word in line:gmatch('%S+') do words[#words + 1] = word end replies[i] = redis.call(unpack(words)) \
        if tostring(replies[i]):find('^%-?%d*[13579]$') then redis.call('TYPE', words[2]) end end return replies";

type Words = Vec<String>;

pub fn words(line: &str) -> Words {
    line.split(' ').map(str::to_owned).collect()
}

pub fn bytes_of(words: &[String]) -> Vec<u8> {
    command(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Whether every run is to have such keys.
pub fn is_everywhere() -> bool {
    std::env::var_os("PONTOON_APART").is_some()
}

/// The slot where a script without declared keys starts.
pub fn script_slot() -> Slot {
    Slot::of_key(&Sha::of(SCRIPT.as_bytes()).hex())
}

/// The share of cross-shard keys in a run.
pub fn share_per_mille(random: &mut Random) -> u64 {
    let share = [0, 300, 800][random.below(3)];
    if is_everywhere() { 800 } else { share }
}

impl Key {
    fn part(&self, number: usize) -> String {
        format!("{{m{}}}{}:{number}", (self.place + number) % TAGS, self.name)
    }

    fn is_ring_of_lists(&self) -> bool {
        self.place.is_multiple_of(2)
    }
}

/// The requests for an action, and how many they are. The last reply counts.
pub fn requests(action: &Action, key: &Key, (level, session): (Level, u64), random: &mut Random) -> (Vec<u8>, usize) {
    let one = |line: String| (bytes_of(&words(&line)), 1);
    let of_each = |line: &dyn Fn(String) -> String, count| (0..count).map(|it| words(&line(key.part(it)))).collect();
    let [a, b, c, log] = [0, 1, 2, ACCOUNTS].map(|number| key.part(number));
    let is_of_lists = key.is_ring_of_lists();
    let (bytes, count) = match *action {
        Action::Bank(Bank::Transfer { id, from, to, amount, .. }) => {
            let (from, to) = (key.part(from), key.part(to));
            let lines =
                [format!("DECRBY {from} {amount}"), format!("INCRBY {to} {amount}"), format!("RPUSH {log} {id}")];
            together(lines.iter().map(|line| words(line)).collect(), random)
        }
        Action::Bank(Bank::Read) => {
            let reads = vec![words(&format!("MGET {a} {b} {c}")), words(&format!("LRANGE {log} 0 -1"))];
            // The checker demands a strong read, and `EVAL_RO` in one shard has its client's read level.
            if level == Level::Strong { read_together(reads, random) } else { together(reads, random) }
        }
        Action::Set(Set::Add(value)) => one(format!("{} {a} {value}", if is_of_lists { "RPUSH" } else { "SADD" })),
        Action::Set(Set::Remove(value)) => {
            let line =
                |part| if is_of_lists { format!("LREM {part} 0 {value}") } else { format!("SREM {part} {value}") };
            together(of_each(&line, RING), random)
        }
        Action::Set(Set::Read) if is_of_lists => {
            read_together(of_each(&|it| format!("LRANGE {it} 0 -1"), RING), random)
        }
        Action::Set(Set::Read) => one(format!("SUNION {a} {b} {c}")),
        Action::Queue(Queue::Take) if random.per_mille(500) => one(format!("LMOVE {a} {c} LEFT RIGHT")),
        Action::Queue(Queue::Take) => one(format!("LMPOP 2 {b} {a} LEFT")),
        Action::WaitAndTake { ms } => match random.below(3) {
            0 => one(format!("BLMOVE {a} {c} LEFT RIGHT 0.{ms:03}")),
            1 => one(format!("BLPOP {a} {b} 0.{ms:03}")),
            _ => one(format!("BLPOP {b} {a} 0.{ms:03}")),
        },
        Action::Queue(_) => action.requests(key, &[&a], None),
        _ if action.is_write() => together([a, b].iter().map(|part| words_of(action, key, part)).collect(), random),
        _ if level == Level::Strong && key.kind != Kind::Fleeting => {
            action.requests(key, &[&key.part(session as usize % 2)], None)
        }
        _ => action.requests(key, &[&key.part(READ_COPY)], None),
    };
    let (from, to) = (key.part(random.below(RING)), key.part(random.below(RING)));
    let (shift, shifts) = match action {
        Action::Set(Set::Add(value)) if !is_of_lists => one(format!("SMOVE {from} {to} {}", value / 2)),
        Action::Set(Set::Read) if !is_of_lists && from != to => {
            together(vec![words(&format!("SUNIONSTORE {to} {to} {from}")), words(&format!("DEL {from}"))], random)
        }
        Action::Set(_) if is_of_lists => one(format!("LMOVE {from} {to} LEFT RIGHT")),
        _ => (Vec::new(), 0),
    };
    ([shift, bytes].concat(), shifts + count)
}

fn words_of(action: &Action, key: &Key, name: &str) -> Words {
    let (bytes, mut spans) = (action.requests(key, &[name], None).0, Vec::new());
    parse_array(&bytes, &mut spans).expect("a request");
    Args::new(&bytes, &spans).from(0).map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

/// Commands as one step: a transaction, or a script that declares some of their keys.
fn together(commands: Vec<Words>, random: &mut Random) -> (Vec<u8>, usize) {
    if random.per_mille(650) {
        let queued = commands.iter().flat_map(|words| bytes_of(words));
        return ([command(&["MULTI"]), queued.collect(), command(&["EXEC"])].concat(), commands.len() + 2);
    }
    let declared = random.below(commands.len() + 1);
    let mut call = vec!["EVAL".to_owned(), SCRIPT.to_owned(), declared.to_string()];
    call.extend(commands.iter().take(declared).map(|words| words[1].clone()));
    call.extend(commands.iter().map(|words| words.join(" ")));
    (bytes_of(&call), 1)
}

/// The same for reads, which may also be a read-only script that declares all their keys, or all but the first.
fn read_together(commands: Vec<Words>, random: &mut Random) -> (Vec<u8>, usize) {
    if random.per_mille(600) {
        return together(commands, random);
    }
    let omitted = usize::from(random.per_mille(200));
    let keys = Vec::from_iter(commands.iter().flatten().filter(|word| word.starts_with('{')).skip(omitted).cloned());
    let lines = Vec::from_iter(commands.iter().map(|words| words.join(" ")));
    (bytes_of(&[vec!["EVAL_RO".to_owned(), SCRIPT.to_owned(), keys.len().to_string()], keys, lines].concat()), 1)
}

/// What the answer would be for one plain key.
pub fn outcome(action: &Action, key: &Key, answer: Answer) -> Outcome {
    let reply = match workload::outcome(action, answer) {
        Outcome::Done(reply) => reply,
        other => return other,
    };
    Outcome::Done(match (action, reply) {
        (Action::Set(Set::Add(_)), _) if key.is_ring_of_lists() => Reply::Number(1),
        (Action::Set(Set::Remove(_)), Reply::List(each)) => Reply::Number(each.iter().filter_map(Reply::number).sum()),
        (Action::Set(Set::Read), Reply::List(lists)) if key.is_ring_of_lists() => joined(&lists),
        (Action::Queue(Queue::Take), Reply::List(popped)) => popped[1].list().expect("elements")[0].clone(),
        (Action::Set(_) | Action::Bank(_) | Action::Queue(_) | Action::WaitAndTake { .. }, reply) => reply,
        (_, Reply::List(copies)) if action.is_write() => same(&copies),
        (_, reply) => reply,
    })
}

pub fn joined(parts: &[Reply]) -> Reply {
    let all: Vec<Reply> = parts.iter().flat_map(|part| part.list().expect("members")).cloned().collect();
    assert!(all.iter().enumerate().all(|(at, it)| !all[..at].contains(it)), "a member is in two places: {parts:?}");
    Reply::List(all)
}

fn same(copies: &[Reply]) -> Reply {
    assert_eq!(copies[0], copies[1], "two keys that are only written together differ");
    copies[0].clone()
}

/// What a key holds in the end.
pub fn look(key: &Key, ask: &dyn Fn(&[&str]) -> Reply) -> Reply {
    let get = |number| ask(&["GET", &key.part(number)]);
    let list = |number| ask(&["LRANGE", &key.part(number), "0", "-1"]);
    match key.kind {
        Kind::Register | Kind::Counter | Kind::Split => same(&[0, 1].map(get)),
        Kind::Fleeting => get(READ_COPY),
        Kind::List => same(&[0, 1].map(list)),
        Kind::Queue => list(0),
        Kind::Set if key.is_ring_of_lists() => joined(&[0, 1, 2].map(list)),
        Kind::Set => joined(&[0, 1, 2].map(|number| ask(&["SMEMBERS", &key.part(number)]))),
        Kind::Bank => Reply::List(vec![Reply::List((0..ACCOUNTS).map(get).collect()), list(ACCOUNTS)]),
    }
}

/// Whether no replica has a lock or a decision.
pub fn is_over(world: &World) -> bool {
    let replicas = world.members.iter().flat_map(|member| &member.running).flat_map(|running| running.replicas());
    let mut ledgers = replicas.filter_map(|replica| Some(replica.keyspace()?.ledger()));
    ledgers.all(|ledger| ledger.oldest_lock().is_none() && ledger.decisions().is_empty())
}

/// Requests that the nodes which run have decided as coordinators, and how many of them were in groups.
pub fn decided(world: &World) -> (u64, u64) {
    let replicas = world.members.iter().flat_map(|member| &member.running).flat_map(|running| running.replicas());
    replicas.map(|replica| replica.txn().counts()).fold((0, 0), |sum, it| (sum.0 + it.decided, sum.1 + it.grouped))
}
