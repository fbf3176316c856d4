//! The connection filters of `CLIENT LIST` and `CLIENT KILL`.

use std::collections::BTreeMap;

use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::proxy::process::{ClientView, Users};
use crate::topology::DATABASE_NUMBERS;

/// The flags that Valkey knows. Most never occur here.
const FLAGS: &[u8] = b"ABEIMNOPRSTUbcdeirtux";

/// Selects the connections that match all given criteria.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter {
    /// By option. One that is given twice replaces its first value.
    criteria: BTreeMap<Vec<u8>, Criterion>,
    /// Whether the calling connection is excluded.
    skip_own: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Criterion {
    /// In ascending order.
    Ids(Vec<i64>),
    Subscribes(bool),
    User(Vec<u8>),
    Ip(Vec<u8>),
    Flags(Vec<u8>),
    /// A field of the connection's line has this value.
    Field(&'static str, Vec<u8>),
    AtLeast(&'static str, i64),
    /// A client type or capability that never occurs here.
    Never,
    Not(Box<Self>),
}

type Refusal = Vec<u8>;

impl Criterion {
    fn holds_for(&self, client: &ClientView) -> bool {
        // The values of these fields have no spaces.
        let field = |name: &str| {
            let value = client.line.split(' ').filter_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).next();
            value.unwrap_or_default()
        };
        match self {
            Self::Ids(ids) => ids.binary_search(&(client.id as i64)).is_ok(),
            Self::Subscribes(wanted) => *wanted == client.is_subscriber,
            Self::User(name) => name == client.user.as_bytes(),
            Self::Ip(ip) => {
                client.address.rsplit_once(':').is_some_and(|(host, _)| host.trim_matches(['[', ']']).as_bytes() == ip)
            }
            Self::Flags(flags) => flags.iter().all(|flag| field("flags").as_bytes().contains(flag)),
            Self::Field(name, value) => field(name).as_bytes() == value,
            Self::AtLeast(name, least) => field(name).parse().is_ok_and(|number: i64| number >= *least),
            Self::Never => false,
            Self::Not(criterion) => !criterion.holds_for(client),
        }
    }

    /// Parses an option that has one value. `option` is in lower case.
    fn parse(option: &[u8], value: &[u8], users: &Users) -> Result<Self, Refusal> {
        let field = |name| Self::Field(name, value.to_vec());
        let number = |name: &str| {
            parse_i64(value).ok_or_else(|| error(&format!("ERR {name} is not an integer or out of range")))
        };
        let positive = |name: &str| match number(name)? {
            seconds @ 1.. => Ok(seconds),
            _ => Err(error(&format!("ERR {name} should be greater than 0"))),
        };
        let unknown = |what: &str| quoting(&format!("ERR Unknown {what} found in the provided filter: "), value, "");
        Ok(match option {
            b"addr" => field("addr"),
            b"laddr" => field("laddr"),
            b"name" => field("name"),
            b"lib-name" => field("lib-name"),
            b"lib-ver" => field("lib-ver"),
            b"ip" => Self::Ip(value.to_vec()),
            b"maxage" => Self::AtLeast("age", positive("maxage")?),
            b"idle" => Self::AtLeast("idle", positive("idle")?),
            b"db" if (0..DATABASE_NUMBERS.into()).contains(&number("DB")?) => field("db"),
            b"db" => return Err(error(&format!("ERR DB number should be between 0 and {}", DATABASE_NUMBERS - 1))),
            b"flags" if value.iter().all(|flag| FLAGS.contains(flag)) => Self::Flags(value.to_vec()),
            b"flags" => return Err(unknown("flags")),
            b"capa" if value.iter().all(|capability| *capability == b'r') => Self::Never,
            b"capa" => return Err(unknown("capa")),
            b"user" if users.get(value).is_some() => Self::User(value.to_vec()),
            b"user" => return Err(quoting("ERR No such user '", value, "'")),
            b"type" => match &value.to_ascii_lowercase()[..] {
                b"normal" => Self::Subscribes(false),
                b"pubsub" => Self::Subscribes(true),
                b"slave" | b"replica" | b"master" | b"primary" => Self::Never,
                _ => return Err(quoting("ERR Unknown client type '", value, "'")),
            },
            _ => return Err(error(errors::SYNTAX)),
        })
    }
}

impl ClientFilter {
    /// Whether `client` matches. `own` is the caller's ID.
    pub fn matches(&self, client: &ClientView, own: u64) -> bool {
        !(self.skip_own && client.id == own) && self.criteria.values().all(|criterion| criterion.holds_for(client))
    }

    /// The IDs to which it is restricted, in ascending order. Empty if it is not.
    pub(crate) fn ids(&self) -> &[i64] {
        if let Some(Criterion::Ids(ids)) = self.criteria.get(&b"id"[..]) { ids } else { &[] }
    }

    pub(crate) fn of_id(id: i64) -> Self {
        Self { criteria: [(b"id".to_vec(), Criterion::Ids(vec![id]))].into(), skip_own: false }
    }

    /// `CLIENT LIST [option value ...]`.
    pub(crate) fn of_list(args: Args<'_>, users: &Users) -> Result<Self, Refusal> {
        let begins_with_ids = args.len() > 3 && args.is(2, "id");
        Self::parse(args, users, false).map_err(|refusal| match refusal == error(errors::SYNTAX) && begins_with_ids {
            true => error("ERR Invalid client ID"),
            false => refusal,
        })
    }

    /// `CLIENT KILL address`, or `CLIENT KILL option value ...`.
    pub(crate) fn of_kill(args: Args<'_>, users: &Users) -> Result<Self, Refusal> {
        if args.len() == 3 {
            let address = (b"addr".to_vec(), Criterion::Field("addr", args.get(2).to_vec()));
            return Ok(Self { criteria: [address].into(), skip_own: false });
        }
        Self::parse(args, users, true)
    }

    fn parse(args: Args<'_>, users: &Users, kills: bool) -> Result<Self, Refusal> {
        let mut filter = Self { skip_own: kills, ..Self::default() };
        let mut at = 2;
        while at < args.len() {
            let option = args.get(at).to_ascii_lowercase();
            let value = args.from(at + 1).next().ok_or_else(|| error(errors::SYNTAX))?;
            let negated = option.strip_prefix(b"not-").filter(|rest| !matches!(*rest, b"maxage" | b"idle" | b"skipme"));
            let criterion = match negated.unwrap_or(&option) {
                b"skipme" if args.is(at + 1, "yes") || args.is(at + 1, "no") => {
                    filter.skip_own = args.is(at + 1, "yes");
                    at += 2;
                    continue;
                }
                b"id" => {
                    let mut ids: Vec<i64> = args.from(at + 1).map_while(parse_i64).collect();
                    ids.sort_unstable();
                    if kills && ids.iter().min().is_none_or(|least| *least < 1) {
                        return Err(error("ERR client-id should be greater than 0"));
                    }
                    at += ids.len().checked_sub(1).ok_or_else(|| error(errors::SYNTAX))?;
                    Criterion::Ids(ids)
                }
                plain => Criterion::parse(plain, value, users)?,
            };
            let criterion = if negated.is_some() { Criterion::Not(Box::new(criterion)) } else { criterion };
            filter.criteria.insert(option, criterion);
            at += 2;
        }
        Ok(filter)
    }
}

fn error(text: &str) -> Refusal {
    format!("-{text}\r\n").into_bytes()
}

fn quoting(before: &str, quoted: &[u8], after: &str) -> Refusal {
    let mut reply = Vec::new();
    errors::write_quoting(&mut reply, before, quoted, after);
    reply
}
