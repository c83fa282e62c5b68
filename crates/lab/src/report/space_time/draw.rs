//! Lays out one or two panels on one time scale, and writes them as SVG. All lengths are in the SVG's pixels.
//!
//! The scale is not linear. A pause gets room by the square root of its length, and a moment moves down until its labels
//! overlap no earlier ones. The order of events is therefore exact, and no text is hidden.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::ops::RangeInclusive;

use keyrum_terminal::wrap_words;

use super::{Band, BandKind, CLIENT_LANE, Label, LabelKind, Line, Panel};
use crate::experiment::Status;
use crate::report::text::{Html, truncate};

const TIME_WIDTH: f64 = 50.0;
const PANEL_GAP: f64 = 24.0;
/// The minimum width of all panels together.
const PANELS_WIDTH_MIN: f64 = 1120.0;
/// The room for labels to the left of the clients' lane, for one panel and for each of two.
const SINGLE_LEFT_MARGIN: f64 = 230.0;
const LEFT_MARGIN: f64 = 150.0;
/// The room for labels to the right of the last lane.
const RIGHT_MARGIN: f64 = 130.0;
const LANE_DISTANCE_MIN: f64 = 70.0;
const HEADER_HEIGHT: f64 = 62.0;
const ROW_HEIGHT: f64 = 13.0;
/// A generous estimate of a character's width, in bold type.
const CHAR_WIDTH: f64 = 7.0;
/// How far below its label a message leaves, so that the arrow does not cross the text.
const DEPARTURE: f64 = 8.0;
const TEXT_CHARS_MAX: usize = 280;

impl LabelKind {
    fn class(self) -> &'static str {
        match self {
            Self::Call => "call",
            Self::Result => "result",
            Self::Raft => "raft",
            Self::Key => "key",
            Self::Message => "message",
            Self::Skip => "skip",
            Self::Fault => "fault",
            Self::Divergence => "divergence",
            Self::Violation => "violation-mark",
        }
    }

    /// Returns whether the label is a *banner*: a rule across its panel, with the text below it.
    fn is_banner(self) -> bool {
        matches!(self, Self::Fault | Self::Divergence | Self::Violation)
    }
}

/// The positions of the lanes within a panel.
struct Lanes {
    left_margin: f64,
    distance: f64,
    panel_width: f64,
}

impl Lanes {
    fn new(nodes: usize, panels: usize) -> Self {
        let left_margin = if panels == 1 { SINGLE_LEFT_MARGIN } else { LEFT_MARGIN };
        let margins = left_margin + RIGHT_MARGIN;
        let distance = ((PANELS_WIDTH_MIN / panels as f64 - margins) / nodes.max(1) as f64).max(LANE_DISTANCE_MIN);
        Self { left_margin, distance, panel_width: margins + distance * nodes.max(1) as f64 }
    }

    fn x(&self, lane: usize) -> f64 {
        self.left_margin + self.distance * lane as f64
    }
}

/// A label with its lines of text and its place. `y` is the middle of its first row.
struct Placed<'p> {
    label: &'p Label,
    rows: Vec<String>,
    left: f64,
    right: f64,
    is_left_of_lane: bool,
    y: f64,
}

impl<'p> Placed<'p> {
    fn new(label: &'p Label, lanes: &Lanes) -> Self {
        let text = truncate(&label.text, TEXT_CHARS_MAX);
        let width = text.chars().count() as f64 * CHAR_WIDTH;
        let x = lanes.x(label.lane.unwrap_or(CLIENT_LANE));
        let is_left_of_lane = label.lane == Some(CLIENT_LANE) || x + 10.0 + width > lanes.panel_width;
        let (rows, left, right) = match (label.kind.is_banner(), is_left_of_lane) {
            (true, _) => (banner_rows(&text, (lanes.panel_width / CHAR_WIDTH) as usize), 0.0, lanes.panel_width),
            (false, true) => (vec![text], x - 10.0 - width, x + 4.0),
            (false, false) => (vec![text], x - 4.0, x + 10.0 + width),
        };
        Self { label, rows, left, right, is_left_of_lane, y: 0.0 }
    }

