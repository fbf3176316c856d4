//! The error messages that clients can see. They match Redis 7.2 exactly wherever Redis has the same error.
//!
//! A message is an error code and a sentence, without the leading `-` and the CRLF ([`ReplyWriter::error`] adds them). Messages that
//! quote the client's raw bytes are written as complete replies.
//!
//! [`ReplyWriter::error`]: super::resp::reply::ReplyWriter::error

use super::internal::frame::RefusalReason;
use super::resp::request::Args;

pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub const SYNTAX: &str = "ERR syntax error";
pub const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
/// An integer that should fit into 32 bits.
pub const NOT_AN_INT32: &str = "ERR value is out of range, value must between -2147483648 and 2147483647";
pub const OUT_OF_RANGE: &str = "ERR value is out of range";
pub const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";
/// A count whose absolute value does not fit an `i64`.
pub const COUNT_OUT_OF_RANGE: &str =
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
pub const NUMKEYS_NOT_POSITIVE: &str = "ERR numkeys should be greater than 0";
pub const NUMKEYS_TOO_MANY: &str = "ERR Number of keys can't be greater than number of args";
pub const LIMIT_NEGATIVE: &str = "ERR LIMIT can't be negative";
pub const NOT_A_FLOAT: &str = "ERR value is not a valid float";
pub const NO_SUCH_KEY: &str = "ERR no such key";
pub const NO_DUMP_FORM: &str = "ERR DUMP has no form for queues and groups: use COPY, or a backup";
/// SORT BY with a pattern that may name keys of other slots.
pub const SORT_BY_SLOTS: &str = "ERR BY option of SORT denied in cluster mode when keys formed by the pattern may be in \
    different slots.";
/// SORT GET with a pattern that may name keys of other slots.
pub const SORT_GET_SLOTS: &str = "ERR GET option of SORT denied in cluster mode when keys formed by the pattern may be \
    in different slots.";
pub const NO_FEED: &str = "ERR a Redis server accepts no connection for this subscriber: raise its maxclients, or start \
    the proxy with --share-subscriptions";
pub const UNDECLARED_KEYS: &str = "ERR this script may use keys that it does not declare, which could be on other Redis \
    servers: pass all keys in KEYS, give the keys one hash tag, or start the proxy with --allow-undeclared-keys";
/// A numeric SORT of non-numeric values.
pub const SORT_SCORES: &str = "ERR One or more scores can't be converted into double";
/// COPY onto itself.
pub const SAME_OBJECT: &str = "ERR source and destination objects are the same";
/// A value that would grow over its limit.
pub const STRING_TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
/// SETRANGE before the start.
pub const OFFSET_OUT_OF_RANGE: &str = "ERR offset is out of range";
pub const INCREMENT_OVERFLOW: &str = "ERR increment or decrement would overflow";
/// DECRBY by `i64::MIN`, which cannot be negated.
pub const DECREMENT_OVERFLOW: &str = "ERR decrement would overflow";
/// INCRBYFLOAT with a non-finite result.
pub const INCREMENT_NOT_FINITE: &str = "ERR increment would produce NaN or Infinity";
/// A bit's position.
pub const BIT_OFFSET: &str = "ERR bit offset is not an integer or out of range";
/// SETBIT to something else than 0 or 1.
pub const BIT_VALUE: &str = "ERR bit is not an integer or out of range";
/// BITPOS of something else than 0 or 1.
pub const BIT_ARGUMENT: &str = "ERR The bit argument must be 1 or 0.";
/// BITFIELD with an unknown type.
pub const BITFIELD_TYPE: &str =
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
/// BITFIELD OVERFLOW with an unknown word.
pub const BITFIELD_OVERFLOW: &str = "ERR Invalid OVERFLOW type specified";
/// BITFIELD_RO with SET, INCRBY or OVERFLOW.
pub const BITFIELD_READ_ONLY: &str = "ERR BITFIELD_RO only supports the GET subcommand";
/// BITOP NOT of several keys.
pub const BITOP_NOT: &str = "ERR BITOP NOT must be called with a single source key.";
pub const LCS_LENGTH_AND_INDEXES: &str = "ERR If you want both the length and indexes, please just use IDX.";
/// LCS of something else than strings.
pub const LCS_NOT_STRINGS: &str = "ERR The specified keys must contain string values";
/// LCS of strings that are too long together.
pub const LCS_TOO_LONG: &str = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
/// EXPIRE NX with another condition.
pub const EXPIRE_NX: &str = "ERR NX and XX, GT or LT options at the same time are not compatible";
pub const EXPIRE_GT_LT: &str = "ERR GT and LT options at the same time are not compatible";
pub const NO_LFU: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. \
    Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.";
