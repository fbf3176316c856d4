//! What the proxy does beyond routing: scripts, pub/sub, search, tasks, other protocols, and commands about other connections.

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

pub use self::beanstalk::connection::BeanstalkClient;
pub use self::beanstalk::expire_held_jobs;
pub use self::discovery::Arrivals;
pub use self::monitor::{Monitors, show_request, show_trace};
pub use self::other_proxies::OtherProxies;
pub use self::peers::unblock::Unblocks;
pub use self::peers::views::{PeerViews, caller_info};
pub use self::pubsub::PubSubState;
pub use self::pubsub::tracking::mark_tracked;
pub use self::scripts::lookup::RegistryView;
pub use self::scripts::sharing::ShareQueue;
pub use self::search::room::Searches;
pub use self::search::without_additions;
pub use self::sentinel::SentinelListeners;
pub use self::tasks::AttachedTasks;
