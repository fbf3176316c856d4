//! Counts the user-space instructions of a running process, with Debian's `valgrind`.

use std::path::Path;
use std::process::Command;

use super::processes::{Running, wait};

/// The command to run the process under. It writes into the working directory, which is that of the process's log.
pub const WRAPPER: &[&str] = &[
    "valgrind",
    "--quiet",
    "--tool=callgrind",
    "--instr-atstart=no",
    "--callgrind-out-file=counts",
    "--vgdb-prefix=./vgdb",
];

/// Makes counting possible. Until then, the process runs much faster.
pub fn instrument(process: &Running) {
    tell(process, &["instrumentation", "on"]);
}

/// The instructions of the whole process per request. `work` returns the number of requests.
pub fn per_request(process: &Running, work: impl FnOnce() -> u64) -> f64 {
    tell(process, &["zero"]);
    let requests = work();
    tell(process, &["dump"]);
    let mut total = None;
    wait("callgrind's dump", || {
        let files = std::fs::read_dir(dir_of(process)).expect("a directory").flatten();
        for file in files.filter(|file| file.file_name().to_string_lossy().starts_with("counts.")) {
            let text = std::fs::read_to_string(file.path()).unwrap_or_default();
            let last = text.strip_suffix('\n').and_then(|text| text.trim_end().lines().next_back());
            total = last.and_then(|line| line.strip_prefix("totals: ")?.parse::<f64>().ok());
            if total.is_some() {
                std::fs::remove_file(file.path()).expect("our file");
                break;
            }
        }
        total.is_some()
    });
    total.expect("it was waited for") / requests as f64
}

fn dir_of(process: &Running) -> &Path {
    process.log.parent().expect("a log is in a directory")
}

fn tell(process: &Running, words: &[&str]) {
    let mut vgdb = Command::new("vgdb");
    vgdb.args(["--vgdb-prefix=./vgdb", &format!("--pid={}", process.pid())]).args(words);
    let output = vgdb.current_dir(dir_of(process)).output().expect("vgdb (Debian: valgrind) is installed");
    assert!(output.status.success(), "vgdb: {output:?}");
}
