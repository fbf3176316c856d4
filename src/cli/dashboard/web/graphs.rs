//! Renders the timeline as SVG graphs. Labels are HTML, so that they keep their size while a graph stretches.

use std::collections::BTreeMap;
use std::fmt::Write;

use maud::{Html, html};

use super::map::COLOURS;
use crate::cli::dashboard::overview::events::ClusterEvent;
use crate::cli::dashboard::overview::timeline::{KEPT_MS, NodeSample, Timeline};
use crate::cli::diagnosis::load::Rates;
use crate::cli::status::figures::{grouped, latency, time};
use crate::protocol::prose::size;
use crate::protocol::reports::vitals::{EventMark, SAMPLE_MS};
use crate::topology::compact::CollectMap;

/// The size of a graph in its own units.
const WIDTH: u64 = 720;
const HEIGHT: u64 = 100;
/// The graphs span the shortest of these that holds all samples.
const SPANS_MS: [u64; 4] = [KEPT_MS / 12, KEPT_MS / 4, KEPT_MS / 2, KEPT_MS];
/// The most events that one mark's tooltip lists.
const LISTED_MAX: usize = 5;
/// Marks within this many units can cover each other.
const MARK_REACH: u64 = 16;
/// In the order in which they are drawn, so that frequent marks do not cover rare ones.
const MARKS: [(EventMark, &str, &str); 3] = [
    (EventMark::Election, "election", "new leader"),
    (EventMark::Edit, "edit", "edit"),
    (EventMark::Autopilot, "autopilot", "automatic decision"),
];

/// The stretch of time that the graphs show.
#[derive(Clone, Copy)]
struct Window {
    from_ms: u64,
    span_ms: u64,
}

impl Window {
    fn x(self, at_ms: u64) -> u64 {
        (at_ms.saturating_sub(self.from_ms) * WIDTH / self.span_ms).min(WIDTH)
    }
}

struct Line {
    name: String,
    /// Values by time.
    points: BTreeMap<u64, u64>,
}

impl Line {
    /// An SVG path with a step for each interval. It is interrupted where samples are missing.
    fn path(&self, window: Window, top: u64) -> String {
        let (mut path, mut previous_ms) = (String::new(), None);
        for (&at_ms, &value) in &self.points {
            let y = HEIGHT as f64 * (1.0 - value as f64 / top as f64);
            let start_ms = at_ms.saturating_sub(SAMPLE_MS);
            // Writing to a string cannot fail.
            let _ = match previous_ms.replace(at_ms) == Some(start_ms) {
                true => write!(path, "V{y:.1}H{}", window.x(at_ms)),
                false => write!(path, "M{} {y:.1}H{}", window.x(start_ms), window.x(at_ms)),
            };
        }
        path
    }
}

struct Graph {
    id: &'static str,
    title: &'static str,
    lines: Vec<Line>,
    unit: Unit,
}

/// How a graph's values are written, and where its scale ends for a given peak.
#[derive(Clone, Copy)]
struct Unit {
    format: fn(u64) -> String,
    top: fn(u64) -> u64,
}

const COUNT: Unit = Unit { format: grouped, top: decimal_top };
const TIME: Unit = Unit { format: latency, top: decimal_top };
const PERCENT: Unit = Unit { format: |percent| format!("{percent}%"), top: decimal_top };
const BYTES: Unit = Unit { format: size, top: |peak| peak.max(2).checked_next_power_of_two().unwrap_or(peak) };

/// The lowest round number that is at least the peak, and whose half is round too.
fn decimal_top(peak: u64) -> u64 {
    let power = 10_u64.pow(peak.saturating_sub(1).max(1).ilog10());
    [2, 4, 6, 10].map(|factor| power.saturating_mul(factor)).into_iter().find(|top| *top >= peak).unwrap_or(peak)
}

fn load_line(timeline: &Timeline, name: &str, value: fn(&Rates) -> Option<u64>) -> Line {
    let points = timeline.load.iter().filter_map(|(at_ms, rates)| Some((*at_ms, value(rates)?)));
    Line { name: name.to_owned(), points: points.collect_map() }
}

