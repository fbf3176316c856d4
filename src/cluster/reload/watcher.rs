//! Watches an operator's `shards.toml`, however it is edited: in place, by rename, by swapping a symlink (as Kubernetes does), or by
//! deleting and recreating it.
//!
//! A thread reads the file on every kernel notification, and also polls every second, because network file systems and lost watches send
//! no events. It always compares contents, never timestamps. New contents count once two consecutive reads, [`QUIET`] apart, agree, and
//! then by the state of their writer. [`Judge`] implements this, without I/O.
//!
//! | the writer | an edit is a draft | and is final |
//! | --- | --- | --- |
//! | has renamed it into place | | at once |
//! | has closed it, but may append more | at once | after [`REST`] |
//! | is unknown | | after [`REST`] |
//! | may still have it open | after `OPEN_WAIT` | after `OPEN_REST` |
//!
//! The receiver may use a draft only if it removes and weakens nothing.
//!
//! Invariants: each distinct content is reported once, and again after the file was unreadable; only contents that were on disk are
//! reported; a missing or invalid file is reported, but changes nothing.

use std::path::Path;
use std::time::Duration;

use tokio::sync::mpsc;

use super::config_file::check_edit;
use crate::net::file_events::{FileEvents, Writer};
use crate::net::{Clock, Moment};
use crate::storage::small_file::{FileRead, read_small};
use crate::topology::{ConfigError, ShardsFile};

/// How long the file must stay unchanged before it counts.
pub const QUIET: Duration = Duration::from_millis(100);
/// How long it must stay unchanged if it is unknown whether the writer has finished.
pub const REST: Duration = Duration::from_secs(5);
/// How long a file that is open for writing must stay unchanged before it counts as a draft, and as final. A close may never be reported.
const OPEN_WAIT: Duration = Duration::from_secs(10);
const OPEN_REST: Duration = Duration::from_secs(60);
/// The polling interval when no notification arrives.
pub const POLL: Duration = Duration::from_secs(1);
/// The capacity of the event channel. The watcher blocks when it is full.
const EVENTS_MAX: usize = 16;

#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// It has new, valid contents. The catalog decides whether they are a newer version.
    Changed(Box<ShardsFile>),
    /// Like `Changed`, but the contents were written in place, and more may follow.
    Draft(Box<ShardsFile>),
    /// The last draft has stayed unchanged, and is final.
    Rested,
    /// It has new, invalid contents, or cannot be read.
    Rejected(ConfigError),
    /// It no longer exists.
    Gone,
    /// It exists again. `Changed` or `Rejected` follows if its contents differ, or were unreadable before.
    Back,
}

/// The event stream of one watched file. Dropping it stops the watcher.
#[derive(Debug)]
pub struct ConfigWatcher {
    events: mpsc::Receiver<WatchEvent>,
}

impl ConfigWatcher {
    /// Watches `path`. `known` is the text that the caller has already read, which is not reported.
    pub fn start(path: &Path, known: Option<&str>) -> std::io::Result<Self> {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let judge = Judge::new(&path.display().to_string(), known);
        // Register the watch before returning, so that an immediate edit is not missed.
        let file = FileEvents::new(path);
        let path = path.to_owned();
        std::thread::Builder::new()
            .name("pontoon-watch".to_owned())
            .spawn(move || watch(&path, judge, file, &sender))?;
        Ok(Self { events })
    }

    /// The next event, or `None` if the watcher thread has died.
    pub async fn next(&mut self) -> Option<WatchEvent> {
        self.events.recv().await
    }
}

/// The decision after one read of the file.
#[derive(Debug)]
pub enum Judgement {
    Nothing,
    /// New contents that must prove stable: read again after [`QUIET`].
    LookAgain,
    /// The file may be incomplete: read again on the next write, or after a while.
    Wait {
        /// Whether it has been incomplete for a long time. Set only once.
        is_long: bool,
    },
    /// The change is stable: report these events.
    Report(Vec<WatchEvent>),
}

