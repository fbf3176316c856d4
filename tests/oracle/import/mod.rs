//! `pontoon import` from real servers and their files into real clusters.

mod completeness;
mod crashes;
mod defaults;
mod files;
mod fixture;
mod source_safety;
mod stories;
mod text_protocol;
