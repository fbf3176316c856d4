//! Real processes, real clients, real faults.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[path = "../released/first.rs"]
mod first;
mod harness;
mod transactions;

mod across;
mod addresses;
mod alerts;
mod balance;
mod beanstalk;
mod blocking;
mod catch_up;
mod cluster_clients;
mod commands;
mod cores;
mod databases;
mod dev;
mod disk;
mod distance;
mod eviction;
mod examples;
mod export;
mod failover;
mod files;
mod install;
mod load;
mod members;
mod memory;
mod messages;
mod once;
mod page;
mod pipelines;
mod plain;
mod reads;
mod rebuild;
mod redis_cluster;
mod reshard;
mod restarts;
mod scripts;
mod streams;
mod surroundings;
mod tasks;
mod tls;
mod upgrade;
mod users;
mod values;
mod verify;
