//! Second tier: tests that need root, system tools, a browser or an earlier release. `tests/second-tier` installs those.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[path = "../model/checkers/mod.rs"]
mod checkers;
#[path = "../cluster/operations/problems.rs"]
mod cluster_problems;
#[allow(dead_code, unused_imports, reason = "shared with the oracle")]
#[path = "../oracle/generate/mod.rs"]
mod generate;
#[path = "../support/mod.rs"]
mod support;
#[path = "../model/workers.rs"]
mod workers;

mod alerts;
mod answers;
mod browser;
mod campaign;
mod commands;
mod container;
mod disk;
mod examples;
mod install;
mod memory;
mod network;
mod object_store;
mod power;
mod problems;
mod releases;
mod soak;
mod strangers;
mod tls;
mod tls_client;
mod tls_memcached;
mod tutorial;
mod upgrade;
mod upgrade_forms;
mod upgrade_memory;
mod upgrade_search;
mod upgrade_steps;
