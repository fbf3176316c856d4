//! `pontoon import` from real servers and their files into real clusters.

mod crashes;
mod files;
mod fixture;
mod stories;
mod text_protocol;
