//! The interpreter's CPU time: startup, several kinds of programs compared with `lua5.1` if it is in the PATH, and how
//! long the most expensive steps take to exhaust a budget. An argument selects the programs whose name contains it.

use std::process::Command;

use pontoon::lua::{Lua, LuaFailure, LuaHost, LuaLimits, LuaResult, LuaValue, compile};

use crate::support::parts::arguments;

const ROUNDS: usize = 5;
const LIMITS: LuaLimits = LuaLimits { steps: 15_000_000, memory_bytes: 64 << 20 };

struct NoHost;

impl LuaHost for NoHost {
    fn call(&mut self, _: &mut Lua, _: u16) -> LuaResult<Option<LuaValue>> {
        Ok(None)
    }
}

struct Measured {
    seconds: f64,
    steps: u64,
    failure: Option<LuaFailure>,
}

fn processor_seconds() -> f64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a `timespec` that outlives the call.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The mean of so many runs, each until its memory is given back.
fn measure(lua: &mut Lua, source: &str, limits: LuaLimits, runs: u32) -> Measured {
    let code = compile(source.as_bytes(), "=bench").expect("the program compiles");
    let (start, mut failure) = (processor_seconds(), None);
    for _ in 0..runs {
        lua.begin(limits, 0);
        lua.enable_collector();
        let function = lua.load(&code).expect("the program fits");
        failure = lua.run(&mut NoHost, function, &[]).err();
    }
    lua.end();
    Measured {
        seconds: (processor_seconds() - start) / f64::from(runs),
        steps: limits.steps - lua.steps_left(),
        failure,
    }
}

/// None if there is no `lua5.1`, or it lacks a library.
fn seconds_in_c(source: &str) -> Option<f64> {
    let timed = format!("local start = os.clock() do {source} end io.write(os.clock() - start)");
    String::from_utf8(Command::new("lua5.1").args(["-e", &timed]).output().ok()?.stdout).ok()?.parse().ok()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

fn programs(file: &str) -> impl Iterator<Item = (&str, &str)> {
    let wanted = arguments().pop().unwrap_or_default();
    file.split("--- ").filter_map(|program| program.split_once('\n')).filter(move |(name, _)| name.contains(&wanted))
}

pub fn main() {
    let mut lua = Lua::new();
    lua.seal();
    println!("a run of `return 1`: {:.0} ns", measure(&mut lua, "return 1", LIMITS, 100_000).seconds * 1e9);

    println!("\n{:28}{:>9}{:>9}{:>9}{:>9}", "program", "ms", "C Lua", "ratio", "ns/step");
    for (name, source) in programs(include_str!("programs.lua")) {
        let (mut ours, mut theirs, mut steps) = (Vec::new(), Vec::new(), 0.0);
        for _ in 0..ROUNDS {
            let run = measure(&mut lua, source, LuaLimits { steps: 1 << 32, ..LIMITS }, 1);
            assert!(run.failure.is_none(), "{name}: {:?}", run.failure);
            ours.push(run.seconds);
            theirs.extend(seconds_in_c(source));
            steps = run.steps as f64;
        }
        let (ours, theirs) = (median(ours), median(theirs));
        println!("{name:28}{:9.1}{:9.1}{:9.1}{:9.1}", ours * 1e3, theirs * 1e3, ours / theirs, ours * 1e9 / steps);
    }

    println!("\n{:28}{:>9}{:>9}  ended by", "endless", "ms", "ns/step");
    for (name, source) in programs(include_str!("../../../src/core/lua/tests/endless.lua")) {
        let Measured { seconds, steps, failure } = measure(&mut lua, source, LIMITS, 1);
        println!(
            "{name:28}{:9.1}{:9.1}  {:?}",
            seconds * 1e3,
            seconds * 1e9 / steps as f64,
            failure.expect("it is stopped")
        );
    }
}
