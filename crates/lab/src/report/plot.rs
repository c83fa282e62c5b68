//! Draws the plots of a sweep as SVG. A sweep runs a scenario with every combination of the values of some settings.
//! Each setting is an *axis*, and each combination is a *cell*. The sweep's first axis is the x-axis, and each
//! combination of the other axes is one line. A metric's *spread* in a cell is its minimum, median and maximum over the
//! cell's runs.
//!
//! Colours are set as attributes, so that a plot also works as a standalone file. In the report, the style sheet
//! overrides them by class.

use std::fmt::Write;

use super::text::{Html, truncate};
use crate::experiment::Status;
use crate::measure::{Metric, Spread, format_rounded};
use crate::summary::Row;
use crate::sweep::Sweep;

const WIDTH: f64 = 360.0;
const HEIGHT: f64 = 250.0;

/// The edges of the area inside the axes.
const LEFT: f64 = 48.0;
const RIGHT: f64 = WIDTH - 14.0;
const TOP: f64 = 34.0;
const BOTTOM: f64 = HEIGHT - 48.0;

/// The height of a row of the legend.
const LEGEND_ROW_HEIGHT: f64 = 20.0;

/// The number of plots per row in an SVG file.
const COLUMNS: usize = 3;

/// The colours of the lines. Lines also differ in their dashes, so that they can be distinguished without colour.
const COLOURS: [&str; 6] = ["#33709f", "#a65a1b", "#3f7f4f", "#86479c", "#a23b57", "#5d6b1e"];
const DASHES: [&str; 5] = ["none", "7 4", "2 3", "9 3 2 3", "12 6"];

/// The attributes of all text.
const TEXT_ATTRIBUTES: &str = "font-family=\"system-ui, sans-serif\" font-size=\"12\" fill=\"#59626d\"";

/// Explains the marks of a plot.
const EXPLANATION: &str = "Each point is the median over the seeds, and each bar spans the lowest and highest value. A cross marks a cell with runs that did not pass.";

/// The values of one plot.
pub(super) struct Plot<'s> {
    label: &'s str,
    unit: &'s str,
    /// The spread in each cell of the sweep.
    spreads: Vec<Option<Spread>>,
}

impl<'s> Plot<'s> {
    pub(super) fn of_metric(sweep: &Sweep, metric: &Metric) -> Self {
        let spreads = sweep.cells.iter().map(|cell| cell.spread(metric)).collect();
        Self { label: metric.label, unit: metric.unit, spreads }
    }

    /// Returns the plot of a row of the answer, if any cell has a number above zero for it.
    pub(super) fn of_row(sweep: &'s Sweep, row: &Row) -> Option<Self> {
        let rows = Vec::from_iter(sweep.cells.iter().map(|cell| cell.summary.row(&row.source)));
        let numeric = rows.iter().copied().flatten().find(|row| row.spread().is_some_and(|spread| spread.max > 0.0))?;
        let spreads = rows.iter().map(|row| row.and_then(Row::spread)).collect();
        Some(Self { label: &numeric.label, unit: &numeric.unit, spreads })
    }
}

/// How the medians are drawn.
#[derive(Clone, Copy, PartialEq)]
enum Style {
    Lines,
    Bars,
}

impl Style {
    /// Returns the style of a report. A line suggests values between its points, so categories and pairs get bars.
    fn of(sweep: &Sweep) -> Self {
        let values = &sweep.axes[0].values;
        let is_scale = values.len() > 2 && values.iter().all(|value| value.starts_with(|c: char| c.is_ascii_digit()));
        if is_scale { Self::Lines } else { Self::Bars }
    }
}

/// Explains the marks of a report's plots.
pub(super) fn explanation(sweep: &Sweep) -> &'static str {
    match Style::of(sweep) {
        Style::Lines => EXPLANATION,
        Style::Bars => {
            "Each bar is the median over the seeds, and its line spans the lowest and highest value. A cross marks a \
             cell with runs that did not pass."
        }
    }
}

/// Returns the metrics that are worth a plot: those that are not zero in every run.
pub(super) fn plotted_metrics(sweep: &Sweep) -> impl Iterator<Item = &'static Metric> {
    sweep.metrics().filter(|metric| {
        let mut spreads = sweep.cells.iter().filter_map(|cell| cell.spread(metric));
        spreads.any(|spread| spread.max > 0.0)
    })
}

