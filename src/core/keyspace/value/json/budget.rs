//! The limits on the work and memory of one command.
//!
//! Work is counted in bytes scanned. The counts decide results, so changing one requires a feature level.
//!
//! A name, or an index from the start, costs the text up to the end of its match. Any other selector, one after `..`,
//! or one without a match costs the value's length, and so does parsing, inserting or returning a value. Matches,
//! member names and floats cost extra, because they take much longer than scanning their few bytes. No operation is
//! free.

use super::pieces::SPLIT_BYTES;
use super::{DEPTH_MAX, DOCUMENT_BYTES_MAX, JsonError, Node};
use crate::topology::Level;
use crate::topology::history::JSON_8_8_FROM;

/// A command may cost this much, plus `COST_FACTOR` times the size of its documents and request.
const BASE_COST: usize = 256 << 10;
const COST_FACTOR: usize = 64;
/// The cost of one step of a script, and the least that any operation costs.
const STEP_COST: usize = 8;
/// The cost of handling a match, a member's name or a float, or of parsing two numbers to compare them.
const ITEM_COST: usize = 32;
/// How many matches a command may hold at once.
const MATCHES_MAX: usize = 1 << 22;
/// The working memory of a match, with its answer or its edit.
const MATCH_BYTES: usize = 128;
/// The most text that a command returns from its matches. Any whole document fits.
const RESULT_BYTES_MAX: usize = DOCUMENT_BYTES_MAX + (8 << 20);

/// Going through the pieces of a split container costs 1/N of its length.
const PIECES_ONE_IN: usize = 256;

/// What a command may still spend, and the rules of its feature level.
#[derive(Debug)]
pub struct Budget {
    follows_redis: bool,
    /// What definite paths and copies use first. They are cheap each, but a command may have many.
    allowance_left: usize,
    cost_left: usize,
    inserted_left: usize,
    result_left: usize,
    matches: usize,
    /// Reports steps to a script, and returns whether it may continue.
    spend: fn(usize) -> bool,
    /// Reports working memory, and returns whether the command may have it.
    hold: fn(usize) -> bool,
    /// The most matches that it has held at once.
    held_matches: usize,
}

impl Budget {
    pub const ALLOWANCE: usize = 64 << 20;

    /// With the rules of feature level 4, under which every stored document is valid.
    pub const fn new(document_bytes: usize, request_bytes: usize, spend: fn(usize) -> bool) -> Self {
        Self {
            follows_redis: false,
            allowance_left: 0,
            cost_left: Self::cost_max(document_bytes + request_bytes),
            inserted_left: DOCUMENT_BYTES_MAX + request_bytes,
            result_left: RESULT_BYTES_MAX,
            matches: 0,
            spend,
            hold: |_| true,
            held_matches: 0,
        }
    }

    #[must_use]
    pub const fn holding(self, hold: fn(usize) -> bool) -> Self {
        Self { hold, ..self }
    }

    /// The caller replaces the error with one that names the cause.
    #[inline]
    fn hold(&self, bytes: usize) -> Result<(), JsonError> {
        if (self.hold)(bytes) { Ok(()) } else { Err(JsonError::TooCostly) }
    }

    #[must_use]
    pub fn at_level(self, level: Level) -> Self {
        if level < JSON_8_8_FROM { self } else { Self { follows_redis: true, allowance_left: Self::ALLOWANCE, ..self } }
    }

    /// Whether results are those of Redis 8.8 where it departs from the RFCs.
    pub const fn follows_redis(&self) -> bool {
        self.follows_redis
    }

    /// Fails if a new value would nest so many levels deep.
    pub const fn check_depth(&self, depth: usize) -> Result<(), JsonError> {
        match depth {
            ..DEPTH_MAX => Ok(()),
            _ if self.follows_redis => Err(JsonError::RecursionLimit),
            DEPTH_MAX => Ok(()),
            _ => Err(JsonError::TooDeep),
        }
    }

    /// For work outside of any command.
    pub const fn unmetered(bytes: usize) -> Self {
        Self::new(bytes, 0, |_| true)
    }

    /// For finding out what a path costs, up to a limit.
    pub const fn for_estimate(cost_left: usize) -> Self {
        Self { follows_redis: true, cost_left, ..Self::unmetered(0) }
    }

    pub const fn cost_left(&self) -> usize {
        self.cost_left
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

    /// Like [`Self::scan`], but draws on the allowance first.
    #[inline]
    pub(super) fn seek(&mut self, bytes: usize) -> Result<(), JsonError> {
        let allowed = self.allowance_left.min(bytes);
        self.allowance_left -= allowed;
        self.cost_left += allowed;
        self.scan(bytes)
    }

    /// The cost of scanning so many runs of a split container.
    pub fn cost_of_runs(container: Node<'_>, runs: usize) -> usize {
        runs * SPLIT_BYTES + container.text_len() / PIECES_ONE_IN
    }

    /// The price of work that costs `bytes` on plain text, and so many `runs` in a split container.
    #[inline]
    pub(super) fn price(&self, value: Node<'_>, bytes: usize, runs: usize) -> usize {
        if value.is_split() && self.follows_redis { bytes.min(Self::cost_of_runs(value, runs)) } else { bytes }
    }

    /// Charges for counting a container's children, or for finding one by its index.
    pub fn pass(&mut self, container: Node<'_>) -> Result<(), JsonError> {
        self.scan(self.price(container, container.text_len(), 1))
    }

    /// Charges for copying a value with so many edits, which is much faster than scanning it.
    pub(super) fn copy(&mut self, value: Node<'_>, edits: usize) -> Result<(), JsonError> {
        self.seek(self.price(value, value.text_len() / STEP_COST, edits))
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
        if self.matches > self.held_matches {
            self.held_matches = self.matches;
            self.hold(MATCH_BYTES)?;
        }
        if self.matches > MATCHES_MAX { Err(JsonError::TooManyMatches) } else { self.handle(1) }
    }

    pub const fn release_matches(&mut self, count: usize) {
        self.matches -= count;
    }

    /// Charges for text that goes into a document.
    pub(super) fn insert(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.inserted_left = self.inserted_left.checked_sub(bytes).ok_or(JsonError::TooLarge)?;
        // It is built, and then copied into the document.
        self.hold(2 * bytes)?;
        self.scan(bytes)
    }

    /// Runs the edits of a value that is then inserted as a whole, so that their text does not count twice.
    pub fn drafting<T>(&mut self, edit: impl FnOnce(&mut Self) -> T) -> T {
        let inserted_left = self.inserted_left;
        let result = edit(self);
        self.inserted_left = inserted_left;
        result
    }

    /// Charges for text that goes into the reply.
    pub fn output(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.result_left = self.result_left.checked_sub(bytes).ok_or(JsonError::ResultTooLong)?;
        // It is built, and then copied into the reply.
        self.hold(2 * bytes)?;
        self.scan(bytes)
    }
}
