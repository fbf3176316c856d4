//! Indexes that may be larger than their documents, and many searches whose results are as large as the data.

use std::io;

use pontoon::random::Random;

use super::client::{Client, Pipeline, together};
use super::scenario::{MIB, magnitude, one_of};
use super::site::Site;

const WORD_BYTES: u64 = 8;
const DOCUMENTS_MAX: u64 = 100_000;
const SEARCHES: [&str; 5] = [
    "FT.SEARCH notes * LIMIT 0 1000000",
    "FT.SEARCH notes * SORTBY body LIMIT 500 10",
    "FT.AGGREGATE notes * GROUPBY 1 @body REDUCE COUNT 0",
    "FT.AGGREGATE notes * LOAD * LIMIT 0 2000 WITHCURSOR COUNT 1",
    "FT.TAGVALS notes id",
];

fn command(line: &str) -> Pipeline {
    let mut pipeline = Pipeline::default();
    pipeline.add(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    pipeline
}

/// The index stays, so that later loads run with it. With `disk`, all of its commands are refused.
pub fn run(site: &Site, address: &str, random: &mut Random) -> io::Result<()> {
    let words = magnitude(random, 10, MIB / WORD_BYTES);
    let documents =
        (site.scenario.data_bytes() * one_of(random, &[10, 40, 80]) / 100 / (words * WORD_BYTES)).min(DOCUMENTS_MAX);
    let mut client = Client::connect(site.address())?;
    let created =
        client.exchange(&command("FT.CREATE notes PREFIX 1 note: SCHEMA body TEXT NOSTEM SORTABLE id TAG"))?;
    println!("  {documents} documents of {words} words: {created:?}");
    for batch in Vec::from_iter(0..documents).chunks((MIB / WORD_BYTES / words) as usize) {
        let mut pipeline = Pipeline::default();
        for number in batch {
            let key = format!("note:{number}");
            let body = String::from_iter((0..words).map(|_| format!("w{:06x} ", random.below(1 << 24))));
            pipeline.add(&["HSET", &key, "id", &key, "body", &body].map(str::as_bytes));
        }
        client.exchange(&pipeline)?;
    }
    for line in SEARCHES {
        println!("  {line}: {:?}", together(address, magnitude(random, 1, 30), &command(line)));
    }
    Ok(())
}
