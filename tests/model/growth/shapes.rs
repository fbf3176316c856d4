//! Ordinary data of every type: the commands that build it, change it and trim it.

use pontoon::random::Random;

use super::shard::{Command, words};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataType {
    /// A string that is written whole.
    Value,
    /// A string that grows by `APPEND`.
    Log,
    HyperLogLog,
    List,
    Set,
    Hash,
    /// A hash whose fields expire.
    Sessions,
    SortedSet,
    Stream,
    Queue,
    JsonArray,
    JsonObject,
    Bloom,
}

impl DataType {
    pub const ALL: [Self; 13] = [
        Self::Value,
        Self::Log,
        Self::HyperLogLog,
        Self::List,
        Self::Set,
        Self::Hash,
        Self::Sessions,
        Self::SortedSet,
        Self::Stream,
        Self::Queue,
        Self::JsonArray,
        Self::JsonObject,
        Self::Bloom,
    ];
}

/// What many keys have in common.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub data_type: DataType,
    pub name_bytes: usize,
    pub items: u64,
    pub item_bytes: usize,
    pub expires: bool,
}

/// A number in this range, with the same chance for each order of magnitude.
pub fn magnitude(random: &mut Random, least: u64, most: u64) -> u64 {
    let exponent = random.below(1001) as f64 / 1000.0;
    (least as f64 * (most as f64 / least as f64).powf(exponent)) as u64
}

impl Shape {
    /// A key's items have at most `bytes_max` in all.
    pub fn draw(random: &mut Random, data_type: DataType, bytes_max: u64) -> Self {
        let item_bytes = magnitude(random, 1, bytes_max.min(5000));
        let items_max = if data_type == DataType::Value { 1 } else { (bytes_max / (item_bytes + 16)).max(1) };
        Self {
            data_type,
            name_bytes: magnitude(random, 8, 64) as usize,
            items: magnitude(random, 1, items_max),
            item_bytes: item_bytes as usize,
            expires: random.below(2) == 0,
        }
    }

    pub fn key(&self, prefix: &str, number: u64) -> String {
        format!("{:k<width$}", format!("{prefix}:{number}:"), width = self.name_bytes)
    }

    fn item(&self, number: u64) -> String {
        format!("{number:v<width$}", width = self.item_bytes)
    }

    /// Creates a key with all its items.
    pub fn build(&self, key: &str) -> Vec<Command> {
        let mut commands = match self.data_type {
            DataType::JsonArray => vec![words(&format!("JSON.SET {key} $ []"))],
            DataType::JsonObject => vec![words(&format!("JSON.SET {key} $ {{}}"))],
            _ => Vec::new(),
        };
        commands.extend((0..self.items).map(|number| self.add(key, number)));
        if self.expires {
            commands.push(words(&format!("EXPIRE {key} 9999")));
        }
        commands
    }

    pub fn add(&self, key: &str, number: u64) -> Command {
        let item = self.item(number);
        words(&match self.data_type {
            DataType::Value => format!("SET {key} {item} KEEPTTL"),
            DataType::Log => format!("APPEND {key} {item}"),
            DataType::HyperLogLog => format!("PFADD {key} {item}"),
            DataType::List => format!("RPUSH {key} {item}"),
            DataType::Set => format!("SADD {key} {item}"),
            DataType::Hash => format!("HSET {key} f{number} {item}"),
            DataType::Sessions => format!("HSETEX {key} EX 9999 FIELDS 1 f{number} {item}"),
            DataType::SortedSet => format!("ZADD {key} {number} {item}"),
            DataType::Stream => format!("XADD {key} * f {item}"),
            DataType::Queue => format!("TASK.PUT {key} {item} ID t{number}"),
            DataType::JsonArray => format!("JSON.ARRAPPEND {key} $ \"{item}\""),
            DataType::JsonObject => format!("JSON.SET {key} $.f{number} \"{item}\""),
            DataType::Bloom => format!("BF.ADD {key} {item}"),
        })
    }

    /// Removes all items but the last few. Strings get shorter instead, and sketches stay as they are.
    pub fn trim(&self, key: &str, kept: u64) -> Vec<Command> {
        let removed = 0..self.items.saturating_sub(kept);
        let lines = match self.data_type {
            DataType::Value | DataType::Log => vec![format!("SET {key} {kept} KEEPTTL")],
            DataType::HyperLogLog | DataType::Bloom => Vec::new(),
            DataType::List => vec![format!("LTRIM {key} -{kept} -1")],
            DataType::Set => removed.map(|number| format!("SREM {key} {}", self.item(number))).collect(),
            DataType::Hash | DataType::Sessions => removed.map(|number| format!("HDEL {key} f{number}")).collect(),
            DataType::SortedSet => vec![format!("ZREMRANGEBYRANK {key} 0 -{}", kept + 1)],
            DataType::Stream => vec![format!("XTRIM {key} MAXLEN {kept}")],
            DataType::Queue => removed.map(|number| format!("TASK.DEL {key} t{number}")).collect(),
            DataType::JsonArray => vec![format!("JSON.ARRTRIM {key} $ -{kept} -1")],
            DataType::JsonObject => removed.map(|number| format!("JSON.DEL {key} $.f{number}")).collect(),
        };
        lines.iter().map(|line| words(line)).collect()
    }
}
