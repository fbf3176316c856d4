//! File system events for one file, following symlinks: whether it changed, and whether its writer has finished.
//!
//! `notify` watches three things: the directory that names the file, the directory that holds it behind symlinks, and the file itself, which
//! is all that works for a file that is mounted alone. A file is complete when it arrived by a rename or a changed symlink. One that its
//! writer has closed may be opened again. Only Linux reports a close, and only for local writers. Elsewhere the writer's state is
//! [`Writer::Unknown`].

use crate::net::lock;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use notify::event::{AccessKind, AccessMode, ModifyKind, RenameMode};
use notify::{Config, Event, EventKind, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher};

/// The state of the file's writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writer {
    /// The events do not show it.
    #[default]
    Unknown,
    /// It has modified the file, and no close has followed. None ever may: `truncate(2)` needs no open file.
    Writing,
    /// It has written the file in place and closed it. A script may still append to it.
    Closed,
    /// It has put a complete file in place.
    Replaced,
}

pub struct FileEvents {
    path: PathBuf,
    /// None if the system provides no events.
    watcher: Option<RecommendedWatcher>,
    watched: BTreeSet<PathBuf>,
    /// Shared with the watcher's thread.
    seen: Arc<(Mutex<Seen>, Condvar)>,
}

/// The state accumulated from the events so far.
#[derive(Default)]
struct Seen {
    /// The path with its directory's symlinks resolved.
    named: Option<PathBuf>,
    /// Where the path leads, or led last.
    real: Option<PathBuf>,
    writer: Writer,
    /// The file's length when it last had no writer.
    length: Option<u64>,
    /// Whether the file may have changed since the last call of [`FileEvents::writer`].
    has_news: bool,
}

impl FileEvents {
    pub fn new(path: &Path) -> Self {
        let seen = Arc::<(Mutex<Seen>, Condvar)>::default();
        let shared = Arc::clone(&seen);
        let handler = move |event: notify::Result<Event>| {
            let mut seen = lock(&shared.0);
            if seen.note(event.ok().as_ref()) {
                seen.has_news = true;
                shared.1.notify_one();
            }
        };
        // Exclude opens and reads, which every check of the file would trigger.
        let config = Config::default().with_event_kinds(EventKindMask::CORE | EventKindMask::ACCESS_CLOSE);
        let watcher = RecommendedWatcher::new(handler, config).inspect_err(|error| {
            tracing::info!(file = %path.display(), "file events are unavailable, so the file is polled: {error}");
        });
        let mut events = Self { path: path.to_owned(), watcher: watcher.ok(), watched: BTreeSet::new(), seen };
        events.writer();
        lock(&events.seen.0).length = length_of(path);
        events
    }

    /// Moves the watches to where the path leads now, and returns the state of the file's writer.
    pub fn writer(&mut self) -> Writer {
        let directory = self.path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let named = directory.canonicalize().ok().zip(self.path.file_name()).map(|(parent, name)| parent.join(name));
        let real = self.path.canonicalize().ok();
        let directories = named.iter().chain(&real).filter_map(|path| path.parent());
        self.watch(directories.chain(real.as_deref()).map(Path::to_owned).collect());

        let mut seen = lock(&self.seen.0);
        // A symlink has a new target. If a file took the symlink's place instead, its own events tell whether it is complete.
        if real.is_some() && real != named && seen.real.is_some() && seen.real != real {
            seen.writer = Writer::Replaced;
            seen.length = length_of(&self.path);
        }
        seen.real = real.or(seen.real.take());
        (seen.named, seen.has_news) = (named, false);
        seen.writer
    }

    /// Forgets a writer that is done, once its content is known.
    pub fn rest(&mut self) {
        let mut seen = lock(&self.seen.0);
        if seen.writer != Writer::Writing && !seen.has_news {
            seen.writer = Writer::Unknown;
        }
    }

    /// Waits until the file may have changed, or for `at_most`.
    pub fn wait(&self, at_most: Duration) {
        drop(self.seen.1.wait_timeout_while(lock(&self.seen.0), at_most, |seen| !seen.has_news));
    }

    /// Each path is added again, because it may name another inode by now. With inotify that also delivers all pending events.
    fn watch(&mut self, wanted: BTreeSet<PathBuf>) {
        let Some(watcher) = &mut self.watcher else { return };
        // A path can vanish at any time. Polling covers what is not watched.
        for path in &wanted {
            let _ = watcher.watch(path, RecursiveMode::NonRecursive);
        }
        for path in self.watched.difference(&wanted) {
            let _ = watcher.unwatch(path);
        }
        self.watched = wanted;
    }
}

impl Seen {
    /// Processes an event, or `None` if events were lost. Returns whether the file may have changed.
    fn note(&mut self, event: Option<&Event>) -> bool {
        let Some(event) = event.filter(|event| !event.need_rescan()) else {
            self.writer = Writer::Unknown;
            return true;
        };
        let Some(path) = event.paths.last() else { return false };
        let is_write = matches!(event.kind, EventKind::Modify(ModifyKind::Data(_)) | EventKind::Access(_));
        if self.named.as_ref() != Some(path) && self.real.as_ref() != Some(path) {
            // Other files matter only if they are symlinks that may lead to this one.
            return !is_write && path.is_symlink();
        }
        self.writer = match event.kind {
            EventKind::Access(AccessKind::Close(AccessMode::Write)) => Writer::Closed,
            EventKind::Modify(ModifyKind::Name(RenameMode::To)) => Writer::Replaced,
            EventKind::Modify(ModifyKind::Data(_)) if reports_closes(path) => match self.writer {
                _ if length_of(path) != self.length => Writer::Writing,
                // Setting only the modification time is reported as a write, and no close follows.
                Writer::Replaced => Writer::Closed,
                writer => writer,
            },
            // A symlink is complete as soon as it exists.
            EventKind::Create(_) if path.is_symlink() => Writer::Replaced,
            EventKind::Create(_) | EventKind::Modify(ModifyKind::Data(_)) => Writer::Unknown,
            // If a complete file is still there, the event is about the inode that it has just replaced.
            EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(RenameMode::From))
                if self.writer == Writer::Writing || !path.exists() =>
            {
                Writer::Unknown
            }
            _ => self.writer,
        };
        if matches!(self.writer, Writer::Closed | Writer::Replaced)
            && !matches!(event.kind, EventKind::Modify(ModifyKind::Metadata(_)))
        {
            self.length = length_of(path);
        }
        true
    }
}

fn length_of(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|file| file.len())
}

/// Whether every writer of this file goes through this kernel, which then reports its close.
#[cfg(target_os = "linux")]
fn reports_closes(path: &Path) -> bool {
    /// From statfs(2): ext2 to ext4, XFS, Btrfs, F2FS, ZFS, tmpfs, ramfs, overlayfs.
    const LOCAL: [i64; 8] =
        [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0x0102_1994, 0x8584_58f6, 0x794c_7630];
    let Ok(system) = rustix::fs::statfs(path) else { return false };
    #[allow(clippy::unnecessary_cast, reason = "the field's type depends on the architecture")]
    let kind = system.f_type as i64 & 0xffff_ffff;
    LOCAL.contains(&kind)
}

#[cfg(not(target_os = "linux"))]
const fn reports_closes(_: &Path) -> bool {
    false
}
