//! Random rules and requests go to a proxy and to a `redis-server`, and their verdicts are compared: of the rules themselves, of
//! `ACL DRYRUN`, and of the request when the user makes it.
//!
//! With Redis 7.2 in the PATH texts are compared byte for byte, and `ACL GETUSER` too; 7.0 has other words for the same verdicts.
//! `PONTOON_SEED` sets the seed, and `PONTOON_RULES` how many users are made up.

use std::collections::BTreeMap;

use pontoon::protocol::access::check_names;
use pontoon::protocol::command::{Category, CommandSpec, Flag, all_with_foreign};
use pontoon::random::Random;
use pontoon::topology::ShardsFile;

use super::fixture::{Proxy, file};
use crate::support::resp::Client;
use crate::support::{RedisServer, until_true};

const USERS_AT_ONCE: u64 = 250;
const REQUESTS_OF_EACH: usize = 4;
const PATTERNS: &[&str] = &["a*", "a:*", "b*", "?", "[ab]*", "[^a]*", "*:1", "a\\*", "a", "1", "*t*", "**"];
const WORDS: &[&str] = &["a", "a:1", "a:2", "ab", "b", "b:1", "a*", "b*", "c", "1", "1", "2", "0"];
const OTHER_RULES: &str = "allkeys ~* %R~* %W~* resetkeys allchannels &* resetchannels +@all +@all allcommands -@all nocommands \
    clearselectors reset +select|1 +get|a %X~a (";
/// They come last: a name that a later rule makes void is not looked up.
const UNKNOWN_NAMES: [&str; 4] = [" -get|a", " +nosuch", " +@nosuch", " +config|nosuch"];
/// They need rights to keys that they do not name: docs/operations/users.md.
const STRICTER: [&str; 7] = ["keys", "scan", "randomkey", "sync", "flushall", "flushdb", "swapdb"];
/// They are not queued in a transaction, or Redis refuses them before it looks at the user.
const DRY_ONLY: [&str; 7] = ["exec", "discard", "quit", "reset", "debug", "save", "shutdown"];
/// Only a cluster of nodes serves them, and this proxy is in front of a Redis server.
const OF_NODES: [&str; 10] = [
    "function|help",
    "function|kill",
    "module|help",
    "module|load",
    "module|loadex",
    "module|unload",
    "restore-asking",
    "script|debug",
    "script|help",
    "script|kill",
];

struct Maker {
    random: Random,
    /// What both know.
    specs: Vec<&'static CommandSpec>,
}

impl Maker {
    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.random.below(of.len())]
    }

    /// Mostly about the commands that will be asked.
    fn rule(&mut self, asked: &[&'static CommandSpec]) -> String {
        let (sign, spec) = (self.pick(&["+", "+", "-"]), self.pick(asked));
        match self.random.below(12) {
            0..=3 => format!("{}{}", self.pick(&["~", "~", "%R~", "%W~", "%rw~"]), self.pick(PATTERNS)),
            4 => format!("&{}", self.pick(PATTERNS)),
            5 => format!("{sign}{}", spec.name.to_uppercase()),
            6 => format!("{sign}{}", spec.name.split('|').next().unwrap()),
            7 | 8 => format!("{sign}@{}", self.pick(&spec.categories.names().collect::<Vec<_>>())),
            9 => {
                // The oracle has no modules, and so lacks their categories.
                let known = Category::names().filter(|name| !matches!(*name, "json" | "bloom" | "search"));
                format!("{sign}@{}", self.pick(&known.collect::<Vec<_>>()))
            }
            _ => self.pick(&OTHER_RULES.split(' ').collect::<Vec<_>>()).to_owned(),
        }
    }

    fn rules(&mut self, asked: &[&'static CommandSpec]) -> String {
        let selectors = (0..self.pick(&[1, 1, 2, 3])).map(|number| {
            let start = self.pick(&["+@all", "-@all"]);
            let rules = (0..=self.random.below(7)).map(|_| self.rule(asked)).collect::<Vec<_>>().join(" ");
            if number == 0 { format!("{start} {rules}") } else { format!("({start} {rules})") }
        });
        let rules = selectors.collect::<Vec<_>>().join(" ");
        format!("{rules} on nopass +multi +discard{}", UNKNOWN_NAMES.get(self.random.below(200)).unwrap_or(&""))
    }

    fn request(&mut self, spec: &CommandSpec) -> String {
        let options: &[&str] = match spec.name {
            "set" => &["_ _", "_ get", "_ _ NX GET"],
            "bitfield" => &["_", "_ GET u8 0", "_ OVERFLOW SAT GET u8 0", "_ GET u8 0 SET u8 0 1", "_ GET _"],
            "sort" => &["_", "_ STORE _", "_ BY _ LIMIT 0 1 STORE _", "_ GET _", "_ STORE _ STORE _"],
            "georadius" => &["_ 0 0 1 m", "_ 0 0 1 m STORE _", "_ 0 0 1 m STOREDIST _"],
            "xread" => &["STREAMS _ 0", "COUNT 1 STREAMS _ _ 0 0"],
            "xreadgroup" => &["GROUP _ _ STREAMS _ _ 0 0"],
            // Without a source Redis overlooks the key.
            "pfmerge" => &["_ _", "_ _ _"],
            "mset" | "msetnx" => &["_ _", "_ _ _ _"],
            _ if spec.categories.has(Category::Scripting) && !spec.keys.is_empty() => &["_ 0", "_ 1 _ _", "_ 2 _ _"],
            _ => &[],
        };
        let mut words: Vec<&str> = spec.name.split('|').collect();
        if options.is_empty() {
            let more = if spec.arity < 0 { self.random.below(3) } else { 0 };
            words.resize(usize::from(spec.arity.unsigned_abs()) + more, "_");
        } else {
            words.extend(self.pick(options).split(' '));
        }
        words.into_iter().map(|word| if word == "_" { self.pick(WORDS) } else { word }).collect::<Vec<_>>().join(" ")
    }
}

/// What a reply says of rights.
fn verdict(reply: &str) -> &'static str {
    let is_denial = reply.contains("o permissions to") || reply.contains("ACL permissions");
    ["command", "channel", "key", "SORT"]
        .into_iter()
        .find(|kind| is_denial && reply.contains(kind))
        .unwrap_or("allowed")
}

