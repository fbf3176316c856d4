//! Watches an operator's `shards.toml`, however it is edited: in place, by rename, through a symlink that is swapped (as
//! Kubernetes does), deleted and brought back.
//!
//! A thread looks at the file when the kernel says that something happened, and every second in any case, since
//! network file systems and lost watches say nothing. Every look reads the bytes: time stamps have no part in the
//! decision. What was found counts once its writer is done with it and two looks in a row, [`QUIET`] apart, agree; where nobody tells
//! of the writer, once it has stayed as it is for [`REST`]. So a file caught half-written is neither used nor complained about.
//! [`Judge`] decides that, without IO.
//!
//! Invariants: each distinct content is reported once, and again after it could not be read; nothing is reported that was not
//! on disk; a file that is gone or broken changes nothing, it is only told.

use std::path::Path;
use std::time::Duration;

use tokio::sync::mpsc;

use super::config_file::{Sight, look};
use crate::net::file_events::{FileEvents, Writer};
use crate::net::{Clock, Moment};
use crate::topology::{ConfigError, ShardsFile};

/// How long the file must stay as it is before it counts.
pub const QUIET: Duration = Duration::from_millis(100);
/// How long, where nobody tells whether its writer is done.
pub const REST: Duration = Duration::from_secs(5);
/// How often the file is looked at when nothing says that it changed.
pub const POLL: Duration = Duration::from_secs(1);
/// Events that wait for a slow receiver; the watcher waits when there are more.
const EVENTS_MAX: usize = 16;

/// What happened to the file.
#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// It has another content, and a valid one. Whether that is a newer version is for the catalog to say.
    Changed(Box<ShardsFile>),
    /// It has another content that is not valid, or it cannot be read.
    Rejected(ConfigError),
    /// It is not there any more.
    Gone,
    /// It is there again; a `Changed` or `Rejected` follows when its content is another one, or could not be read before.
    Back,
}

/// The events of one watched file. Dropping it ends the watching.
#[derive(Debug)]
pub struct ConfigWatcher {
    events: mpsc::Receiver<WatchEvent>,
}

impl ConfigWatcher {
    /// Watches `path`. `known` is the text that the caller has already read, which is not reported.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(path: &Path, known: Option<&str>) -> std::io::Result<Self> {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let judge = Judge::new(&path.display().to_string(), known);
        // Before this returns: an edit right after it is seen.
        let file = FileEvents::new(path);
        let path = path.to_owned();
        std::thread::Builder::new()
            .name("pontoon-watch".to_owned())
            .spawn(move || watch(&path, judge, file, &sender))?;
        Ok(Self { events })
    }

    /// The next event; none once the watching ended, which only a broken thread does.
    pub async fn next(&mut self) -> Option<WatchEvent> {
        self.events.recv().await
    }
}

/// What follows from a look.
#[derive(Debug)]
pub enum Judgement {
    /// Nothing new.
    Nothing,
    /// Something new that must prove to last: look again after [`QUIET`].
    LookAgain,
    /// It may be half of a file: look again when its writer goes on, or after a while.
    Wait {
        /// Whether it has stayed half for long, said once.
        is_long: bool,
    },
    /// It lasted.
    Report(Vec<WatchEvent>),
}

/// Decides what a sequence of looks means.
#[derive(Debug)]
pub struct Judge {
    file: String,
    /// What was reported last.
    settled: Option<Sight>,
    /// The bytes that were reported last; none once they could not be read.
    text: Option<Vec<u8>>,
    /// What was seen since and does not count yet.
    unsettled: Option<Unsettled>,
}

#[derive(Debug)]
struct Unsettled {
    sight: Sight,
    since: Moment,
    is_told: bool,
}

impl Judge {
    /// Knows the file's name for messages, and its text where the caller has read it.
    pub fn new(file: &str, known: Option<&str>) -> Self {
        let text = known.map(|text| text.as_bytes().to_vec());
        Self { file: file.to_owned(), settled: text.clone().map(Sight::Bytes), text, unsettled: None }
    }

