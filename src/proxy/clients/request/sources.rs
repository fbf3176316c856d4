//! Calls that refer to their source by its hash, and how the source is added when a replica lacks it (docs/internals/scripts.md).

use std::sync::Arc;

use super::{Answer, Request, ScriptAnswer};
use crate::protocol::internal::transaction::{self, next_request};
use crate::protocol::resp::request::Args;
use crate::protocol::script::{CallHead, SHORT_SOURCE_BYTES_MAX};
use crate::proxy::clients::core::BackendState;
use crate::proxy::process::Callee;

impl<B: BackendState> Request<B> {
    /// The scripts and functions whose sources it may lack.
    pub fn callees(&self) -> &[Arc<Callee>] {
        match &self.answer {
            Answer::Script(ScriptAnswer::Call(callee)) if callee.source.len() > SHORT_SOURCE_BYTES_MAX => {
                std::slice::from_ref(callee)
            }
            Answer::Exec(plan) => &plan.omitted,
            Answer::Batch(callees) => callees,
            _ => &[],
        }
    }

    /// Adds each missing source to the first call that needs it.
    pub fn attach_source(&mut self) {
        let mut missing: Vec<&Callee> = self.callees().iter().map(Arc::as_ref).collect();
        if missing.is_empty() {
            return;
        }
        let (body, mut spans) = (self.body(), Vec::new());
        let mut rest = match self.answer {
            Answer::Exec(_) | Answer::Batch(_) => {
                transaction::split(body, &mut spans).expect("it was written here").requests()
            }
            _ => body,
        };
        let mut rewritten = body[..body.len() - rest.len()].to_vec();
        while let Some(request) = next_request(&mut rest, &mut spans) {
            let args = Args::new(request, &spans);
            if let Some(head) = CallHead::of(args)
                && let Some(at) = missing.iter().position(|callee| callee.sha == head.sha)
            {
                CallHead { source: Some(&missing.swap_remove(at).source), ..head }.write(args, &mut rewritten);
            } else {
                rewritten.extend_from_slice(request);
            }
        }
        self.bytes.clear();
        self.fill_with(rewritten);
    }
}