/// The reply to a user's request. Those that block, subscribe or are about the server are only queued, which has them judged.
fn make(client: &mut Client, user: &str, spec: &CommandSpec, request: &str) -> String {
    assert_eq!(client.ask(&format!("AUTH {user} x")), "+OK");
    let changes_connection = spec.name == "watch" || spec.name.ends_with("subscribe");
    if !spec.keys.is_empty() && !spec.flags.has(Flag::Blocking) && !changes_connection {
        return client.ask(request);
    }
    assert_eq!(client.ask("MULTI"), "+OK");
    let reply = client.ask(request);
    client.ask("DISCARD");
    reply
}

fn table(name: &str, rules: &str) -> String {
    format!("[[user]]\nname = '{name}'\nrules = '{rules}'\nunchecked_scripts = true\n")
}

#[test]
fn random_rules_and_requests_get_the_verdicts_of_redis() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let (behind, oracle) = (RedisServer::start(&[]), RedisServer::start(&[]));
    let head = |version| file(version, "", &[&[&behind]]) + &table("default", "on nopass ~* &* +@all");
    let proxy = Proxy::start(&head(1), &[]);
    let mut redis = oracle.client();
    let is_exact = redis.ask("INFO server").contains("redis_version:7.2.");
    // `MIGRATE` needs the right to all keys here, since the table cannot tell which it names.
    let specs = all_with_foreign().filter(|spec| spec.subcommands.is_empty() && spec.name != "migrate");
    let is_same = |spec: &&CommandSpec| {
        redis.ask(&format!("COMMAND INFO {}", spec.name)).contains(&format!(" {} :{} ", spec.name, spec.arity))
    };
    let specs = specs.filter(is_same).collect();
    let mut maker = Maker { random: Random::new(number("PONTOON_SEED", 1)), specs };
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for version in (2..).take(number("PONTOON_RULES", 1_000).div_ceil(USERS_AT_ONCE) as usize) {
        let (mut text, mut users) = (head(version) + &table(&format!("v{version}"), "on nopass"), Vec::new());
        for name in (0..USERS_AT_ONCE).map(|number| format!("u{number}")) {
            let asked = [(); REQUESTS_OF_EACH].map(|()| maker.specs[maker.random.below(maker.specs.len())]);
            let rules = maker.rules(&asked);
            let read =
                ShardsFile::parse(&(head(1) + &table(&name, &rules)), "f").and_then(|file| check_names(&file, "f"));
            let said = redis.ask(&format!("ACL SETUSER {name} reset {rules}"));
            // 7.0 forgets a selector in which another one begins.
            assert!(read.is_ok() == (said == "+OK") || !is_exact && rules.contains(" ( "), "{rules}: {read:?}, {said}");
            *counts.entry(if read.is_ok() { "valid rules" } else { "invalid rules" }).or_default() += 1;
            if read.is_ok() {
                text += &table(&name, &rules);
                users.push((name, rules, asked));
            }
        }
        proxy.edit(&text);
        let (mut admins, mut clients) = ([proxy.client(), oracle.client()], [proxy.client(), oracle.client()]);
        for client in [&mut admins[0], &mut clients[0]] {
            until_true("the edit is followed", || client.ask("ACL USERS").ends_with(&format!("v{version}")));
        }
        for (name, rules, asked) in users {
            let [ours, theirs] = admins.each_mut().map(|admin| admin.ask(&format!("ACL GETUSER {name}")));
            assert!(!is_exact || ours == theirs || ours.contains("%RW~*"), "{rules}\n{ours}\n{theirs}");
            for spec in asked {
                let request = maker.request(spec);
                let mut compare = |[ours, theirs]: [String; 2], is_dry: bool| {
                    let is_stricter =
                        STRICTER.contains(&spec.name) && ours.contains("all keys") && verdict(&theirs) == "allowed";
                    // What no user may send to Redis servers is refused before the user is looked at.
                    let is_stricter = is_stricter || !is_dry && ours.contains("is not for clients of a proxy");
                    let by_text = is_exact && (is_dry || verdict(&theirs) != "allowed");
                    let is_same = if by_text { ours == theirs } else { verdict(&ours) == verdict(&theirs) };
                    assert!(is_same || is_stricter, "{rules}\n{request}\nours: {ours}\ntheirs: {theirs}");
                    *counts.entry(if is_stricter { "stricter" } else { verdict(&ours) }).or_default() += 1;
                };
                compare(admins.each_mut().map(|admin| admin.ask(&format!("ACL DRYRUN {name} {request}"))), true);
                if !DRY_ONLY.contains(&spec.name) && !OF_NODES.contains(&spec.name) {
                    compare(clients.each_mut().map(|client| make(client, &name, spec, &request)), false);
                }
            }
        }
    }
    println!("{counts:?}");
    assert!(["allowed", "command", "key", "channel", "invalid rules"].iter().all(|kind| counts.contains_key(kind)));
}