/// Debounces a sequence of reads into events.
#[derive(Debug)]
pub struct Judge {
    file: String,
    /// What was reported last.
    settled: Option<FileRead>,
    /// The bytes that were reported last; none once they could not be read.
    text: Option<Vec<u8>>,
    /// A change that has been seen since, but is not stable yet.
    unsettled: Option<Unsettled>,
    /// While `text` is a draft: since when the file has held nothing else.
    draft_since: Option<Moment>,
}

#[derive(Debug)]
struct Unsettled {
    sight: FileRead,
    since: Moment,
    is_told: bool,
}

impl Judge {
    /// `file` is the name to use in messages, and `known` is the text that the caller has already read.
    pub fn new(file: &str, known: Option<&str>) -> Self {
        let text = known.map(|text| text.as_bytes().to_vec());
        Self {
            file: file.to_owned(),
            settled: text.clone().map(FileRead::Bytes),
            text,
            unsettled: None,
            draft_since: None,
        }
    }

    /// Processes the result of a read, given the writer's state just before it.
    pub fn judge(&mut self, sight: FileRead, writer: Writer, now: Moment) -> Judgement {
        if self.settled.as_ref() == Some(&sight) {
            self.unsettled = None;
            let is_present = matches!(sight, FileRead::Bytes(_));
            let rested = self.draft_since.take_if(|since| is_present && is_final(writer, now.since(*since)));
            return rested.map_or(Judgement::Nothing, |_| Judgement::Report(vec![WatchEvent::Rested]));
        }
        let Some(unsettled) = self.unsettled.as_mut().filter(|unsettled| unsettled.sight == sight) else {
            self.unsettled = Some(Unsettled { sight, since: now, is_told: false });
            return Judgement::LookAgain;
        };
        // Only contents that last restart a draft's wait. A tool that keeps rewriting the same file must not delay it forever.
        self.draft_since = self.draft_since.map(|_| now);
        let (since, age) = (unsettled.since, now.since(unsettled.since));
        let counts = match (&sight, writer) {
            (FileRead::Bytes(_), Writer::Writing) => age >= OPEN_WAIT,
            (FileRead::Bytes(_), Writer::Unknown) => age >= REST,
            (FileRead::Bytes(_), Writer::Closed | Writer::Replaced) => true,
            (FileRead::Missing | FileRead::Unreadable(_), _) => true,
        };
        if !counts {
            let is_long = age >= REST && !std::mem::replace(&mut unsettled.is_told, true);
            return Judgement::Wait { is_long };
        }
        self.unsettled = None;
        Judgement::Report(self.settle(sight, (!is_final(writer, age)).then_some(since)))
    }

    /// `draft_since` is set if the contents are only a draft.
    fn settle(&mut self, sight: FileRead, draft_since: Option<Moment>) -> Vec<WatchEvent> {
        let was_absent = matches!(self.settled, Some(FileRead::Missing | FileRead::Unreadable(_)));
        let mut events = Vec::new();
        match &sight {
            FileRead::Missing => events.push(WatchEvent::Gone),
            FileRead::Unreadable(reason) => {
                // The receiver discards the contents on this event, so report them again even if they are unchanged.
                self.text = None;
                self.draft_since = None;
                events.push(WatchEvent::Rejected(ConfigError::unreadable(&self.file, reason)));
            }
            FileRead::Bytes(bytes) => {
                if was_absent {
                    events.push(WatchEvent::Back);
                }
                if self.text.as_ref() != Some(bytes) {
                    let parsed = ShardsFile::parse_bytes(bytes, &self.file);
                    let parsed = parsed.and_then(|file| check_edit(&file, &self.file).map(|()| file));
                    self.draft_since = draft_since.filter(|_| parsed.is_ok());
                    events.push(match parsed {
                        Ok(config) if draft_since.is_some() => WatchEvent::Draft(Box::new(config)),
                        Ok(config) => WatchEvent::Changed(Box::new(config)),
                        Err(error) => WatchEvent::Rejected(error),
                    });
                }
                self.text = Some(bytes.clone());
            }
        }
        self.settled = Some(sight);
        events
    }
}

