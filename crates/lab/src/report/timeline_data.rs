//! Converts an experiment into the JSON data from which the report's script draws the timelines.
//!
//! To keep the report small, calls are stored as columns of numbers, each distinct string is stored once, and request
//! and response texts are truncated to fit a budget. The serialized field names are those that `page.js` reads.

use std::collections::{BTreeSet, HashMap};

use keyrum_types::NodeId;
use serde::Serialize;

use super::key_states::key_name;
use super::text::{format_outcome, format_value, truncate_at_line};
use crate::animation::Animation;
use crate::experiment::{Call, Experiment, FaultWindow, LeaderObservation, MemberObservation, Outcome};
use crate::scenario::{FaultKind, RecordedFault};

/// The maximum total size of all request and response texts. It keeps a report of 10,000 calls under 3 MB. The texts of
/// calls that belong to a violation may exceed this budget.
const DETAIL_BYTES_MAX: usize = 1_400_000;

/// The candidate limits on the characters of each request and response text. The first limit with which all texts fit
/// into [`DETAIL_BYTES_MAX`] is used.
const TEXT_LIMITS: [usize; 9] = [4000, 1000, 500, 250, 160, 100, 60, 30, 0];

/// The limit on the characters of each text of a call that belongs to a violation.
const VIOLATION_TEXT_CHARS_MAX: usize = 4000;

/// Marks an absent value in a column, such as the duration of a call that never ended.
const NONE: i64 = -1;

/// The data of the report's script. Times are in microseconds since the start of the run.
#[derive(Serialize)]
pub(super) struct TimelineData<'a> {
    /// The end of the timelines.
    #[serde(rename = "span")]
    end_us: u64,
    simulated: bool,
    #[serde(rename = "lifted")]
    faults_cleared_us: Option<u64>,
    /// When all Regions had recovered.
    #[serde(rename = "healed")]
    recovered_us: Option<u64>,
    regions: Vec<(&'a str, &'a [NodeId])>,
    clients: &'a [String],
    strings: Vec<String>,
    calls: CallColumns,
    /// The numbers of the calls that belong to a violation.
    #[serde(rename = "cited")]
    violation_calls: Vec<usize>,
    /// Whether any request or response text was truncated.
    #[serde(rename = "cut")]
    has_truncated_text: bool,
    faults: Vec<Fault<'a>>,
    leaders: Vec<Leader<'a>>,
    members: Vec<FamilyMember<'a>>,
    motion: &'a Animation,
}

/// The calls as columns. Index `i` of each column describes call `i`. Columns of text hold indexes into `strings`.
#[derive(Default, Serialize)]
struct CallColumns {
    /// The time since the start of the previous call.
    start: Vec<i64>,
    /// The duration of the call, or `NONE` if it never ended.
    #[serde(rename = "took")]
    duration_us: Vec<i64>,
    client: Vec<usize>,
    region: Vec<usize>,
    /// The node that was called, or 0 if the client did not choose one.
    node: Vec<NodeId>,
    operation: Vec<usize>,
    caller: Vec<i64>,
    /// The read mode, or `NONE`.
    reads: Vec<i64>,
    /// 0 for succeeded, 1 for rejected, 2 for not executed, and 3 for unknown.
    outcome: Vec<u8>,
    #[serde(rename = "asked")]
    request: Vec<usize>,
    #[serde(rename = "saw")]
    response: Vec<usize>,
}

impl CallColumns {
    /// Appends a call with the texts of its request and response.
    fn push(
        &mut self,
        call: &Call,
        previous_start_us: u64,
        [request, response]: [String; 2],
        strings: &mut StringTable,
    ) {
        self.start.push(call.start_us.wrapping_sub(previous_start_us) as i64);
        self.duration_us.push(duration_us(call));
        self.client.push(call.client);
        self.region.push(strings.intern(call.region.clone()));
        self.node.push(call.node.unwrap_or(0));
        self.operation.push(strings.intern(call.operation.clone()));
        let mut intern_optional = |text: Option<&str>| text.map_or(NONE, |text| strings.intern(text.to_owned()) as i64);
        self.caller.push(intern_optional(call.caller.as_deref()));
        self.reads.push(intern_optional(call.reads.as_deref()));
        self.outcome.push(match call.outcome {
            Outcome::Done(_) => 0,
            Outcome::Refused { .. } => 1,
            Outcome::NotDone(_) => 2,
            Outcome::Unknown(_) => 3,
        });
        self.request.push(strings.intern(request));
        self.response.push(strings.intern(response));
    }
}

#[derive(Serialize)]
struct Fault<'a> {
    kind: &'a str,
    what: &'a str,
    region: Option<&'a str>,
    nodes: &'a [NodeId],
    cuts: &'a BTreeSet<(String, String)>,
    from: u64,
    until: Option<u64>,
    effects: Option<u64>,
    /// Whether the fault ends the processes of its nodes.
    stops: bool,
}

impl<'a> Fault<'a> {
    fn of(fault: &'a FaultWindow) -> Self {
        use FaultKind::{Blackout, Crash, LostWrites, TornWrites};
        Self {
            kind: fault.name(),
            what: &fault.description,
            region: fault.region.as_deref(),
            nodes: &fault.nodes,
            cuts: &fault.cut_links,
            from: fault.from_us,
            until: fault.until_us,
            effects: fault.effects,
            stops: fault.skipped.is_none() && fault.is_any_of(&[Crash, Blackout, LostWrites, TornWrites]),
        }
    }
}

/// A node's view of its leader: the time, Region, node, term and leader.
#[derive(Serialize)]
struct Leader<'a>(u64, &'a str, NodeId, u64, Option<NodeId>);

