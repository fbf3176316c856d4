//! The planner of automatic placement: it decides where replicas go, and predicts what a loss would stop
//! (docs/internals/autopilot.md, whose rules are A1 to A10). No I/O and no clock.
//!
//! `facts` condenses the nodes' reports, and `history` adds what only time can tell. `planner` turns them into moves, and a
//! [`Round`] has those that `admission` lets start. The catalog's
//! leader proposes its decisions (`node::shell::control::autopilot`), and dry runs call the same code. `slots` balances slots instead of replicas.

mod admission;
mod facts;
mod history;
mod losses;
mod new_shards;
mod planner;
mod round;
mod slots;
#[cfg(test)]
mod tests;

pub use facts::Facts;
pub use history::History;
pub use losses::{Loss, losses, unrepairable};
pub use new_shards::first_members;
pub use round::{Forecast, Round};
pub use slots::{SlotHistory, SlotRound, WORK_FLOOR};
