//! Keeps fetched records in memory from the moment that their request continues until it has run.
//!
//! These pins only save time. A read that finds a key dropped all the same runs on a fork, and an entry fetches it again.

use std::collections::BTreeMap;

use crate::keyspace::{Address, Keyspace};
use crate::net::Moment;
use crate::topology::LogIndex;

#[derive(Debug, Default)]
pub struct Pins {
    /// Those of writes that are not in the log yet.
    proposed: Vec<Address>,
    by_index: BTreeMap<LogIndex, Vec<Address>>,
    by_time: BTreeMap<Moment, Vec<Address>>,
}

impl Pins {
    pub fn keep_for_write(&mut self, addresses: Vec<Address>) {
        self.proposed.extend(addresses);
    }

    pub fn keep_until_applied(&mut self, index: LogIndex, addresses: Vec<Address>) {
        self.by_index.entry(index).or_default().extend(addresses);
    }

    /// Keeps them until all reads that had arrived by `time` have run.
    pub fn keep_for_read(&mut self, time: Moment, addresses: Vec<Address>) {
        if !addresses.is_empty() {
            self.by_time.entry(time).or_default().extend(addresses);
        }
    }

    /// Called when the proposals have been appended to the log, whose last index is now `last`.
    pub fn proposed(&mut self, last: LogIndex) {
        if !self.proposed.is_empty() {
            self.by_index.entry(last).or_default().append(&mut self.proposed);
        }
    }

    /// Ends the pins of the entries up to `applied`, and of the reads that had arrived by `answered`.
    pub fn release(&mut self, keyspace: &mut Keyspace, applied: LogIndex, answered: Moment) {
        let entries = self.by_index.extract_if(..=applied, |_, _| true).flat_map(|(_, addresses)| addresses);
        let reads = self.by_time.extract_if(..=answered, |_, _| true).flat_map(|(_, addresses)| addresses);
        entries.chain(reads).for_each(|address| keyspace.disk_mut().unpin_after_use(address));
    }

    /// Ends the pins of the entries after `next`, so that values which were fetched ahead do not fill the memory that it needs.
    pub fn release_after(&mut self, keyspace: &mut Keyspace, next: LogIndex) {
        for address in self.by_index.split_off(&next.next()).into_values().flatten() {
            keyspace.disk_mut().unpin(address);
        }
    }

    pub fn contains(&self, address: Address) -> bool {
        let lists = self.by_index.values().chain(self.by_time.values());
        lists.chain([&self.proposed]).any(|addresses| addresses.contains(&address))
    }

    pub fn is_empty(&self) -> bool {
        self.proposed.is_empty() && self.by_index.is_empty() && self.by_time.is_empty()
    }
}