impl<'a> Leader<'a> {
    fn of(view: &'a LeaderObservation) -> Self {
        Self(view.at_us, &view.region, view.node, view.term, view.leader)
    }
}

/// The state of a multi-Region key in one Region: the time, key name, Region, key state, and whether it is the primary.
#[derive(Serialize)]
struct FamilyMember<'a>(u64, String, &'a str, Option<&'a str>, bool);

impl<'a> FamilyMember<'a> {
    fn of(experiment: &Experiment, view: &'a MemberObservation) -> Self {
        let state = view.state.as_deref();
        Self(view.at_us, key_name(experiment, &view.key), &view.region, state, view.primary)
    }
}

/// Stores each distinct string once.
#[derive(Default)]
struct StringTable {
    indexes: HashMap<String, usize>,
    strings: Vec<String>,
}

impl StringTable {
    /// Returns the index of a string, and adds the string if it is new.
    fn intern(&mut self, text: String) -> usize {
        *self.indexes.entry(text).or_insert_with_key(|text| {
            self.strings.push(text.clone());
            self.strings.len() - 1
        })
    }
}

/// Returns the end of the timelines in microseconds: the end of the run, or the latest recorded time if that is later.
pub(super) fn timeline_end_us(experiment: &Experiment) -> u64 {
    let calls = experiment.calls.iter();
    let faults = experiment.faults.iter();
    (calls.map(|call| call.end_us.unwrap_or(0).max(call.start_us)))
        .chain(faults.map(|fault| fault.until_us.unwrap_or(0).max(fault.from_us)))
        .chain(experiment.leaders.iter().map(|observation| observation.at_us))
        .chain(experiment.members.iter().map(|observation| observation.at_us))
        .chain(experiment.healed_at_us)
        // The 1 keeps the timelines of an empty run from having a length of zero.
        .chain([experiment.ended_us, 1])
        .max()
        .expect("the iterator always includes `ended_us`")
}

/// Returns the data that the report embeds for its script.
pub(super) fn timeline_data(experiment: &Experiment) -> TimelineData<'_> {
    let violation_calls: BTreeSet<usize> = (experiment.check_results.iter())
        .flat_map(|result| &result.findings)
        .flat_map(|violation| violation.calls.iter().copied())
        .filter(|&call| call < experiment.calls.len())
        .collect();
    let details: Vec<[String; 2]> =
        (experiment.calls.iter()).map(|call| [format_value(&call.input), format_outcome(&call.outcome)]).collect();
    let chars_max = text_limit(&details);

    // Append each call to the columns.
    let mut strings = StringTable::default();
    let mut calls = CallColumns::default();
    let mut previous_start_us = 0;
    let mut any_truncated = false;
    for (index, (call, details)) in experiment.calls.iter().zip(details).enumerate() {
        let chars_max = if violation_calls.contains(&index) { VIOLATION_TEXT_CHARS_MAX } else { chars_max };
        let texts = details.map(|text| {
            let truncated = truncate_at_line(&text, chars_max);
            any_truncated |= truncated.len() < text.len();
            truncated
        });
        calls.push(call, previous_start_us, texts, &mut strings);
        previous_start_us = call.start_us;
    }

    let faults_until_us = experiment.faults_until_us;
    TimelineData {
        end_us: timeline_end_us(experiment),
        simulated: experiment.simulated,
        faults_cleared_us: (faults_until_us > 0).then_some(faults_until_us),
        recovered_us: experiment.healed_at_us,
        regions: (experiment.regions.iter()).map(|region| (region.name.as_str(), region.nodes.as_slice())).collect(),
        clients: &experiment.clients,
        strings: strings.strings,
        calls,
        violation_calls: violation_calls.into_iter().collect(),
        has_truncated_text: any_truncated,
        faults: experiment.faults.iter().map(Fault::of).collect(),
        motion: &experiment.animation,
        leaders: experiment.leaders.iter().map(Leader::of).collect(),
        members: experiment.members.iter().map(|view| FamilyMember::of(experiment, view)).collect(),
    }
}

/// Returns the duration of a call, or [`NONE`] if it never ended.
fn duration_us(call: &Call) -> i64 {
    call.end_us.map_or(NONE, |end| end.saturating_sub(call.start_us) as i64)
}

/// Returns the largest of [`TEXT_LIMITS`] with which all texts fit into [`DETAIL_BYTES_MAX`].
fn text_limit(details: &[[String; 2]]) -> usize {
    let fits = |chars_max: &usize| {
        let mut distinct = BTreeSet::new();
        let mut bytes = 0;
        for text in details.iter().flatten() {
            let end = text.char_indices().nth(*chars_max).map_or(text.len(), |(end, _)| end);
            let truncated = &text[..end];
            if distinct.insert(truncated) {
                bytes += encoded_len(truncated);
            }
        }
        bytes <= DETAIL_BYTES_MAX
    };
    TEXT_LIMITS.into_iter().find(fits).unwrap_or(0)
}

/// Returns the size of a text in bytes once it is quoted and escaped for the page.
fn encoded_len(text: &str) -> usize {
    // A byte becomes a short escape such as `\n`, a long one such as `\u003c`, or stays as it is.
    let escaped_len = |byte: u8| match byte {
        b'"' | b'\\' | b'\n' | b'\t' => 2,
        b'<' | b'>' | b'&' | 0..0x20 => 6,
        _ => 1,
    };
    // Each string also needs two quotes and a comma.
    3 + text.bytes().map(escaped_len).sum::<usize>()
}