    /// Returns the highest `y` at which this label is below all of `earlier` that share its columns.
    fn clear_of(&self, earlier: &[Self]) -> f64 {
        if self.label.text.is_empty() {
            return 0.0;
        }
        let above = earlier.iter().filter(|other| other.left < self.right && self.left < other.right);
        above.map(Self::next_y).fold(0.0, f64::max)
    }

    fn next_y(&self) -> f64 {
        let extra = match self.label.kind {
            kind if kind.is_banner() => 11.0,
            LabelKind::Message => DEPARTURE,
            _ if self.label.text.is_empty() => return self.y,
            _ => 0.0,
        };
        self.y + extra + ROW_HEIGHT * self.rows.len() as f64
    }

    /// Returns the position at which a message leaves the label's lane.
    fn departure_y(&self) -> f64 {
        if self.label.kind == LabelKind::Message { self.y + DEPARTURE } else { self.y }
    }
}

/// Returns the rows of a banner. A word that is longer than a row is truncated.
fn banner_rows(text: &str, chars_max: usize) -> Vec<String> {
    let rows = wrap_words(text.split_whitespace(), chars_max, "");
    rows.iter().map(|row| truncate(row, chars_max)).collect()
}

/// The vertical positions of the moments that all panels show.
struct Scale {
    y_by_ms: BTreeMap<u64, f64>,
    bottom: f64,
}

impl Scale {
    /// Places the labels of all panels, and returns them with the resulting scale.
    fn lay_out<'p>(panels: &'p [Panel], lanes: &Lanes, period: &RangeInclusive<u64>) -> (Self, Vec<Vec<Placed<'p>>>) {
        let mut times = BTreeSet::new();
        for panel in panels {
            times.extend(panel.labels.iter().map(|label| label.at_ms));
            times.extend(panel.lines.iter().flat_map(|line| [Some(line.sent_ms), line.arrived_ms]).flatten());
            times.extend(panel.bands.iter().flat_map(|band| [band.from_ms, band.until_ms]));
        }

        let mut placed: Vec<Vec<Placed<'p>>> = panels.iter().map(|_| Vec::new()).collect();
        let mut y_by_ms = BTreeMap::new();
        let mut y = HEADER_HEIGHT + 14.0;
        let mut previous_ms = *period.start();
        for &at_ms in times.range(period.clone()) {
            y += (2.5 * ((at_ms - previous_ms) as f64).sqrt()).min(16.0);
            let now = Vec::from_iter(panels.iter().map(|panel| {
                let labels = panel.labels.iter().filter(|label| label.at_ms == at_ms);
                labels.map(|label| Placed::new(label, lanes)).collect::<Vec<_>>()
            }));
            for (labels, earlier) in now.iter().zip(&placed) {
                y = labels.iter().map(|label| label.clear_of(earlier)).fold(y, f64::max);
            }
            y_by_ms.insert(at_ms, y);

            // Labels of one moment that overlap each other are stacked below it.
            for (labels, earlier) in now.into_iter().zip(&mut placed) {
                for mut label in labels {
                    label.y = label.clear_of(earlier).max(y_by_ms[&at_ms]);
                    y = y.max(label.departure_y());
                    earlier.push(label);
                }
            }
            previous_ms = at_ms;
        }

        let bottom = placed.iter().flatten().map(Placed::next_y).fold(y, f64::max) + 8.0;
        (Self { y_by_ms, bottom }, placed)
    }

    /// Returns the position of a moment, or the edge of the diagram if the moment is beyond it.
    fn y(&self, at_ms: u64) -> f64 {
        match (self.y_by_ms.range(..=at_ms).next_back(), self.y_by_ms.range(at_ms..).next()) {
            (None, _) => HEADER_HEIGHT,
            (_, None) => self.bottom,
            (Some((_, y)), Some(_)) => *y,
        }
    }
}

