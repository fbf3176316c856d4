//! The shell: listeners, threads and sockets. A `worker` is a thread that drives one [`Frontend`](super::frontend::Frontend), and `start`
//! runs the workers and what they share: the file watcher, metrics and shutdown. It may use all other folders of the proxy.

pub mod client_limit;
mod cluster_choice;
pub mod container;
mod links;
mod load_reports;
pub mod metrics;
pub mod start;
mod worker;