/// Returns one SVG file with the plots of all metrics.
pub fn svg(sweep: &Sweep) -> String {
    let metrics: Vec<&Metric> = plotted_metrics(sweep).collect();
    // Reserve three more lines above the plots, for the title and the explanation.
    let header_height = LEGEND_ROW_HEIGHT * (legend_row_count(sweep) as f64 + 3.0);
    let width = WIDTH * COLUMNS as f64;
    let height = header_height + HEIGHT * metrics.len().div_ceil(COLUMNS) as f64;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" width=\"{width}\" height=\"{height}\" {TEXT_ATTRIBUTES}><title>{title}</title>\n<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n\
         <text x=\"{LEFT}\" y=\"22\" font-size=\"16\" font-weight=\"600\" fill=\"#1c2127\">{title}</text>\n\
         <text x=\"{LEFT}\" y=\"40\">{EXPLANATION}</text>\n<g transform=\"translate(0 48)\">{}</g>",
        legend_shapes(sweep, Style::Lines),
        title = Html(&sweep.title),
    );
    for (nth, metric) in metrics.into_iter().enumerate() {
        let x = WIDTH * (nth % COLUMNS) as f64;
        let y = header_height + HEIGHT * (nth / COLUMNS) as f64;
        let _ = writeln!(
            svg,
            "<g transform=\"translate({x} {y})\">{}</g>",
            plot_shapes(sweep, &Plot::of_metric(sweep, metric), Style::Lines)
        );
    }
    svg + "</svg>\n"
}

/// Returns the plot of one metric as an element of a page.
pub(super) fn inline(sweep: &Sweep, plot: &Plot<'_>) -> String {
    format!(
        "<svg class=\"plot\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{}. The table has the same values.\" {TEXT_ATTRIBUTES}>{}</svg>",
        Html(plot.label),
        plot_shapes(sweep, plot, Style::of(sweep))
    )
}

/// Returns the legend as an element of a page.
pub(super) fn legend(sweep: &Sweep) -> String {
    let height = LEGEND_ROW_HEIGHT * legend_row_count(sweep) as f64;
    format!(
        "<svg class=\"plot\" width=\"100%\" height=\"{height}\" {TEXT_ATTRIBUTES}>{}</svg>",
        legend_shapes(sweep, Style::of(sweep))
    )
}

/// Returns the number of lines in each plot.
fn line_count(sweep: &Sweep) -> usize {
    sweep.cells.len() / sweep.axes[0].values.len()
}

/// Returns the number of rows in the legend. A sweep with one axis has only one line, and needs no legend.
fn legend_row_count(sweep: &Sweep) -> usize {
    if sweep.axes.len() > 1 { line_count(sweep) } else { 0 }
}

/// Returns the class and colour attributes of the line with this index.
fn stroke(line: usize) -> String {
    let colour = line % COLOURS.len();
    format!("class=\"series-{colour}\" stroke=\"{0}\" fill=\"{0}\"", COLOURS[colour])
}

/// Returns a `<path>` through `points`, with the dash pattern of the line with this index.
fn path(line: usize, points: &str) -> String {
    format!(
        "<path d=\"{points}\" fill=\"none\" stroke-width=\"1.8\" stroke-dasharray=\"{}\"/>",
        DASHES[line % DASHES.len()]
    )
}

fn bar(x: f64, y: f64, width: f64, height: f64) -> String {
    format!("<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" fill-opacity=\".55\"/>")
}

/// Returns the SVG elements of the legend: a sample of each line, and its settings.
fn legend_shapes(sweep: &Sweep, style: Style) -> String {
    let mut svg = String::new();
    for (line, cell) in sweep.cells.iter().take(legend_row_count(sweep)).enumerate() {
        let y = LEGEND_ROW_HEIGHT * (line as f64 + 0.6);
        let name = crate::formatting::list(&cell.settings[1..]);
        let sample = match style {
            Style::Lines => path(line, &format!("M{LEFT} {y:.1}h36")),
            Style::Bars => bar(LEFT, y - 5.0, 36.0, 10.0),
        };
        let _ = writeln!(
            svg,
            "<g {}>{sample}</g><text x=\"{}\" y=\"{:.1}\">{}</text>",
            stroke(line),
            LEFT + 44.0,
            y + 4.0,
            Html(&name)
        );
    }
    svg
}

/// Returns a round step that divides the range from zero to `max` into at most five parts.
fn tick_step(max: f64) -> f64 {
    let step_min = max.max(1.0) / 5.0;
    let magnitude = 10_f64.powf(step_min.log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|factor| factor * magnitude);
    steps.into_iter().find(|step| *step >= step_min).unwrap_or(10.0 * magnitude)
}

