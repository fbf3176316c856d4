//! Bounds the memory that a node's running forks hold together (docs/internals/memory.md).
//!
//! A fork holds what its thread has allocated since it began. It reports that through the [`memory_hook`], where it may have to wait.
//!
//! Invariant (M9): of the large forks, only the first in the queue grows beyond the pool. It keeps that place until its result is freed, or it has made
//! others wait for [`TURN_TIME_MAX`], so that one that never ends cannot stop the rest.
//!
//! Waiting for a turn changes no result, and does not count toward the time limit of an entry. Engines never wait.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crate::keyspace::uncaught;
use crate::memory_hook;
use crate::net::gauge::read_process_bytes;
use crate::net::{Allocator, Clock, Moment, lock};
use crate::planted::{self, Bug};
use crate::protocol::reports::memory::MemoryPlan;
use crate::topology::ShardId;

/// The pool is 1/N of the node's memory limit.
const POOL_ONE_IN: u64 = 4;
/// What one script may use in Lua. Without a container, the pool is never smaller.
const SCRIPT_BYTES: u64 = 256 << 20;
/// A fork that holds no more than this never waits, and is never stopped.
const SMALL_BYTES_MAX: u64 = 16 << 20;
/// The smallest change that a fork reports.
const REPORT_STEP_BYTES: u64 = memory_hook::STEP_BYTES as u64;
/// Large forks must leave 1/N of the process's memory free.
const MARGIN_ONE_IN: u64 = 10;
/// No client waits longer for the first fork.
const TURN_TIME_MAX: Duration = crate::protocol::deadlines::LONGEST;
/// In a container, a small fork has at most 1/N of the pool.
const SMALL_ONE_IN: u64 = 16;
/// How often a fork in a full container looks again whether replies have been sent or a snapshot has ended, and at which interval.
const LOOKS_MAX: u32 = 250;
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct ForkPool(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// `None` without a memory limit.
    pool_bytes: Option<u64>,
    plan: Option<MemoryPlan>,
    /// The memory that the process can get, if it is known.
    process_bytes: Option<u64>,
    held_bytes: u64,
    /// The forks that have needed more than the pool.
    queue: VecDeque<Member>,
    /// Since when other forks have been waiting for the first.
    contended_since: Option<Moment>,
    last_number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Member {
    number: u64,
    /// The shard whose log entry it applies, if any.
    writes_to: Option<ShardId>,
}

/// A fork's part of the pool, until it is dropped.
pub struct Tenancy {
    pool: ForkPool,
    member: Member,
    base_bytes: usize,
    reported_bytes: u64,
    /// What it has announced since the last check. Filling a buffer takes memory from the system without any allocation.
    unchecked_bytes: u64,
    has_had_turn: bool,
    peak_bytes: u64,
    /// How often it has found the container full.
    looks: u32,
}

thread_local! {
    static TENANCY: RefCell<Option<Tenancy>> = const { RefCell::new(None) };
}

impl ForkPool {
    /// `limit_bytes` is the node's limit on what is in memory, or zero.
    pub fn follow_limit(&self, limit_bytes: u64, plan: Option<MemoryPlan>) {
        let unplanned_bytes = (limit_bytes > 0).then(|| (limit_bytes / POOL_ONE_IN).max(SCRIPT_BYTES));
        let mut state = lock(&self.0.state);
        state.pool_bytes = unplanned_bytes.into_iter().chain(plan.map(MemoryPlan::unit_bytes)).min();
        state.plan = plan;
        self.0.changed.notify_all();
    }

    /// Sets the memory that the process can get. Zero means that it is unknown.
    pub fn set_process_bytes(&self, bytes: u64) {
        lock(&self.0.state).process_bytes = (bytes > 0).then_some(bytes);
    }

    pub fn held_bytes(&self) -> u64 {
        lock(&self.0.state).held_bytes
    }

    pub fn waiting(&self) -> usize {
        lock(&self.0.state).queue.len().saturating_sub(1)
    }

    /// Whether the fork that applies this shard's entry is waiting for memory.
    pub fn holds_up(&self, shard: ShardId) -> bool {
        lock(&self.0.state).queue.iter().skip(1).any(|member| member.writes_to == Some(shard))
    }

    /// Runs a fork's work on this thread. If it has taken much memory, its tenancy must be kept until its result is freed.
    pub fn run<R>(&self, writes_to: Option<ShardId>, work: impl FnOnce() -> R) -> (R, Option<Tenancy>) {
        let member = lock(&self.0.state).new_member(writes_to);
        TENANCY.set(Some(Tenancy {
            pool: self.clone(),
            member,
            base_bytes: Allocator::thread_net_bytes(),
            reported_bytes: 0,
            unchecked_bytes: 0,
            has_had_turn: false,
            peak_bytes: 0,
            looks: 0,
        }));
        memory_hook::set(Some(|bytes| {
            TENANCY.with_borrow_mut(|tenancy| tenancy.as_mut().expect("it is set with the hook").follow(bytes as u64));
        }));
        let result = work();
        memory_hook::set(None);
        let tenancy = TENANCY.take().filter(|tenancy| tenancy.peak_bytes > 0);
        // The next fork may use another of the allocator's arenas, and so could not reuse the pages that this one has freed.
        if tenancy.as_ref().is_some_and(|tenancy| tenancy.peak_bytes > tenancy.net_bytes() + SMALL_BYTES_MAX) {
            Allocator::purge();
        }
        (result, tenancy)
    }
}

impl State {
    const fn new_member(&mut self, writes_to: Option<ShardId>) -> Member {
        self.last_number += 1;
        Member { number: self.last_number, writes_to }
    }

    fn small_bytes_max(&self) -> u64 {
        self.plan.map_or(SMALL_BYTES_MAX, |plan| (plan.unit_bytes() / SMALL_ONE_IN).min(SMALL_BYTES_MAX))
    }

    fn has_room_for(&self, added_bytes: u64) -> bool {
        self.pool_bytes.is_none_or(|pool| self.held_bytes + added_bytes <= pool) || planted::is(Bug::PoolIgnored)
    }

    /// Queues a fork. Returns how long it should wait before it asks again, or `None` if it is the first.
    fn ask_for_turn(&mut self, member: Member, now: Moment) -> Option<Duration> {
        if !self.queue.contains(&member) {
            self.queue.push_back(member);
        }
        if self.contended_since.is_some_and(|since| now.since(since) >= TURN_TIME_MAX) && self.queue[0] != member {
            self.leave_queue(self.queue[0]);
        }
        (self.queue[0] != member)
            .then(|| TURN_TIME_MAX.saturating_sub(now.since(*self.contended_since.get_or_insert(now))))
    }

    fn leave_queue(&mut self, member: Member) {
        if self.queue.front() == Some(&member) {
            self.contended_since = None;
        }
        self.queue.retain(|other| *other != member);
    }
}

impl Tenancy {
    /// What the fork has taken of the memory that is meant for data.
    pub fn borrowed_bytes(&self) -> u64 {
        lock(&self.pool.0.state).plan.map_or(0, |plan| self.peak_bytes.saturating_sub(plan.reserved_work_bytes()))
    }

    /// What its thread has allocated and not freed.
    fn net_bytes(&self) -> u64 {
        u64::try_from(Allocator::thread_net_bytes().wrapping_sub(self.base_bytes).cast_signed()).unwrap_or(0)
    }

    fn follow(&mut self, coming_bytes: u64) {
        let bytes = self.net_bytes() + coming_bytes;
        let has_grown = bytes >= self.reported_bytes + REPORT_STEP_BYTES;
        if bytes.abs_diff(self.reported_bytes) >= REPORT_STEP_BYTES {
            self.report(bytes);
        }
        self.unchecked_bytes += coming_bytes;
        if has_grown || self.unchecked_bytes >= REPORT_STEP_BYTES {
            self.unchecked_bytes = 0;
            self.check_process(bytes, coming_bytes);
        }
    }

    /// Waits until the fork may hold `bytes`.
    fn report(&mut self, bytes: u64) {
        static CLOCK: std::sync::LazyLock<Clock> = std::sync::LazyLock::new(Clock::system);
        let Shared { state, changed } = &*self.pool.0;
        let mut state = lock(state);
        let is_growing = bytes > self.reported_bytes.max(state.small_bytes_max());
        while is_growing && !self.has_had_turn && !state.has_room_for(bytes - self.reported_bytes) {
            match state.ask_for_turn(self.member, CLOCK.now()) {
                Some(time) => state = changed.wait_timeout(state, time).expect("no thread panics with the lock").0,
                None => self.has_had_turn = true,
            }
        }
        if !self.has_had_turn {
            state.leave_queue(self.member);
        }
        state.held_bytes = state.held_bytes + bytes - self.reported_bytes;
        self.reported_bytes = bytes;
        self.peak_bytes = self.peak_bytes.max(bytes);
        changed.notify_all();
    }

    /// A panic ends only this request, or stops its replica. The kernel would end the whole node.
    fn check_process(&mut self, bytes: u64, coming_bytes: u64) {
        let State { process_bytes: Some(process_bytes), plan, .. } = *lock(&self.pool.0.state) else { return };
        let margin_bytes = plan.map_or(process_bytes / MARGIN_ONE_IN, MemoryPlan::unit_bytes);
        let fits = || read_process_bytes() + coming_bytes + margin_bytes <= process_bytes;
        // The margin is there for the small forks.
        let small_bytes =
            if plan.is_some() { margin_bytes / 2 } else { margin_bytes.clamp(SMALL_BYTES_MAX, SCRIPT_BYTES) };
        if bytes <= small_bytes || fits() {
            return;
        }
        Allocator::purge();
        while plan.is_some() && self.looks < LOOKS_MAX && !fits() {
            self.looks += 1;
            std::thread::sleep(LOOK_INTERVAL);
            Allocator::purge();
        }
        // A write that every member has promised to hold may use the margin too.
        let is_promised =
            self.member.writes_to.is_some() && plan.is_some_and(|plan| bytes <= plan.reserved_work_bytes());
        if !is_promised && !fits() {
            // The interpreter must not turn this into a script's result, because other replicas may have the memory.
            uncaught(|| std::panic::panic_any(memory_hook::SHORTAGE));
        }
    }
}

impl Drop for Tenancy {
    fn drop(&mut self) {
        let mut state = lock(&self.pool.0.state);
        state.held_bytes -= self.reported_bytes;
        state.leave_queue(self.member);
        self.pool.0.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::contained;

    fn hold_mib(mib: usize) {
        memory_hook::announce(mib << 20);
    }

    #[test]
    fn m9_one_large_fork_at_a_time_overfills_the_pool() {
        let pool = ForkPool::default();
        pool.follow_limit(1, None);
        std::thread::scope(|scope| {
            pool.run(None, || {
                hold_mib(300);
                scope.spawn(|| pool.run(None, || hold_mib(15)).0).join().unwrap();
                let large = scope.spawn(|| pool.run(Some(ShardId(1)), || hold_mib(300)).0);
                while !pool.holds_up(ShardId(1)) {
                    assert!(!large.is_finished());
                    std::thread::yield_now();
                }
                assert_eq!(pool.held_bytes() >> 20, 300);
            });
        });
        assert_eq!((pool.held_bytes(), pool.waiting()), (0, 0));
    }

    #[test]
    fn a_fork_that_never_ends_lets_the_others_pass_one_by_one() {
        let mut state = State::default();
        let [stuck, second, third] = [(); 3].map(|()| state.new_member(None));
        let start = Moment::default();
        assert_eq!([stuck, second, third].map(|it| state.ask_for_turn(it, start).is_none()), [true, false, false]);
        assert_eq!(
            [third, second].map(|it| state.ask_for_turn(it, start + TURN_TIME_MAX)),
            [Some(TURN_TIME_MAX), None]
        );
    }

    #[test]
    fn a_large_fork_panics_before_the_process_runs_out_of_memory() {
        let pool = ForkPool::default();
        pool.set_process_bytes(1 << 20);
        let hold = |mib: usize| {
            let _held = std::hint::black_box(Vec::<u8>::with_capacity(mib << 20));
            contained(memory_hook::before_command).is_ok()
        };
        assert_eq!([10, 20].map(|mib| pool.run(None, || hold(mib)).0), [true, false]);
    }
}
