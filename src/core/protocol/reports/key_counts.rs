//! Key counts in the format of `INFO keyspace`, which proxies use to query both kinds of shard.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Sum;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    pub all: u64,
    /// Keys with an expiry.
    pub expiring: u64,
    /// An estimate of their mean time to live; zero: unknown.
    pub mean_ttl_ms: u64,
}

/// Keys of all databases, by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseKeys(pub BTreeMap<u32, KeyCounts>);

impl DatabaseKeys {
    /// Parses a reply to `INFO keyspace`. Empty databases are omitted.
    pub fn of_info(reply: &[u8]) -> Self {
        let text = String::from_utf8_lossy(reply);
        let databases = text.lines().filter_map(|line| {
            let (number, counts) = line.strip_prefix("db")?.split_once(':')?;
            let count = |name: &str| {
                let told = counts.split(',').find_map(|count| count.strip_prefix(name)?.strip_prefix('='));
                told.and_then(|count| count.parse().ok()).unwrap_or(0)
            };
            Some((
                number.parse().ok()?,
                KeyCounts { all: count("keys"), expiring: count("expires"), mean_ttl_ms: count("avg_ttl") },
            ))
        });
        databases.collect()
    }

    pub fn all(&self) -> u64 {
        self.0.values().map(|counts| counts.all).sum()
    }
}

impl FromIterator<(u32, KeyCounts)> for DatabaseKeys {
    fn from_iter<I: IntoIterator<Item = (u32, KeyCounts)>>(databases: I) -> Self {
        Self(databases.into_iter().filter(|(_, counts)| counts.all > 0).collect())
    }
}

impl Sum for DatabaseKeys {
    fn sum<I: Iterator<Item = Self>>(keyspaces: I) -> Self {
        let mut sum = Self::default();
        for (number, counts) in keyspaces.flat_map(|keyspace| keyspace.0) {
            let all = sum.0.entry(number).or_default();
            *all = [*all, counts].into_iter().sum();
        }
        sum
    }
}

impl fmt::Display for KeyCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keys={},expires={},avg_ttl={}", self.all, self.expiring, self.mean_ttl_ms)
    }
}

impl Sum for KeyCounts {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        let mut sum = Self::default();
        let mut estimated = 0.0;
        let mut total_ms = 0.0;
        for more in counts {
            sum.all = sum.all.saturating_add(more.all);
            sum.expiring = sum.expiring.saturating_add(more.expiring);
            if more.mean_ttl_ms > 0 {
                estimated += more.expiring as f64;
                total_ms += more.expiring as f64 * more.mean_ttl_ms as f64;
            }
        }
        Self { mean_ttl_ms: (total_ms / f64::max(estimated, 1.0)) as u64, ..sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_read_as_they_are_told_and_as_redis_tells_them() {
        let counts = KeyCounts { all: 12, expiring: 3, mean_ttl_ms: 97 };
        assert_eq!(
            DatabaseKeys::of_info(format!("$33\r\ndb0:{counts}\r\n").as_bytes()),
            DatabaseKeys::from_iter([(0, counts)])
        );
        let redis = b"$99\r\n# Keyspace\r\ndb0:keys=12,expires=3,avg_ttl=97,subexpiry=0\r\ndb1:keys=7,expires=7,avg_ttl=0\r\n\r\n";
        let both = DatabaseKeys([(0, counts), (1, KeyCounts { all: 7, expiring: 7, mean_ttl_ms: 0 })].into());
        assert_eq!(DatabaseKeys::of_info(redis), both);
        assert_eq!(
            [both.clone(), DatabaseKeys::from_iter([(0, counts)])].into_iter().sum::<DatabaseKeys>().all(),
            12 + 7 + 12
        );
        for nothing in [&b"$12\r\n# Keyspace\r\n\r\n"[..], b"-ERR no\r\n", b"", b"$5\r\ndb0:,\r\n"] {
            assert_eq!(DatabaseKeys::of_info(nothing), DatabaseKeys::default());
        }
        let other = KeyCounts { all: 1, expiring: 1, mean_ttl_ms: 109 };
        assert_eq!(
            [counts, other].into_iter().sum::<KeyCounts>(),
            KeyCounts { all: 13, expiring: 4, mean_ttl_ms: 100 }
        );
    }
}