pub const INVALID_CURSOR: &str = "ERR invalid cursor";
/// SELECT, MOVE, COPY or SWAPDB of a database that is not there.
pub const DB_INDEX: &str = "ERR DB index is out of range";
/// `SWAPDB` below the feature level at which shards execute it.
pub const SWAPDB_REFUSED: &str = "ERR SWAPDB is not allowed in cluster mode";
pub const SWAPDB_FIRST: &str = "ERR invalid first DB index";
pub const SWAPDB_SECOND: &str = "ERR invalid second DB index";
/// The keys of a command that cannot be split are of several shards.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
pub const WORKING_SET: &str =
    "OOM the values of this request exceed the working set limit; ask for fewer keys at a time";
pub const UNREADABLE: &str = "ERR the data cannot be read from disk; see the node's log";
/// A panic outside apply.
pub const INTERNAL: &str = "ERR internal error: the request has failed, and has changed nothing; see the node's log";
/// The cached reply of a write that an operator has skipped.
pub const SKIPPED_BY_OPERATOR: &str = "ERR the request could not be applied, and an operator has skipped it";
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The limit for which a write is rejected. The numbers are in the log, and all but the first need feature level 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeLimit {
    Memory = 0,
    Value = 1,
    Request = 2,
    Queues = 3,
    /// The check of the limits has panicked.
    Unchecked = 4,
}

impl SizeLimit {
    pub const ALL: [Self; 5] = [Self::Memory, Self::Value, Self::Request, Self::Queues, Self::Unchecked];

    /// Clients match the start of this text.
    pub fn error(self, is_transaction: bool) -> String {
        let full = |detail| OUT_OF_MEMORY.to_owned() + detail;
        let text = match self {
            Self::Memory => full(""),
            Self::Value => {
                full(" A value has reached the working set limit and cannot grow; shrink it, or raise `limit`")
            }
            Self::Request => full(" The values of this request exceed the working set limit; use fewer keys at a time"),
            Self::Queues => full(" Queues and groups have reached their half of `limit`; finish tasks, or raise it"),
            Self::Unchecked => INTERNAL.to_owned(),
        };
        if is_transaction { exec_abort(&text) } else { text }
    }
}

/// OBJECT IDLETIME under an LFU policy.
pub const NO_IDLE_TIME: &str = "ERR An LFU maxmemory policy is selected, idle time not tracked. \
    Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.";
pub const LOGGED_IDLE_TIME: &str = "ERR OBJECT IDLETIME is not available in a script that may write, because replicas \
    differ in their access times: send it on its own, or use EVAL_RO";
/// CONFIG SET of a setting stored in the catalog timed out.
pub const CONFIG_TIMEOUT: &str = "TIMEOUT the nodes did not confirm the new setting in time; it may still take effect";
/// `CLIENT UNBLOCK` or `CLIENT KILL ID` did not find a connection.
pub const PROXY_TIMEOUT: &str =
    "TIMEOUT another proxy did not answer in time; the command may have taken effect at the others";
pub const UNBLOCK_TIMEOUT: &str = "TIMEOUT the shard did not confirm in time that the wait has ended; it may still end";
pub const CLIENT_LIST_TOO_LONG: &str =
    "ERR the list of another proxy's clients exceeds 32 MiB; add a filter, or name fewer IDs";
