//! The host side of `redis.call`: which commands a script may run on its shard, and how they are charged.
//!
//! These commands take the same path as standalone ones, so blocked clients, `WATCH` and slot migrations all see their effects.

use std::cell::Cell;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::ScriptStop;
use super::api::{self, ApiFunction, raise};
use super::convert::{argument_bytes, error_table, take_arguments, value_of_reply};
use super::fault::uncaught;
use crate::keyspace::call::scope::{Caller, Scope};
use crate::keyspace::commands::changed_bytes::keep_changed_bytes;
use crate::keyspace::context::{ReadAt, ReadBounds};
use crate::keyspace::cost::memory::lacked_memory;
use crate::keyspace::cost::prices::{
    self, CALL_STEPS, KEPT_KEY_STEPS, MATCHED_BYTES, MEMORY_BYTES_MAX, MEMORY_BYTES_ON_FORK,
};
use crate::keyspace::cost::work::{self, CommandPrices, PricedCommand};
use crate::keyspace::outcome::{Applied, Read};
use crate::keyspace::store::cold::Depth;
use crate::keyspace::tier::{Needs, WorkingSet};
use crate::keyspace::{Apply, FullKey, Keyspace};
use crate::lua::{Lua, LuaHost, LuaResult, LuaValue, Raised};
use crate::memory_hook;
use crate::planted::{self, Bug};
use crate::protocol::access::{Denial, Rights};
use crate::protocol::command::{CommandError, CommandGroup, CommandId, CommandSpec, Flag, Route, lookup, resolve_at};
use crate::protocol::excess::Excess;
use crate::protocol::help::{XGROUP, XINFO, write_help};
use crate::protocol::internal::pubsub::check_channel;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::script::{CallHead, ScriptError, ScriptFlags, ScriptTrace, subscriber_count};
use crate::protocol::work_limit::WorkLimit;
use crate::protocol::{errors, glob, redis_version};
use crate::random::Random;
use crate::topology::history::{
    ALL_KEYS_FROM, ARGUMENTS_BOUNDED_FROM, GLOB_BOUNDED_FROM, HEAVY_SCRIPTS_FROM, LUA_8_8_FROM, SCRIPT_HELP_FROM,
    SCRIPTS_FROM,
};
use crate::topology::{Level, Selection};

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const UNKNOWN_COMMAND: &str = "ERR Unknown Redis command called from script";
const WRONG_ARITY: &str = "ERR Wrong number of args calling Redis command from script";
/// The size limit of a client's request. Lua holds a repeated argument only once.
const ARGUMENT_BYTES_MAX: usize = 256 << 20;
/// A buffer that grew past this is not kept for the next run.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// How a script accesses the keyspace.
pub enum StateAccess<'a> {
    /// It runs as part of an entry.
    Logged(Apply<'a>),
    /// It runs on one replica, as a read.
    Reading(&'a Keyspace),
    /// It runs as a read on a fork, and fetches the cold keys that it uses.
    Fetching(&'a mut Keyspace),
    /// It runs at the coordinator of a cross-shard transaction, and its keys are in the participants' locked slots.
    Remote(&'a Keyspace, &'a mut RemoteCall<'a>),
}

/// Appends the reply to a command and returns its cost in steps, unless it has not arrived yet.
pub type RemoteCall<'a> = dyn FnMut(&'static CommandSpec, Args<'_>, ReadAt, &mut Vec<u8>) -> Option<u64> + 'a;

impl StateAccess<'_> {
    pub const fn keyspace(&self) -> &Keyspace {
        match self {
            Self::Fetching(keyspace) => keyspace,
            Self::Logged(apply) => apply.state,
            Self::Reading(keyspace) | Self::Remote(keyspace, _) => keyspace,
        }
    }

    /// Lends the access to one read-only run.
    pub const fn for_read(&mut self) -> StateAccess<'_> {
        match self {
            Self::Fetching(keyspace) => StateAccess::Fetching(keyspace),
            other => StateAccess::Reading(other.keyspace()),
        }
    }

    /// Adds a command's values to those that the entry's scripts have `used`, or this read, before any of them is fetched.
    #[inline(never)]
    fn count_values(&mut self, used: &mut WorkingSet, args: Args<'_>, selection: Selection) -> Result<(), ScriptStop> {
        let add = |needs: &mut Needs, it: &Keyspace| needs.add_command(it, args, selection, Depth::Value);
        let sizes = match self {
            Self::Logged(apply) => apply.state.fetch_sizes(add),
            Self::Fetching(keyspace) => keyspace.fetch_sizes(add),
            Self::Reading(keyspace) | Self::Remote(keyspace, _) => keyspace.sizes(add),
        };
        let sizes = sizes.ok_or(ScriptStop::Missed)?;
        let fits = match self {
            Self::Logged(apply) => apply.entry.budget.working_set.admits(apply.state, sizes),
            reading => used.admits(reading.keyspace(), sizes),
        };
        fits.then_some(()).ok_or(ScriptStop::WorkingSet)
    }

    /// Whether a command has all its keys in memory, after fetching them if blocking is allowed.
    #[inline(never)]
    fn fetch_for(&mut self, args: Args<'_>, selection: Selection) -> bool {
        match self {
            Self::Logged(apply) => apply.state.fetch_for(args, selection, Depth::Value),
            Self::Fetching(keyspace) => keyspace.fetch_for(args, selection, Depth::Value),
            Self::Reading(keyspace) | Self::Remote(keyspace, _) => {
                let mut needs = Needs::default();
                needs.add_command(keyspace, args, selection, Depth::Value);
                needs.is_ready()
            }
        }
    }
}

/// Reusable buffers for one command and its reply.
#[derive(Debug, Default)]
pub struct CallBuffers {
    request: Vec<u8>,
    spans: Vec<Span>,
    reply: Vec<u8>,
}

impl CallBuffers {
    /// Returns the buffers for reuse, or fresh ones if these grew too large.
    pub fn kept(self) -> Self {
        if self.request.capacity().max(self.reply.capacity()) > KEPT_BYTES_MAX { Self::default() } else { self }
    }
}

/// The shard's interface to one script run.
pub struct ScriptHost<'a> {
    state: StateAccess<'a>,
    pub head: CallHead<'a>,
    /// The caller's ACL permissions, or `None` if unrestricted.
    rights: Option<Rights>,
    /// The clock, the client's protocol, and the database that the script has selected.
    pub at: ReadAt,
    pub seeds: Random,
    /// Whether the script gets its replies in RESP3.
    pub resp3: bool,
    /// Why it was stopped, if not by the interpreter.
    pub stop: Option<ScriptStop>,
    pub buffers: CallBuffers,
    pub trace: ScriptTrace,
    pub has_read: bool,
    has_written: bool,
    has_used_keys: bool,
    prices: CommandPrices,
    working_set: WorkingSet,
    /// The time that `TIME` returns, fixed at its first call.
    pub time_us: Option<u64>,
    pub is_muted: Option<&'a Cell<bool>>,
}

