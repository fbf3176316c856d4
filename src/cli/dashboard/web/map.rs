//! Renders the slot map as SVG. Migrating slots have a band in their target's colour, and slots without a leader are hatched.

use std::collections::BTreeMap;

use maud::{Html, html};

use crate::cli::dashboard::overview::slots::{MappedShard, SlotMap, SlotSpan};
use crate::cli::status::figures::grouped;
use crate::topology::{SLOT_COUNT, ShardName};

/// The map's resolution, which is enough for any screen.
const CELLS: usize = 1024;
/// The number of shard colours in `page.css`.
pub const COLOURS: usize = 8;
/// With more shards than this, the legend lists none.
const NAMED_MAX: usize = 24;
/// The number of cells that each letter of a label needs, on a wide screen and on a phone.
const CELLS_PER_LETTER: (usize, usize) = (12, 32);

fn colour(shard: &MappedShard) -> String {
    format!("c{}", shard.number % COLOURS)
}

fn percent(cells: usize) -> String {
    format!("{:.2}%", cells as f64 * 100.0 / CELLS as f64)
}

/// The tooltip for a run of cells in the same state.
fn words(run: &[&SlotSpan]) -> String {
    let (span, last) = (run[0], run[run.len() - 1].last);
    let to = span.to.as_ref().map_or_else(String::new, |to| format!(", moving to {}", to.name));
    let waits = if span.waits { ", no leader" } else { "" };
    format!("slots {} to {last}: shard {}{to}{waits}", span.first, span.shard.name)
}

/// The map and its legend. `id` must be unique on the page.
pub fn picture(id: &str, map: &SlotMap) -> Html {
    let cells = map.cells(CELLS);
    let runs = cells.chunk_by(|one, other| one.is_like(other)).scan(0, |next, run| {
        let start = std::mem::replace(next, *next + run.len());
        Some((start, run))
    });
    let hatching = format!("{id}-hatching");
    html! {
        svg.map id=(id) role="img" aria-label=(format!("which shard owns each of the {SLOT_COUNT} slots")) {
            pattern id=(hatching) width="8" height="8" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" {
                rect.hatching width="4" height="8" {}
            }
            @for (start, run) in runs {
                @let (span, count) = (run[0], run.len());
                @let (x, width) = (percent(start), percent(count));
                g {
                    title { (words(run)) }
                    rect class=(colour(&span.shard)) x=(x) width=(width) height="100%" {}
                    @if let Some(to) = &span.to {
                        rect class={ "moves " (colour(to)) } x=(x) y="62%" width=(width) height="38%" {}
                    }
                    @if span.waits {
                        rect.waits x=(x) width=(width) height="100%" fill=(format!("url(#{hatching})")) {}
                    }
                    @let (label, y) = match &span.to {
                        Some(to) => (format!("{} \u{2192} {}", span.shard.name, to.name), "33%"),
                        None => (span.shard.name.to_string(), "52%"),
                    };
                    @let room = count / (label.chars().count() + 1);
                    @if room >= CELLS_PER_LETTER.0 {
                        text.tight[room < CELLS_PER_LETTER.1] x=(percent(start + count / 2)) y=(y) { (label) }
                    }
                }
            }
        }
        (legend(map))
    }
}

fn legend(map: &SlotMap) -> Html {
    let mut shards: BTreeMap<(usize, &ShardName), (&MappedShard, u64)> = BTreeMap::new();
    let (mut moving, mut waiting) = (0, 0);
    for span in map.spans() {
        let slots = u64::from(span.last - span.first) + 1;
        for (shard, owned) in [(&span.shard, slots)].into_iter().chain(span.to.iter().map(|to| (to, 0))) {
            shards.entry((shard.number, &shard.name)).or_insert((shard, 0)).1 += owned;
        }
        moving += if span.to.is_some() { slots } else { 0 };
        waiting += if span.waits { slots } else { 0 };
    }
    html! {
        ul.legend {
            @if waiting > 0 { li.critical { (grouped(waiting)) " slots wait for a leader" } }
            @if moving > 0 { li.moving { (grouped(moving)) " slots to move" } }
            @for (shard, slots) in shards.values().filter(|_| shards.len() <= NAMED_MAX) {
                li { i class=(colour(shard)) {} (shard.name) " " span.quiet { (grouped(*slots)) } }
            }
        }
    }
}