/// A write while the disks are nearly full. Redis also returns `MISCONF` while it cannot write to its disk.
pub const DISK_FULL: &str =
    "MISCONF the disks of this shard are nearly full; nothing was changed. Reads and deletions go on";
/// `FUNCTION FLUSH` with another word.
pub const FUNCTION_FLUSH_MODE: &str = "ERR FUNCTION FLUSH only supports SYNC|ASYNC option";
pub const NO_DUMP_FILE: &str = "ERR no dump file is written, because acknowledged writes are already on disk; to make a copy, run `pontoon backup`";
pub const CLUSTER_DISABLED: &str = "ERR This instance has cluster support disabled";
pub const DEBUG_NOT_ALLOWED: &str = "ERR DEBUG command not allowed. If the enable-debug-command option is set to \
    \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration \
    file, and then restart the server.";
/// AUTH with a password, where none is configured.
pub const AUTH_WITHOUT_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default \
    user. Are you sure your configuration is correct?";
/// A request of a client that has to log in first.
pub const NO_AUTH: &str = "NOAUTH Authentication required.";
/// A request of a client on another machine that has neither a password nor a certificate.
pub const DENIED: &str = "DENIED a client on another machine needs a password: log in as a user from `pontoon user add \
    NAME`, or give a `nopass` user a password with `pontoon user set NAME`. If only trusted machines can reach this port, \
    you can restart the process with --open instead";
/// HELLO without AUTH, of a client that has to log in first.
pub const HELLO_NO_AUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
    HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version \
    at the same time";
/// A login that fails, for whichever reason.
pub const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
/// A request that needs to know the users, while no catalog is known.
pub const USERS_UNKNOWN: &str = "UNAVAILABLE the users are not known yet: no node has told of the cluster";
/// ACL SETUSER and similar commands.
pub const USERS_IN_FILE: &str = "ERR users are kept in shards.toml";
/// A restricted user sent a script to Redis servers.
pub const UNCHECKED_SCRIPT: &str = "NOPERM scripts on Redis servers are not held to the rules of this user: \
    `unchecked_scripts = true` in shards.toml allows them all the same";
pub const NO_PROTOCOL: &str = "NOPROTO unsupported protocol version";
pub const PROTOCOL_NOT_A_NUMBER: &str = "ERR Protocol version is not an integer or out of range";
pub const CLIENT_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";
pub const NO_SUCH_CLIENT: &str = "ERR No such client";
pub const ORDER_LIMIT: &str = "ERR the order limit is a number from 1 to 1024, or all";
/// A write to a database that an import holds. Importers of every release wait and retry after `BUSY`.
pub const HELD_BY_IMPORT: &str = "BUSY an import holds this database: finish it with `pontoon import SOURCE --switch`, or \
    end it with `pontoon import --release`";
/// CLIENT READS with an unknown word.
pub const READ_LEVEL: &str = "ERR unknown read level: it is one of strong, session, any";

pub const NESTED_MULTI: &str = "ERR MULTI calls can not be nested";
pub const WATCH_IN_MULTI: &str = "ERR WATCH inside MULTI is not allowed";
pub const EXEC_WITHOUT_MULTI: &str = "ERR EXEC without MULTI";
pub const DISCARD_WITHOUT_MULTI: &str = "ERR DISCARD without MULTI";
pub const NOT_IN_MULTI: &str = "ERR Command not allowed inside a transaction";
pub const ONCE_MISPLACED: &str = "ERR ONCE must be the first command after MULTI";
pub const ONCE_TIME: &str = "ERR the time of ONCE must be a number of milliseconds from 1 to 10^15";
pub const ONCE_REPLY_LOST: &str = "ERR already executed; the reply was too large to keep";
pub const ONCE_NO_RECORD: &str =
    "EXECABORT Transaction discarded because of: the key of ONCE holds another value; choose an unused key";