/// A line for each node. If there are more nodes than colours: the highest and the lowest value at each time.
fn node_lines(timeline: &Timeline, value: fn(&NodeSample) -> Option<u64>) -> Vec<Line> {
    let points = |samples: &BTreeMap<u64, NodeSample>| {
        samples.iter().filter_map(|(at_ms, sample)| Some((*at_ms, value(sample)?))).collect_map()
    };
    let lines = Vec::from_iter(
        timeline.nodes.iter().map(|(node, samples)| Line { name: node.to_string(), points: points(samples) }),
    );
    if lines.len() <= COLOURS {
        return lines;
    }
    let extreme = |name: &str, choose: fn(u64, u64) -> u64| {
        let mut points = BTreeMap::new();
        for (at_ms, value) in lines.iter().flat_map(|line| &line.points) {
            points.entry(*at_ms).and_modify(|known| *known = choose(*known, *value)).or_insert(*value);
        }
        Line { name: name.to_owned(), points }
    };
    vec![extreme("highest node", u64::max), extreme("lowest node", u64::min)]
}

/// All graphs, with a legend of their marks.
pub fn section(timeline: &Timeline, now_ms: u64) -> Html {
    let first_ms = timeline.load.keys().next().map_or(now_ms, |at_ms| at_ms.saturating_sub(SAMPLE_MS));
    let span_ms = SPANS_MS.into_iter().find(|span_ms| now_ms.saturating_sub(first_ms) <= *span_ms).unwrap_or(KEPT_MS);
    let window = Window { from_ms: now_ms.saturating_sub(span_ms), span_ms };
    let graph = |id, title, lines, unit| Graph { id, title, lines, unit };
    let load = |name, value| load_line(timeline, name, value);
    let graphs = [
        graph("requests", "Requests a second", vec![load("", |it| Some(it.requests_per_second))], COUNT),
        graph("errors", "Errors a second", vec![load("", |it| Some(it.errors_per_second))], COUNT),
        graph("latency", "Latency", vec![load("p50", |it| it.p50_us), load("p99", |it| it.p99_us)], TIME),
        graph("memory", "Memory", node_lines(timeline, |it| Some(it.memory_bytes)), BYTES),
        graph("disk", "Free disk space", node_lines(timeline, |it| it.disk_free_bytes), BYTES),
        graph("cpu", "CPU", node_lines(timeline, |it| Some(it.cpu_percent)), PERCENT),
    ];
    let marks = marks(timeline, window, now_ms);
    html! {
        section #graphs {
            h2 { "The last " (span_ms / 60_000) " minutes" }
            div.graphs { @for graph in &graphs { (figure(graph, &marks, window, now_ms)) } }
            ul.legend.quiet { @for (_, class, words) in MARKS { li { i class={ "mark " (class) } {} (words) } } }
        }
    }
}

/// Vertical lines, one for all events of a kind that fall on the same place. A tooltip also lists the events whose marks it may cover.
fn marks(timeline: &Timeline, window: Window, now_ms: u64) -> Html {
    let mut places: BTreeMap<(usize, u64), Vec<&ClusterEvent>> = BTreeMap::new();
    for event in timeline.marks.iter().filter(|event| event.at_ms >= window.from_ms) {
        if let Some(layer) = MARKS.iter().position(|(mark, ..)| Some(*mark) == event.mark) {
            places.entry((layer, window.x(event.at_ms) / 2 * 2)).or_default().push(event);
        }
    }
    let below = |layer, x: u64| places.range((layer, x.saturating_sub(MARK_REACH))..=(layer, x + MARK_REACH));
    html! {
        @for (&(layer, x), own) in &places {
            @let covered = (0..layer).rev().flat_map(|layer| below(layer, x)).flat_map(|(_, events)| events);
            @let events = Vec::from_iter(own.iter().chain(covered));
            g class={ "mark " (MARKS[layer].1) } {
                title {
                    @for event in events.iter().take(LISTED_MAX) { (time(event.at_ms, now_ms)) " " (event.says) "\n" }
                    @if events.len() > LISTED_MAX { "and " (events.len() - LISTED_MAX) " more" }
                }
                path d=(format!("M{x} 0V{HEIGHT}")) {}
                path.target d=(format!("M{x} 0V{HEIGHT}")) {}
            }
        }
    }
}