/// Returns the SVG elements of one metric's plot: the title, grid, axis labels and lines.
fn plot_shapes(sweep: &Sweep, plot: &Plot<'_>, style: Style) -> String {
    let axis = &sweep.axes[0];
    let lines = line_count(sweep);

    // Choose the scales. `x` maps the index of an axis value to a coordinate, and `y` maps a metric's value.
    let max = plot.spreads.iter().flatten().map(|spread| spread.max).fold(1.0, f64::max);
    let is_count = plot.unit.is_empty();
    let step = if is_count { tick_step(max).max(1.0) } else { tick_step(max) };
    let ticks = (max / step).ceil();
    let y = |value: f64| BOTTOM - (BOTTOM - TOP) * value / (ticks * step);
    let column_width = (RIGHT - LEFT) / axis.values.len() as f64;
    let x = |nth: usize| LEFT + column_width * (nth as f64 + 0.5);

    // Draw the title, and the horizontal grid lines with their labels.
    let unit = if is_count { String::new() } else { format!(" ({})", plot.unit) };
    let mut svg = format!(
        "<text class=\"name\" x=\"{LEFT}\" y=\"18\" font-size=\"14\" font-weight=\"600\" fill=\"#1c2127\">{}{unit}</text>",
        Html(&truncate(plot.label, 34))
    );
    for tick in 0..=ticks as u32 {
        let value = f64::from(tick) * step;
        let y = y(value);
        let label = format_rounded(value);
        let _ = write!(
            svg,
            "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{RIGHT}\" stroke=\"#e2e2dc\"/><text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>",
            LEFT - 6.0,
            y + 4.0
        );
    }

    // Label the x-axis with its values and its name.
    let mut caption = |x: f64, y: f64, text: &str| {
        let _ = write!(svg, "<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\">{}</text>", Html(text));
    };
    // About eight labels fit.
    let label_interval = axis.values.len().div_ceil(8);
    for (nth, value) in axis.values.iter().enumerate().step_by(label_interval) {
        caption(x(nth), BOTTOM + 17.0, &truncate(value, 14));
    }
    caption(f64::midpoint(LEFT, RIGHT), BOTTOM + 36.0, &axis.name);

    let bar_width = (style == Style::Bars).then_some(column_width * 0.6 / lines as f64);
    let spacing = bar_width.unwrap_or((column_width / 2.0 / lines as f64).min(6.0));
    for line in 0..lines {
        // Lines are shifted a little, so that equal values do not hide each other.
        let shift = (line as f64 - (lines - 1) as f64 / 2.0) * spacing;
        svg += &line_shapes(sweep, plot, line, bar_width, |nth| x(nth) + shift, y);
    }
    svg
}

/// Returns the SVG elements of one line, which passes through the medians of its cells. `x` maps the index of an axis
/// value to a coordinate, and `y` maps a metric's value. With a `bar_width`, bars replace the line.
fn line_shapes(
    sweep: &Sweep,
    plot: &Plot<'_>,
    line: usize,
    bar_width: Option<f64>,
    x: impl Fn(usize) -> f64,
    y: impl Fn(f64) -> f64,
) -> String {
    let lines = line_count(sweep);
    // The first axis changes slowest, so every `lines`-th cell belongs to the same line.
    let cells = sweep.cells.iter().zip(&plot.spreads).skip(line).step_by(lines);

    let mut points = String::new();
    let mut marks = String::new();
    let mut is_joined = false;
    for (nth, (cell, spread)) in cells.enumerate() {
        if cell.tally.runs() > 0 && cell.tally.status() != Status::Passed {
            // Draw a cross above the plot.
            let _ =
                write!(marks, "<path d=\"M{:.1} {}l7 7m0 -7l-7 7\" stroke-width=\"1.8\"/>", x(nth) - 3.5, TOP - 11.0);
        }
        let Some(spread) = spread else {
            // A cell without a value leaves a gap in the line.
            is_joined = false;
            continue;
        };
        let x = x(nth);
        let median = y(spread.median);
        match bar_width {
            Some(width) => marks += &bar(x - width / 2.0, median, width, BOTTOM - median),
            None => points += &format!("{}{x:.1} {median:.1}", if is_joined { 'L' } else { 'M' }),
        }
        is_joined = true;

        // Draw a bar from the lowest to the highest value, and a dot at the median.
        let _ = write!(
            marks,
            "<path d=\"M{x:.1} {:.1}V{:.1}\" stroke-opacity=\".5\" stroke-width=\"2\"/><circle cx=\"{x:.1}\" cy=\"{median:.1}\" r=\"2.8\"><title>{}</title></circle>",
            y(spread.min),
            y(spread.max),
            format_rounded(spread.median)
        );
    }
    format!("<g {}>{}{marks}</g>", stroke(line), path(line, &points))
}