pub const ONCE_OTHER_PROTOCOL: &str =
    "EXECABORT Transaction discarded because of: it first ran with another RESP version; retry with that one";
pub const ONCE_WITH_LOCAL: &str = "EXECABORT Transaction discarded because of: ONCE cannot cover a command that no shard \
    executes, such as SELECT or EVALSHA of an unknown script";
pub const SENTINEL_SUBSCRIPTIONS: &str =
    "ERR a Sentinel connection may have 64 subscriptions of at most 256 bytes each";
pub const READ_ONLY_SCRIPT: &str = "ERR Write commands are not allowed from read-only scripts.";
/// A write on the port of `--replica-listen`.
pub const READ_ONLY_PORT: &str = "READONLY You can't write against a read only replica.";
/// EXEC of a transaction of which a command could not be queued.
pub const EXEC_ABORT: &str = "EXECABORT Transaction discarded because of previous errors.";

// Errors specific to Pontoon. `TIMEOUT` means that a request may have been executed, `UNAVAILABLE` that it certainly was not.

/// A write was sent and its answer did not come in time.
pub const OUTCOME_UNKNOWN: &str = "TIMEOUT the outcome of this write is unknown: it was sent, and its shard did not \
    answer in time; it may or may not have been applied";
/// A read was sent and its answer did not come in time.
pub const READ_TIMED_OUT: &str = "TIMEOUT this read was not answered in time";
/// Transactions or slot moves have flagged every try of a read over all keys.
pub const TRANSACTIONS_PREVAIL: &str = "TIMEOUT this read was not answered in time: transactions or slot moves kept \
    changing its result; after CLIENT READS session, it may show half of a transaction, but does not wait";
/// No replica could serve a read at read level `any`.
pub const NOT_FRESH: &str = "UNAVAILABLE this read was not answered in time: its shard has no reachable leader, and no \
    reachable replica is sure to be as fresh as its node's --max-staleness-ms demands";
/// A read that needed a leader.
pub const NO_LEADER_TO_READ: &str = "UNAVAILABLE this read was not answered in time: its shard had no reachable leader \
    that could confirm what is newest";
/// A read for a Redis server that could show a later write of its client if it were sent again.
pub const READ_NOT_RETRIED: &str = "TIMEOUT this read was not retried: the connection to its server broke, and a later \
    write of this client may have been applied";
/// A request waited for a leader and was never sent.
pub const NOT_SENT: &str = "UNAVAILABLE this request was not sent: its shard had no reachable leader in time; nothing \
    was changed";
/// [`NOT_SENT`], with what is known of the servers that it waited for.
pub fn not_sent(reason: &str) -> String {
    if reason.is_empty() { NOT_SENT.to_owned() } else { format!("{NOT_SENT} ({reason})") }
}
/// The error prefix for a write that was not executed although its shard has a leader.
const NOT_EXECUTED: &str = "UNAVAILABLE this request was not executed: ";

/// Why a request was not executed by its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its shard had no leader that could be reached.
    NoLeader,
    /// It waited for locks.
    Locks,
    /// It was refused early, because it would have waited for locks beyond its deadline.
    Shed,
    /// It needed too many round trips between shards.
    RoundTrips,
    /// Another shard that it needs did not answer.
    SilentShard,
    /// Its slot was being moved.
    MovingSlot,
    /// Its shard refused it for lack of capacity.
    Overload,
    /// The connection to its node or server was full.
    FullLink,
    /// The replicas that it was sent to were behind.
    LaggingReplica,
    /// It could not be sent before earlier requests of its client were answered.
    EarlierRequests,
    /// It was refused, and a retry would have come after later requests of its client.
    Overtaken,
    /// It waited for an earlier request of its client, which failed.
    EarlierFailure,
    /// Nothing more is known.
    Slow,
}

