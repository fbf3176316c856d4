//! A position: the name of one cut of one backup, which a feed prints and resumes from.

use std::fmt;
use std::str::FromStr;

use crate::tools::backup::Manifest;
use crate::topology::Spread;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutPosition {
    pub(super) backup: u64,
    /// The number and the writer of the segment that seals the cut.
    pub(super) segment: u64,
    pub(super) writer: u32,
    /// Which databases were spread. Another setting would show other keys.
    pub(super) spread: Spread,
}

impl CutPosition {
    pub(super) fn of(manifest: &Manifest, segment: u64) -> Self {
        Self { backup: manifest.backup, segment, writer: manifest.writer_of(segment), spread: manifest.spread }
    }

    /// The last cut of a backup that has marked its end.
    pub(in crate::tools::backup) fn end_of(manifest: &Manifest) -> Option<Self> {
        let last = manifest.next_segment.checked_sub(1).filter(|_| manifest.has_ended)?;
        Some(Self::of(manifest, last))
    }

    /// Whether later cuts of this manifest can be compared with this one.
    pub(super) fn continues_in(self, manifest: &Manifest) -> bool {
        (self.backup, self.spread) == (manifest.backup, manifest.spread)
    }
}

impl fmt::Display for CutPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:010}-{:08x}-{:04x}", self.backup, self.segment, self.writer, self.spread.0)
    }
}

impl FromStr for CutPosition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let [backup, segment, writer, spread] = Vec::from_iter(text.split('-')).try_into().ok()?;
            Some(Self {
                backup: u64::from_str_radix(backup, 16).ok()?,
                segment: segment.parse().ok()?,
                writer: u32::from_str_radix(writer, 16).ok()?,
                spread: Spread(u16::from_str_radix(spread, 16).ok()?),
            })
        };
        // A position that was cut short would otherwise name another cut.
        let position = parse().filter(|position| position.to_string() == text);
        position.ok_or("it is not a position: copy the whole `at` of one of the feed's lines, or give `now`")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_position_is_read() {
        let position = CutPosition { backup: 0xab, segment: 17, writer: 3, spread: Spread::ALL };
        let text = position.to_string();
        assert_eq!((text.as_str(), text.parse()), ("00000000000000ab-0000000017-00000003-ffff", Ok(position)));
        assert!((0..text.len()).all(|length| text[..length].parse::<CutPosition>().is_err()));
        assert!(format!("{text}-1").parse::<CutPosition>().is_err());
    }
}
