//! The lines of `INFO room`, with which a client can tell whether keys would fit before it writes them.

use std::fmt;
use std::ops::RangeInclusive;

use crate::topology::Slot;

/// A node's data, its limit, and the slots of its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRoom {
    pub name: String,
    pub used_bytes: u64,
    /// Zero means no limit.
    pub limit_bytes: u64,
    pub slots: Vec<RangeInclusive<u16>>,
    /// Whether keys count with their footprints, and not with their prices.
    pub counts_footprints: bool,
}

impl NodeRoom {
    /// Slots must be added in ascending order.
    pub fn add(&mut self, slot: Slot) {
        let number = slot.number();
        match self.slots.last_mut() {
            Some(last) if last.end() + 1 == number => *last = *last.start()..=number,
            _ => self.slots.push(number..=number),
        }
    }

    pub fn parse(line: &str) -> Option<Self> {
        let field = |name: &str| line.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        let range = |text: &str| {
            let (first, last) = text.split_once('-')?;
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        Some(Self {
            name: field("name")?.to_owned(),
            used_bytes: field("used")?.parse().ok()?,
            limit_bytes: field("limit")?.parse().ok()?,
            slots: field("slots")?.split_terminator('|').map(range).collect::<Option<_>>()?,
            counts_footprints: field("counts") == Some("footprints"),
        })
    }
}

impl fmt::Display for NodeRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slots = Vec::from_iter(self.slots.iter().map(|range| format!("{}-{}", range.start(), range.end())));
        write!(f, "name={},used={},limit={},slots={}", self.name, self.used_bytes, self.limit_bytes, slots.join("|"))?;
        if self.counts_footprints { f.write_str(",counts=footprints") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_as_it_was_written() {
        let mut room = NodeRoom {
            name: "n1".to_owned(),
            used_bytes: 5,
            limit_bytes: 9,
            slots: Vec::new(),
            counts_footprints: false,
        };
        assert_eq!(NodeRoom::parse(&room.to_string()), Some(room.clone()));
        Slot::all().take(6).filter(|slot| slot.number() != 4).for_each(|slot| room.add(slot));
        assert_eq!(room.to_string(), "name=n1,used=5,limit=9,slots=0-3|5-5");
        room.counts_footprints = true;
        assert_eq!(NodeRoom::parse(&room.to_string()), Some(room));
        assert_eq!(NodeRoom::parse("name=n1,used=5,limit=9,slots=3"), None);
    }
}