impl Cause {
    /// The cause that a refusal names, if it names one.
    pub const fn of_refusal(reason: RefusalReason) -> Option<Self> {
        use RefusalReason as R;
        Some(match reason {
            R::NotLeader | R::Dropped | R::NoReplica => Self::NoLeader,
            R::Locked => Self::Locks,
            R::Shed => Self::Shed,
            R::RoundTrips => Self::RoundTrips,
            R::ShardSilent => Self::SilentShard,
            R::SlotMoving | R::NotOwner => Self::MovingSlot,
            R::Busy | R::Backpressure => Self::Overload,
            R::Loading | R::Behind | R::ExpiryUnsettled => Self::LaggingReplica,
            R::Superseded => Self::EarlierRequests,
            _ => return None,
        })
    }

    const fn words(self) -> &'static str {
        match self {
            Self::NoLeader => "its shard had no reachable leader in time",
            Self::Locks => "it waited until its deadline for locks that other transactions held",
            Self::Shed => "more transactions were waiting for the locks on its keys than could run before its deadline",
            Self::RoundTrips => "it needed too many round trips between shards; give its keys one {hash tag}",
            Self::SilentShard => "another shard that has some of its keys did not answer in time",
            Self::MovingSlot => "its slot was still moving to another shard at the deadline",
            Self::Overload => "its shard was overloaded until the deadline",
            Self::FullLink => "the connection to its shard was overloaded until the deadline",
            Self::LaggingReplica => "the replicas of its shard were still catching up at the deadline",
            Self::EarlierRequests => "an earlier request of this connection was not answered in time",
            Self::EarlierFailure => "an earlier request of its pipeline failed",
            Self::Overtaken => "it was refused, and a later request of this connection may have been executed",
            Self::Slow => "its shard did not get to it in time",
        }
    }

    /// The error for a request that has certainly changed nothing.
    pub fn not_executed(self) -> String {
        match self {
            Self::NoLeader => NOT_SENT.to_owned(),
            _ => format!("{NOT_EXECUTED}{}; nothing was changed", self.words()),
        }
    }

    pub fn read_timed_out(self) -> String {
        match self {
            Self::Slow => READ_TIMED_OUT.to_owned(),
            _ => format!("{READ_TIMED_OUT}: {}", self.words()),
        }
    }
}

/// Whether an error is one of [`Cause::not_executed`].
pub fn is_not_executed(error: &[u8]) -> bool {
    error.starts_with(NOT_SENT.as_bytes()) || error.starts_with(NOT_EXECUTED.as_bytes())
}

/// A Redis server's command whose keys cannot be determined from its arguments.
pub fn keys_unknown(name: &str) -> String {
    format!(
        "ERR the keys of '{name}' cannot be told from its arguments, so that no shard of several is known to have them"
    )
}
/// A Redis server's command that has no keys to route by.
pub fn keyless_for_one_shard(name: &str) -> String {
    format!("ERR '{name}' names no keys, so that no shard of several is the one that it is for")
}
/// A Redis server's command that is administrative or affects the server connection.
pub fn not_through_proxy(name: &str) -> String {
    format!("ERR '{name}' is not for clients of a proxy: ask the servers themselves")
}
/// A command from a RESP2 client in subscribed mode, where messages and replies cannot be told apart.
pub fn only_listens(name: &str) -> String {
    format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
         context"
    )
}
pub const SHUTDOWN_REFUSED: &str = "ERR SHUTDOWN is not for clients: an operator stops the process by its signal";
/// The queue of waiting requests is full.
pub const OVERLOADED: &str = "UNAVAILABLE too many requests are waiting for this shard; nothing was changed";
/// A request for a slot that no shard is known to own.
pub const NO_OWNER: &str = "UNAVAILABLE the slot of this key has no known owner yet; nothing was changed";
/// EXEC after a WATCH that was answered by an error.
pub const EXEC_UNGUARDED: &str = "EXECABORT Transaction discarded because of: a WATCH before it failed, so that nobody \
    guards its keys";
/// A transaction that would take more memory than the process has for all of them.
pub const TRANSACTIONS_FULL: &str = "UNAVAILABLE too many bytes are queued in transactions of this proxy; nothing was \
    changed";
