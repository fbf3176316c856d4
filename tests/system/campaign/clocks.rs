//! Key expiry when all machines have the same wrong time and are then corrected.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use super::cluster::{Cluster, Settings, set_clock, until};
use super::figures::{SETTINGS, SHARD, key_of};
use crate::answers::{Answer, Connection};
use crate::checkers::history::Reply;

/// How long a key lives, and how much longer it may be seen: a leader is elected meanwhile.
const LIFE: Duration = Duration::from_secs(3);
const SLACK: Duration = Duration::from_secs(2);
/// How far away a date is.
const AWAY_S: u64 = 100;

/// Sets all clocks to another time, again and again; an error is a broken promise.
pub fn set_together(dir: &Path) -> Result<(), String> {
    let mut cluster = Cluster::start(dir, Settings { clocks: true, ..SETTINGS })?;
    let key = key_of(&cluster)?;
    let mut connection =
        Connection::open(&cluster.proxy_address(0), Duration::from_secs(30)).map_err(|e| e.to_string())?;
    for offset_s in [300, -300, 0] {
        let (name, began) = (format!("{{{key}}}:{offset_s}"), Instant::now());
        ask(&mut connection, &["SET", &name, "v", "PX", &LIFE.as_millis().to_string()])?;
        (0..cluster.nodes.len()).for_each(|node| set_clock(&cluster.clock(node), offset_s as f64));
        let date = now_s().saturating_add_signed(offset_s) + AWAY_S;
        ask(&mut connection, &["SET", &key, "v", "EXAT", &date.to_string()])?;
        match ask(&mut connection, &["TTL", &key])? {
            Reply::Number(left) if left.unsigned_abs().abs_diff(AWAY_S) <= 2 => {}
            other => return Err(format!("{offset_s} s: a date in {AWAY_S} s has a TTL of {other:?}")),
        }
        // The next leader must know how much time has passed.
        let leader = cluster.leader(SHARD)?;
        cluster.kill_node(leader);
        until("the key's end", || match ask(&mut connection, &["GET", &name])? {
            Reply::Nil => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
        let lived = began.elapsed();
        if lived < LIFE - Duration::from_millis(100) || lived > LIFE + SLACK {
            return Err(format!("{offset_s} s: a key with {LIFE:?} to live was gone after {lived:?}"));
        }
        cluster.start_node(leader)?;
        cluster.await_health()?;
    }
    cluster.verify()
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn ask(connection: &mut Connection, words: &[&str]) -> Result<Reply, String> {
    match connection.ask(words).map_err(|e| e.to_string())? {
        Answer::Reply(reply) => Ok(reply),
        Answer::Error(error) => Err(format!("{words:?}: {error}")),
    }
}
