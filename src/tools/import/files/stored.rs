//! An input file that can be read twice: first to validate it, then to import it. Input from a pipe is spooled to disk for that.
//!
//! Both passes see the file as it was when opened, even if Redis appends to it or replaces it.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::cell::{Cell, RefCell};
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use xxhash_rust::xxh3::Xxh3;

use super::super::job::ImportJob;
use super::super::meter::ImportPhase;
use super::compressed::{FileContent, unpack};
use crate::protocol::prose::os_reason;

/// An open file, with its length fixed at the time of opening.
pub struct StoredFile {
    /// The name for messages.
    pub name: String,
    /// The size on disk, before decompression.
    pub bytes: u64,
    file: File,
}

/// How many stored bytes were read, and their hash.
#[derive(Default)]
pub struct StoredTally {
    bytes: Cell<u64>,
    hash: RefCell<Xxh3>,
}

struct Reading<'a> {
    stored: &'a StoredFile,
    at: u64,
    tally: &'a StoredTally,
}

impl StoredFile {
    /// `-` is standard input.
    pub fn open(job: &ImportJob, path: &Path) -> Result<Self> {
        if path == Path::new("-") {
            ensure!(!io::stdin().is_terminal(), "standard input is a terminal: give it a file, or a pipe");
            return Self::of_pipe(job, "standard input".to_owned(), io::stdin().lock());
        }
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| anyhow!("{name} cannot be read: {}", os_reason(&error)))?;
        let metadata = file.metadata()?;
        ensure!(!metadata.is_dir(), "{name} is a directory");
        if metadata.is_file() { Ok(Self { name, bytes: metadata.len(), file }) } else { Self::of_pipe(job, name, file) }
    }

    /// Creates a temporary file with what `fill` writes. The file is unlinked at once, so even a crash leaves nothing behind.
    pub fn spooled(job: &ImportJob, name: String, fill: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<Self> {
        let directory = if job.args.state.is_dir() { job.args.state.clone() } else { std::env::temp_dir() };
        let path = directory.join(format!("pontoon-spool-{}-{}", std::process::id(), job.clock.wall().get()));
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path);
        let failed = || format!("{name} cannot be kept in {}", directory.display());
        let file = file.and_then(|file| std::fs::remove_file(&path).map(|()| file)).with_context(failed)?;
        let mut out = BufWriter::new(&file);
        fill(&mut out).map_err(|error| if error.is::<io::Error>() { error.context(failed()) } else { error })?;
        out.flush().with_context(failed)?;
        drop(out);
        Ok(Self { bytes: file.metadata()?.len(), name, file })
    }

    fn of_pipe(job: &ImportJob, name: String, mut pipe: impl Read) -> Result<Self> {
        job.meter.enter(0, ImportPhase::Receiving);
        Self::spooled(job, name, |out| {
            while io::copy(&mut pipe.by_ref().take(1 << 20), out)? > 0 {
                job.check()?;
            }
            Ok(())
        })
    }

    /// Reads the content from the beginning.
    pub fn read<'a>(&'a self, tally: &'a StoredTally) -> Result<FileContent<'a>> {
        unpack(Reading { stored: self, at: 0, tally }).with_context(|| self.name.clone())
    }
}

impl StoredTally {
    pub const fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    pub fn hash(&self) -> u128 {
        self.hash.borrow().digest128()
    }
}

impl Read for Reading<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.stored.bytes - self.at).min(bytes.len() as u64) as usize;
        let count = self.stored.file.read_at(&mut bytes[..wanted], self.at)?;
        self.at += count as u64;
        self.tally.bytes.set(self.tally.bytes() + count as u64);
        self.tally.hash.borrow_mut().update(&bytes[..count]);
        Ok(count)
    }
}
