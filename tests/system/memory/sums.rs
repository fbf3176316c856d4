//! Loads in which no request is large, but many add up: over all shards, all clients or all consumer groups.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use pontoon::net::descriptors;
use pontoon::net::tls::TlsClient;
use pontoon::protocol::resp::request::request_of;
use pontoon::random::Random;

use super::client::{Client, Pipeline, together};
use super::scenario::{MIB, magnitude};
use super::shard::words;
use super::site::Site;

/// Enough keys with hash tags of their own for most shards to get one.
fn spread(site: &Site, prefix: &str) -> Vec<String> {
    (0..site.scenario.shards.max(8)).map(|number| format!("{prefix}:{number}")).collect()
}

pub fn store_in_transactions(site: &Site, random: &mut Random) -> io::Result<()> {
    const VALUES: u64 = 100;
    let value = vec![b'v'; magnitude(random, 2000, site.scenario.unit_bytes() / 2 / VALUES) as usize];
    let clients = (site.scenario.container_bytes() / (VALUES * value.len() as u64)).min(200);
    let mut pipeline = Pipeline::of(&[words("MULTI")]);
    for number in 0..VALUES {
        pipeline.add(&[b"SETEX", format!("page:{number}").as_bytes(), b"600", &value]);
    }
    pipeline.add(&[b"EXEC"]);
    println!(
        "  {clients} transactions, with values of {} bytes: {:?}",
        value.len(),
        together(site.address(), clients, &pipeline)
    );
    Ok(())
}

pub fn move_between_shards(site: &Site, random: &mut Random) -> io::Result<()> {
    const SCRIPT: &str = "redis.call('SET', KEYS[1], string.rep('v', ARGV[1])) redis.call('RENAME', KEYS[1], KEYS[2]) \
        return redis.call('GETDEL', KEYS[2])";
    let value_bytes = magnitude(random, 100_000, site.scenario.unit_bytes() / 8);
    let clients = (site.scenario.container_bytes() / value_bytes).min(200);
    let run = |client: u64| {
        let request =
            ["EVAL", SCRIPT, "2", &format!("from:{client}"), &format!("to:{client}"), &value_bytes.to_string()];
        let reply = Client::connect(site.address())?.ask(&request.map(str::as_bytes))?;
        Ok(String::from_iter(reply.chars().take(60)))
    };
    let outcomes: io::Result<BTreeSet<String>> = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..clients).map(|client| scope.spawn(move || run(client))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    println!("  {clients} scripts move {value_bytes} bytes each: {:?}", outcomes?);
    Ok(())
}

/// Together they would take more than the container.
pub fn block_in_all_shards(site: &Site) -> io::Result<()> {
    const KEYS: u64 = 60;
    const KEY_BYTES: u64 = 600;
    let clients = (site.scenario.container_bytes() / (KEYS * KEY_BYTES)).min(8000);
    let block = |number: u64| {
        let keys = String::from_iter((0..KEYS).map(|key| format!("{{waiter:{number}}}{key} ")));
        let client = Client::connect(site.address())?;
        client.send(&Pipeline::of(&[words(&format!("BLPOP {keys}10"))])).map(|()| client)
    };
    descriptors::raise_limit();
    let waiters = (0..clients).map(block).collect::<io::Result<Vec<_>>>()?;
    let replies = waiters.into_iter().map(|mut client| client.skip_reply());
    println!("  {clients} clients: {:?}", replies.collect::<io::Result<BTreeSet<_>>>()?);
    Ok(())
}

pub fn publish_from_scripts(site: &Site, random: &mut Random) -> io::Result<()> {
    const SCRIPT: &[u8] =
        b"for i = 1, 10 do redis.call('PUBLISH', KEYS[1], ARGV[1]) end return redis.call('INCR', KEYS[1])";
    let message = vec![b'm'; magnitude(random, 5000, 100_000) as usize];
    let mut subscriber = Client::connect(site.address())?;
    subscriber.ask(&[b"PSUBSCRIBE", b"room:*"])?;
    let mut pipeline = Pipeline::default();
    let calls = site.scenario.container_bytes() / 4 / 10 / message.len() as u64;
    for key in spread(site, "room").iter().cycle().take(calls as usize) {
        pipeline.add(&[b"EVAL", SCRIPT, b"1", key.as_bytes(), &message]);
    }
    let outcomes = subscriber.discarding_during(|| together(site.address(), 4, &pipeline))?;
    println!("  messages of {} bytes: {outcomes:?}", message.len());
    Ok(())
}

pub fn leave_entries_pending(site: &Site, random: &mut Random) -> io::Result<()> {
    const ADD: &[u8] = b"for i = 1, 2000 do redis.call('XADD', KEYS[1], '*', 'n', '1') end";
    const BATCHES: usize = 50;
    let groups = magnitude(random, 4, 40);
    let mut client = Client::connect(site.address())?;
    for _ in 0..BATCHES {
        client.ask(&[b"EVAL", ADD, b"1", b"events"])?;
    }
    let mut last = None;
    for group in 0..groups {
        let mut commands =
            vec![words(&format!("XREADGROUP GROUP {group} worker COUNT 1000 STREAMS events >")); 2 * BATCHES];
        commands.insert(0, words(&format!("XGROUP CREATE events {group} 0")));
        last = client.exchange(&Pipeline::of(&commands))?.pop();
    }
    println!("  {groups} groups: {last:?}");
    client.ask(&[b"DEL", b"events"]).map(drop)
}

/// With `disk`, most of them are cold.
pub fn edit_large_hashes(site: &Site, random: &mut Random) -> io::Result<()> {
    const ADD: &[u8] = b"for i = 1, 128 do redis.call('HSET', KEYS[1], ARGV[1] .. ':' .. i, ARGV[2]) end";
    let keys = &spread(site, "tenant")[..8];
    let mib = magnitude(random, 4, site.scenario.container_bytes() / 6 / MIB);
    let mut client = Client::connect(site.address())?;
    for key in keys {
        for batch in 0..mib {
            let field = Vec::from_iter((0..8192).map(|_| random.next() as u8));
            client.ask(&[b"EVAL", ADD, b"1", key.as_bytes(), batch.to_string().as_bytes(), &field])?;
        }
    }
    let edits = Vec::from_iter(keys.iter().map(|key| words(&format!("HSET {key} seen 1"))));
    println!("  hashes of {mib} MiB: {:?}", together(site.address(), 8, &Pipeline::of(&edits)));
    client.exchange(&Pipeline::of(&Vec::from_iter(keys.iter().map(|key| words(&format!("DEL {key}")))))).map(drop)
}

/// Each client stores one value and then stays idle, as in a connection pool. The proxy may refuse or close any of them.
pub fn pool_tls_clients(site: &Site, address: &str, random: &mut Random) -> io::Result<()> {
    descriptors::raise_limit();
    let tls = TlsClient::new(address, Some(site.authority_certificate()), None).map_err(io::Error::other)?;
    let request = request_of(&[b"SET", b"session", &vec![b'v'; magnitude(random, 10_000, 60_000) as usize]]);
    let clients = magnitude(random, 2000, 8000);
    let join = || {
        let mut socket = TcpStream::connect(address)?;
        let mut session = tls.handshake(address, &mut socket)?;
        let mut stream = rustls::Stream::new(&mut session, &mut socket);
        stream.write_all(&request)?;
        stream.read_exact(&mut [0])?;
        Ok::<_, io::Error>(socket)
    };
    let pool = Vec::from_iter((0..clients).filter_map(|_| join().ok()));
    println!("  {} of {clients} clients were served", pool.len());
    Ok(())
}