impl LuaHost for ScriptHost<'_> {
    fn call(&mut self, lua: &mut Lua, id: u16) -> LuaResult<Option<LuaValue>> {
        let value = match ApiFunction::of(id) {
            function @ (ApiFunction::Call | ApiFunction::ProtectedCall | ApiFunction::AclCheck) => {
                let mut buffers = std::mem::take(&mut self.buffers);
                let result = self.with_command(lua, function, &mut buffers);
                self.buffers = buffers;
                result?
            }
            ApiFunction::SetResp => {
                self.resp3 = match api::only_integer(lua, "ERR redis.setresp() requires one argument.")? {
                    2 => false,
                    3 => true,
                    _ => return Err(raise(lua, "ERR RESP version must be 2 or 3.")),
                };
                return Ok(None);
            }
            ApiFunction::Sha1Hex => api::sha1_hex(lua)?,
            ApiFunction::ErrorReply => api::reply_table(lua, true)?,
            ApiFunction::StatusReply => api::reply_table(lua, false)?,
            ApiFunction::SetRepl => return api::set_repl(lua).map(|()| None),
            ApiFunction::Log => return api::log(lua, self.is_muted.is_some_and(Cell::get)).map(|()| None),
            ApiFunction::Breakpoint => false.into(),
            ApiFunction::Debug => return Ok(None),
            ApiFunction::ReplicateCommands => true.into(),
            ApiFunction::RegisterFunction => {
                return Err(raise(lua, "ERR redis.register_function can only be called on FUNCTION LOAD command"));
            }
        };
        Ok(Some(value))
    }
}

