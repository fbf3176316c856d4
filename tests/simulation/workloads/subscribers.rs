//! Publishers, subscribers and caches, and what they may expect.
//!
//! A subscriber that is still connected at the end must have received every acknowledged message sent after its
//! subscription was confirmed, once and in its publisher's order. No client cache may end with a stale value. Scripts
//! publish too, and each creates a unique key, which causes a keyspace event and an invalidation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pontoon::topology::Slot;
use pontoon::topology::gates::LOGGED_MESSAGES_FROM;

use crate::checkers::history::Reply;
use crate::replies::{self, Answer};
use crate::streams::{Host, Parcel, StreamId};
use crate::workload::{command, tags};
use crate::world::{Due, World};

/// The numbers of these clients begin here.
pub const FIRST: usize = 1_000;
/// After healing, every worker reconnects to every node within this time.
const DELIVERED_WITHIN_US: u64 = 4_000_000;
/// Publishers switch to a new channel at this interval, so that subscriptions start under all faults.
const CHANNEL_US: u64 = 400_000;
const SCRIPT: &str = "redis.call('set', KEYS[1], 1) return redis.call('publish', ARGV[1], ARGV[2])";
const NEW_KEYS: &str = "__keyevent@0__:new";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Publisher,
    Script,
    Subscriber,
    Watcher,
    Cache,
}

const ROLES: [Role; 8] = {
    use Role::*;
    [Publisher, Publisher, Script, Subscriber, Subscriber, Watcher, Cache, Cache]
};

#[derive(Debug)]
struct Published {
    channel: String,
    /// The key that its script or transaction makes.
    key: Option<String>,
    stream: StreamId,
    /// The publisher's proxy, and which life of it.
    by: (usize, u64),
    start_us: u64,
    is_acknowledged: bool,
}

/// What a reply is awaited for.
enum Asked {
    Setting,
    Subscription(String),
    Message(usize),
    Key(String),
}

#[derive(Default)]
struct Connection {
    stream: StreamId,
    proxy: usize,
    input: Vec<u8>,
    asked: VecDeque<Asked>,
    /// When each subscription was confirmed.
    since_us: BTreeMap<String, u64>,
    heard: Vec<usize>,
    /// Keys that it has cached as absent.
    absent: BTreeSet<String>,
    logs_messages: bool,
}

#[derive(Default)]
pub struct Listeners {
    connections: BTreeMap<usize, Connection>,
    ended: Vec<Connection>,
    published: Vec<Published>,
    /// The messages by the keys of their scripts.
    keys: BTreeMap<String, usize>,
    tag: String,
    /// Whether the cluster has logged transactions' messages from the start. Otherwise they would take another route than scripts'.
    logs_messages: bool,
    /// Messages that subscribers have got.
    pub delivered: usize,
}

impl Listeners {
    pub fn start(&mut self, world: &mut World) {
        self.tag = tags().nth(world.random.below(tags().count())).expect("one of them").1.to_string();
        self.logs_messages = world.catalog.level >= LOGGED_MESSAGES_FROM;
        (0..ROLES.len()).for_each(|number| world.schedule(200_000, Due::Client { client: FIRST + number }));
    }

