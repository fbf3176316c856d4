//! What commands cost, in steps of about 20 ns, and in memory.
//!
//! | module | computes | replicated |
//! | --- | --- | --- |
//! | `prices` | the budget of a script, and what it pays at feature level 1 | yes |
//! | `work` | what scripts pay from feature level 2, and the work of a transaction | yes |
//! | `memory` | the working memory that a command is known to need before it runs | yes |
//! | `worst_case` | the estimate that decides whether a command runs on a fork | no |
//!
//! A replicated cost decides where a request is stopped, so changing it needs a feature level. The same holds for the
//! work that commands report to `call::meter`. The numbers in `worst_case` can be retuned in any release.

pub mod memory;
pub mod prices;
pub mod work;
pub mod worst_case;
