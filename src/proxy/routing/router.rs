//! The part of a worker that decides which shards get a request, and when.

use super::backend::Backend;
use super::hot_slots::HotSlots;
use crate::net::Moment;
use crate::proxy::clients::Core;
use crate::proxy::process::{Settings, Shared};

/// One worker's clients and their requests, with the backend that executes them. It knows no feature.
#[derive(Debug)]
pub struct Router<B: Backend> {
    pub(crate) core: Core<B>,
    pub(crate) backend: B,
    pub(super) hot_slots: HotSlots,
}

impl<B: Backend> Router<B> {
    pub fn new(settings: Settings, shared: Shared, now: Moment) -> Self {
        let backend = B::new(&settings, now);
        let core = Core::new(settings, shared, backend.new_client(), now);
        Self { core, backend, hot_slots: HotSlots::default() }
    }
}