    pub fn act(&mut self, world: &mut World, client: usize) {
        let pause_us = world.random.within(1_000, 80_000);
        world.schedule(pause_us, Due::Client { client });
        let role = ROLES[client - FIRST];
        let Some(connection) = self.connections.get_mut(&client) else { return self.connect(world, client, role) };
        if !connection.asked.is_empty() {
            return;
        }
        let [channel, sharded] = ["c", "s"].map(|kind| format!("{kind}{}", world.now_us / CHANNEL_US));
        let next_key = format!("{{{}}}:made{}", self.tag, self.keys.len());
        match role {
            Role::Publisher | Role::Script => {
                for _ in 0..if role == Role::Script { 1 } else { world.random.within(1, 3) } {
                    let id = self.published.len();
                    let key = (role == Role::Script).then(|| next_key.clone());
                    self.keys.extend(key.clone().map(|key| (key, id)));
                    let channel = connection.publish(world, id, key.as_deref(), [&channel, &sharded]).to_owned();
                    let (stream, by) = (connection.stream, (connection.proxy, world.proxies[connection.proxy].life));
                    self.published.push(Published {
                        channel,
                        key,
                        stream,
                        by,
                        start_us: world.now_us,
                        is_acknowledged: false,
                    });
                }
                // They race with the script.
                let caches = self.connections.iter_mut().filter(|(client, _)| ROLES[**client - FIRST] == Role::Cache);
                for (_, cache) in caches.filter(|(_, cache)| role == Role::Script && cache.asked.len() < 4) {
                    cache.ask(world, &["GET", &next_key], Asked::Key(next_key.clone()));
                }
            }
            Role::Subscriber if !connection.since_us.contains_key(&channel) => {
                let word = if world.random.per_mille(300) { "PSUBSCRIBE" } else { "SUBSCRIBE" };
                connection.ask(world, &[word, &channel], Asked::Subscription(channel.clone()));
                connection.ask(world, &["SSUBSCRIBE", &sharded], Asked::Subscription(sharded.clone()));
            }
            Role::Subscriber | Role::Watcher | Role::Cache => {}
        }
    }

    fn connect(&mut self, world: &mut World, client: usize, role: Role) {
        let proxy = world.random.below(world.proxies.len());
        if world.proxies[proxy].running.is_none() {
            return;
        }
        let stream = world.open_stream(Host::Client(client), Host::Proxy(proxy));
        let connection = self.connections.entry(client).or_insert(Connection {
            stream,
            proxy,
            logs_messages: self.logs_messages,
            ..Connection::default()
        });
        match role {
            Role::Watcher => {
                connection.ask(world, &["CONFIG", "SET", "notify-keyspace-events", "En"], Asked::Setting);
                connection.ask(world, &["SUBSCRIBE", NEW_KEYS], Asked::Subscription(NEW_KEYS.to_owned()));
            }
            Role::Cache => {
                connection.ask(world, &["HELLO", "3"], Asked::Setting);
                connection.ask(world, &["CLIENT", "TRACKING", "ON"], Asked::Setting);
            }
            _ => connection.ask(world, &["PING"], Asked::Setting),
        }
    }

    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        let Some(connection) = self.connections.get_mut(&client).filter(|it| it.stream == stream) else { return };
        let Parcel::Bytes(bytes) = parcel else { return self.ended.extend(self.connections.remove(&client)) };
        connection.input.extend_from_slice(&bytes);
        // The error of a `PUBLISH` may stand within the reply to its transaction.
        while let start = if connection.input.starts_with(b"*1\r\n") { 4 } else { 0 }
            && let Some((answer, length)) = replies::parse(&connection.input[start..])
        {
            connection.input.drain(..start + length);
            world.tell(|| format!("listener {client} at proxy {} hears {answer:?}", connection.proxy));
            let parts = if let Answer::Value(Reply::List(parts)) = &answer { &parts[..] } else { &[] };
            match parts {
                [word, .., body] if text(word).ends_with("message") => {
                    connection.heard.extend(text(body).parse().ok().or(self.keys.get(text(body)).copied()));
                    self.delivered += 1;
                }
                [_, Reply::List(keys)] => keys.iter().for_each(|key| _ = connection.absent.remove(text(key))),
                [_, Reply::Nil] => connection.absent.clear(),
                _ => match (connection.asked.pop_front().expect("a reply that nobody waits for"), &answer) {
                    // Its proxy has not learned the feature level yet.
                    (Asked::Setting | Asked::Subscription(_), Answer::Error(_)) => {
                        world.close_end(stream, 0);
                        return self.ended.extend(self.connections.remove(&client));
                    }
                    (Asked::Subscription(channel), _) => _ = connection.since_us.insert(channel, world.now_us),
                    (Asked::Message(id), Answer::Value(_)) => self.published[id].is_acknowledged = true,
                    (Asked::Key(key), Answer::Value(Reply::Nil)) => _ = connection.absent.insert(key),
                    _ => {}
                },
            }
        }
    }

    /// Whether all expected messages have arrived. This must hold soon after `healed_us`.
    pub fn are_served(&self, world: &World, healed_us: u64) -> bool {
        let owed = self.connections.iter().find_map(|(client, it)| Some((client, it.proxy, self.owed_to(it, world)?)));
        assert!(
            owed.is_none() || world.now_us < healed_us + DELIVERED_WITHIN_US,
            "listener, proxy, never came: {owed:?}"
        );
        owed.is_none()
    }

    fn owed_to(&self, connection: &Connection, world: &World) -> Option<String> {
        let heard: BTreeSet<&usize> = connection.heard.iter().collect();
        // A clock that runs too fast by several percent makes a late message seem older than a young subscription.
        let margin_us = if world.faults.contains_key("clock rate") { CHANNEL_US } else { 0 };
        let is_owed = |(id, it): &(usize, &Published)| {
            let listens =
                |channel: &str| connection.since_us.get(channel).is_some_and(|since| since + margin_us < it.start_us);
            let is_wanted = match &it.key {
                Some(key) if connection.absent.contains(key) => return true,
                Some(_) => listens(&it.channel) || listens(NEW_KEYS),
                // Its proxy and its relay may both have died.
                None => listens(&it.channel) && world.proxies[it.by.0].life == it.by.1,
            };
            is_wanted && !heard.contains(id)
        };
        let owed = self.published.iter().enumerate().filter(|(_, it)| it.is_acknowledged).find(is_owed);
        owed.map(|owed| format!("{owed:?}")).or((!connection.asked.is_empty()).then(|| "a reply".to_owned()))
    }

    /// Checks that no message was duplicated, or overtook an earlier one that its publisher sent by the same route.
    pub fn check_order(&self, world: &World) {
        let slot = Slot::of_key(self.tag.as_bytes());
        let has_moved = world.catalog.range_of(slot).epoch.0 > 1 || world.invariants.has_moved(slot);
        for connection in self.connections.values().chain(&self.ended) {
            let (mut seen, mut last) = (BTreeSet::new(), BTreeMap::new());
            for id in &connection.heard {
                let it = &self.published[*id];
                assert!(seen.insert(id), "message {id} came twice: {it:?}");
                let way = (it.stream, it.channel.strip_prefix('s'));
                if it.key.is_none() || it.is_acknowledged && !has_moved {
                    assert!(last.insert(way, id) < Some(id), "message {id} came after a later one: {it:?}");
                }
            }
        }
    }
}

