//! Several clients at two proxies take turns, and each must see what it sees on Redis 8.8: replies, messages, events and invalidations.
//!
//! A *step* is a few requests of one connection, each awaited. Redis goes first, so the test knows what must arrive here, and can check the
//! order that docs/guides/pubsub.md promises. The differences that it allows are the [`Rule`]s, which that page lists by name.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, RedisServer, free_ports, metric, setting, until_true};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    /// A key may be invalidated more than once, and keys may be grouped differently.
    RepeatedInvalidation,
    /// A key that a request names may be invalidated although it has not changed, or was only declared by a script. It is then no longer
    /// tracked.
    ExtraInvalidation,
    /// Messages and events of one request keep their order only within a channel.
    OrderByChannel,
}

const RULES: [(Rule, &str); 3] = [
    (Rule::RepeatedInvalidation, "repeated invalidation"),
    (Rule::ExtraInvalidation, "extra invalidation"),
    (Rule::OrderByChannel, "order by channel"),
];

/// Each connection's proxy, and its first requests.
const ROLES: [(usize, &[&str]); 7] = [
    (0, &["client tracking on", "subscribe news"]),
    (0, &["client tracking on noloop"]),
    (1, &["client tracking on"]),
    (1, &["client tracking on bcast prefix s", "psubscribe __keyspace@0__:l*"]),
    (1, &["subscribe news", "psubscribe __keyspace@0__:*"]),
    (0, &[]),
    (1, &[]),
];
/// The connections from this one on may block.
const FIRST_BLOCKER: usize = 5;
const STRINGS: [&str; 6] = ["s0", "s1", "s2", "s4", "s5", "s{l0}"];
const LISTS: [&str; 4] = ["l0", "l1", "l4", "l8"];
/// The key of an invalidation that empties the whole cache.
const ALL_KEYS: &str = "_";
/// `S` and `L` stand for a key, and `N` for a number.
const READS: [&str; 5] = ["get S", "get S", "mget S S S", "llen L", "lrange L 0 -1"];
const WRITES: [&str; 10] = [
    "set S N",
    "incr S",
    "del S",
    "setnx S N",
    "mset S N S N",
    "rpush L N",
    "lpop L",
    "lpop L",
    "lmove L L left right",
    "copy S S replace",
];
const SCRIPTS: [&str; 4] = [
    "eval redis.call('incr',KEYS[1]);redis.call('publish','news',ARGV[1]) 1 S N",
    "eval redis.call('incr',KEYS[1]);redis.call('incr',KEYS[2]);redis.call('publish','news',ARGV[1]) 2 S S N",
    "eval redis.call('set',KEYS[1],ARGV[1]);return(redis.call('rpush',KEYS[2],ARGV[1])) 2 S L N",
    "eval return{redis.call('get',KEYS[1]),redis.call('blpop',KEYS[2],0)} 2 S L",
];

/// What a connection has been sent in one step, apart from its replies.
#[derive(Debug, Default)]
struct Pushes {
    invalidations: Vec<String>,
    messages: Vec<String>,
    /// How many invalidations came before the first message.
    early: Option<usize>,
}

struct Connection {
    client: Client,
    id: String,
    pushes: Pushes,
}

impl Connection {
    fn open(mut client: Client, first: &[&str]) -> Self {
        client.ask("hello 3");
        let id = client.ask("client id")[1..].to_owned();
        let mut connection = Self { client, id, pushes: Pushes::default() };
        first.iter().for_each(|line| drop(connection.ask(line)));
        connection
    }

    /// Reads one item. Returns it unless it is a message or an invalidation.
    fn read(&mut self) -> Option<String> {
        let item = self.client.reply();
        let words: Vec<&str> = item.split(' ').filter(|word| !word.starts_with(['>', '*', '$'])).collect();
        match words[..] {
            ["invalidate", ref keys @ ..] => self.pushes.invalidations.extend(keys.iter().map(|key| (*key).to_owned())),
            ["message" | "pmessage", .., channel, body] => {
                self.pushes.early.get_or_insert(self.pushes.invalidations.len());
                self.pushes.messages.push(format!("{channel} {body}"));
            }
            _ => return Some(item),
        }
        None
    }

