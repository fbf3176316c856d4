//! A node's threads, and the tasks that run its engines and its log on them.
//!
//! With one thread, all tasks run on the node's main thread. Otherwise tokio's work-stealing scheduler runs them on worker threads.

mod yields;

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinHandle, spawn_local};

pub use self::yields::Yields;
use super::background;
use super::log_thread::LogWriter;
use crate::net::Allocator;
use crate::net::Clock;
use crate::net::scheduling::yield_to_others;
use crate::node::actions::Job;
use crate::node::forks::{read_threads, search_threads};
use crate::node::tier::Pool;
use crate::node::workers::{Engines, GroupCommit, Worker};
use crate::topology::NodeName;

/// Reads of cold keys mostly wait for the disk, which needs many at once to be fast.
const FETCH_THREADS: usize = 32;
/// How long a node that stops waits for the jobs that write to its stores.
const WRITERS_WAIT_MAX: Duration = Duration::from_secs(2);

/// Owns the threads. Dropping it waits for the engines and the log, but not for jobs.
pub struct Runtimes {
    workers: Option<Runtime>,
    /// Used only for their pools of blocking threads.
    pools: Vec<Runtime>,
    writers: Vec<Runtime>,
}

/// Starts work on a node's threads.
#[derive(Clone)]
pub struct Threads {
    workers: Option<Handle>,
    jobs: Handle,
    /// Slow reads have a pool of their own, so that no write waits for them.
    reads: Handle,
    /// So do searches, with half as many threads, and the builds of their indexes.
    searches: Handle,
    builds: Handle,
    /// Vectors are linked at a low priority, on at most half of the CPUs.
    links: Handle,
    fetches: Handle,
    checkpoints: Handle,
    compactions: Handle,
    clock: Clock,
    yields: Yields,
}

impl Runtimes {
    pub fn new(node: &NodeName, threads: usize) -> io::Result<(Self, Threads)> {
        Allocator::use_data_arena(0);
        let build = || {
            let started = std::sync::atomic::AtomicUsize::new(0);
            let use_arena = move || {
                let worker = started.fetch_add(1, std::sync::atomic::Ordering::Relaxed) % threads;
                Allocator::use_data_arena(worker);
            };
            Builder::new_multi_thread()
                .on_thread_start(use_arena)
                .worker_threads(threads)
                .thread_name(format!("worker-{node}"))
                .enable_all()
                .build()
        };
        let workers = (threads > 1).then(build).transpose()?;
        let jobs = Builder::new_current_thread().thread_name(format!("job-{node}")).build()?;
        let pool = |name, threads| {
            Builder::new_current_thread().thread_name(format!("{name}-{node}")).max_blocking_threads(threads).build()
        };
        let (reads, fetches) = (pool("read", read_threads(threads))?, pool("fetch", FETCH_THREADS)?);
        // At least two, so that one long job does not hold up all other shards.
        let (checkpoints, compactions) =
            (pool("checkpoint", (threads / 4).max(2))?, pool("compact", (threads / 4).max(2))?);
        let searches = pool("search", search_threads(threads))?;
        let builds = pool("index", threads.max(2))?;
        let links = Builder::new_current_thread()
            .thread_name(format!("link-{node}"))
            .max_blocking_threads((threads / 2).max(1))
            .on_thread_start(yield_to_others)
            .build()?;
        let handles = Threads {
            workers: workers.as_ref().map(|it| it.handle().clone()),
            jobs: jobs.handle().clone(),
            reads: reads.handle().clone(),
            searches: searches.handle().clone(),
            builds: builds.handle().clone(),
            links: links.handle().clone(),
            fetches: fetches.handle().clone(),
            checkpoints: checkpoints.handle().clone(),
            compactions: compactions.handle().clone(),
            clock: Clock::system(),
            yields: Yields::new(threads),
        };
        Ok((
            Self {
                workers,
                pools: vec![jobs, reads, searches, builds, links, fetches],
                writers: vec![checkpoints, compactions],
            },
            handles,
        ))
    }
}