fn figure(Graph { id, title, lines, unit }: &Graph, marks: &Html, window: Window, now_ms: u64) -> Html {
    let format = unit.format;
    let peak = lines.iter().flat_map(|line| line.points.values()).copied().max();
    let top = (unit.top)(peak.unwrap_or(0));
    // A node that has stopped reporting has no current value.
    let current = |line: &Line| {
        line.points.range(now_ms.saturating_sub(3 * SAMPLE_MS)..).next_back().map(|(_, value)| format(*value))
    };
    let peak = peak.map_or_else(|| "no samples yet".to_owned(), |peak| format!("peak {}", format(peak)));
    html! {
        figure id={ "graph-" (id) } {
            figcaption { strong { (title) } span.quiet { (peak) } }
            p.scale.quiet { span { (format(top)) } span { (format(top / 2)) } span { "0" } }
            svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) preserveAspectRatio="none" role="img" aria-label={ (title) ", " (peak) } {
                path.grid d=(format!("M0 0H{WIDTH}M0 {}H{WIDTH}", HEIGHT / 2)) {}
                (marks)
                @for (number, line) in lines.iter().enumerate() { path class={ "line c" (number) } d=(line.path(window, top)) {} }
            }
            p.axis.quiet {
                @for half in 0..=2 { time { (time(window.from_ms + window.span_ms * half / 2, now_ms)) } }
            }
            ul.legend {
                @for (number, line) in lines.iter().enumerate() {
                    li { i class={ "c" (number) } {} (line.name) " " span.quiet { (current(line).unwrap_or_else(|| "?".to_owned())) } }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::NodeName;

    #[test]
    fn a_line_is_interrupted_where_a_node_was_silent() {
        let line = Line { name: String::new(), points: [(10_000, 0), (20_000, 50), (50_000, 100)].into() };
        assert_eq!(line.path(Window { from_ms: 0, span_ms: 72_000 }, 100), "M0 100.0H100V50.0H200M400 0.0H500");
    }

    #[test]
    fn a_scale_ends_at_a_round_number() {
        assert_eq!([0, 1, 3, 10, 11, 100, 21_300, 61_000].map(decimal_top), [2, 2, 4, 10, 20, 100, 40_000, 100_000]);
        let line = Line { name: String::new(), points: [(10_000, 3 << 20)].into() };
        let graph = Graph { id: "memory", title: "Memory", lines: vec![line], unit: BYTES };
        let page = figure(&graph, &html! {}, Window { from_ms: 0, span_ms: 72_000 }, 10_000).into_string();
        assert!(page.contains("<span>4.0 MiB</span><span>2.0 MiB</span><span>0</span>"), "{page}");
    }

    #[test]
    fn the_mark_of_an_edit_is_above_that_of_an_election_and_names_both() {
        let mut timeline = Timeline::default();
        for (at_ms, says, mark) in [(1000, "accepted", EventMark::Edit), (1400, "leads", EventMark::Election)] {
            timeline.marks.push(ClusterEvent { at_ms, node: NodeName::new("n1"), says: says.into(), mark: Some(mark) });
        }
        let drawn = marks(&timeline, Window { from_ms: 0, span_ms: 72_000 }, 2000).into_string();
        let (_, top) = drawn.rsplit_once("<g ").unwrap();
        assert!(top.contains("mark edit") && top.contains("accepted\n00:00:01 leads"), "{drawn}");
    }

    #[test]
    fn many_nodes_are_shown_by_their_extremes_and_events_are_text() {
        let (mut timeline, now_ms) = (Timeline::default(), 2 * KEPT_MS);
        for cpu_percent in 1..=20 {
            let sample = NodeSample { memory_bytes: 0, disk_free_bytes: None, cpu_percent };
            timeline.nodes.insert(NodeName::new(&format!("n{cpu_percent}")), [(now_ms, sample)].into());
        }
        let lines = node_lines(&timeline, |sample| Some(sample.cpu_percent));
        assert_eq!(Vec::from_iter(lines.iter().map(|line| line.points[&now_ms])), [20, 1]);
        let (node, says) = (NodeName::new("n1"), "<script>".to_owned());
        timeline.marks.push(ClusterEvent { at_ms: now_ms - 1000, node, says, mark: Some(EventMark::Edit) });
        let page = section(&timeline, now_ms).into_string();
        assert!(page.contains("01:59:59 &lt;script&gt;") && page.contains("The last 5 minutes"), "{page}");
    }
}
