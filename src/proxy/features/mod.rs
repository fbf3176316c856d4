//! What the proxy does beyond routing: scripts, pub/sub, search, tasks, other protocols, and commands about other connections.
//!
//! Each feature owns its state, and borrows the `Router` or the `Core` for one call. It may use `commands` and the folders below it. The
//! frontend calls each feature by name, and delivers the answers that a feature lists.

mod beanstalk;
mod discovery;
mod monitor;
mod other_proxies;
mod peers;
mod pubsub;
mod scripts;
mod search;
mod sentinel;
mod tasks;

pub use self::beanstalk::Beanstalk;
pub use self::discovery::Discovery;
pub use self::monitor::{Monitors, show_request, show_trace};
pub use self::other_proxies::OtherProxies;
pub use self::peers::Peers;
pub use self::peers::views::caller_info;
pub use self::pubsub::PubSub;
pub use self::pubsub::messages::Messages;
pub use self::scripts::Scripts;
pub use self::search::polling::receive_index_list;
pub use self::search::room::Searches;
pub use self::sentinel::{SWITCH_CHANNEL, Sentinel, close_unready_sentinel, is_discovery};
pub use self::tasks::Tasks;
