//! Decides what to compact and how fast, and drops retired keys.
//!
//! Leveled compaction keeps the runs few, but does not bound the space. It reaches a retired key only if writes push it there, and it
//! moves no blobs. So a store whose files have grown too large
//! for its live data is compacted in full. If the first pass finds much garbage in blob files, a second one follows and moves their blobs.

use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Leveled, PullDown, Verdict};
use lsm_tree::{AbstractTree, AnyTree, SeqNo};

use super::view::LsmView;
use super::{Directory, failed};
use crate::storage::error::StorageError;
use crate::storage::store::{KeyFilter, Live, View};

/// Level 0 is merged when it has this many tables. Level 1 holds as many files.
const LEVEL_0_TABLES: u8 = 8;
const LEVEL_RATIO: f32 = 8.0;
/// A full compaction starts when the files are this much larger than the live data needs.
const GROWTH_MAX: f64 = 1.6;
/// A blob file with this share of garbage is rewritten. Below `1 - 1 / GROWTH_MAX`, or full compactions could repeat forever.
const BLOB_GARBAGE_MAX: f64 = 0.36;
/// On a nearly full disk, one starts when this share of the files has become garbage.
const SCARCE_ONE_IN: u64 = 16;
/// Compaction pauses less as the runs pile up, and not at all from this many on.
const RUNS_URGENT: usize = 24;
/// How long compaction works between pauses.
const WORK: Duration = Duration::from_millis(10);
/// One hung write must not be followed by an equally long pause.
const PAUSE_MAX: Duration = Duration::from_millis(200);

pub struct Compactor {
    filters: Arc<Filters>,
    /// The version that the last step started from.
    checked: Option<u64>,
    baseline: Baseline,
    /// The garbage that full compactions on a nearly full disk could not remove.
    kept_bytes: u64,
}

/// What the last full compaction found: this much live data needed this many bytes in files.
#[derive(Clone, Copy, Default)]
struct Baseline {
    live: u64,
    needed: u64,
}

impl Baseline {
    /// Growth counts one to one, because the ratio of a nearly empty store says nothing about a full one.
    fn needed_for(self, live: u64) -> f64 {
        match live.checked_sub(self.live) {
            Some(growth) => self.needed as f64 + growth as f64,
            None => self.needed as f64 * live as f64 / self.live as f64,
        }
    }
}

impl Compactor {
    pub fn new(filters: Arc<Filters>) -> Self {
        Self { filters, checked: None, baseline: Baseline::default(), kept_bytes: 0 }
    }

    /// Returns whether there may be more to do.
    pub fn step(&mut self, tree: &AnyTree, view: &LsmView, live: &Live) -> Result<bool, StorageError> {
        view.load_filters(None);
        if self.checked != Some(view.version()) {
            view.check_links()?;
            self.checked = Some(view.version());
        }
        *self.filters.is_retired.lock().expect("no panic") = live.is_retired.clone();
        self.compact(tree, view, live).map_err(failed("compact the store", &self.filters.directory.path))
    }

    // Views need no old versions, hence `SeqNo::MAX`.
    fn compact(&mut self, tree: &AnyTree, view: &LsmView, live: &Live) -> lsm_tree::Result<bool> {
        let &Live { bytes: live, is_space_scarce, .. } = live;
        let (usage, file_bytes) = (view.usage(), self.filters.directory.stores.options.file_bytes);
        let is_too_large = usage.bytes > (2 * file_bytes).max((GROWTH_MAX * self.baseline.needed_for(live)) as u64);
        if is_too_large && self.compact_fully(tree, live)? {
            return Ok(true);
        }
        let garbage = usage.bytes.saturating_sub(self.baseline.needed_for(live) as u64);
        self.kept_bytes = self.kept_bytes.min(garbage);
        if is_space_scarce
            && garbage - self.kept_bytes > usage.bytes / SCARCE_ONE_IN
            && self.compact_fully(tree, live)?
        {
            // The first pass has only found the garbage in blob files.
            if tree.stale_blob_bytes() > 0 {
                self.compact_fully(tree, live)?;
            }
            self.kept_bytes =
                LsmView::of(tree, &self.filters.directory).usage().bytes.saturating_sub(self.baseline.needed);
            return Ok(true);
        }
        let leveled = Leveled::default()
            .with_l0_threshold(LEVEL_0_TABLES)
            .with_level_ratio_policy(vec![LEVEL_RATIO])
            .with_table_target_size(file_bytes);
        tree.compact(Arc::new(leveled), SeqNo::MAX)?;
        // The library does nothing at all while each table of its fullest level overlaps more than 50 in the next.
        Ok(tree.current_version().id() != view.version()
            || usage.runs >= RUNS_URGENT && self.compact_fully(tree, live)?)
    }

