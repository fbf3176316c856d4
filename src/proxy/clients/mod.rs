//! Client connections without their sockets: input, session state, requests, the order of replies, and output. [`Core`] holds them all.
//!
//! It may use only `process`. The two exceptions are `routing`'s `PipelineOrder` and `Scatter`, which are fields of a client and of a
//! request, so that `GET` and `SET` need no lookup in a map.

mod action;
mod answers;
mod backpressure;
mod client;
mod codec;
mod core;
mod guard;
mod inbox;
mod load;
mod outbox;
mod pause;
mod pushes;
mod reply_room;
mod request;
mod session;
mod subscription_quota;
mod subscriptions;
mod table;
pub mod transaction;

pub use self::action::{Action, Actions, Unblock};
pub use self::client::{Client, Hangup, MemoryTurn};
pub use self::codec::{ClientProtocol, Codec};
pub use self::core::{BackendState, Core};
pub use self::inbox::room_behind;
pub use self::load::sampling::{RequestSampler, charge_user, count_for_user, count_sample};
pub use self::load::slow::{is_secret, log_large, log_slow};
pub use self::outbox::{KEPT_BYTES_MAX, Outbox, SLICES_MAX};
pub use self::pause::ClientPause;
pub use self::pushes::UNREAD_BYTES_MAX;
pub use self::reply_room::Recourse;
pub use self::request::deadline::{Deadline, QueueProgress};
pub use self::request::key_set::KeySet;
pub use self::request::{Answer, Request, RequestKey, Requests, ScriptAnswer, State};
pub use self::session::{PortRole, Replies, Session, SyncWish};
pub use self::subscription_quota::{Subscription, SubscriptionQuota, SubscriptionRoom};
pub use self::subscriptions::{
    DEFAULT_EVENTS, FenceMail, FenceStep, Invalidation, Redirected, Tracking, TrackingMode, write_change,
};
pub use self::table::{Acceptance, ClientTable};
pub use self::transaction::{
    Misplaced, NO_REPLIES, ReplyPlan, Transaction, TransactionStep, complain, next_step, resolve_queued,
};