pub const UNEXPECTED_REPLY: &str = "ERR unexpected reply";
pub const TIMEOUT_NOT_A_FLOAT: &str = "ERR timeout is not a float or out of range";
pub const TIMEOUT_NEGATIVE: &str = "ERR timeout is negative";
/// A blocking command's time-out past all time.
pub const TIMEOUT_OUT_OF_RANGE: &str = "ERR timeout is out of range";
/// The reply to a client that was unblocked by `CLIENT UNBLOCK ERROR`.
pub const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
/// More blocked clients than a shard keeps.
pub const TOO_MANY_BLOCKED: &str = "ERR too many clients are blocked in this shard";
/// A blocking command on a node's own port.
pub const BLOCKING_NEEDS_A_PROXY: &str = "ERR blocking pops need a proxy: a node's own port waits only for streams";
/// A pub/sub command on a node's own port.
pub const MESSAGES_NEED_A_PROXY: &str = "ERR messages need a proxy: a node's own port has none";
/// A command about all keys on a node's own port, where there are several shards.
pub const EVERY_SHARD_NEEDS_A_PROXY: &str = "ERR this command concerns every shard: ask a proxy";
pub const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";
/// A client came without TLS where `[access]` demands it.
pub const TLS_REQUIRED: &str = "ERR this server accepts only TLS connections";

pub fn wrong_arity(command: &str) -> String {
    format!("ERR wrong number of arguments for '{command}' command")
}

/// A time to live that is zero, negative or too large.
pub fn invalid_expire(command: &str) -> String {
    format!("ERR invalid expire time in '{command}' command")
}

/// CONFIG SET of a `maxmemory` that would have no effect.
pub fn above_own_limit(own_limit_bytes: u64) -> String {
    format!(
        "ERR CONFIG SET failed (possibly related to argument 'maxmemory') - a node has a lower limit of its own, \
         {own_limit_bytes} bytes: change its --max-memory"
    )
}

/// CONFIG SET of a `maxmemory-policy` that would evict keys from a database with a quota.
pub fn evicted_quota(database: u8) -> String {
    format!(
        "ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - database {database} has a quota, so \
         first list the databases that may lose keys under `evict` in shards.toml"
    )
}

/// CONFIG SET of a `maxmemory-policy` that would evict keys from the databases of a user that has its own.
pub fn evicted_user(user: &str) -> String {
    format!(
        "ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - user {user} has databases of its own, so \
         first list the databases that may lose keys under `evict` in shards.toml"
    )
}

/// CONFIG SET of a `maxmemory` that a cluster with `disk` cannot have.
pub fn outside_disk_limit(disk_bytes: u64) -> String {
    format!(
        "ERR CONFIG SET failed (possibly related to argument 'maxmemory') - with `disk` in shards.toml, it must be \
         between 1 and {disk_bytes} bytes"
    )
}

/// A key, or a part of a request, that is larger than the limit.
pub fn too_large(what: &str, bytes_max: usize) -> String {
    format!("ERR {what} is larger than the limit of {bytes_max} bytes")
}

/// A part of a request that was split failed; the others may have been done.
pub fn part_failed(shard: &str, error: &str) -> String {
    let (code, text) = error.split_once(' ').unwrap_or(("ERR", error));
    format!("{code} the part of this request for shard {shard} failed: {text}")
}

/// A part's error without the words that a reader would take for the whole request.
pub fn of_part_only(error: &str) -> String {
    error.replace("; nothing was changed", "").replace("this request was not", "it was not")
}

/// A command over all keys timed out with `left` slots not covered, because they were migrating.
pub fn not_covered(write: bool, left: usize) -> String {
    let all = "of the 16384 slots could not be asked in time, since nobody served them";
    if write {
        format!("TIMEOUT {left} {all}; nothing was changed in them, and the command took effect in the others")
    } else {
        format!("TIMEOUT {left} {all}")
    }
}

