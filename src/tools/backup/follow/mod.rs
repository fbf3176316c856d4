//! Followers: replay a continuous backup while it grows, and take a consistent cut after each segment (docs/internals/followers.md).
//!
//! `mirror`, `feed` and `standby` are the three uses of a [`Follower`]. `metrics` is what they report.
//!
//! Invariant: a cut depends only on its segment, and not on the full copy that the replay began with or on earlier cuts.

pub mod feed;
mod follower;
mod manifests;
mod metrics;
pub mod mirror;
mod position;
pub mod standby;

use std::sync::Arc;

use super::Manifest;
use crate::keyspace::{ChangedKeys, Cut, Difference};

pub use follower::{AfterBreak, Break, FollowSettings, Follower, Progress};
pub use manifests::ClusterRule;
pub use metrics::{FollowerKind, FollowerMetrics};
pub use position::CutPosition;

/// A cut, and what is known about it without taking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutMark {
    pub position: CutPosition,
    /// It has every write that was acknowledged before this time.
    pub resolved_ms: u64,
    /// When its segment was written.
    written_ms: u64,
}

#[derive(Debug)]
pub struct FollowedCut {
    pub mark: CutMark,
    pub cut: Cut,
    /// The manifest at the time.
    pub manifest: Arc<Manifest>,
    /// What has changed since the cut that was taken before, or `None` if that is unknown.
    changed: Option<ChangedKeys>,
    /// Whether clients have written since that cut, as far as known.
    has_client_entries: bool,
}

impl FollowedCut {
    /// `before` must be the cut that the follower took before this one, if any.
    pub fn since<'a>(&'a self, before: Option<&'a Self>) -> Difference<'a> {
        Difference { before: before.map(|it| &it.cut), after: &self.cut, changed: self.changed.as_ref() }
    }
}
