//! Non-blocking log output: a bounded buffer and one writer thread.
//!
//! The log's reader may exit or hang, and a disk may fill up. That must not block the threads that log. So lines that do not fit in the
//! buffer, or cannot be written, are dropped and counted, and the count is logged as soon as writing works again.
//!
//! Invariants: only the writer thread writes, so no other thread blocks; lines keep their order; a note marks each gap.
//!
//! While a process serves, nothing else may write to standard error, not even a panic: `eprintln!` panics if the reader
//! is gone, and a full pipe would block the node.

use std::io::{self, ErrorKind, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::cluster::admin::LostLines;

/// The capacity of the buffer.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// The retry interval for the note about dropped lines, while nothing else is logged.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before retrying after `WouldBlock`.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// A handle for submitting log lines.
#[derive(Clone, Debug)]
pub struct LogOutput(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    waiting: Mutex<Waiting>,
    /// Notified when lines are buffered, and when they have been written.
    changed: Condvar,
    lost: LostLines,
}

#[derive(Debug, Default)]
struct Waiting {
    text: Vec<u8>,
    /// The number of lines dropped after `text`.
    dropped: u64,
    /// Whether the thread has lines that it has not written yet.
    is_writing: bool,
}

impl LogOutput {
    /// Starts the thread that writes to `stream`. `note` formats the line that reports dropped lines.
    pub fn start(
        stream: impl Write + Send + 'static,
        note: impl Fn(u64) -> Vec<u8> + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let mut writer = Writer { shared: shared.clone(), stream, is_torn: false, untold: 0 };
        std::thread::Builder::new().name("pontoon-log".to_owned()).spawn(move || writer.run(&note))?;
        Ok(Self(shared))
    }

    pub fn lost(&self) -> LostLines {
        self.0.lost.clone()
    }

    /// Buffers complete lines, or drops them if they do not fit.
    pub fn take(&self, lines: &[u8]) {
        let mut waiting = self.0.lock();
        // After a gap, keep dropping until the writer has picked it up, so that its note comes first.
        if waiting.dropped > 0 || waiting.text.len() + lines.len() > WAITING_BYTES_MAX {
            let dropped = count(lines);
            waiting.dropped += dropped;
            self.0.lost.add(dropped);
            return;
        }
        waiting.text.extend_from_slice(lines);
        drop(waiting);
        self.0.changed.notify_all();
    }

    /// Waits until all lines are written, or the timeout expires.
    pub fn finish(&self, wait_max: Duration) {
        let is_busy = |waiting: &mut Waiting| waiting.is_writing || !waiting.text.is_empty();
        // The process exits whether or not the wait timed out.
        drop(self.0.changed.wait_timeout_while(self.0.lock(), wait_max, is_busy));
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state of the writer thread.
struct Writer<S> {
    shared: Arc<Shared>,
    stream: S,
    /// Whether the last line was only partly written.
    is_torn: bool,
    /// The number of dropped lines that no note has reported yet.
    untold: u64,
}

impl<S: Write> Writer<S> {
    fn run(&mut self, note: &impl Fn(u64) -> Vec<u8>) {
        loop {
            let (text, dropped) = self.next();
            self.tell(note);
            for line in text.split_inclusive(|byte| *byte == b'\n') {
                if self.write(line).is_err() {
                    self.untold += 1;
                    self.shared.lost.add(1);
                }
            }
            self.untold += dropped;
            self.tell(note);
            self.shared.lock().is_writing = false;
            self.shared.changed.notify_all();
        }
    }

    /// Waits for buffered lines, and returns them with the number dropped after them. Returns no lines when it is time to retry the note.
    fn next(&self) -> (Vec<u8>, u64) {
        let mut waiting = self.shared.lock();
        while waiting.text.is_empty() {
            if self.untold > 0 {
                let woken = self.shared.changed.wait_timeout(waiting, RETRY_INTERVAL);
                waiting = woken.unwrap_or_else(PoisonError::into_inner).0;
                break;
            }
            waiting = self.shared.changed.wait(waiting).unwrap_or_else(PoisonError::into_inner);
        }
        waiting.is_writing = true;
        (std::mem::take(&mut waiting.text), std::mem::take(&mut waiting.dropped))
    }

    fn tell(&mut self, note: &impl Fn(u64) -> Vec<u8>) {
        if self.untold > 0 && self.write(&note(self.untold)).is_ok() {
            self.untold = 0;
        }
    }

    /// Writes a line, first terminating a partly written one.
    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.write_bytes(b"\n")?;
            self.is_torn = false;
        }
        self.write_bytes(line)
    }

    fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut left = bytes;
        while !left.is_empty() {
            match self.stream.write(left) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => left = &left[written..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Another process that shares the stream has made it non-blocking.
                Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(BUSY_PAUSE),
                Err(error) => {
                    self.is_torn |= left.len() < bytes.len();
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

fn count(lines: &[u8]) -> u64 {
    lines.split_inclusive(|byte| *byte == b'\n').count() as u64
}

/// The formatter's view of the output, in which writes never fail.
impl Write for LogOutput {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        self.take(lines);
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn note(lines: u64) -> Vec<u8> {
        format!("{lines} are missing\n").into_bytes()
    }

    /// A stream whose writes block until the test supplies their results.
    struct Stream {
        ends: Receiver<io::Result<usize>>,
        written: Sender<Vec<u8>>,
    }

    impl Write for Stream {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = self.ends.recv().unwrap_or(Ok(usize::MAX))?.min(bytes.len());
            // Nobody looks any more when the test is over.
            let _ = self.written.send(bytes[..taken].to_vec());
            Ok(taken)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn outlet() -> (LogOutput, Sender<io::Result<usize>>, Receiver<Vec<u8>>) {
        let ((say, ends), (written, heard)) = (channel(), channel());
        (LogOutput::start(Stream { ends, written }, note).unwrap(), say, heard)
    }

    fn all(heard: &Receiver<Vec<u8>>) -> String {
        String::from_utf8(heard.try_iter().flatten().collect()).unwrap()
    }

    #[test]
    fn lines_that_cannot_be_written_are_counted_and_told_of() {
        let (outlet, say, heard) = outlet();
        let no_room = || Err(ErrorKind::StorageFull.into());
        // The second line is torn, the third finds no room at all, and nor does the note.
        for end in [Ok(usize::MAX), Ok(2), no_room(), no_room(), no_room()] {
            say.send(end).unwrap();
        }
        outlet.take(b"one\ntwo\nthree\n");
        outlet.finish(TIMEOUT);
        drop(say);
        outlet.take(b"four\n");
        outlet.finish(TIMEOUT);
        assert_eq!(all(&heard), "one\ntw\n2 are missing\nfour\n");
        assert_eq!(outlet.lost().get(), 2);
    }

    #[test]
    fn who_logs_does_not_wait_for_a_reader_that_hangs() {
        let (outlet, say, heard) = outlet();
        let line = [&[b'x'; 1023][..], b"\n"].concat();
        let fit = WAITING_BYTES_MAX / line.len();
        outlet.take(b"first\n");
        // What the thread holds counts no more.
        while !outlet.0.lock().is_writing {
            std::thread::yield_now();
        }
        (0..fit + 3).for_each(|_| outlet.take(&line));
        outlet.take(b"short\n");
        assert_eq!(outlet.lost().get(), 4);
        outlet.finish(Duration::ZERO);
        assert_eq!(all(&heard), "");
        drop(say);
        outlet.finish(TIMEOUT);
        outlet.take(b"last\n");
        outlet.finish(TIMEOUT);
        let text = all(&heard);
        assert_eq!(text.lines().count(), 1 + fit + 2);
        assert!(text.starts_with("first\nx") && text.ends_with("x\n4 are missing\nlast\n"));
    }
}
