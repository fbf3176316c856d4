//! The limits on the work and memory of one command.
//!
//! Work is counted in bytes scanned. The counts decide results, so changing one requires a feature level.

use super::{DOCUMENT_BYTES_MAX, JsonError};

/// A command may cost this much, plus `COST_FACTOR` times the size of its documents and request.
const BASE_COST: usize = 256 << 10;
const COST_FACTOR: usize = 64;
/// The cost of one step of a script, and the least that any operation costs.
const STEP_COST: usize = 8;
/// The cost of handling a match, a member's name or a float, or of parsing two numbers to compare them.
const ITEM_COST: usize = 32;
/// How many matches a command may hold at once.
const MATCHES_MAX: usize = 1 << 22;
/// The most text that a command returns from its matches. Any whole document fits.
const RESULT_BYTES_MAX: usize = DOCUMENT_BYTES_MAX + (8 << 20);

/// What a command may still spend.
#[derive(Debug)]
pub struct Budget {
    cost_left: usize,
    inserted_left: usize,
    result_left: usize,
    matches: usize,
    /// Reports steps to a script, and returns whether it may continue.
    spend: fn(usize) -> bool,
}

impl Budget {
    pub const fn new(document_bytes: usize, request_bytes: usize, spend: fn(usize) -> bool) -> Self {
        Self {
            cost_left: Self::cost_max(document_bytes + request_bytes),
            inserted_left: DOCUMENT_BYTES_MAX + request_bytes,
            result_left: RESULT_BYTES_MAX,
            matches: 0,
            spend,
        }
    }

    /// For work outside of any command.
    pub const fn unmetered(bytes: usize) -> Self {
        Self::new(bytes, 0, |_| true)
    }

    /// The most that a command costs if its documents and request have this size.
    pub const fn cost_max(bytes: usize) -> usize {
        BASE_COST + COST_FACTOR * bytes
    }

    pub const fn steps_of(cost: usize) -> usize {
        cost.div_ceil(STEP_COST)
    }

    /// Charges for scanning bytes.
    #[inline]
    pub fn scan(&mut self, bytes: usize) -> Result<(), JsonError> {
        let cost = bytes.max(STEP_COST);
        self.cost_left = self.cost_left.checked_sub(cost).ok_or(JsonError::TooCostly)?;
        // A script that runs out of steps is stopped, so no client sees this error.
        if (self.spend)(Self::steps_of(cost)) { Ok(()) } else { Err(JsonError::TooCostly) }
    }

    /// Charges for copying a document, which is much faster than scanning it.
    pub(super) fn copy(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.scan(bytes / STEP_COST)
    }

    /// Charges for parsing a path, at a step for each byte.
    pub(super) fn parse_path(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.scan(bytes * STEP_COST)
    }

    #[inline]
    pub fn handle(&mut self, items: usize) -> Result<(), JsonError> {
        self.scan(items * ITEM_COST)
    }

    /// Charges for a match, which counts until it is released.
    #[inline]
    pub(super) fn hold_match(&mut self) -> Result<(), JsonError> {
        self.matches += 1;
        if self.matches > MATCHES_MAX { Err(JsonError::TooManyMatches) } else { self.handle(1) }
    }

    pub const fn release_matches(&mut self, count: usize) {
        self.matches -= count;
    }

    /// Charges for text that goes into a document.
    pub(super) fn insert(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.inserted_left = self.inserted_left.checked_sub(bytes).ok_or(JsonError::TooLarge)?;
        self.scan(bytes)
    }

    /// Charges for text that goes into the reply.
    pub fn output(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.result_left = self.result_left.checked_sub(bytes).ok_or(JsonError::ResultTooLong)?;
        self.scan(bytes)
    }
}
