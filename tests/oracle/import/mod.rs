//! `pontoon import` from real servers and their files into real clusters.

mod completeness;
mod crashes;
mod defaults;
mod files;
mod fixture;
mod hosted;
mod pools;
mod source_safety;
mod stories;
mod targets;
mod text_protocol;
