//! Copies function libraries. All databases share them, so an import replaces or deletes only those that it has loaded itself.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::Result;

use super::connection::is_refusal;
use super::job::ImportJob;
use super::redis::scan::{LIST_LIBRARIES, library_sources};
use crate::net::lock;
use crate::net::resp_client::ErrorReply;
use crate::protocol::script::library_name;

/// The file in the import's directory.
pub const LIBRARIES_FILE: &str = "libraries.json";

/// The names of the import's own libraries. A name is recorded before its library is loaded.
#[derive(Default)]
pub struct OwnLibraries(Mutex<BTreeSet<Vec<u8>>>);

impl OwnLibraries {
    /// Continues the list of earlier runs.
    pub fn resume(&self, job: &ImportJob) -> Result<()> {
        *lock(&self.0) = job.state().load(LIBRARIES_FILE)?.unwrap_or_default();
        Ok(())
    }

    /// Loads a library, unless the cluster has another's of that name.
    pub fn load(&self, job: &ImportJob, code: &[u8]) -> Result<()> {
        let mut own = lock(&self.0);
        // The cluster says what is wrong with a library that has no name.
        let Some(name) = library_name(code).ok().filter(|_| !job.args.merge) else {
            return run(job, &[b"FUNCTION", b"LOAD", code]);
        };
        let present = match library_sources(job.ask_anywhere(&LIST_LIBRARIES)) {
            Err(error) if is_refusal(&error) => return leave_out(job, error.root_cause()),
            present => present?,
        };
        match present.iter().find(|present| library_name(present).is_ok_and(|it| it == name)) {
            Some(present) if present == code => return Ok(()),
            Some(_) if !own.contains(&name) => {
                return leave_out(job, format_args!("the cluster's library {} has other code", name.escape_ascii()));
            }
            _ => {}
        }
        if own.insert(name) {
            job.state().save(LIBRARIES_FILE, &*own)?;
        }
        run(job, &[b"FUNCTION", b"LOAD", b"REPLACE", code])
    }

    /// Deletes those of its own libraries whose names meet a condition.
    pub fn delete_where(&self, job: &ImportJob, condition: impl Fn(&[u8]) -> bool) -> Result<()> {
        let mut own = lock(&self.0);
        for name in Vec::from_iter(own.iter().filter(|name| condition(name)).cloned()) {
            run(job, &[b"FUNCTION", b"DELETE", &name])?;
            own.remove(&name);
            job.state().save(LIBRARIES_FILE, &*own)?;
        }
        Ok(())
    }

    /// Makes its own libraries those of the source, which has exactly these.
    pub fn replace_all(&self, job: &ImportJob, sources: &[Vec<u8>]) -> Result<()> {
        self.delete_where(job, |name| !sources.iter().any(|code| library_name(code).is_ok_and(|it| it == name)))?;
        sources.iter().try_for_each(|code| self.load(job, code))
    }
}

/// Executes an idempotent `FUNCTION` command.
fn run(job: &ImportJob, words: &[&[u8]]) -> Result<()> {
    let Err(error) = job.ask_anywhere(words) else {
        job.meter.libraries.fetch_add(u64::from(words[1] == b"LOAD"), Relaxed);
        return Ok(());
    };
    // A library that is kept or already deleted is fine. A missing engine, or a function that another library has, is not.
    let is_done = |text: &str| text.contains("Library") && (text.ends_with("exists") || text.ends_with("not found"));
    match error.downcast_ref::<ErrorReply>() {
        Some(ErrorReply(text)) if is_done(text) => Ok(()),
        Some(ErrorReply(text)) => leave_out(job, text),
        None => Err(error),
    }
}

fn leave_out(job: &ImportJob, reason: impl std::fmt::Display) -> Result<()> {
    job.leave_out(0, None, &format!("a library of functions: {reason}"))
}