impl<'a> ScriptHost<'a> {
    pub fn new(state: StateAccess<'a>, head: CallHead<'a>, at: ReadAt, seed: u64, buffers: CallBuffers) -> Self {
        let (seeds, stop, time_us) = (Random::new(seed), None, None);
        let rights = (!head.rights.is_empty()).then(|| Rights::decode(head.rights));
        Self {
            state,
            head,
            rights,
            at,
            seeds,
            resp3: false,
            stop,
            buffers,
            trace: ScriptTrace::default(),
            has_read: false,
            has_written: false,
            has_used_keys: false,
            prices: CommandPrices::default(),
            working_set: WorkingSet::default(),
            time_us,
            is_muted: None,
        }
    }

    pub const fn keyspace(&self) -> &Keyspace {
        self.state.keyspace()
    }

    /// The feature level that determines the available commands. At least 1, since a read may precede the first entry of that level.
    fn level(&self) -> Level {
        self.keyspace().level().max(SCRIPTS_FROM)
    }

    pub fn memory_bytes_max(&self) -> usize {
        if self.level() >= HEAVY_SCRIPTS_FROM && !self.is_remote() { MEMORY_BYTES_ON_FORK } else { MEMORY_BYTES_MAX }
    }

    /// The working memory for Lua, and for the command that it calls.
    fn work_limit(&self) -> WorkLimit {
        match &self.state {
            StateAccess::Logged(apply) => apply.work_left(),
            StateAccess::Reading(_) | StateAccess::Fetching(_) => self.keyspace().read_limit,
            StateAccess::Remote(..) => self.keyspace().ceiling().work,
        }
    }

    /// What Lua may hold now. Under a work limit, this shrinks as the script's changes take memory.
    pub fn lua_bytes_max(&self) -> usize {
        self.memory_bytes_max().min(self.work_limit().lua_bytes())
    }

    /// The longest result that fits beside Lua's memory, and that can be copied once that is free.
    pub fn result_bytes_max(&self, lua: &Lua) -> usize {
        let work = self.work_limit();
        let copied_bytes = match self.state {
            StateAccess::Logged(_) | StateAccess::Remote(..) => work.logged_reply_bytes(),
            StateAccess::Reading(_) | StateAccess::Fetching(_) => work.read_reply_bytes(),
        };
        copied_bytes.min(work.less(lua.held_bytes() as u64).read_reply_bytes())
    }

    /// The output limit that was in force before the script started.
    pub const fn reply_end(&self) -> usize {
        match &self.state {
            StateAccess::Logged(apply) => apply.scope.reply_limit(),
            StateAccess::Reading(_) | StateAccess::Fetching(_) | StateAccess::Remote(..) => usize::MAX,
        }
    }

    /// Implements the functions whose arguments form a command: `call`, `pcall` and `acl_check_cmd`.
    fn with_command(&mut self, lua: &mut Lua, function: ApiFunction, buffers: &mut CallBuffers) -> LuaResult<LuaValue> {
        let CallBuffers { request, spans, reply } = buffers;
        lua.charge(CALL_STEPS + self.head.rights.len() as u64 / MATCHED_BYTES)?;
        let argument_bytes = argument_bytes(lua);
        if argument_bytes > ARGUMENT_BYTES_MAX && self.level() >= ARGUMENTS_BOUNDED_FROM {
            return Err(self.halt(lua, ScriptStop::Memory));
        }
        // They are copied into a request, and from there into values.
        if self.work_limit().less(lua.held_bytes() as u64 + 2 * argument_bytes as u64).0 == 0 {
            return Err(self.halt(lua, ScriptStop::Exceeds(Excess::Memory)));
        }
        let (value, is_error) = if !take_arguments(lua, request, spans)? {
            (error_table(lua, b"ERR Lua redis lib command arguments must be strings or integers")?.into(), true)
        } else if spans.is_empty() {
            (error_table(lua, b"ERR Please specify at least one argument for this redis lib call")?.into(), true)
        } else if function == ApiFunction::AclCheck {
            (self.may_call(lua, Args::new(request, spans))?.into(), false)
        } else {
            self.choose_part(request, spans);
            let args = Args::new(request, spans);
            reply.clear();
            match self.admit(args) {
                Ok(spec) if self.is_remote() && (spec.publishes() || spec.route != Route::Connection) => {
                    let steps = self.execute_remotely(spec, args, reply).map_err(|stop| self.halt(lua, stop))?;
                    lua.charge(steps)?;
                }
                Ok(spec) if spec.publishes() => self.publish(lua, spec, args, reply)?,
                Ok(spec) if spec.route == Route::Connection => self.answer_here(spec, args, reply),
                Ok(spec) => self.execute(lua, spec, args, reply)?,
                Err(error) => error.write(reply),
            }
            lua.charge(prices::of_stored_bytes(reply.len() as u64))?;
            if self.work_limit().is_set() {
                lua.limit_memory(self.lua_bytes_max());
            }
            if let StateAccess::Logged(apply) = &mut self.state {
                let sum = &mut apply.state.scripts.state.sum;
                *sum = xxh3_64_with_seed(reply, xxh3_64_with_seed(request, *sum));
            }
            (value_of_reply(lua, &mut &reply[..])?, reply[0] == b'-')
        };
        if is_error && function != ApiFunction::ProtectedCall { Err(lua.raise(value)) } else { Ok(value) }
    }

