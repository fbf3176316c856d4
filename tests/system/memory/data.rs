//! Loads that fill a cluster with ordinary data of any type, and trim it.

use std::io;

use pontoon::random::Random;

use super::client::{Client, Pipeline};
use super::scenario::{magnitude, one_of};
use super::shapes::{DataType, Shape};
use super::shard::Command;
use super::site::Site;

/// Limits the time of a load with tiny items.
const COMMANDS_MAX: usize = 2_000_000;
const COMMANDS_WITH_DISK_MAX: usize = 400_000;
const BATCH_BYTES: usize = 256 << 10;
/// Items that one command adds, if it can add several.
const ITEMS_PER_COMMAND: usize = 64;
/// How much of its limit a full cache is given again, in percent.
const TURNOVER_PERCENT: u64 = 25;

/// Many keys of one shape.
pub struct Dataset {
    shape: Shape,
    prefix: String,
    keys: u64,
    client: Client,
}

impl Dataset {
    /// Adds keys until a store refuses them, or a cache has evicted for a while.
    pub fn fill(site: &Site, random: &mut Random) -> io::Result<Self> {
        let data_type = if random.below(4) == 0 { DataType::Value } else { one_of(random, &DataType::ALL) };
        let key_bytes_max = one_of(random, &[100, 2000, 100_000]);
        let shape = Shape::draw(random, data_type, key_bytes_max);
        let prefix = format!("d{}", random.below(1000));
        let mut data = Self { shape, prefix, keys: 0, client: Client::connect(site.address())? };
        let evicted_before = site.evicted_keys().map_err(io::Error::other)?;
        let mut keys_max = u64::MAX;
        let mut sent = 0;
        let commands_max = if site.scenario.has_disk { COMMANDS_WITH_DISK_MAX } else { COMMANDS_MAX };
        while sent < commands_max && data.keys < keys_max {
            let mut batch = Batch::default();
            while batch.bytes < BATCH_BYTES {
                batch.add(merged(shape.build(&shape.key(&data.prefix, data.keys))));
                data.keys += 1;
            }
            let replies = data.client.exchange(&batch.pipeline)?;
            sent += replies.len();
            let is_refused = replies.iter().any(|reply| reply.starts_with("-OOM") || reply.starts_with("-TIMEOUT"));
            if is_refused {
                break;
            }
            if keys_max == u64::MAX && site.evicted_keys().map_err(io::Error::other)? > evicted_before {
                keys_max = data.keys + data.keys * TURNOVER_PERCENT / 100;
            }
        }
        let used_mib = site.used_bytes().map_err(io::Error::other)? >> 20;
        println!("  {} keys of {shape:?}; the fullest node has {used_mib} MiB", data.keys);
        Ok(data)
    }

    /// Removes most items of every key.
    pub fn trim(&mut self, random: &mut Random) -> io::Result<()> {
        let kept = magnitude(random, 1, self.shape.items.div_ceil(3));
        println!("  trimming to {kept} items");
        let mut batch = Batch::default();
        for number in 0..self.keys {
            batch.add(merged(self.shape.trim(&self.shape.key(&self.prefix, number), kept)));
            if batch.bytes >= BATCH_BYTES || number + 1 == self.keys {
                self.client.exchange(&std::mem::take(&mut batch).pipeline)?;
            }
        }
        Ok(())
    }
}

#[derive(Default)]
struct Batch {
    pipeline: Pipeline,
    bytes: usize,
}

impl Batch {
    fn add(&mut self, commands: Vec<Command>) {
        for command in commands {
            self.bytes += command.iter().map(Vec::len).sum::<usize>();
            self.pipeline.add(&Vec::from_iter(command.iter().map(Vec::as_slice)));
        }
    }
}

/// Joins the commands for one key that can take several items.
fn merged(commands: Vec<Command>) -> Vec<Command> {
    const VARIADIC: [&[u8]; 7] = [b"RPUSH", b"SADD", b"HSET", b"ZADD", b"PFADD", b"SREM", b"HDEL"];
    let mut merged: Vec<Command> = Vec::new();
    for mut command in commands {
        match merged.last_mut() {
            Some(last) if last[0] == command[0] && VARIADIC.contains(&&*last[0]) && last.len() < ITEMS_PER_COMMAND => {
                last.extend(command.drain(2..));
            }
            _ => merged.push(command),
        }
    }
    merged
}