    /// Returns `false` if it is another store's turn, or the disk lacks the space.
    fn compact_fully(&mut self, tree: &AnyTree, live: u64) -> lsm_tree::Result<bool> {
        let stores = &self.filters.directory.stores;
        let Ok(_turn) = stores.full_compaction.try_lock() else { return Ok(false) };
        if self
            .filters
            .directory
            .leave_free(self.baseline.needed_for(live).min(tree.disk_space() as f64) as u64)
            .is_err()
        {
            return Ok(false);
        }
        let view = LsmView::of(tree, &self.filters.directory);
        let files = view.stale_blob_files(BLOB_GARBAGE_MAX)?;
        *self.filters.stale.lock().expect("no panic") = (!files.is_empty()).then_some(StaleBlobs { view, files });
        let compacted = tree.major_compact(stores.options.file_bytes, SeqNo::MAX);
        self.filters.stale.lock().expect("no panic").take();
        compacted?;
        // Only the next merge removes the blob files that have become unused. These two levels are empty now.
        if tree.stale_blob_bytes() > 0 {
            tree.compact(Arc::new(PullDown(1, 2)), SeqNo::MAX)?;
        }
        // Level 0 has what was committed meanwhile.
        let version = tree.current_version();
        let tables = version.iter_levels().skip(1).flat_map(|level| level.iter()).flat_map(|run| run.iter());
        let needed = tables.map(|table| Ok(table.metadata.file_size + table.referenced_blob_bytes()?));
        self.baseline = Baseline { live, needed: needed.sum::<lsm_tree::Result<u64>>()? };
        Ok(true)
    }
}

/// Gives each compaction its [`Filter`], which is the only code of ours that runs during one.
pub struct Filters {
    directory: AssertUnwindSafe<Arc<Directory>>,
    is_retired: Mutex<Arc<KeyFilter>>,
    stale: Mutex<Option<StaleBlobs>>,
}

/// The files whose blobs a full compaction moves, one at a time. A filter is not told where a blob is, so it looks that up in `view`.
struct StaleBlobs {
    view: LsmView,
    files: HashSet<u64>,
}

impl StaleBlobs {
    fn has(&self, item: &ItemAccessor<'_>) -> bool {
        item.is_indirection() && self.view.blob_file_of(item.key()).is_some_and(|file| self.files.contains(&file))
    }
}

impl Filters {
    pub(super) fn new(directory: Arc<Directory>) -> Self {
        Self {
            directory: AssertUnwindSafe(directory),
            is_retired: Mutex::new(Arc::new(|_| false)),
            stale: Mutex::default(),
        }
    }
}

impl Factory for Filters {
    fn name(&self) -> &str {
        "pontoon"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        let is_retired = self.is_retired.lock().expect("no panic").clone();
        let stale = self.stale.lock().expect("no panic").take();
        Box::new(Filter { directory: self.directory.0.clone(), is_retired, stale, resumed: now() })
    }
}

struct Filter {
    directory: Arc<Directory>,
    is_retired: Arc<KeyFilter>,
    stale: Option<StaleBlobs>,
    resumed: Instant,
}

impl Filter {
    /// Leaves the disk to the log for a while.
    fn pace(&mut self) -> io::Result<()> {
        let worked = now() - self.resumed;
        if worked >= WORK {
            let slack = RUNS_URGENT.saturating_sub(self.directory.runs.load(Relaxed)) as f32 / RUNS_URGENT as f32;
            thread::sleep(worked.mul_f32(slack * self.directory.stores.options.pause_ratio).min(PAUSE_MAX));
            self.resumed = now();
            self.directory.leave_free(0).map_err(|_| io::Error::from_raw_os_error(libc::ENOSPC))?;
        }
        Ok(())
    }
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.pace()?;
        Ok(if (self.is_retired)(item.key()) {
            Verdict::Destroy
        } else if self.stale.as_ref().is_some_and(|stale| stale.has(&item)) {
            Verdict::ReplaceValue(item.value()?)
        } else {
            Verdict::Keep
        })
    }

    fn finish(self: Box<Self>) {
        // A filter cannot fail here, but the directory remembers the error, and the step returns it.
        let _ = self.directory.sync_blob_names();
    }
}

#[allow(clippy::disallowed_methods, reason = "the library is outside of the simulation")]
fn now() -> Instant {
    Instant::now()
}
