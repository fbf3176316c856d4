//! Time zones by their names: the system's, and those that the program brings where the system has none.

use jiff::tz::TimeZone;

/// The zone of this name, such as `Europe/Berlin`. Without a name it is UTC.
pub fn time_zone(name: &[u8]) -> Option<TimeZone> {
    if name.is_empty() {
        return Some(TimeZone::UTC);
    }
    TimeZone::get(std::str::from_utf8(name).ok()?).ok().filter(|zone| !zone.is_unknown())
}
