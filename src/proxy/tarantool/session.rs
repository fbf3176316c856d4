//! A client's login, and the requests that the proxy answers itself.

use std::time::Duration;

use super::replies::Replies;
use super::routes::Routes;
use crate::net::Moment;
use crate::protocol::prose::size;
use crate::protocol::reports::measures::key_text;
use crate::protocol::tarantool::ErrorCode;
use crate::protocol::tarantool::features::Features;
use crate::protocol::tarantool::frame::{Frame, FrameError};
use crate::protocol::tarantool::info::ServerInfo;
use crate::protocol::tarantool::login::Salt;
use crate::protocol::tarantool::request::{EMPTY_BODY, Request, no_rows};
use crate::topology::Slot;
use crate::topology::config::{CallRoute, INFO_PROCEDURE};

pub const REQUEST_BYTES_MAX: usize = 16 << 20;
const ANONYMOUS_BYTES_MAX: usize = 4 << 10;
pub const LOGIN_MAX: Duration = Duration::from_secs(10);
const WRONG_LOGIN: &str = "User not found or supplied credentials are invalid";
const NO_LOGIN: &str = "access denied: log in with the username and password in [tarantool]";
const NO_KEY: &str = "the first argument is the key, and must be a string or an integer";
const UNLISTED: &str = "is not routed: add it to `leader`, `replica` or `keyless` in [tarantool]";

/// What selects a call's group.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    Slot(Slot),
    /// With a hash of the keyless procedure's name.
    InTurn(u32),
}

#[derive(Debug)]
pub struct Session {
    salt: Salt,
    /// `None` once the client has logged in.
    login_deadline: Option<Moment>,
    features: Features,
}

impl Session {
    pub fn new(salt: Salt, now: Moment) -> Self {
        Self { salt, login_deadline: Some(now + LOGIN_MAX), features: Features::default() }
    }

    /// The encodings that the client has announced.
    pub const fn features(&self) -> Features {
        self.features
    }

    pub const fn login_deadline(&self) -> Option<Moment> {
        self.login_deadline
    }

    /// Takes the next complete frame. An error has been reported to the client, which must then be disconnected.
    pub fn split<'a>(&self, input: &mut &'a [u8], replies: &mut Replies) -> Result<Option<Frame<'a>>, FrameError> {
        let (bytes_max, when) = match self.login_deadline {
            Some(_) => (ANONYMOUS_BYTES_MAX, " before the login"),
            None => (REQUEST_BYTES_MAX, ""),
        };
        Frame::split(input, bytes_max).inspect_err(|error| {
            let (sync, text) = match *error {
                FrameError::Malformed => (0, "Invalid MsgPack - packet length or header".to_owned()),
                FrameError::TooLong { sync } => {
                    (sync, format!("a request has at most {}{when}", size(bytes_max as u64)))
                }
            };
            replies.stats.requests.add(1);
            replies.refuse(sync, ErrorCode::InvalidMsgpack, &text);
        })
    }

    /// Answers a request, unless it is a call for a server.
    pub fn admit(&mut self, frame: &Frame<'_>, routes: &Routes, replies: &mut Replies) -> Option<(CallRoute, Target)> {
        replies.stats.requests.add(1);
        let sync = frame.sync;
        let table = &routes.table;
        match Request::parse(frame) {
            Ok(Request::Call { .. }) if self.login_deadline.is_some() => {
                replies.refuse(sync, ErrorCode::AccessDenied, NO_LOGIN)
            }
            Ok(Request::Call { procedure, slot }) => match table.procedures.get(procedure) {
                Some(CallRoute::Keyless) => {
                    return Some((CallRoute::Keyless, Target::InTurn(crc32fast::hash(procedure))));
                }
                Some(route) if slot.is_some() => return slot.map(|slot| (*route, Target::Slot(slot))),
                Some(_) => replies.refuse(sync, ErrorCode::IllegalParameters, NO_KEY),
                None if procedure == INFO_PROCEDURE.as_bytes() => {
                    replies.answer(sync, &ServerInfo::of_proxy(frame.kind))
                }
                None => {
                    let text = format!("Procedure '{}' {UNLISTED}", key_text(procedure));
                    replies.refuse(sync, ErrorCode::NoSuchProcedure, &text);
                }
            },
            Ok(Request::Login { user, scramble }) if self.salt.admits(table, user, scramble) => {
                self.login_deadline = None;
                replies.answer(sync, EMPTY_BODY);
            }
            Ok(Request::Login { .. }) => {
                replies.stats.logins_failed.add(1);
                replies.refuse(sync, ErrorCode::WrongPassword, WRONG_LOGIN);
            }
            Ok(Request::Ping) => replies.answer(sync, EMPTY_BODY),
            Ok(Request::Features(announced)) => {
                self.features = announced.intersection(Features::ENCODINGS);
                replies.answer(sync, &routes.common_features().body());
            }
            Ok(Request::Schema) => replies.answer(sync, &no_rows()),
            Ok(Request::Watch) => {}
            Err((code, text)) => replies.refuse(sync, code, text),
        }
        None
    }
}
