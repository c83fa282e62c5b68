//! Draws the two runs of a comparison side by side as space-time diagrams: a vertical line (*lane*) for the clients and
//! for each node, with time running down. `content` chooses what a run's *panel* shows, and `draw` lays it out.

mod content;
mod draw;

use std::ops::RangeInclusive;

use crate::comparison::{Comparison, main_violations};
use crate::experiment::{Experiment, Status};

/// The maximum number of labels in both panels together.
const LABELS_MAX: usize = 170;

/// The lane of the clients. The nodes' lanes follow it.
const CLIENT_LANE: usize = 0;

/// What a diagram shows of one run.
#[derive(Default)]
struct Panel {
    heading: String,
    status: Option<Status>,
    labels: Vec<Label>,
    lines: Vec<Line>,
    bands: Vec<Band>,
    /// When the run's clients stopped.
    ends_ms: u64,
}

/// A text at one moment of a lane.
struct Label {
    at_ms: u64,
    lane: Option<usize>,
    kind: LabelKind,
    text: String,
}

/// Labels of one moment are drawn in this order, which is that of cause and effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LabelKind {
    Result,
    Fault,
    Call,
    Divergence,
    Skip,
    Raft,
    Key,
    Message,
    Violation,
}

/// A message between two lanes.
struct Line {
    sent_ms: u64,
    arrived_ms: Option<u64>,
    from: usize,
    to: usize,
    is_response: bool,
}

/// A period in which a lane's node has a role or a lease, or is under a fault.
struct Band {
    from_ms: u64,
    until_ms: u64,
    lane: usize,
    kind: BandKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BandKind {
    Faulty,
    Down,
    Leader,
    Candidate,
    Lease,
}

/// Returns the diagrams as one SVG element.
pub(super) fn svg(comparison: &Comparison) -> String {
    let nodes = content::nodes(comparison);
    let mut panels = content::panels(comparison, &nodes);
    let period = shown_period(comparison, &panels);
    for panel in &mut panels {
        // The first divergence is always shown. Its text has the time.
        for label in
            panel.labels.iter_mut().filter(|label| label.kind == LabelKind::Divergence && label.at_ms < *period.start())
        {
            (label.at_ms, label.lane) = (*period.start(), None);
        }
        panel.labels.retain(|label| period.contains(&label.at_ms));
        panel.lines.retain(|line| period.contains(&line.sent_ms));
        panel.ends_ms = panel.ends_ms.clamp(*period.start(), *period.end());
    }
    draw::svg(&nodes, &panels, &period)
}

/// Returns the period to draw: everything if it fits, and otherwise as much as fits before the first violation, or else after the first divergence.
fn shown_period(comparison: &Comparison, panels: &[Panel; 2]) -> RangeInclusive<u64> {
    let labels = || panels.iter().flat_map(|panel| &panel.labels);
    let mut times: Vec<u64> = labels().map(|label| label.at_ms).collect();
    times.sort_unstable();
    let first_of = |kind| labels().filter(|label| label.kind == kind).map(|label| label.at_ms).min();
    let position = |at_ms: u64| times.partition_point(|other| *other <= at_ms);
    let end = match first_of(LabelKind::Violation) {
        _ if times.len() <= LABELS_MAX => times.len(),
        // Include what the violation led to, and how the other run handled the same call.
        Some(at_ms) => {
            let consequences = labels().filter(|label| label.kind == LabelKind::Violation).map(|label| label.at_ms);
            let consequences =
                consequences.chain(counterpart_ends_ms(&comparison.with, &comparison.without)).map(position);
            let nearby = consequences.filter(|later| *later < position(at_ms) + LABELS_MAX / 2);
            nearby.fold(position(at_ms), usize::max)
        }
        None => position(first_of(LabelKind::Divergence).unwrap_or(0)) + LABELS_MAX * 3 / 4,
    };
    let end = end.min(times.len());
    let shown = &times[end.saturating_sub(LABELS_MAX)..end];
    shown.first().copied().unwrap_or(0)..=shown.last().copied().unwrap_or(0)
}

/// Returns when the run with the mechanism finished the call that corresponds to the other run's offending call.
fn counterpart_ends_ms(with: &Experiment, without: &Experiment) -> Option<u64> {
    let offender = main_violations(without).into_iter().find_map(|violation| violation.offender)?;
    let offender = without.calls.get(offender)?;
    let alike = with.calls.iter().filter(|call| call.operation == offender.operation);
    let nearest = alike.min_by_key(|call| call.start_us.abs_diff(offender.start_us))?;
    Some(nearest.end_us? / 1_000)
}