    fn reply(&mut self) -> String {
        std::iter::repeat_with(|| self.read()).flatten().next().unwrap()
    }

    fn ask(&mut self, line: &str) -> String {
        self.client.send(line);
        self.reply()
    }
}

/// The connections to one of the two sides.
struct Side {
    connections: Vec<Connection>,
    control: Client,
}

impl Side {
    fn open(connect: impl Fn(usize) -> Client) -> Self {
        for proxy in 0..2 {
            assert_eq!(connect(proxy).ask("config set notify-keyspace-events KA"), "+OK");
        }
        let connections = ROLES.iter().map(|(proxy, first)| Connection::open(connect(*proxy), first)).collect();
        Self { connections, control: connect(0) }
    }

    fn is_blocked(&mut self, number: usize) -> bool {
        self.control.ask(&format!("client list id {}", self.connections[number].id)).contains("flags=b")
    }

    /// Sends a request, in which `@` and a digit stand for the ID of that connection.
    fn ask(&mut self, number: usize, line: &str) -> String {
        let line = match line.split_once('@') {
            Some((start, other)) => format!("{start}{}", self.connections[other.parse::<usize>().unwrap()].id),
            None => line.to_owned(),
        };
        self.connections[number].ask(&line)
    }

    /// Waits for all pushes of the step, and returns the data.
    fn settle(&mut self) -> String {
        // A read waits for the shards that have yet to apply their part of a transaction.
        let mut data = self.control.ask(&format!("mget {}", STRINGS.join(" ")));
        data.extend(LISTS.map(|list| self.control.ask(&format!("llen {list}"))));
        self.connections[..FIRST_BLOCKER].iter_mut().for_each(|connection| drop(connection.ask("unsubscribe none")));
        data
    }
}

struct Run {
    random: StdRng,
    ours: Side,
    theirs: Side,
    /// The addresses of the proxies' metrics.
    admins: Vec<String>,
    /// The lists for which each blocked connection waits.
    blocked: BTreeMap<usize, Vec<&'static str>>,
    /// For each connection, the keys that Redis may still track, but which an extra invalidation has removed here.
    untracked: [BTreeSet<String>; FIRST_BLOCKER],
    used: BTreeMap<Rule, usize>,
    history: Vec<String>,
}

impl Run {
    fn filled(&mut self, templates: &[&str]) -> String {
        let template = templates.choose(&mut self.random).unwrap();
        let word = |word: &str| match word {
            "S" => (*STRINGS.choose(&mut self.random).unwrap()).to_owned(),
            "L" => (*LISTS.choose(&mut self.random).unwrap()).to_owned(),
            "N" => self.random.random_range(0..1000).to_string(),
            _ => word.to_owned(),
        };
        Vec::from_iter(template.split(' ').map(word)).join(" ")
    }

    fn requests(&mut self) -> Vec<String> {
        match self.random.random_range(0..20) {
            0..7 => vec![self.filled(&READS)],
            7..10 => vec![self.filled(&WRITES)],
            10..12 => vec![self.filled(&SCRIPTS)],
            12..14 => vec![self.filled(&["set S N", "mset S N S N"]), self.filled(&["publish news N"])],
            14 => vec![self.filled(&["watch S", "watch S L", "unwatch"])],
            15 => vec![self.filled(&[
                "subscribe news",
                "subscribe news",
                "unsubscribe news",
                "client unblock @5",
                "client unblock @6",
            ])],
            _ => {
                let kinds = [&READS[..], &WRITES, &WRITES, &SCRIPTS, &["publish news N"]];
                let chosen = Vec::from_iter((0..3).map(|_| *kinds.choose(&mut self.random).unwrap()));
                let queued = Vec::from_iter(chosen.into_iter().map(|kind| self.filled(kind)));
                [vec!["multi".to_owned()], queued, vec!["exec".to_owned()]].concat()
            }
        }
    }