impl Connection {
    fn ask(&mut self, world: &mut World, words: &[&str], asked: Asked) {
        world.tell(|| format!("a listener at proxy {} says {words:?}", self.proxy));
        world.send_bytes(self.stream, 0, command(words));
        self.asked.push_back(asked);
    }

    /// Publishes in one of the ways that there are; returns to which channel.
    fn publish<'a>(
        &mut self,
        world: &mut World,
        id: usize,
        key: Option<&str>,
        [channel, sharded]: [&'a str; 2],
    ) -> &'a str {
        let (body, asked) = (id.to_string(), Asked::Message(id));
        match (key, world.random.below(5)) {
            (Some(key), 0 | 1) if self.logs_messages => {
                self.ask(world, &["MULTI"], Asked::Setting);
                self.ask(world, &["SET", key, "1"], Asked::Setting);
                self.ask(world, &["PUBLISH", channel, &body], Asked::Setting);
                self.ask(world, &["EXEC"], asked);
            }
            (Some(key), _) => self.ask(world, &["EVAL", SCRIPT, "1", key, channel, &body], asked),
            (None, 0) => {
                self.ask(world, &["SPUBLISH", sharded, &body], asked);
                return sharded;
            }
            (None, 1) => {
                self.ask(world, &["MULTI"], Asked::Setting);
                self.ask(world, &["PUBLISH", channel, &body], Asked::Setting);
                self.ask(world, &["EXEC"], asked);
            }
            (None, _) => self.ask(world, &["PUBLISH", channel, &body], asked),
        }
        channel
    }
}

pub fn text(reply: &Reply) -> &str {
    if let Reply::Text(bytes) = reply { std::str::from_utf8(bytes).expect("text") } else { "" }
}