/// Whether contents that have been unchanged for this long are complete.
fn is_final(writer: Writer, age: Duration) -> bool {
    match writer {
        Writer::Replaced => true,
        Writer::Closed | Writer::Unknown => age >= REST,
        Writer::Writing => age >= OPEN_REST,
    }
}

/// Logs that a draft is not used yet, because of what it removes or weakens.
pub fn log_wait(file: &str, version: u64, reduction: &str) {
    let seconds = REST.as_secs();
    tracing::info!(
        version,
        "{file} was written in place and {reduction}: waiting until it is closed and has been unchanged for {seconds} seconds"
    );
}

/// The watcher thread: reads the file and sends the resulting events, until the receiver is dropped.
fn watch(path: &Path, mut judge: Judge, mut file: FileEvents, events: &mpsc::Sender<WatchEvent>) {
    let clock = Clock::system();
    while !events.is_closed() {
        let writer = file.writer();
        match judge.judge(read_small(path), writer, clock.now()) {
            Judgement::Report(report) => {
                for event in report {
                    if events.blocking_send(event).is_err() {
                        return;
                    }
                }
            }
            // Any event during this sleep belongs to the same edit.
            Judgement::LookAgain => std::thread::sleep(QUIET),
            Judgement::Wait { is_long } => {
                if is_long {
                    tracing::info!(file = %path.display(), "the file is open for writing: waiting for its writer");
                }
                file.wait(POLL);
            }
            Judgement::Nothing => {
                file.rest();
                file.wait(POLL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "[[node]]\nname = \"n1\"\naddr = \"h:1\"\n[[shard]]\nname = \"a\"\nnodes = [\"n1\"]\n";

    fn bytes(version: u64) -> FileRead {
        FileRead::Bytes(format!("version = {version}\n{FILE}").into_bytes())
    }

    fn told(judge: &mut Judge, sight: FileRead) -> String {
        told_at(judge, sight, Writer::Replaced, 0)
    }

    fn told_at(judge: &mut Judge, sight: FileRead, writer: Writer, seconds: u64) -> String {
        match judge.judge(sight, writer, Moment::at(Duration::from_secs(seconds))) {
            Judgement::Nothing => "nothing".to_owned(),
            Judgement::LookAgain => "look again".to_owned(),
            Judgement::Wait { is_long } => if is_long { "wait, and say so" } else { "wait" }.to_owned(),
            Judgement::Report(events) => {
                let words = events.iter().map(|event| match event {
                    WatchEvent::Changed(file) => format!("changed to {}", file.version()),
                    WatchEvent::Draft(file) => format!("draft of {}", file.version()),
                    WatchEvent::Rested => "rested".to_owned(),
                    WatchEvent::Rejected(error) => format!("rejected {error}"),
                    WatchEvent::Gone => "gone".to_owned(),
                    WatchEvent::Back => "back".to_owned(),
                });
                words.collect::<Vec<_>>().join(", ")
            }
        }
    }

    #[test]
    fn a_change_counts_once_it_lasted() {
        let known = format!("version = 1\n{FILE}");
        let mut judge = Judge::new("f", Some(&known));
        let half = || FileRead::Bytes(b"version = 2\n[[no".to_vec());
        for (sight, expected) in [
            (bytes(1), "nothing"),
            (half(), "look again"),
            (bytes(2), "look again"),
            (bytes(2), "changed to 2"),
            (bytes(2), "nothing"),
            (half(), "look again"),
            (bytes(2), "nothing"),
            (half(), "look again"),
            (half(), "rejected f:2:5: not TOML: unclosed array table, expected `]]`"),
            (half(), "nothing"),
            (bytes(2), "look again"),
            (bytes(2), "changed to 2"),
        ] {
            assert_eq!(told(&mut judge, sight), expected);
        }
    }

    #[test]
    fn a_file_that_goes_and_returns_is_told_and_changes_nothing() {
        let mut judge = Judge::new("f", None);
        let unreadable = || FileRead::Unreadable("permission denied".to_owned());
        for (sight, expected) in [
            (bytes(1), "look again"),
            (bytes(1), "changed to 1"),
            (FileRead::Missing, "look again"),
            (bytes(1), "nothing"),
            (FileRead::Missing, "look again"),
            (FileRead::Missing, "gone"),
            (FileRead::Missing, "nothing"),
            (bytes(1), "look again"),
            (bytes(1), "back"),
            (unreadable(), "look again"),
            (unreadable(), "rejected f: cannot be read: permission denied"),
            (bytes(2), "look again"),
            (bytes(2), "back, changed to 2"),
            (unreadable(), "look again"),
            (unreadable(), "rejected f: cannot be read: permission denied"),
            (bytes(2), "look again"),
            (bytes(2), "back, changed to 2"),
        ] {
            assert_eq!(told(&mut judge, sight), expected);
        }
    }

    #[test]
    fn half_a_file_is_no_edit() {
        let mut judge = Judge::new("f", None);
        for (sight, writer, seconds, expected) in [
            (bytes(1), Writer::Writing, 0, "look again"),
            (bytes(1), Writer::Writing, 1, "wait"),
            (bytes(1), Writer::Writing, 8, "wait, and say so"),
            (bytes(1), Writer::Writing, 9, "wait"),
            (bytes(2), Writer::Writing, 100, "look again"),
            (bytes(2), Writer::Closed, 101, "draft of 2"),
            // Where nobody tells of the writer.
            (bytes(3), Writer::Unknown, 200, "look again"),
            (bytes(3), Writer::Unknown, 204, "wait"),
            (bytes(4), Writer::Unknown, 205, "look again"),
            (bytes(4), Writer::Unknown, 209, "wait"),
            (bytes(4), Writer::Unknown, 210, "changed to 4"),
        ] {
            assert_eq!(told_at(&mut judge, sight, writer, seconds), expected, "{writer:?} at {seconds}");
        }
    }

    #[test]
    fn a_file_written_in_place_is_a_draft_until_it_has_rested() {
        let mut judge = Judge::new("f", None);
        let empty = || FileRead::Bytes(Vec::new());
        for (sight, writer, seconds, expected) in [
            (bytes(1), Writer::Closed, 0, "look again"),
            (bytes(1), Writer::Closed, 0, "draft of 1"),
            (bytes(2), Writer::Closed, 4, "look again"),
            (bytes(2), Writer::Closed, 4, "draft of 2"),
            (bytes(2), Writer::Unknown, 8, "nothing"),
            // The same contents are written again.
            (empty(), Writer::Writing, 8, "look again"),
            (bytes(2), Writer::Closed, 9, "rested"),
            (bytes(2), Writer::Unknown, 20, "nothing"),
            // The time without a file does not count.
            (bytes(3), Writer::Closed, 30, "look again"),
            (bytes(3), Writer::Closed, 30, "draft of 3"),
            (FileRead::Missing, Writer::Unknown, 31, "look again"),
            (FileRead::Missing, Writer::Unknown, 31, "gone"),
            (FileRead::Missing, Writer::Unknown, 40, "nothing"),
            (bytes(3), Writer::Closed, 41, "look again"),
            (bytes(3), Writer::Closed, 41, "back"),
            (bytes(3), Writer::Unknown, 45, "nothing"),
            (bytes(3), Writer::Unknown, 46, "rested"),
            // No close is ever reported.
            (bytes(4), Writer::Writing, 100, "look again"),
            (bytes(4), Writer::Writing, 110, "draft of 4"),
            (bytes(4), Writer::Writing, 159, "nothing"),
            (bytes(4), Writer::Writing, 160, "rested"),
        ] {
            assert_eq!(told_at(&mut judge, sight, writer, seconds), expected, "{writer:?} at {seconds}");
        }
    }
}
