//! The programs of earlier releases, for tests that run them together with today's. Each is built on first use.

/// The path of release 0.1.0.
pub fn first() -> String {
    program_of("30f4cf4")
}

/// The path of the release that was made from this commit.
pub fn program_of(commit: &str) -> String {
    let build = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/build");
    let output = std::process::Command::new(build).arg(commit).output().expect("bash is there");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("a path").trim().to_owned()
}
