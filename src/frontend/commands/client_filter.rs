//! The connection filters of `CLIENT LIST` and `CLIENT KILL`.

use super::ClientView;
use crate::frontend::access::Users;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

/// Selects the connections that match all given criteria.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter {
    ids: Option<Vec<u64>>,
    address: Option<Vec<u8>>,
    local_address: Option<Vec<u8>>,
    user: Option<Vec<u8>>,
    is_subscriber: Option<bool>,
    /// Set for a client type that never occurs here, so that nothing matches.
    nobody: bool,
    /// Whether the calling connection is excluded.
    skip_own: bool,
}

type Refusal = Vec<u8>;

impl ClientFilter {
    /// Whether `client` matches. `own` is the caller's ID.
    pub fn matches(&self, client: &ClientView, own: u64) -> bool {
        let fits =
            |wanted: &Option<Vec<u8>>, address: &str| wanted.as_ref().is_none_or(|wanted| wanted == address.as_bytes());
        let left_out = self.nobody || self.skip_own && client.id == own;
        !left_out
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&client.id))
            && self.is_subscriber.is_none_or(|wanted| wanted == client.is_subscriber)
            && fits(&self.user, &client.user)
            && fits(&self.address, &client.address)
            && fits(&self.local_address, &client.local_address)
    }

    /// `CLIENT LIST [TYPE type | ID id ...]`.
    pub(super) fn of_list(args: Args<'_>) -> Result<Self, Refusal> {
        let mut filter = Self::default();
        if args.len() == 4 && args.is(2, "type") {
            filter.set_type(args.get(3))?;
        } else if args.len() > 3 && args.is(2, "id") {
            let ids = args.from(3).map(|id| parse_i64(id).ok_or_else(|| error("ERR Invalid client ID")));
            let ids: Vec<i64> = ids.collect::<Result<_, _>>()?;
            filter.ids = Some(ids.into_iter().filter_map(|id| u64::try_from(id).ok()).collect());
        } else if args.len() != 2 {
            return Err(error(errors::SYNTAX));
        }
        Ok(filter)
    }

    /// `CLIENT KILL address`, or `CLIENT KILL option value ...`.
    pub(super) fn of_kill(args: Args<'_>, users: &Users) -> Result<Self, Refusal> {
        if args.len() == 3 {
            return Ok(Self { address: Some(args.get(2).to_vec()), ..Self::default() });
        }
        let mut filter = Self { skip_own: true, ..Self::default() };
        for at in (2..args.len()).step_by(2) {
            if at + 1 == args.len() {
                return Err(error(errors::SYNTAX));
            }
            filter.set_option(args, at, args.get(at + 1), users)?;
        }
        Ok(filter)
    }

    fn set_option(&mut self, args: Args<'_>, at: usize, value: &[u8], users: &Users) -> Result<(), Refusal> {
        if args.is(at, "id") {
            let id = parse_i64(value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
            self.ids = Some(vec![id.ok_or_else(|| error("ERR client-id should be greater than 0"))?]);
        } else if args.is(at, "type") {
            self.set_type(value)?;
        } else if args.is(at, "addr") {
            self.address = Some(value.to_vec());
        } else if args.is(at, "laddr") {
            self.local_address = Some(value.to_vec());
        } else if args.is(at, "user") {
            if users.get(value).is_none() {
                return Err(quoting("ERR No such user '", value));
            }
            self.user = Some(value.to_vec());
        } else if args.is(at, "skipme") {
            let word = |text: &str| value.eq_ignore_ascii_case(text.as_bytes());
            if !word("yes") && !word("no") {
                return Err(error(errors::SYNTAX));
            }
            self.skip_own = word("yes");
        } else {
            return Err(error(errors::SYNTAX));
        }
        Ok(())
    }

    fn set_type(&mut self, name: &[u8]) -> Result<(), Refusal> {
        let word = |text: &&str| name.eq_ignore_ascii_case(text.as_bytes());
        if !["normal", "slave", "replica", "pubsub", "master"].iter().any(word) {
            return Err(quoting("ERR Unknown client type '", name));
        }
        self.nobody = !word(&"normal") && !word(&"pubsub");
        self.is_subscriber = Some(word(&"pubsub"));
        Ok(())
    }
}

fn error(text: &str) -> Refusal {
    format!("-{text}\r\n").into_bytes()
}

fn quoting(before: &str, quoted: &[u8]) -> Refusal {
    let mut reply = Vec::new();
    errors::write_quoting(&mut reply, before, quoted, "'");
    reply
}