    /// Lets a connection wait for lists that are empty, and for which no other waits.
    fn block(&mut self, number: usize) {
        let count = self.random.random_range(1..=2);
        let lists = Vec::from_iter(LISTS.sample(&mut self.random, count).copied());
        let is_awaited = self.blocked.values().flatten().any(|list| lists.contains(list));
        if is_awaited || self.theirs.control.ask(&format!("exists {}", lists.join(" "))) != ":0" {
            return;
        }
        let line = format!("blpop {} 0", lists.join(" "));
        self.history.push(format!("{number}: {line}"));
        for side in [&mut self.theirs, &mut self.ours] {
            side.connections[number].client.send(&line);
            until_true("the client is blocked", || side.is_blocked(number));
        }
        self.blocked.insert(number, lists);
    }

    fn context(&self) -> String {
        format!("after\n{}", self.history[self.history.len().saturating_sub(25)..].join("\n"))
    }

    /// Asserts that a connection has all that Redis has invalidated for it, among the first `count` of its invalidations.
    fn assert_invalidated(&self, number: usize, count: Option<usize>, when: &str) {
        let ours = &self.ours.connections[number].pushes.invalidations;
        let ours = &ours[..count.unwrap_or(ours.len())];
        for key in &self.theirs.connections[number].pushes.invalidations {
            let is_known = ours.iter().any(|it| it == key || it == ALL_KEYS) || self.untracked[number].contains(key);
            assert!(is_known, "connection {number} has no invalidation of {key} {when}, {}", self.context());
        }
    }

    /// Asserts that a proxy has sent its invalidations to all of its connections.
    fn assert_proxy_has_invalidated(&mut self, proxy: usize, when: &str) {
        for number in (0..FIRST_BLOCKER).filter(|number| ROLES[*number].0 == proxy) {
            self.ours.connections[number].ask("ping");
            self.assert_invalidated(number, None, when);
        }
    }

    fn step(&mut self, actor: usize, requests: &[String]) {
        self.history.push(format!("{actor}: {}", requests.join(" | ")));
        let expected = Vec::from_iter(requests.iter().map(|line| self.theirs.ask(actor, line)));
        let data = self.theirs.settle();
        let served = Vec::from_iter(self.blocked.keys().copied().filter(|number| !self.theirs.is_blocked(*number)));
        let replies = Vec::from_iter(requests.iter().map(|line| self.ours.ask(actor, line)));
        assert_eq!(replies, expected, "{}", self.context());
        // The pop of a client that waits for several shards is a write of its own.
        let is_one_write = served.is_empty();
        if actor < FIRST_BLOCKER && is_one_write {
            self.ours.connections[actor].ask("ping");
            self.assert_invalidated(actor, None, "behind its own write");
        }
        for number in served {
            self.blocked.remove(&number);
            let [ours, theirs] = [&mut self.ours, &mut self.theirs].map(|side| side.connections[number].reply());
            assert_eq!(ours, theirs, "connection {number}, {}", self.context());
            self.assert_proxy_has_invalidated(ROLES[number].0, "before a blocking reply");
        }
        for number in (0..FIRST_BLOCKER).filter(|_| is_one_write) {
            self.check_announcement(number, requests);
        }
        assert_eq!(self.ours.settle(), data, "{}", self.context());
        (0..FIRST_BLOCKER).for_each(|number| self.compare_pushes(number, number == actor, requests));
    }

    /// Awaits the first message of a connection, which must follow the invalidations at its proxy.
    fn check_announcement(&mut self, number: usize, requests: &[String]) {
        // Each shard's part of a split command is a write of its own.
        let is_split = requests[0].starts_with("mset");
        if self.theirs.connections[number].pushes.messages.is_empty() || is_split && number > 2 {
            return;
        }
        let connection = &mut self.ours.connections[number];
        while connection.pushes.early.is_none() {
            assert_eq!(connection.read(), None);
        }
        let early = connection.pushes.early;
        self.assert_invalidated(number, early, "before its first message");
        self.assert_proxy_has_invalidated(ROLES[number].0, "before a message");
    }