pub(super) fn svg(nodes: &[String], panels: &[Panel], period: &RangeInclusive<u64>) -> String {
    let lanes = Lanes::new(nodes.len(), panels.len());
    let (scale, placed) = Scale::lay_out(panels, &lanes, period);
    let width = TIME_WIDTH + panels.len() as f64 * (lanes.panel_width + PANEL_GAP) - PANEL_GAP;
    let mut svg = format!(
        "<svg class=\"space-time\" viewBox=\"0 0 {width:.0} {:.0}\" role=\"img\" aria-label=\"Space-time diagram. The text of this report describes the same events.\">\n",
        scale.bottom
    );

    let labelled: BTreeSet<u64> = placed.iter().flatten().map(|placed| placed.label.at_ms).collect();
    let mut free_y = 0.0;
    for (at_ms, y) in labelled.into_iter().map(|at_ms| (at_ms, scale.y(at_ms))) {
        if y >= free_y {
            text(&mut svg, "time", (0.0, y), "start", &format!("{:.3} s", at_ms as f64 / 1e3));
            free_y = y + 1.5 * ROW_HEIGHT;
        }
    }

    for (index, (panel, labels)) in panels.iter().zip(&placed).enumerate() {
        let left = TIME_WIDTH + index as f64 * (lanes.panel_width + PANEL_GAP);
        let _ = writeln!(svg, "<g class=\"run\" transform=\"translate({left:.0})\">");
        let ends_y = if panel.ends_ms < *period.end() { scale.y(panel.ends_ms) + ROW_HEIGHT } else { scale.bottom };
        write_lanes(&mut svg, panel, nodes, &lanes, ends_y);
        let mut bands: Vec<&Band> = panel.bands.iter().collect();
        bands.sort_by_key(|band| band.kind);
        for band in bands {
            write_band(&mut svg, band, &lanes, (scale.y(band.from_ms), scale.y(band.until_ms).min(ends_y)));
        }
        for line in &panel.lines {
            write_line(&mut svg, line, &lanes, line_ys(line, labels, &scale));
        }
        for label in labels {
            write_label(&mut svg, label, &lanes);
        }
        svg += "</g>\n";
    }
    svg + "</svg>"
}

/// Writes one row of text whose middle is at `y`.
fn text(svg: &mut String, class: &str, (x, y): (f64, f64), anchor: &str, text: &str) {
    let _ = writeln!(
        svg,
        "<text class=\"{class}\" x=\"{x:.0}\" y=\"{:.0}\" text-anchor=\"{anchor}\">{}</text>",
        y + 4.0,
        Html(text)
    );
}

fn write_lanes(svg: &mut String, panel: &Panel, nodes: &[String], lanes: &Lanes, ends_y: f64) {
    let class = match panel.status {
        Some(Status::Passed) => "heading passed",
        Some(Status::Failed) => "heading failed",
        Some(Status::Inconclusive) | None => "heading",
    };
    text(svg, class, (0.0, 12.0), "start", &panel.heading);
    let nodes = nodes.iter().filter_map(|node| node.split_once('/')).map(|(region, id)| (region, format!("node {id}")));
    for (lane, (region, name)) in [("", "clients".to_owned())].into_iter().chain(nodes).enumerate() {
        let x = lanes.x(lane);
        text(svg, "time", (x, HEADER_HEIGHT - 24.0), "middle", region);
        text(svg, "host", (x, HEADER_HEIGHT - 10.0), "middle", &name);
        let _ = writeln!(svg, "<path class=\"lifeline\" d=\"M{x:.0} {HEADER_HEIGHT}V{ends_y:.0}\"/>");
    }
}

fn write_band(svg: &mut String, band: &Band, lanes: &Lanes, (top, bottom): (f64, f64)) {
    let (class, offset, width) = match band.kind {
        BandKind::Faulty => ("faulty", -22.0, 44.0),
        BandKind::Down => ("down", -7.0, 14.0),
        BandKind::Leader => ("leader", -2.0, 4.0),
        BandKind::Candidate => ("candidate", -2.0, 4.0),
        BandKind::Lease => ("lease", -7.0, 4.0),
    };
    if bottom > top {
        let x = lanes.x(band.lane) + offset;
        let height = bottom - top;
        let _ = writeln!(
            svg,
            "<rect class=\"{class}\" x=\"{x:.0}\" y=\"{top:.1}\" width=\"{width}\" height=\"{height:.1}\"/>"
        );
    }
}

