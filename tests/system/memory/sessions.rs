//! Loads whose memory stays in use between requests, or while a request waits.

use std::io;

use pontoon::random::Random;

use super::client::{Client, Pipeline, together};
use super::loads::CLIENTS_MAX;
use super::scenario::magnitude;
use super::shard::words;
use super::site::Site;

/// Limits the time of a load with short names.
const NAMES_MAX: u64 = 400_000;

/// Distinct names that would fill a container.
fn names(site: &Site, random: &mut Random) -> Vec<String> {
    let bytes = magnitude(random, 100, 60_000);
    let count = (site.scenario.container_bytes() / bytes).min(NAMES_MAX);
    println!("  {count} names of {bytes} bytes");
    let padding = "n".repeat(bytes as usize);
    (0..count).map(|number| format!("{number}{padding}")).collect()
}

pub fn subscribe(site: &Site, address: &str, random: &mut Random) -> io::Result<()> {
    let mut pipeline = Pipeline::default();
    for name in names(site, random) {
        pipeline.add(&[b"SUBSCRIBE", name.as_bytes()]);
    }
    if random.below(2) == 0 {
        pipeline.add(&[b"UNSUBSCRIBE"]);
    }
    println!("  {:?}", together(address, 1, &pipeline));
    // The proxy must also survive the end of the subscriptions.
    Client::connect(address)?.ask(&[b"PUBSUB", b"NUMPAT"]).map(drop)
}

/// The client stays with RESP2, so no invalidation arrives between its replies.
pub fn track_keys(site: &Site, address: &str, random: &mut Random) -> io::Result<()> {
    let mut pipeline = Pipeline::of(&[words("CLIENT TRACKING on")]);
    for name in names(site, random) {
        pipeline.add(&[b"GET", name.as_bytes()]);
    }
    println!("  {:?}", together(address, 1, &pipeline));
    Ok(())
}

pub fn track_prefixes(site: &Site, address: &str, random: &mut Random) -> io::Result<()> {
    const PREFIXES_PER_CLIENT: usize = 100;
    let mut clients = Vec::new();
    let mut last_reply = String::new();
    for prefixes in names(site, random).chunks(PREFIXES_PER_CLIENT).take(CLIENTS_MAX as usize) {
        let line = format!("CLIENT TRACKING on BCAST PREFIX {}", prefixes.join(" PREFIX "));
        let mut client = Client::connect(address)?;
        last_reply = client.exchange(&Pipeline::of(&[words(&line)]))?.remove(0);
        clients.push(client);
    }
    println!("  {} clients: {last_reply:.60}", clients.len());
    drop(clients);
    Client::connect(address)?.ask(&[b"PUBSUB", b"NUMPAT"]).map(drop)
}

pub fn block(site: &Site, random: &mut Random) -> io::Result<()> {
    let clients = magnitude(random, 50, CLIENTS_MAX);
    let names = names(site, random);
    let keys = names.iter().step_by(clients as usize).map(|name| format!("{{queue}}{name}"));
    let line = format!("BLPOP {} 3", Vec::from_iter(keys).join(" "));
    println!("  {clients} clients: {:?}", together(site.address(), clients, &Pipeline::of(&[words(&line)])));
    Ok(())
}

/// Each script defines many small functions, which take far more memory than their source.
pub fn compile_scripts(site: &Site, random: &mut Random) -> io::Result<()> {
    let functions = "function() end,".repeat(magnitude(random, 100, 5000) as usize);
    let count = site.scenario.data_bytes() / 4 / functions.len() as u64;
    let mut pipeline = Pipeline::default();
    for number in 0..count {
        let source = format!("local all = {{{functions}}} return redis.call('SET', KEYS[1], {number})");
        pipeline.add(&[b"EVAL", source.as_bytes(), b"1", format!("script:{}", number % 64).as_bytes()]);
    }
    println!("  {count} scripts of {} bytes: {:?}", functions.len(), together(site.address(), 1, &pipeline));
    Client::connect(site.address())?.ask(&[b"SCRIPT", b"FLUSH"]).map(drop)
}

pub fn read_across_shards(site: &Site, address: &str, random: &mut Random) -> io::Result<()> {
    const KEYS: u64 = 16;
    let reply_bytes = magnitude(random, 100_000, site.scenario.unit_bytes() / 2);
    let clients = (site.scenario.container_bytes() / reply_bytes).min(CLIENTS_MAX);
    println!("  {clients} clients read {reply_bytes} bytes each");
    let value = vec![b'v'; (reply_bytes / KEYS) as usize];
    let keys = Vec::from_iter((0..KEYS).map(|number| format!("part:{number}")));
    let mut writer = Client::connect(site.address())?;
    for key in &keys {
        writer.ask(&[b"SET", key.as_bytes(), &value])?;
    }
    let read = words(&format!("MGET {}", keys.join(" ")));
    for commands in [vec![read.clone()], vec![words("MULTI"), read, words("EXEC")]] {
        println!("  {:?}", together(address, clients, &Pipeline::of(&commands)));
    }
    Ok(())
}
