//! The node's I/O shell: threads, sockets, files and clocks. Each module imports only those below it.
//!
//! | module | role |
//! | --- | --- |
//! | `server` | starts the node, and runs the main thread's loop |
//! | `control` | the control plane: follows the catalog, and answers operators |
//! | `telemetry` | metrics, readiness and health reports |
//! | `own_port` | plain RESP clients of the node |
//! | `runtime` | what all of these use: the supervisor, the threads, the log, and connections to proxies and peers |
//! | `data_dir` | the files |

mod control;
pub mod data_dir;
mod own_port;
pub mod runtime;
pub(super) mod server;
pub mod telemetry;

pub use control::status::{leaders_report, replica_report};
