//! The scheduler of a node's tasks, in the role of tokio's. A task becomes runnable when a mailbox calls its waker. The seed picks which
//! runs next, and which are delayed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

use pontoon::node::workers::ConnectionId;

use crate::random::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Main,
    Log,
    Probe,
    /// A data engine, by its index among all engines.
    Engine(usize),
    Connection(ConnectionId),
    /// The threads that run forks and the jobs of stores. They have no mailbox, and can only be stalled.
    Forks,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Runnable,
    Delayed,
    /// It would run if it were not stalled.
    Held,
}

/// What to do with the next task.
pub enum Choice {
    Run(Task),
    /// Call [`Scheduler::end_delay`] a little later.
    Delay(Task),
    /// It is stalled.
    Hold(Task),
}

struct TaskWaker {
    task: Task,
    woken: Arc<Mutex<Vec<Task>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().expect("there is one thread").push(self.task);
    }
}

#[derive(Default)]
pub struct Scheduler {
    tasks: BTreeMap<Task, (Waker, State)>,
    woken: Arc<Mutex<Vec<Task>>>,
    /// Each with whether it may still be delayed.
    runnable: Vec<(Task, bool)>,
    stalled: BTreeSet<Task>,
    /// The probability, in thousandths, that a woken task is delayed.
    pub delays_per_mille: u64,
}

impl Scheduler {
    pub fn new(delays_per_mille: u64) -> Self {
        Self { delays_per_mille, ..Self::default() }
    }

    /// Adds a task, which is runnable.
    pub fn spawn(&mut self, task: Task) {
        let waker = Waker::from(Arc::new(TaskWaker { task, woken: Arc::clone(&self.woken) }));
        self.tasks.insert(task, (waker, State::Idle));
        self.wake(task);
    }

    pub fn remove(&mut self, task: Task) {
        self.tasks.remove(&task);
    }

    pub fn wake(&mut self, task: Task) {
        self.make_runnable(task, State::Idle);
    }

    /// The context with which a task polls its mailboxes.
    pub fn context(&self, task: Task) -> Context<'_> {
        Context::from_waker(&self.tasks[&task].0)
    }

    pub fn choose(&mut self, random: &mut Random) -> Option<Choice> {
        while let Some(task) = self.next_woken() {
            self.wake(task);
        }
        let at = (!self.runnable.is_empty()).then(|| random.below(self.runnable.len()))?;
        let (task, may_delay) = self.runnable.swap_remove(at);
        let (state, choice) = if self.is_stalled(task) {
            (State::Held, Choice::Hold(task))
        } else if may_delay && random.per_mille(self.delays_per_mille) {
            (State::Delayed, Choice::Delay(task))
        } else {
            (State::Idle, Choice::Run(task))
        };
        let Some(entry) = self.tasks.get_mut(&task) else { return self.choose(random) };
        entry.1 = state;
        Some(choice)
    }

    pub fn end_delay(&mut self, task: Task) {
        self.make_runnable(task, State::Delayed);
    }

    /// Ends all delays. Returns whether there were any.
    pub fn hurry(&mut self) -> bool {
        let delayed = self.tasks.iter().filter(|(_, (_, state))| *state == State::Delayed);
        let delayed: Vec<Task> = delayed.map(|(task, _)| *task).collect();
        delayed.iter().for_each(|task| self.end_delay(*task));
        !delayed.is_empty()
    }

    pub fn stall(&mut self, task: Task) {
        self.stalled.insert(task);
    }

    pub fn is_stalled(&self, task: Task) -> bool {
        self.stalled.contains(&task)
    }

    pub fn stalled(&self) -> Vec<Task> {
        self.stalled.iter().copied().collect()
    }

    pub fn end_stall(&mut self, task: Task) {
        self.stalled.remove(&task);
        self.make_runnable(task, State::Held);
    }

    fn next_woken(&self) -> Option<Task> {
        self.woken.lock().expect("there is one thread").pop()
    }

    fn make_runnable(&mut self, task: Task, from: State) {
        if let Some((_, state)) = self.tasks.get_mut(&task).filter(|(_, state)| *state == from) {
            *state = State::Runnable;
            self.runnable.push((task, from == State::Idle));
        }
    }
}
