//! Draws a run, or the two runs of a comparison side by side, as space-time diagrams: a vertical line (*lane*) for the
//! clients and for each node, with time running down. `content` chooses what a run's *panel* shows, and `draw` lays it out.

mod calls;
mod content;
mod draw;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use keyrum_types::{Mechanism, RpcTopic};

use self::calls::Omission;
use super::text::format_time;
use crate::comparison::{Comparison, main_violations};
use crate::experiment::{Experiment, Status};
use crate::mechanisms::profile;
use crate::scenario::Scenario;

/// The maximum number of labels in both panels of a comparison together.
const COMPARISON_LABELS_MAX: usize = 170;

/// The maximum number of labels of a single run, whose diagram scrolls within its report.
const RUN_LABELS_MAX: usize = 400;

/// The lane of the clients. The nodes' lanes follow it.
const CLIENT_LANE: usize = 0;

/// What is drawn.
#[derive(Clone, Copy)]
enum Subject<'r> {
    Run(&'r Experiment),
    Comparison(&'r Comparison),
}

impl<'r> Subject<'r> {
    /// Returns each panel's run, and the words that introduce its status.
    fn runs(self) -> Vec<(String, &'r Experiment)> {
        match self {
            Self::Run(run) => vec![("Result".to_owned(), run)],
            Self::Comparison(comparison) => {
                comparison.runs().map(|(word, run)| (format!("{word} {}", comparison.mechanism), run)).into()
            }
        }
    }

    fn comparison(self) -> Option<&'r Comparison> {
        match self {
            Self::Run(_) => None,
            Self::Comparison(comparison) => Some(comparison),
        }
    }
}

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

/// Returns the kinds of message to record for the diagram of one run. Those of the mechanisms that it lacks are among them.
pub fn diagram_topics(scenario: &Scenario, without: &BTreeSet<Mechanism>) -> Vec<RpcTopic> {
    let mut topics = vec![RpcTopic::PreVote, RpcTopic::Vote];
    // A workload makes so many calls that the diagram omits their messages.
    if scenario.script().is_some() {
        topics.extend([RpcTopic::Entries, RpcTopic::Proposal, RpcTopic::Delivery]);
        // The couriers between Regions read so often that their checks would bury the messages that they deliver.
        if scenario.topology.regions().len() == 1 {
            topics.push(RpcTopic::LeadershipCheck);
        }
    }

    let without = without | &scenario.without();
    topics.extend(without.into_iter().flat_map(|mechanism| profile(mechanism).topics));
    topics
}

/// Returns the section of a run's report with its diagram, or an empty string if nothing was recorded for one.
pub(super) fn section(run: &Experiment) -> String {
    let Some(recorded) = &run.space_time else {
        return String::new();
    };
    let messages = match calls::omission(run) {
        _ if recorded.arrows.is_empty() => "No messages were recorded, because the nodes of this run encrypt them.",
        Omission::Nothing => "Heartbeats and other routine messages are omitted.",
        Omission::Repetitions => {
            "Heartbeats and other routine messages are omitted. A repeated read is drawn only when its result changes."
        }
        Omission::Load => "This run has too many calls to draw, so most calls and messages are omitted.",
    };
    format!("<section id=\"diagram\"><h2>Space-time diagram</h2>\n{}</section>\n", figure(Subject::Run(run), messages))
}

/// Returns the diagrams of both runs of a comparison.
pub(super) fn side_by_side(comparison: &Comparison) -> String {
    let messages = "Both runs share the scale. Only the kinds of message that concern the mechanism are drawn, and \
                    those before the first divergence even in a run with many calls.";
    figure(Subject::Comparison(comparison), messages)
}

/// Returns the diagrams with their key and their explanation, in which `messages` says which messages are drawn.
fn figure(subject: Subject<'_>, messages: &str) -> String {
    let nodes = content::nodes(subject);
    let mut panels = content::panels(subject, &nodes);
    let period = shown_period(subject, &panels);
    let is_excerpt = panels.iter().flat_map(|panel| &panel.labels).any(|label| !period.contains(&label.at_ms));
    crop(&mut panels, &period);

    let mut excerpt = String::new();
    if is_excerpt {
        let [from, until] = [period.start(), period.end()].map(|ms| format_time(ms * 1_000));
        excerpt = format!("<p class=\"note excerpt\">Only the part from {from} to {until} fits in the diagram.</p>\n");
    }
    let fragments =
        [("excerpt", excerpt), ("svg", draw::svg(&nodes, &panels, &period)), ("messages", messages.to_owned())];
    super::fill_template(include_str!("space_time.html"), &fragments)
}

/// Removes from the panels what is outside the period.
fn crop(panels: &mut [Panel], period: &RangeInclusive<u64>) {
    for panel in panels {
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
}

/// Returns the period to draw: everything if it fits, and otherwise as much as fits before the first violation, or
/// else after the first divergence or fault.
fn shown_period(subject: Subject<'_>, panels: &[Panel]) -> RangeInclusive<u64> {
    let labels = || panels.iter().flat_map(|panel| &panel.labels);
    let labels_max = if subject.comparison().is_some() { COMPARISON_LABELS_MAX } else { RUN_LABELS_MAX };
    let mut times: Vec<u64> = labels().map(|label| label.at_ms).collect();
    times.sort_unstable();
    let first_of = |kind| labels().filter(|label| label.kind == kind).map(|label| label.at_ms).min();
    let position = |at_ms: u64| times.partition_point(|other| *other <= at_ms);
    let end = match first_of(LabelKind::Violation) {
        _ if times.len() <= labels_max => times.len(),
        // Include what the violation led to, and how the other run handled the same call.
        Some(at_ms) => {
            let consequences = labels().filter(|label| label.kind == LabelKind::Violation).map(|label| label.at_ms);
            let counterpart = subject.comparison().and_then(|runs| counterpart_ends_ms(&runs.with, &runs.without));
            let consequences = consequences.chain(counterpart).map(position);
            let nearby = consequences.filter(|later| *later < position(at_ms) + labels_max / 2);
            nearby.fold(position(at_ms), usize::max)
        }
        None => {
            let turning_point = first_of(LabelKind::Divergence).or(first_of(LabelKind::Fault));
            (position(turning_point.unwrap_or(0)) + labels_max * 3 / 4).max(labels_max)
        }
    };
    let end = end.min(times.len());
    let shown = &times[end.saturating_sub(labels_max)..end];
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
