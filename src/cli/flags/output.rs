//! The `--json` flag.

use clap::Args;
use serde::Serialize;

use crate::cli::{print, print_json};

/// The format of a command's result.
#[derive(Clone, Copy, Debug, Args)]
pub struct OutputFlag {
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

impl OutputFlag {
    /// Prints a result as JSON, or as its text.
    pub fn show(self, result: &impl Serialize, text: &str) -> anyhow::Result<()> {
        if self.json { print_json(result) } else { print(text) }
    }
}