    /// Rewrites a command on a partitioned queue to address its partition, if there is exactly one. Otherwise the command reports the
    /// error.
    fn choose_part(&mut self, request: &mut Vec<u8>, spans: &mut Vec<Span>) {
        let args = Args::new(request, spans);
        if args.name().get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"task."))
            && let Ok(Some(parts)) = crate::protocol::queue_parts::to_parts(args, || self.seeds.next())
            && let Ok([only]) = <[Vec<u8>; 1]>::try_from(parts.requests)
        {
            *request = only;
            crate::protocol::resp::request::parse_array(request, spans).expect("it was written as a request");
        }
    }

    /// `redis.acl_check_cmd`.
    fn may_call(&self, lua: &mut Lua, args: Args<'_>) -> LuaResult<bool> {
        let resolved = resolve_at(args, self.level());
        let (Ok(spec) | Err(CommandError::WrongArity(spec))) = resolved else {
            return Err(raise(lua, "ERR Invalid command passed to redis.acl_check_cmd()"));
        };
        Ok(self.rights.as_ref().and_then(|rights| self.denial(rights, spec, args)).is_none_or(Denial::is_of_command))
    }

    fn check_rights(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), ScriptError> {
        let Some(rights) = &self.rights else { return Ok(()) };
        let denial = self.denial(rights, spec, args);
        denial.map_or(Ok(()), |denial| Err(ScriptError(rights.script_error(denial, spec).into())))
    }

    fn denial(&self, rights: &Rights, spec: &CommandSpec, args: Args<'_>) -> Option<Denial> {
        let check = || rights.check_at(self.level(), spec, args, self.at.selection.database.number()).err();
        if self.level() >= GLOB_BOUNDED_FROM { check() } else { glob::metered(u64::MAX, check).0 }
    }

    /// Resolves a command, and checks that the script may run it.
    fn admit(&mut self, args: Args<'_>) -> Result<&'static CommandSpec, ScriptError> {
        let spec = match resolve_at(args, self.level()) {
            Ok(spec) => spec,
            // The count is within the arity, but the arguments do not form pairs: report the command's own error.
            Err(CommandError::WrongArity(spec)) if spec.accepts(args.len()) => {
                return Err(errors::wrong_arity(spec.name).as_str().into());
            }
            Err(CommandError::WrongArity(_)) => return Err(WRONG_ARITY.into()),
            Err(_) if lookup(args.name()).is_some_and(|spec| spec.id == CommandId::Cluster) => {
                return Err(NOT_ALLOWED.into());
            }
            Err(_) => return Err(UNKNOWN_COMMAND.into()),
        };
        let never_waits = self.level() >= LUA_8_8_FROM;
        if !never_waits {
            refuse_blocking(spec, args)?;
        }
        if spec.flags.has(Flag::NoScript) && !(never_waits && spec.id == CommandId::WaitAof) {
            return Err(NOT_ALLOWED.into());
        }
        self.check_rights(spec, args)?;
        if (spec.is_write() || spec.publishes()) && self.head.read_only {
            return Err(errors::READ_ONLY_SCRIPT.into());
        }
        if spec.publishes() && self.level() >= GLOB_BOUNDED_FROM {
            check_channel(args.get(1)).map_err(|error| ScriptError(error.into()))?;
        }
        // A script that has already written is not stopped halfway by the memory limit.
        let is_exempt = self.has_written || self.head.flags.has(ScriptFlags::ALLOW_OOM);
        if let Some(shortage) = self.head.shortage.filter(|_| spec.flags.has(Flag::DenyOom) && !is_exempt) {
            return Err(shortage.error().into());
        }
        if self.head.is_traced {
            self.trace.push(self.at.selection.database.number(), args);
        }
        self.has_written |= spec.is_write();
        self.has_read |= spec.flags.has(Flag::Read);
        if self.head.reports_reads && spec.flags.has(Flag::Read) {
            let mut keys_read = self.keyspace().scripts.keys_read.borrow_mut();
            spec.key_positions(args).for_each(|at| keys_read.add(args.get(at)));
        }
        Ok(spec)
    }

    /// Replicas know different subscribers, so the count comes with the call (docs/internals/consistency.md: pure apply, R6).
    fn write_subscriber_count(&self, mut count: u32, out: &mut Vec<u8>) {
        if planted::is(Bug::SubscribersCountedAtApply) {
            // Each replica's keyspace has another address.
            count = std::ptr::from_ref(self.keyspace()).addr() as u32;
        }
        ReplyWriter::new(out, self.resp3).integer(count.into());
    }

    fn publish(&mut self, lua: &mut Lua, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) -> LuaResult<()> {
        let count = subscriber_count(self.head.subscribers, spec.id == CommandId::SPublish, args.get(1));
        // A coordinator runs the script on its leader alone, which can count the subscribers of any channel.
        if count.is_none() && self.head.flags.has(ScriptFlags::ASKS_FOR_COUNTS) && self.head.may_lock {
            return Err(self.halt(lua, ScriptStop::NeedsLocks));
        }
        let steps = prices::of_message(args.bytes().len() as u64);
        lua.charge(steps)?;
        if let StateAccess::Logged(apply) = &mut self.state {
            if !apply.entry.budget.admits_message(steps) {
                return Err(self.halt(lua, ScriptStop::Steps));
            }
            memory_hook::before_command();
            apply.entry.budget.changes.add_message(args.bytes().len());
            apply.state.recorder.publish(spec.id == CommandId::SPublish, args.get(1), args.get(2));
        }
        self.write_subscriber_count(count.unwrap_or(0), out);
        Ok(())
    }

    /// Handles connection commands. Scripts may use only those whose reply is the same on all replicas.
    fn answer_here(&mut self, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) {
        let mut reply = ReplyWriter::new(out, self.resp3);
        match (spec.id, args.len()) {
            (CommandId::Ping, 1) => reply.simple("PONG"),
            (CommandId::Ping | CommandId::Echo, 2) => reply.bulk(args.get(1)),
            (CommandId::Ping, _) => reply.error(&errors::wrong_arity(spec.name)),
            (CommandId::Select, _) => match parse_i64(args.get(1)).map(|number| self.at.selection.select(number)) {
                Some(Some(selection)) => {
                    self.at.selection = selection;
                    reply.ok();
                }
                Some(None) => reply.error(errors::DB_INDEX),
                None => reply.error(errors::NOT_AN_INTEGER),
            },
            (CommandId::Time, _) => {
                let time_us = self.time_us();
                reply.array(2);
                [time_us / 1_000_000, time_us % 1_000_000]
                    .iter()
                    .for_each(|part| reply.bulk(part.to_string().as_bytes()));
            }
            (CommandId::Info, _) => {
                let version = redis_version(self.level());
                let text = format!("# Server\r\nredis_version:{version}\r\nredis_mode:standalone\r\n");
                reply.verbatim("txt", text.as_bytes());
            }
            (CommandId::XGroup, _) if self.level() >= SCRIPT_HELP_FROM => write_help(args.name(), XGROUP, &mut reply),
            (CommandId::XInfo, _) if self.level() >= SCRIPT_HELP_FROM => write_help(args.name(), XINFO, &mut reply),
            (CommandId::Wait | CommandId::WaitAof, _) if self.level() >= LUA_8_8_FROM => {
                answer_wait(spec, args, &mut reply)
            }
            _ => reply.error(NOT_ALLOWED),
        }
    }

    /// The time for `TIME`, which is constant within a script. Entries can share a log time, and rate limiters use the time as a unique
    /// member, so each logged script gets a later time than the previous one.
    fn time_us(&mut self) -> u64 {
        let distance_ms = self.keyspace().wall_distance_ms();
        *self.time_us.get_or_insert_with(|| {
            let mut log_time_us = self.at.clock.get().saturating_mul(1000);
            if let StateAccess::Logged(apply) = &mut self.state {
                log_time_us = log_time_us.max(apply.state.scripts.state.last_time_us.saturating_add(1));
                apply.state.scripts.state.last_time_us = log_time_us;
            }
            log_time_us.saturating_add_signed(distance_ms.saturating_mul(1000))
        })
    }

    fn execute(&mut self, lua: &mut Lua, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) -> LuaResult<()> {
        let (keyspace, database) = (self.keyspace(), self.at.selection.database);
        let needs_all = spec.is_beyond_locks(database) || spec.reads_other_slots(args, database);
        if needs_all && self.head.may_lock && keyspace.level() >= ALL_KEYS_FROM && !keyspace.admits_all(self.seen()) {
            return Err(self.halt(lua, ScriptStop::NeedsLocks));
        }
        // Without locks, `RANDOMKEY` returns any key of this shard. Other keyspace-wide commands would silently cover only some of the keys.
        let is_about_all =
            matches!(spec.route, Route::EveryShard(_) | Route::Cursor) && spec.id != CommandId::RandomKey;
        if is_about_all && !spec.is_about_home(database) && !keyspace.admits_all(self.seen()) {
            return Err(self.halt(lua, ScriptStop::AllKeys));
        }
        if keyspace.may_exceed_working_set() {
            let counted = uncaught(|| self.state.count_values(&mut self.working_set, args, self.at.selection));
            counted.map_err(|stop| self.halt(lua, stop))?;
        }
        if self.keyspace().has_cold_keys() && !uncaught(|| self.state.fetch_for(args, self.at.selection)) {
            return Err(self.halt(lua, ScriptStop::Missed));
        }
        memory_hook::before_command();
        let keyspace = self.keyspace();
        if uncaught(|| keyspace.is_slow_call(database, spec, args) || self.reads_long_string(spec, args)) {
            return Err(self.halt(lua, ScriptStop::Missed));
        }
        let (level, bytes_before, kept_before) = (keyspace.level(), keyspace.usage().bytes, self.undo_steps());
        let command = PricedCommand { database, spec, args };
        lua.charge(self.prices.before(self.state.keyspace(), command))?;
        let held_bytes = (lua.held_bytes() + args.bytes().len()) as u64;
        let (done, worked) =
            work::metered(level, lua.steps_left(), || uncaught(|| self.carry_out(spec, args, held_bytes, out)));
        done.map_err(|stop| self.halt(lua, stop))?;
        self.has_used_keys |= !spec.keys.is_empty();
        let kept = (self.undo_steps() - kept_before) as u64 * KEPT_KEY_STEPS;
        lua.charge(worked + kept + self.prices.after(self.state.keyspace(), command, bytes_before, out))?;
        if let StateAccess::Logged(apply) = &mut self.state
            && let Err(excess) = apply.count_growth(spec, args, bytes_before)
        {
            return Err(self.halt(lua, ScriptStop::Exceeds(excess)));
        }
        Ok(())
    }

    /// Whether a quick command must move to a fork all the same, because only forks wait for memory.
    fn reads_long_string(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        let work = self.work_limit();
        let database = self.at.selection.database;
        let bytes_at =
            |at| self.keyspace().resident(FullKey::new(database, args.get(at))).map_or(0, |record| record.bytes());
        work.is_set()
            && matches!(spec.name, "get" | "mget")
            && self.keyspace().steps_in_place().is_some()
            && spec.key_positions(args).map(bytes_at).sum::<u64>() > work.in_place_bytes() as u64
    }

    /// The ownership counter by which the script's keys are judged.
    const fn seen(&self) -> u64 {
        if let StateAccess::Logged(apply) = &self.state { apply.scope.caller.seen } else { Caller::CURRENT.seen }
    }

    const fn undo_steps(&self) -> usize {
        if let StateAccess::Logged(apply) = &self.state { apply.entry.journal.steps() } else { 0 }
    }

    const fn is_remote(&self) -> bool {
        matches!(self.state, StateAccess::Remote(..))
    }

    fn execute_remotely(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<u64, ScriptStop> {
        let at = ReadAt { resp3: self.resp3, ..self.at };
        if spec.is_beyond_locks(at.selection.database) && self.level() < ALL_KEYS_FROM {
            return Err(ScriptStop::AllKeys);
        }
        match &mut self.state {
            StateAccess::Remote(_, shards) => shards(spec, args, at, out).ok_or(ScriptStop::Waits),
            StateAccess::Logged(_) | StateAccess::Reading(_) | StateAccess::Fetching(_) => Err(ScriptStop::Fault),
        }
    }

    /// Runs a command while the script holds so much memory.
    fn carry_out(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        held_bytes: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), ScriptStop> {
        let at = ReadAt { resp3: self.resp3, ..self.at };
        let memory_bytes_max = self.memory_bytes_max();
        let repeats_end = self.state.keyspace().repeating_reply_bytes_max(at.selection.database, spec, args);
        let reply_end = repeats_end.map_or(memory_bytes_max, |end| end.min(memory_bytes_max));
        let work = self.work_limit().less(held_bytes);
        let reply_end = reply_end.min(work.read_reply_bytes());
        let foreign = match &mut self.state {
            StateAccess::Logged(apply) => {
                let caller = Caller { is_script: true, ..apply.scope.caller };
                let scope = Scope {
                    selection: at.selection,
                    caller,
                    reply_end,
                    reply_spare: 0,
                    work: apply.scope.work.less(held_bytes),
                    ..apply.scope
                };
                keep_changed_bytes(&mut apply.entry.journal, &apply.state.store, at.selection.database, spec, args);
                let applied = apply.with(scope).apply_measured_first(spec, args, self.seeds.next(), at.resp3, out);
                apply.entry.journal.end_command();
                if let Applied::NotOwner(slot) = applied { Some(slot) } else { None }
            }
            StateAccess::Remote(..) => return Err(ScriptStop::Fault),
            reading @ (StateAccess::Reading(_) | StateAccess::Fetching(_)) => {
                let bounds =
                    ReadBounds { is_script: true, reply_bytes_max: reply_end, unmeasured_bytes_max: usize::MAX, work };
                match reading.keyspace().read_command(spec, args, at, bounds, out) {
                    Read::NotOwner(slot) => Some(slot),
                    Read::Unsettled => return Err(ScriptStop::Unsettled),
                    Read::Missed => return Err(ScriptStop::Missed),
                    Read::Answered | Read::NoSource => None,
                }
            }
        };
        let is = |error: &str| out.strip_prefix(b"-").is_some_and(|text| text.starts_with(error.as_bytes()));
        match foreign {
            Some(slot) if self.head.may_move && !self.has_used_keys => Err(ScriptStop::Elsewhere(slot)),
            Some(_) if self.head.may_lock => Err(ScriptStop::NeedsLocks),
            Some(_) => Err(ScriptStop::ForeignKey),
            None if lacked_memory(out)
                || reply_end == work.read_reply_bytes() && is(errors::WRITTEN_REPLY_TOO_LONG) =>
            {
                Err(ScriptStop::Exceeds(Excess::Memory))
            }
            None if reply_end < memory_bytes_max && is(errors::WRITTEN_REPLY_TOO_LONG) => {
                Err(ScriptStop::Exceeds(Excess::Reply))
            }
            None if is(errors::REPLY_TOO_LONG) || is(errors::WRITTEN_REPLY_TOO_LONG) => Err(ScriptStop::Memory),
            None => Ok(()),
        }
    }

    fn halt(&mut self, lua: &mut Lua, stop: ScriptStop) -> Raised {
        self.stop = Some(stop);
        lua.stop()
    }
}

/// Refuses the commands that may block, as Redis 7.0 does. `BLMPOP` and `BZMPOP` are allowed there, and do not wait.
fn refuse_blocking(spec: &CommandSpec, args: Args<'_>) -> Result<(), ScriptError> {
    let reads_streams = spec.group == CommandGroup::Stream;
    if reads_streams && spec.may_wait(args) {
        return Err(ScriptError::quoting(
            "ERR ",
            args.name(),
            " command is not allowed with BLOCK option from scripts",
        ));
    }
    let may_try = matches!(spec.id, CommandId::BLMPop | CommandId::BZMPop) || spec.is_of_queues();
    if spec.is_blocking() && !reads_streams && !may_try { Err(NOT_ALLOWED.into()) } else { Ok(()) }
}

/// Answers `WAIT` or `WAITAOF`. A script's writes are not acknowledged before it ends, so the counts are zero.
fn answer_wait(spec: &CommandSpec, args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    if args.from(1).any(|number| parse_i64(number).is_none()) {
        return reply.error(errors::NOT_AN_INTEGER);
    }
    if spec.id == CommandId::WaitAof {
        reply.array(2);
        reply.integer(0);
    }
    reply.integer(0);
}
