//! PFDEBUG and PFSELFTEST, which Redis's own tests use to inspect sketches.

use super::registers::{Observation, REGISTERS};
use super::sketch::{DENSE_BYTES, Sketch};
use super::sparse::RankRun;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall};
use crate::topology::history::QUOTED_WHOLE_FROM;

pub const COMMANDS: Commands = &[("pfdebug", Write(pfdebug))];

const NO_KEY: &str = "ERR The specified key does not exist";
const NOT_SPARSE: &str = "ERR HLL encoding is not sparse";
const CUT_QUOTE_BYTES: usize = 128;

fn pfdebug(call: &mut WriteCall<'_>) -> CommandResult {
    let (subcommand, key) = (call.args.get(1), call.args.get(2));
    let mut sketch = Sketch::of(call.text(key)?.ok_or(NO_KEY)?)?;
    let is_dense = sketch.is_dense();
    match Word::of(subcommand).as_slice() {
        b"ENCODING" => call.reply.simple(if is_dense { "dense" } else { "sparse" }),
        b"DECODE" if is_dense => return Err(NOT_SPARSE.into()),
        b"DECODE" => {
            let runs: Vec<String> = sketch.runs().map(describe).collect();
            call.reply.bulk(runs.join(" ").as_bytes());
        }
        word @ (b"GETREG" | b"TODENSE") => {
            call.check_length(DENSE_BYTES as u64)?;
            let mut ranks = [0; REGISTERS];
            sketch.unite_into(&mut ranks);
            if !is_dense {
                sketch.make_dense();
                let value = sketch.into_text();
                call.keyspace.replace_text(key, value);
            }
            if word == b"GETREG" {
                call.reply.array(REGISTERS);
                ranks.iter().for_each(|rank| call.reply.integer(i64::from(*rank)));
            } else {
                call.reply.integer(i64::from(!is_dense));
            }
        }
        _ => {
            let bytes_max = if call.keyspace.level() >= QUOTED_WHOLE_FROM { usize::MAX } else { CUT_QUOTE_BYTES };
            let name = subcommand.iter().copied().take_while(|byte| *byte != 0).take(bytes_max);
            return Err(ErrorReply::Quoting("ERR Unknown PFDEBUG subcommand '", name.chain(*b"'").collect()));
        }
    }
    Ok(())
}

fn describe(run: RankRun) -> String {
    match (run.rank, run.bytes) {
        (0, 1) => format!("z:{}", run.length),
        (0, _) => format!("Z:{}", run.length),
        (rank, _) => format!("v:{rank},{}", run.length),
    }
}

/// PFSELFTEST: checks that both encodings give the same count, within six standard errors. It takes a few milliseconds.
///
/// # Errors
/// The error message for the client.
pub fn test_hyperloglog() -> Result<(), String> {
    let (mut sparse, mut dense, mut added) = (Sketch::empty(), Sketch::empty(), 0);
    dense.make_dense();
    for elements in [1, 10, 100, 1000, 10_000_i64] {
        for sketch in [&mut sparse, &mut dense] {
            sketch.add((added..elements).map(|element| Observation::of(&element.to_le_bytes())));
        }
        added = elements;
        let (counts, error_max) = ([sparse.count(), dense.count()], 1 + elements / 20);
        if counts[0] != counts[1] || (counts[0] - elements).abs() > error_max {
            return Err(format!("TESTFAILED {elements} elements were counted as {counts:?}"));
        }
    }
    Ok(())
}
