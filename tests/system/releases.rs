//! The programs of earlier releases, for tests that run them together with today's. Each is built on first use.

/// The path of release 0.1.0.
pub fn first() -> String {
    program_of("0.1.0")
}

/// The path of a release that `tests/compat/releases.txt` lists.
pub fn program_of(version: &str) -> String {
    let build = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/build");
    let output = std::process::Command::new(build).arg(version).output().expect("bash is there");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("a path").trim().to_owned()
}
