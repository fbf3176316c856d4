//! The command line of a benchmark program: the name of a part, followed by that part's arguments.

use std::process::ExitCode;

/// A part's name, what it measures, and its entry point.
pub type Part = (&'static str, &'static str, fn() -> ExitCode);

/// The command line without flags, such as the `--bench` that Cargo adds.
fn words() -> impl Iterator<Item = String> {
    std::env::args().skip(1).filter(|word| !word.starts_with('-'))
}

/// The words after the part's name.
pub fn arguments() -> Vec<String> {
    words().skip(1).collect()
}

/// Runs the part that the command line names, or lists all parts.
pub fn run(parts: &[Part]) -> ExitCode {
    let wanted = words().next();
    if let Some((.., main)) = parts.iter().find(|(name, ..)| Some(*name) == wanted.as_deref()) {
        super::cluster::refuse_slow_builds();
        return main();
    }
    println!("usage: cargo bench --bench {} -- PART [ARGUMENT...]\n", env!("CARGO_CRATE_NAME"));
    for (name, subject, _) in parts {
        println!("  {name:<12} {subject}");
    }
    let Some(unknown) = wanted else { return ExitCode::SUCCESS };
    eprintln!("\nthere is no part `{unknown}`: choose one from this list");
    ExitCode::from(2)
}

/// Runs a part that has no target to miss.
pub fn measure(main: fn()) -> ExitCode {
    main();
    ExitCode::SUCCESS
}