/// EXEC of a transaction that cannot be carried out; `error` is why.
pub fn exec_abort(error: &str) -> String {
    format!("{EXEC_ABORTED}{error}")
}

/// The prefix of that error.
pub(super) const EXEC_ABORTED: &str = "EXECABORT Transaction discarded because of: ";

/// The error codes that indicate a cluster failure, as opposed to a client error.
pub const FAILURE_CODES: [&str; 4] = ["MISCONF", "OOM", "TIMEOUT", "UNAVAILABLE"];

/// Which of [`FAILURE_CODES`] a reply has, itself or as the reason why a transaction was discarded.
#[cold]
pub fn failure_in(reply: &[u8]) -> Option<usize> {
    let text = reply.strip_prefix(b"-")?;
    let code = text.strip_prefix(EXEC_ABORTED.as_bytes()).unwrap_or(text).split(|byte| *byte == b' ').next()?;
    FAILURE_CODES.iter().position(|known| known.as_bytes() == code)
}

/// A command about all keys, in a transaction of a cluster with several shards.
pub fn every_shard_in_multi(command: &str) -> String {
    format!("CROSSSLOT '{command}' concerns every shard and cannot be part of a transaction")
}

/// A cross-shard transaction uses keys more than `most` times.
pub fn too_many_operations(most: usize) -> String {
    format!(
        "CROSSSLOT a cross-shard request may access at most {most} keys, counting repeats; split it into smaller ones"
    )
}

/// A cross-shard transaction would transfer more data between shards than the limit allows.
pub fn too_long_to_travel(bytes: u64) -> String {
    let (mebibytes, most) = (bytes.div_ceil(1 << 20), super::internal::txn::TRAVEL_BYTES_MAX >> 20);
    format!(
        "CROSSSLOT {mebibytes} MiB would have to go from shard to shard, and {most} MiB may; give the keys one {{hash tag}}"
    )
}

/// A script that was stopped for a key which it did not declare.
pub const NON_LOCAL_KEY: &str =
    "ERR Script attempted to access a non local key in a cluster node; it has changed nothing";

/// A read that found more than a reply can hold.
pub const REPLY_TOO_LONG: &str = "ERR the reply is too long: ask for less at a time";
pub const WORKING_MEMORY: &str = "OOM the request needs more working memory than a node has free, and has changed nothing; \
    split it into smaller ones, or give the nodes more memory";
pub const REPLY_DROPPED: &str = "ERR the request was executed, but its reply was dropped for lack of memory";
pub const PROXY_MEMORY: &str =
    "OOM the proxy has too little memory for the request or its reply; split it, or give the proxy more memory";
/// A command that would work through one large value many times.
pub const KEY_REPEATED: &str = "ERR the command names a large key too many times; name each key once";
/// A write that took effect but whose reply is too long.
pub const WRITTEN_REPLY_TOO_LONG: &str = "ERR the reply is too long and is lost, but the command took effect";

/// A redirect, shown to clients who talk to a node without a proxy.
pub fn moved(slot: u16, owner: &str) -> String {
    format!("MOVED {slot} {owner}")
}

/// Appends the error for a command that is not in the table.
pub fn write_unknown_command(out: &mut Vec<u8>, args: Args<'_>, unsupported_family: Option<&str>) {
    // The quoted arguments together take 128 bytes or a little more, as in Redis.
    const QUOTED_BYTES_MAX: usize = 128;
    let mut quoted = Vec::new();
    for arg in args.from(1) {
        let Some(room @ 1..) = QUOTED_BYTES_MAX.checked_sub(quoted.len()) else { break };
        quoted.push(b'\'');
        quoted.extend_from_slice(c_string(arg, room));
        quoted.extend_from_slice(b"' ");
    }
    let name = c_string(args.name(), QUOTED_BYTES_MAX);
    if let Some(family) = unsupported_family {
        quoted.extend_from_slice(format!("({family} are not supported)").as_bytes());
    }
    write_error(out, &[b"ERR unknown command '", name, b"', with args beginning with: ", &quoted]);
}