/// Returns the positions at which a message leaves and arrives. It leaves below the labels of its moment and lane.
fn line_ys(line: &Line, labels: &[Placed<'_>], scale: &Scale) -> (f64, Option<f64>) {
    let is_cause = |placed: &&Placed<'_>| {
        (placed.label.at_ms, placed.label.lane) == (line.sent_ms, Some(line.from))
            && placed.label.kind != LabelKind::Violation
    };
    let from_y = labels.iter().filter(is_cause).map(Placed::departure_y).fold(scale.y(line.sent_ms), f64::max);
    (from_y, line.arrived_ms.map(|at_ms| scale.y(at_ms).max(from_y)))
}

fn write_line(svg: &mut String, line: &Line, lanes: &Lanes, (from_y, arrived_y): (f64, Option<f64>)) {
    let client = if line.from == CLIENT_LANE || line.to == CLIENT_LANE { " client" } else { "" };
    let response = if line.is_response { " response" } else { "" };
    let from_x = lanes.x(line.from);
    let to_x = lanes.x(line.to);
    let (x, y) = match arrived_y {
        Some(y) => (to_x - 3.0 * (to_x - from_x).signum(), y),
        None => (to_x - lanes.distance / 2.0 * (to_x - from_x).signum(), from_y + 7.0),
    };
    let _ = write!(svg, "<path class=\"arrow{client}{response}\" d=\"M{from_x:.0} {from_y:.1}L{x:.0} {y:.1}\"/>");
    let degrees = (y - from_y).atan2(x - from_x).to_degrees();
    let _ = match arrived_y {
        Some(_) => writeln!(
            svg,
            "<path class=\"head{client}\" d=\"M0 0L-7 -3V3Z\" transform=\"translate({x:.0} {y:.1}) rotate({degrees:.0})\"/>"
        ),
        None => writeln!(svg, "<path class=\"cross\" d=\"M{x:.0} {y:.1}m-3.5 -3.5l7 7m0 -7l-7 7\"/>"),
    };
}

fn write_label(svg: &mut String, placed: &Placed<'_>, lanes: &Lanes) {
    let kind = placed.label.kind;
    let y = placed.y;
    let class = kind.class();
    let x = placed.label.lane.map(|lane| lanes.x(lane));
    if kind.is_banner() {
        let _ = writeln!(svg, "<line class=\"{class}\" x2=\"{:.0}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>", lanes.panel_width);
        for (index, row) in placed.rows.iter().enumerate() {
            text(svg, class, (0.0, y + 11.0 + ROW_HEIGHT * index as f64), "start", row);
        }
    }

    let Some(x) = x else { return };
    let _ = match kind {
        LabelKind::Skip | LabelKind::Divergence => {
            writeln!(svg, "<path class=\"diamond\" d=\"M{x:.0} {y:.1}m0 -6l6 6l-6 6l-6 -6Z\"/>")
        }
        LabelKind::Violation => writeln!(svg, "<circle class=\"ring\" cx=\"{x:.0}\" cy=\"{y:.1}\" r=\"5\"/>"),
        LabelKind::Raft | LabelKind::Key => {
            writeln!(svg, "<circle class=\"dot\" cx=\"{x:.0}\" cy=\"{y:.1}\" r=\"2.5\"/>")
        }
        LabelKind::Call | LabelKind::Result | LabelKind::Message | LabelKind::Fault => Ok(()),
    };
    if !kind.is_banner() && !placed.label.text.is_empty() {
        let (x, anchor) = if placed.is_left_of_lane { (x - 10.0, "end") } else { (x + 10.0, "start") };
        text(svg, class, (x, y), anchor, &placed.rows[0]);
    }
}
