//! Looks up time zones by name: in the system's database, or in the bundled one if the system has none.

use jiff::tz::TimeZone;

/// The time zone with this name, such as `Europe/Berlin`. An empty name means UTC.
pub fn time_zone(name: &[u8]) -> Option<TimeZone> {
    if name.is_empty() {
        return Some(TimeZone::UTC);
    }
    TimeZone::get(std::str::from_utf8(name).ok()?).ok().filter(|zone| !zone.is_unknown())
}
