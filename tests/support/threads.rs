//! The thread counts of test nodes. They share a host, so by default each would get one thread.
//!
//! The nodes of a cluster get different counts, and each restart gets another. `PONTOON_SEED` shifts the counts, and
//! `PONTOON_TEST_THREADS` gives all nodes the same one. A test that needs a certain count passes `--threads`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use super::{program, setting};

const COUNTS: [u64; 3] = [1, 2, 8];
const VARIABLE: &str = "PONTOON_THREADS";

/// A thread count that differs from those for the numbers before and after.
pub fn thread_count(number: u64) -> u64 {
    setting("PONTOON_TEST_THREADS").unwrap_or(COUNTS[(number % COUNTS.len() as u64) as usize])
}

/// Sets the thread count of a command that runs a node of the program under test, unless it has one. The path of the log identifies
/// the node across restarts.
pub(super) fn vary(command: &mut Command, log: &Path) {
    static STARTS: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());
    let words: Vec<_> = std::iter::once(command.get_program()).chain(command.get_args()).collect();
    let is_node = words.windows(2).any(|pair| pair[0] == program() && pair[1] == "node");
    if !is_node || words.iter().any(|word| *word == "--threads") {
        return;
    }
    let starts = *STARTS.lock().unwrap().entry(log.to_owned()).and_modify(|starts| *starts += 1).or_default();
    let (test, file) = (std::thread::current(), log.file_name().unwrap().to_string_lossy());
    let names: u64 = test.name().unwrap_or_default().bytes().chain(file.bytes()).map(u64::from).sum();
    let count = thread_count(setting::<u64>("PONTOON_SEED").unwrap_or(0).wrapping_add(names + starts));
    println!("{file}: {VARIABLE}={count}");
    command.env(VARIABLE, count.to_string());
}
