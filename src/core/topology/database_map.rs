//! Which database goes where in an import, a restore or an export: the meaning of `--db SOURCE[=TARGET]`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::DATABASE_NUMBERS;

/// A database at the destination. Plain numbers are those of the source, which may have more than 16.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TargetDatabase(u8);

impl TargetDatabase {
    pub const FIRST: Self = Self(0);

    pub fn new(number: u32) -> Option<Self> {
        u8::try_from(number).ok().filter(|number| *number < DATABASE_NUMBERS).map(Self)
    }

    pub const fn number(self) -> u32 {
        self.0 as u32
    }
}

impl FromStr for TargetDatabase {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rule = || format!("a target database is a number from 0 to {}", DATABASE_NUMBERS - 1);
        text.parse().ok().and_then(Self::new).ok_or_else(rule)
    }
}

impl fmt::Display for TargetDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One value of `--db`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabasePair {
    pub source: u16,
    pub target: Option<TargetDatabase>,
}

impl FromStr for DatabasePair {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (source, target) = text.split_once('=').map_or((text, None), |(source, target)| (source, Some(target)));
        let source = source.parse().map_err(|_| "write a database's number, or SOURCE=TARGET as in 0=4".to_owned())?;
        Ok(Self { source, target: target.map(str::parse).transpose()? })
    }
}

/// A one-to-one mapping. It holds the source of each target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DatabaseMap([Option<u16>; DATABASE_NUMBERS as usize]);

impl DatabaseMap {
    /// `named` is the database in the destination's address. With neither that nor a pair, every database keeps its number.
    pub fn new(pairs: &[DatabasePair], named: Option<TargetDatabase>) -> Result<Self, String> {
        let pairs = match (pairs, named) {
            ([], None) => return Ok(Self(std::array::from_fn(|number| Some(number as u16)))),
            ([], Some(_)) => &[DatabasePair { source: 0, target: None }],
            ([pair], Some(_)) if pair.target.is_none() || pair.target == named => pairs,
            (_, Some(named)) => return Err(format!("both --to and --db name targets: remove `/{named}` from --to")),
            (_, None) => pairs,
        };
        let mut map = Self([None; DATABASE_NUMBERS as usize]);
        for &DatabasePair { source, target } in pairs {
            let Some(target) = target.or(named).or(TargetDatabase::new(source.into())) else {
                return Err(format!("there is no database {source} to write to: name a target, as in --db {source}=1"));
            };
            if map.target(source.into()).is_some() {
                return Err(format!("--db names database {source} twice: give it one target"));
            }
            if let Some(other) = map.0[usize::from(target.0)].replace(source) {
                return Err(format!("--db sends databases {other} and {source} to {target}: give each its own target"));
            }
        }
        Ok(map)
    }

    pub fn target(&self, source: u32) -> Option<TargetDatabase> {
        self.pairs().find(|(known, _)| *known == source).map(|(_, target)| target)
    }

    /// Each source with its target, in the order of the targets.
    pub fn pairs(&self) -> impl Iterator<Item = (u32, TargetDatabase)> + use<> {
        (0..).zip(self.0).filter_map(|(target, source)| Some((source?.into(), TargetDatabase(target))))
    }

    /// The flags that give this mapping, each after a space.
    pub fn flags(&self) -> String {
        let flag = |(source, target): (u32, TargetDatabase)| match source == target.number() {
            true => format!(" --db {source}"),
            false => format!(" --db {source}={target}"),
        };
        self.pairs().map(flag).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_give_one_mapping_or_an_error_with_the_cure() {
        for (pairs, named, expected) in [
            ("", Some(4), " --db 0=4"),
            ("2", Some(4), " --db 2=4"),
            ("2=4", Some(4), " --db 2=4"),
            ("3 20=1 0=4", None, " --db 20=1 --db 3 --db 0=4"),
            ("2=5", Some(4), "remove `/4` from --to"),
            ("1 2", Some(4), "remove `/4` from --to"),
            ("20", None, "as in --db 20=1"),
            ("1=2 1=3", None, "give it one target"),
            ("2 1=2", None, "give each its own target"),
        ] {
            let pairs = Vec::from_iter(pairs.split_whitespace().map(|pair| pair.parse().unwrap()));
            let map = DatabaseMap::new(&pairs, named.and_then(TargetDatabase::new));
            let text = map.map_or_else(|error| error, |map| map.flags());
            assert!(text.ends_with(expected), "{text}");
        }
        assert!(["1=16", "a", "1:2", "="].iter().all(|text| text.parse::<DatabasePair>().is_err()));
        let same = DatabaseMap::new(&[], None).unwrap();
        assert_eq!([15, 16].map(|source| same.target(source)), [TargetDatabase::new(15), None]);
    }
}