    /// Takes what a look found, and how far the file's writer was before it.
    pub fn judge(&mut self, sight: Sight, writer: Writer, now: Moment) -> Judgement {
        if self.settled.as_ref() == Some(&sight) {
            self.unsettled = None;
            return Judgement::Nothing;
        }
        let Some(unsettled) = self.unsettled.as_mut().filter(|unsettled| unsettled.sight == sight) else {
            self.unsettled = Some(Unsettled { sight, since: now, is_told: false });
            return Judgement::LookAgain;
        };
        let has_rested = now.since(unsettled.since) >= REST;
        let counts = match (&sight, writer) {
            (Sight::Bytes(_), Writer::Writing) => false,
            (Sight::Bytes(_), Writer::Unknown) => has_rested,
            (Sight::Bytes(_), Writer::Done) | (Sight::Missing | Sight::Unreadable(_), _) => true,
        };
        if !counts {
            let is_long = has_rested && !std::mem::replace(&mut unsettled.is_told, has_rested);
            return Judgement::Wait { is_long };
        }
        self.unsettled = None;
        Judgement::Report(self.settle(sight))
    }

    fn settle(&mut self, sight: Sight) -> Vec<WatchEvent> {
        let was_absent = matches!(self.settled, Some(Sight::Missing | Sight::Unreadable(_)));
        let mut events = Vec::new();
        match &sight {
            Sight::Missing => events.push(WatchEvent::Gone),
            Sight::Unreadable(reason) => {
                // Whoever hears this forgets what the file said: it must be told again, even if it is the same.
                self.text = None;
                events.push(WatchEvent::Rejected(ConfigError::unreadable(&self.file, reason)));
            }
            Sight::Bytes(bytes) => {
                if was_absent {
                    events.push(WatchEvent::Back);
                }
                if self.text.as_ref() != Some(bytes) {
                    let parsed = ShardsFile::parse_bytes(bytes, &self.file);
                    events.push(
                        match parsed.and_then(|file| super::config_file::check_edit(&file, &self.file).map(|()| file)) {
                            Ok(config) => WatchEvent::Changed(Box::new(config)),
                            Err(error) => WatchEvent::Rejected(error),
                        },
                    );
                }
                self.text = Some(bytes.clone());
            }
        }
        self.settled = Some(sight);
        events
    }
}

/// The thread: looks, and sends what the judge reports, until nobody listens.
fn watch(path: &Path, mut judge: Judge, mut file: FileEvents, events: &mpsc::Sender<WatchEvent>) {
    let clock = Clock::system();
    while !events.is_closed() {
        let writer = file.writer();
        match judge.judge(look(path), writer, clock.now()) {
            Judgement::Report(report) => {
                for event in report {
                    if events.blocking_send(event).is_err() {
                        return;
                    }
                }
            }
            // Whatever happens meanwhile belongs to the same edit.
            Judgement::LookAgain => std::thread::sleep(QUIET),
            Judgement::Wait { is_long } => {
                if is_long {
                    tracing::info!(file = %path.display(), "it is open for writing, and counts once it is closed");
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

    fn bytes(version: u64) -> Sight {
        Sight::Bytes(format!("version = {version}\n{FILE}").into_bytes())
    }

    fn told(judge: &mut Judge, sight: Sight) -> String {
        told_at(judge, sight, Writer::Done, 0)
    }

    fn told_at(judge: &mut Judge, sight: Sight, writer: Writer, seconds: u64) -> String {
        match judge.judge(sight, writer, Moment::at(Duration::from_secs(seconds))) {
            Judgement::Nothing => "nothing".to_owned(),
            Judgement::LookAgain => "look again".to_owned(),
            Judgement::Wait { is_long } => if is_long { "wait, and say so" } else { "wait" }.to_owned(),
            Judgement::Report(events) => {
                let words = events.iter().map(|event| match event {
                    WatchEvent::Changed(file) => format!("changed to {}", file.version()),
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
        let half = || Sight::Bytes(b"version = 2\n[[no".to_vec());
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
        let unreadable = || Sight::Unreadable("permission denied".to_owned());
        for (sight, expected) in [
            (bytes(1), "look again"),
            (bytes(1), "changed to 1"),
            (Sight::Missing, "look again"),
            (bytes(1), "nothing"),
            (Sight::Missing, "look again"),
            (Sight::Missing, "gone"),
            (Sight::Missing, "nothing"),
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
            (bytes(1), Writer::Writing, 9, "wait, and say so"),
            (bytes(1), Writer::Writing, 99, "wait"),
            (bytes(2), Writer::Writing, 100, "look again"),
            (bytes(2), Writer::Done, 101, "changed to 2"),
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
}
