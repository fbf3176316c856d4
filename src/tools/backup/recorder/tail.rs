//! Tails the log of one shard, from whichever replica has the entries.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::cluster::client::operator::Target;
use crate::net::Moment;
use crate::protocol::internal::backup::{ANSWERED_BYTES, BackupAnswer, BackupRequest, EntryId};
use crate::tools::backup::link::{BackupLink, RETRY, ReadCluster, UNEXPECTED};
use crate::topology::ShardId;

/// The delay before the next request, when there was little to read.
const PAUSE: Duration = Duration::from_millis(50);
/// The tail switches to another replica if this one has not heard from its leader for this long.
const STALE: Duration = Duration::from_secs(2);
/// When some replicas have discarded the entries, the number of times to retry the others.
const TRIES_MAX: u32 = 5;
/// How long a shard may be newer than the known catalog. After that, a revert has undone its creation.
const UNKNOWN_MAX: Duration = Duration::from_secs(10);

/// An event from a log's tail.
#[derive(Debug)]
pub enum TailEvent {
    /// Entries up to `last`. With them, the log is complete up to the time `complete`, if known.
    Entries { bytes: Vec<u8>, last: EntryId, complete: Option<Moment>, is_drained: bool },
    /// The log is temporarily unreadable, for this reason.
    Trouble(String),
    /// Entries are permanently missing, for this reason. No event follows.
    Gap(&'static str),
}

/// The reader of one log.
pub struct LogTail {
    pub cluster: ReadCluster,
    pub backup: u64,
    pub shard: ShardId,
    /// The last entry read. With `None`, the tail starts at a replica's current position.
    pub last: Option<EntryId>,
    pub news: mpsc::Sender<(ShardId, TailEvent)>,
}

/// Why the tail stopped reading from a replica.
enum Left {
    Drained,
    Forgotten,
}

impl LogTail {
    /// Ends when the shard is drained, or at a gap.
    pub async fn run(mut self) {
        let mut tries = 0;
        let mut unknown_since = None;
        let mut last_known_since = self.cluster.clock.now();
        while !self.cluster.has_removed(self.shard) {
            let now = self.cluster.clock.now();
            if self.shard < self.cluster.catalog().next_shard {
                unknown_since = None;
            } else if now.since(*unknown_since.get_or_insert(now)) > UNKNOWN_MAX {
                return self.tell(TailEvent::Gap("the cluster was reverted to a time before it existed")).await;
            }
            let targets = match self.cluster.replicas(self.shard).await {
                Ok(targets) => targets,
                Err(trouble) => {
                    self.tell(TailEvent::Trouble(trouble)).await;
                    Vec::new()
                }
            };
            let mut forgotten = 0;
            for target in &targets {
                let before = self.last;
                let left = self.read(target).await;
                if self.last != before {
                    (tries, forgotten) = (0, 0);
                    last_known_since = self.cluster.clock.now();
                }
                match left {
                    Ok(Left::Drained) => return,
                    Ok(Left::Forgotten) => forgotten += 1,
                    Err(trouble) => {
                        self.tell(TailEvent::Trouble(trouble)).await;
                        if let Some(last) = self.last
                            && self.cluster.ends_before(target, (self.backup, self.shard), last, last_known_since).await
                        {
                            return self.tell(TailEvent::Gap("its log ends before the backup's last entry")).await;
                        }
                    }
                }
            }
            tries += u32::from(forgotten > 0);
            if forgotten > 0 && (forgotten == targets.len() || tries >= TRIES_MAX) {
                return self
                    .tell(TailEvent::Gap("no replica still has the log entries that the backup needs next"))
                    .await;
            }
            sleep(RETRY).await;
        }
        self.tell(TailEvent::Gap("it was removed before the backup had the end of its log")).await;
    }

    async fn read(&mut self, target: &Target) -> Result<Left, String> {
        let mut link = BackupLink::open(&self.cluster.operator, target).await?;
        let (mut read, mut heard) = (Vec::new(), self.cluster.clock.now());
        loop {
            let asked = self.cluster.clock.now();
            let (backup, shard, after, skip) = (self.backup, self.shard, self.last, read.len() as u64);
            match link.ask(BackupRequest::Log { backup, shard, after, skip }).await? {
                BackupAnswer::Forgotten => return Ok(Left::Forgotten),
                BackupAnswer::Unfinished { bytes } => read.extend_from_slice(bytes),
                BackupAnswer::Entries { last, age, is_drained, bytes } => {
                    read.extend_from_slice(bytes);
                    let is_little = read.len() < ANSWERED_BYTES / 4;
                    // A `Moment` cannot represent a time before this process started.
                    let complete = age.filter(|age| *age < asked.since(Moment::default())).map(|age| asked - age);
                    heard = if read.is_empty() { heard.max(complete.unwrap_or(heard)) } else { asked };
                    self.last = Some(last);
                    self.tell(TailEvent::Entries { bytes: std::mem::take(&mut read), last, complete, is_drained })
                        .await;
                    if is_drained {
                        return Ok(Left::Drained);
                    } else if asked.since(heard) > STALE {
                        return Err(format!("node `{}`: its replica has no contact with a leader", target.node));
                    } else if is_little {
                        sleep(PAUSE).await;
                    }
                }
                _ => return Err(UNEXPECTED.to_owned()),
            }
        }
    }

    async fn tell(&self, news: TailEvent) {
        // A recorder that drops the receiver also aborts this task.
        drop(self.news.send((self.shard, news)).await);
    }
}