/// Appends the error for a subcommand that is not in the table.
pub fn write_unknown_subcommand(out: &mut Vec<u8>, args: Args<'_>) {
    let container = args.name().to_ascii_uppercase();
    let subcommand = c_string(args.get(1), 128);
    write_error(out, &[b"ERR unknown subcommand '", subcommand, b"'. Try ", &container, b" HELP."]);
}

/// Appends the error for a subcommand whose arguments are not as it needs them.
pub fn write_subcommand_syntax(out: &mut Vec<u8>, args: Args<'_>) {
    let container = args.name().to_ascii_uppercase();
    let subcommand = c_string(args.get(1), 128);
    write_error(
        out,
        &[b"ERR unknown subcommand or wrong number of arguments for '", subcommand, b"'. Try ", &container, b" HELP."],
    );
}

/// Appends an error that quotes the client: `before`, the quoted bytes, `after`.
pub fn write_quoting(out: &mut Vec<u8>, before: &str, quoted: &[u8], after: &str) {
    write_error(out, &[before.as_bytes(), quoted, after.as_bytes()]);
}

fn write_error(out: &mut Vec<u8>, parts: &[&[u8]]) {
    out.push(b'-');
    let start = out.len();
    parts.iter().for_each(|part| out.extend_from_slice(part));
    out[start..].iter_mut().filter(|b| matches!(b, b'\r' | b'\n')).for_each(|b| *b = b' ');
    out.extend_from_slice(b"\r\n");
}

/// What C's `%.*s` prints: up to the first zero byte, at most `bytes_max`.
pub fn c_string(bytes: &[u8], bytes_max: usize) -> &[u8] {
    let bytes = &bytes[..bytes.len().min(bytes_max)];
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::{parse_array, write_array};

    fn with_request(words: &[&[u8]], write: fn(&mut Vec<u8>, Args<'_>)) -> String {
        let (mut bytes, mut spans, mut out) = (Vec::new(), Vec::new(), Vec::new());
        write_array(&mut bytes, words.iter().copied());
        parse_array(&bytes, &mut spans).unwrap();
        write(&mut out, Args::new(&bytes, &spans));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn unknown_commands_are_quoted_as_redis_does() {
        let unknown = |words: &[&[u8]]| with_request(words, |out, args| write_unknown_command(out, args, None));
        assert_eq!(unknown(&[b"foo"]), "-ERR unknown command 'foo', with args beginning with: \r\n");
        assert_eq!(
            unknown(&[b"fo\r\no", b"a", b"b\nc"]),
            "-ERR unknown command 'fo  o', with args beginning with: 'a' 'b c' \r\n"
        );
        assert_eq!(unknown(&[b"f\0oo", b"a\0b"]), "-ERR unknown command 'f', with args beginning with: 'a' \r\n");
        let long = [b'x'; 200];
        let (x128, x123) = ("x".repeat(128), "x".repeat(123));
        assert_eq!(
            unknown(&[&long, b"ab", &long, b"never"]),
            format!("-ERR unknown command '{x128}', with args beginning with: 'ab' '{x123}' \r\n")
        );
    }

    #[test]
    fn unknown_subcommands_name_the_help() {
        assert_eq!(
            with_request(&[b"clIent", b"x"], write_unknown_subcommand),
            "-ERR unknown subcommand 'x'. Try CLIENT HELP.\r\n"
        );
        assert_eq!(
            with_request(&[b"client", b"KILL"], write_subcommand_syntax),
            "-ERR unknown subcommand or wrong number of arguments for 'KILL'. Try CLIENT HELP.\r\n"
        );
    }

    #[test]
    fn a_failed_part_keeps_its_code() {
        assert_eq!(
            part_failed("a", "TIMEOUT too slow"),
            "TIMEOUT the part of this request for shard a failed: too slow"
        );
    }
}
