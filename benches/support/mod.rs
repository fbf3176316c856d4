//! What measurements of real processes share: starting and stopping them, and a Pontoon cluster of three nodes.

#![allow(dead_code, reason = "each measurement takes what it needs")]

pub mod callgrind;
pub mod cluster;
pub mod parts;
pub mod processes;
pub mod table;

/// Prints a row of a table: two figures that `round` measures, and their ratio.
pub fn compare(what: &str, round: impl Fn() -> [f64; 2]) {
    let count = std::env::var("ROUNDS").map_or(5, |text| text.parse().expect("a number"));
    let mut rounds: Vec<_> =
        (0..count).map(|_| round()).map(|[first, second]| [first, second, first / second]).collect();
    let columns = [0, 1, 2].map(|at| {
        rounds.sort_by(|one, other| one[at].total_cmp(&other[at]));
        format!("{:.2} ({:.2} to {:.2})", rounds[count / 2][at], rounds[0][at], rounds[count - 1][at])
    });
    println!("| {what} | {} |", columns.join(" | "));
}