    fn compare_pushes(&mut self, number: usize, is_actor: bool, requests: &[String]) {
        self.assert_invalidated(number, None, "at all");
        let [mut ours, theirs] =
            [&mut self.ours, &mut self.theirs].map(|side| std::mem::take(&mut side.connections[number].pushes));
        let names = |key: &String| requests.iter().any(|line| line.split(' ').any(|word| word == key));
        let is_compound = requests[0] == "multi" || requests[0].starts_with("eval");
        let is_read = ["get", "mget", "llen", "lrange"].iter().any(|name| requests[0].starts_with(name));
        self.untracked[number].retain(|key| !(theirs.invalidations.contains(key) || is_actor && is_read && names(key)));
        // On a busy machine, a node's invalidations may be late, and the proxy then empties the caches instead of waiting.
        if ours.invalidations.extract_if(.., |key| key == ALL_KEYS).count() > 0 {
            let late_fences = metric(&self.admins[ROLES[number].0], "pontoon_proxy_late_fences_total ");
            assert!(late_fences > Some(0), "connection {number} has lost its cache for no reason, {}", self.context());
            self.untracked[number].extend(STRINGS.into_iter().chain(LISTS).map(str::to_owned));
        }
        for key in &ours.invalidations {
            let is_extra = !theirs.invalidations.contains(key);
            assert!(!is_extra || names(key), "connection {number} has an invalidation of {key}, {}", self.context());
            // Redis tracks a key again if the same request reads it after the write.
            if is_extra || is_actor && is_compound {
                self.untracked[number].insert(key.clone());
            }
            self.note(Rule::ExtraInvalidation, is_extra);
        }
        self.note(
            Rule::RepeatedInvalidation,
            ours.invalidations.len() > BTreeSet::from_iter(&ours.invalidations).len(),
        );
        self.note(Rule::OrderByChannel, ours.messages != theirs.messages);
        let [ours, theirs] = [ours.messages, theirs.messages].map(|mut messages| {
            messages.sort_by_key(|message| message.split(' ').next().map(str::to_owned));
            messages
        });
        assert_eq!(ours, theirs, "connection {number}, {}", self.context());
    }

    fn note(&mut self, rule: Rule, is_used: bool) {
        *self.used.entry(rule).or_default() += usize::from(is_used);
    }
}

#[test]
fn clients_at_two_proxies_see_what_they_see_on_one_redis() {
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    println!("PONTOON_SEED={seed}");
    let mut cluster = Cluster::start(3, &[&[1], &[2], &[3]], &[]);
    let admins = Vec::from_iter(free_ports(2).iter().map(|port| format!("127.0.0.1:{port}")));
    admins.iter().for_each(|admin| cluster.start_proxy(&["--workers", "3", "--admin-listen", admin]));
    let redis = RedisServer::redis_8(&[]);
    let proxies = &cluster.proxies[cluster.proxies.len() - 2..];
    let mut run = Run {
        random: StdRng::seed_from_u64(seed),
        ours: Side::open(|proxy| Client::open(&proxies[proxy].address, PATIENCE).unwrap()),
        theirs: Side::open(|_| redis.client()),
        admins,
        blocked: BTreeMap::new(),
        untracked: Default::default(),
        used: BTreeMap::new(),
        history: Vec::new(),
    };
    for _ in 0..setting("PONTOON_COMMANDS").unwrap_or(3000) {
        match run.random.random_range(0..ROLES.len()) {
            actor if run.blocked.contains_key(&actor) => {}
            actor if actor >= FIRST_BLOCKER => run.block(actor),
            actor => {
                let requests = run.requests();
                run.step(actor, &requests);
            }
        }
    }
    println!("{} steps, with these differences: {:?}", run.history.len(), run.used);
    cluster.end();
}

#[test]
fn the_manual_names_each_allowed_difference() {
    let page = include_str!("../../docs/guides/pubsub.md");
    RULES.iter().for_each(|(rule, name)| assert!(page.contains(&format!("| {name} |")), "{rule:?}"));
}