impl Drop for Runtimes {
    fn drop(&mut self) {
        drop(self.workers.take());
        self.pools.drain(..).for_each(Runtime::shutdown_background);
        self.writers.drain(..).for_each(|pool| pool.shutdown_timeout(WRITERS_WAIT_MAX));
    }
}

impl Threads {
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match &self.workers {
            Some(workers) => workers.spawn(task),
            None => spawn_local(task),
        }
    }

    pub fn yields(&self) -> Yields {
        self.yields.clone()
    }

    /// Registers a socket with the threads that will run its task, so that its events do not pass through the main thread.
    pub fn adopt(&self, socket: TcpStream) -> io::Result<TcpStream> {
        let Some(workers) = &self.workers else { return Ok(socket) };
        let (socket, _entered) = (socket.into_std()?, workers.enter());
        TcpStream::from_std(socket)
    }

    pub fn run(&self, job: Job, engines: &Engines) {
        let (engines, clock) = (engines.clone(), self.clock.clone());
        let pool = match &job {
            // It may loop until the process ends, so it must not compete with requests.
            Job::Fork(fork) if fork.is_retry() => {
                return drop(background::spawn("retry", move || job.run(&engines, || clock.now())));
            }
            Job::Fork(fork) if fork.is_search() => &self.searches,
            Job::Fork(fork) if fork.is_build() => &self.builds,
            Job::Fork(fork) if fork.is_link() => &self.links,
            Job::Fork(fork) if fork.is_read() => &self.reads,
            Job::Tier(job) => match job.pool() {
                Pool::Fetches => &self.fetches,
                Pool::Checkpoints => &self.checkpoints,
                Pool::Compactions => &self.compactions,
                Pool::Other => &self.jobs,
            },
            _ => &self.jobs,
        };
        drop(pool.spawn_blocking(move || job.run(&engines, || clock.now())));
    }
}

/// Runs a data engine forever.
pub async fn run_engine(mut worker: Worker, engines: Engines, threads: Threads, clock: Clock) -> String {
    worker.measure_with(&clock);
    let (inbox, times) = (engines.inbox(worker.index()), || (clock.now(), clock.wall()));
    loop {
        threads.yields.wait_or_yield(|cx| inbox.poll(cx)).await;
        loop {
            worker.turn(times);
            worker.take_jobs().for_each(|job| threads.run(job, &engines));
            if !worker.engine().may_read_ahead() {
                break;
            }
            // The links send the ReadIndex requests meanwhile.
            threads.yields.now().await;
            worker.read_ahead(times);
            if !inbox.has_mail() {
                break;
            }
        }
    }
}

/// Writes the engines' batches until the log fails. Returns the reason.
pub async fn run_log(mut log: LogWriter, engines: Engines, yields: Yields) -> String {
    let (queue, mut commit) = (engines.log(), GroupCommit::new(engines.clone()));
    loop {
        if !yields.wait_or_yield(|cx| queue.poll(cx)).await && queue.is_marked() {
            yields.now().await;
        }
        let Some(merged) = commit.next_batch() else { continue };
        let Some(written) = log.write(merged, queue.is_crowded()).await else {
            return "the log thread has exited".to_owned();
        };
        if let Err(error) = written.result {
            return format!("{error}{}", error.advice());
        }
        commit.written(written.batch, written.pinned_by);
    }
}

/// Answers the supervisor's [probe](Engines::probe) forever. That wake-up comes from outside the runtime, so it also makes an idle thread
/// poll the sockets while another is in a long turn, and take over the tasks that have yielded to that turn.
pub async fn run_probe(engines: Engines, yields: Yields) -> String {
    loop {
        poll_fn(|cx| engines.probe().poll(cx)).await;
        engines.probe().take(|()| ());
        yields.end_all();
    }
}
