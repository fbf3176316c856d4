//! Settings, and the data that the workers of a process share: users, limits, parameters, counters and caches. It uses no other folder of
//! the proxy.

pub mod access;
mod beanstalk_port;
mod beanstalk_usage;
mod behind;
mod cluster_map;
mod env;
mod ids;
mod limits;
mod masters;
mod memcached_port;
mod memory_request;
mod parameter_kind;
mod parameters;
mod scripts;
mod search;
mod server_state;
mod slow_log;
mod stats;
mod subscriber_counts;
mod topic_counts;

pub use self::access::AccessControl;
pub use self::access::audit::{AclLog, AclLogEntry, Incident, REASONS, tell_incident};
pub use self::access::rate::FailedLogins;
pub use self::access::users::{Credential, Seat, User, Users, UsersSource};
pub use self::beanstalk_port::{BeanstalkPort, OpenTube, TubeRole};
pub use self::beanstalk_usage::PortUsage;
pub use self::behind::Behind;
pub use self::cluster_map::{ClusterMap, ClusterNode, ClusterShard, Presence};
pub use self::env::{Env, Settings, Shared};
pub use self::ids::{ClientId, ClientRef, INTERNAL_CLIENT, NodeIndex, ShardIndex};
pub use self::limits::health::HealthTimes;
pub use self::limits::memory::{ClientMemory, Mark, WorkerMemory};
pub use self::limits::order::OrderLimit;
pub use self::limits::process_gauge::{ProcessGauge, Scarcity};
pub use self::limits::reply_queue::{Arrival, QueuePosition, ReplyKind, ReplyRoom};
pub use self::limits::window::{SlowStart, Window};
pub use self::limits::{COPY_BYTES_MAX, Readers, WorkerLimits};
pub use self::masters::{ClusterClients, ClusterPresence, Departure, Master, SentinelMaster, replica_host};
pub use self::memcached_port::MemcachedPort;
pub use self::memory_request::MemoryRequest;
pub use self::parameter_kind::{BadValue, ParameterKind};
pub use self::parameters::{
    EVENT_CLASSES, EVICTION_POLICY, MEMORY_LIMIT, OF_THE_CLUSTER, Parameters, Preset, find, is_hidden,
};
pub use self::scripts::cache::{CacheIndex, Callee, ScriptCache, Scripts};
pub use self::scripts::proof::{KeyScope, are_tagged};
pub use self::search::cache::IndexCache;
pub use self::search::cursors::Cursor;
pub use self::server_state::{RedisShardOptions, ServerState};
pub use self::slow_log::{SlowLog, SlowRequest, WaitedFor};
pub use self::stats::CommandStats;
pub use self::stats::load::hot_keys::SAMPLE_ONE_IN;
pub use self::stats::load::{LOOK_EVERY, LoadMeter};
pub use self::stats::metrics::rows::{PROCESS_COUNTERS, PROCESS_GAUGES, WORKER_COUNTERS, WORKER_GAUGES, WorkerStats};
pub use self::stats::metrics::{
    BucketCounts, CommandClass, Counter, Latencies, NodeStats, Outcome, ReadStats, ShardStats, UserStats,
};
pub use self::stats::process::{Process, client_id_base};
pub use self::stats::server_stats::{ClientView, CommandCount, ConnectionInfo, ServerStats, address_text};
pub use self::topic_counts::TopicCounts;
