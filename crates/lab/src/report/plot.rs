//! Draws the plots of a sweep as SVG. A sweep runs a scenario with every combination of the values of some settings.
//! Each setting is an *axis*, and each combination is a *cell*. The sweep's first axis is the x-axis, and each
//! combination of the other axes is one line. A metric's *spread* in a cell is its minimum, median and maximum over the
//! cell's runs.
//!
//! Three or more numbers or durations lie to scale on the x-axis, and lines join their medians. A line suggests values
//! between its points, so names and pairs get bars.
//!
//! Colours are set as attributes, so that a plot also works as a standalone file. In the report, the style sheet
//! overrides them by class.

use std::fmt::Write;

use super::text::{Html, truncate};
use crate::experiment::Status;
use crate::formatting::count;
use crate::measure::{Caveat, Metric, Spread, format_rounded};
use crate::summary::Row;
use crate::sweep::{Sweep, describe_seeds};

const WIDTH: f64 = 360.0;
const HEIGHT: f64 = 282.0;

/// The edges of the area inside the axes.
const LEFT: f64 = 48.0;
const RIGHT: f64 = WIDTH - 14.0;
const TOP: f64 = 54.0;
const BOTTOM: f64 = HEIGHT - 64.0;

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
pub(super) const EXPLANATION: &str = "A dot is the median, and its line the range. \"n=\" marks one from fewer seeds, and \
    a cross a cell with runs that did not pass. A missing dot is not zero.";

/// The approximate width of a character of a label.
const CHARACTER_WIDTH: f64 = 7.0;

/// The values of one plot.
pub(super) struct Plot<'s> {
    label: &'s str,
    unit: &'s str,
    /// The spread in each cell of the sweep.
    spreads: Vec<Option<Spread>>,
    /// The number of seeds behind each spread.
    seeds: Vec<usize>,
    /// The caveats of each spread.
    caveats: Vec<Vec<Caveat>>,
}

impl<'s> Plot<'s> {
    pub(super) fn of_metric(sweep: &Sweep, metric: &Metric) -> Self {
        let spreads = sweep.cells.iter().map(|cell| cell.spread(metric)).collect();
        let seeds = sweep.cells.iter().map(|cell| cell.seeds_with(metric)).collect();
        let caveats = sweep.cells.iter().map(|cell| cell.caveats(metric)).collect();
        Self { label: metric.label, unit: metric.unit, spreads, seeds, caveats }
    }

    /// Returns the plot of a row of the answer, if any cell has a number above zero for it.
    pub(super) fn of_row(sweep: &'s Sweep, row: &Row) -> Option<Self> {
        let rows = Vec::from_iter(sweep.cells.iter().map(|cell| cell.summary.row(&row.source)));
        let numeric = rows.iter().copied().flatten().find(|row| row.spread().is_some_and(|spread| spread.max > 0.0))?;
        let spreads = rows.iter().map(|row| row.and_then(Row::spread)).collect();
        let seeds = rows.iter().map(|row| row.map_or(0, Row::measured_seeds)).collect();
        let caveats = rows.iter().map(|row| row.map_or_default(|row| row.caveats.clone())).collect();
        Some(Self { label: &numeric.label, unit: &numeric.unit, spreads, seeds, caveats })
    }

    /// Returns the caveats of the dot of one cell, each once. A cell without a value has no dot.
    fn caveats_of(&self, cell: usize) -> impl Iterator<Item = Caveat> {
        Caveat::ALL
            .into_iter()
            .filter(move |caveat| self.spreads[cell].is_some() && self.caveats[cell].contains(caveat))
    }

    /// Returns the line that explains the marks beside the dots, such as `! omits failures`.
    fn caveat_key(&self) -> String {
        let shown = Vec::from_iter((0..self.spreads.len()).flat_map(|cell| self.caveats_of(cell)));
        let explain = |caveat: Caveat| format!("{} {}", caveat.mark().0, caveat.words().trim_matches([' ', '(', ')']));
        Vec::from_iter(Caveat::ALL.into_iter().filter(|caveat| shown.contains(caveat)).map(explain)).join(", ")
    }
}

/// Where the values of the first axis lie.
struct XAxis {
    is_to_scale: bool,
    /// The index of each value and its coordinate, from left to right.
    positions: Vec<(usize, f64)>,
}

impl XAxis {
    fn of(sweep: &Sweep) -> Self {
        const MARGIN: f64 = 20.0;
        let values = &sweep.axes[0].values;
        let Some(numbers) = as_numbers(values) else {
            let x = |nth: usize| LEFT + column_width(sweep) * (nth as f64 + 0.5);
            return Self { is_to_scale: false, positions: (0..values.len()).map(|nth| (nth, x(nth))).collect() };
        };

        let min = numbers.iter().copied().fold(f64::INFINITY, f64::min);
        let max = numbers.iter().copied().fold(min, f64::max);
        let x = |number: f64| LEFT + MARGIN + (RIGHT - LEFT - 2.0 * MARGIN) * (number - min) / (max - min);
        let mut positions = Vec::from_iter(numbers.into_iter().map(x).enumerate());
        positions.sort_by(|(_, one), (_, other)| one.total_cmp(other));
        Self { is_to_scale: true, positions }
    }
}

/// Returns the width that each value of the first axis has, if they are spaced evenly.
fn column_width(sweep: &Sweep) -> f64 {
    (RIGHT - LEFT) / sweep.axes[0].values.len() as f64
}

/// Returns an axis's values as numbers, if there are at least three, and all are durations or have the same unit.
fn as_numbers(values: &[String]) -> Option<Vec<f64>> {
    let is_unit = |c: char| c.is_ascii_alphabetic() || c == '%' || c == '/';
    let unit = &values[0][values[0].trim_end_matches(is_unit).len()..];
    let number = |value: &String| value.strip_suffix(unit)?.parse().ok().filter(|number: &f64| number.is_finite());
    let duration = |value: &String| Some(humantime::parse_duration(value).ok()?.as_secs_f64());

    let numbers: Option<Vec<f64>> = values.iter().map(number).collect();
    let numbers = numbers.or_else(|| values.iter().map(duration).collect())?;
    (numbers.len() > 2 && numbers.iter().any(|number| *number != numbers[0])).then_some(numbers)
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
        legend_shapes(sweep),
        title = Html(&sweep.title),
    );
    for (nth, metric) in metrics.into_iter().enumerate() {
        let x = WIDTH * (nth % COLUMNS) as f64;
        let y = header_height + HEIGHT * (nth / COLUMNS) as f64;
        let _ = writeln!(
            svg,
            "<g transform=\"translate({x} {y})\">{}</g>",
            plot_shapes(sweep, &Plot::of_metric(sweep, metric))
        );
    }
    svg + "</svg>\n"
}

/// Returns the plot of one metric as an element of a page.
pub(super) fn inline(sweep: &Sweep, plot: &Plot<'_>) -> String {
    format!(
        "<svg class=\"plot\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{}. The table has the same values.\" {TEXT_ATTRIBUTES}>{}</svg>",
        Html(plot.label),
        plot_shapes(sweep, plot)
    )
}

/// Returns the legend as an element of a page.
pub(super) fn legend(sweep: &Sweep) -> String {
    let height = LEGEND_ROW_HEIGHT * legend_row_count(sweep) as f64;
    format!("<svg class=\"plot\" width=\"100%\" height=\"{height}\" {TEXT_ATTRIBUTES}>{}</svg>", legend_shapes(sweep))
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
fn legend_shapes(sweep: &Sweep) -> String {
    let has_lines = XAxis::of(sweep).is_to_scale;
    let mut svg = String::new();
    for (line, cell) in sweep.cells.iter().take(legend_row_count(sweep)).enumerate() {
        let y = LEGEND_ROW_HEIGHT * (line as f64 + 0.6);
        let name = crate::formatting::list(&cell.settings[1..]);
        let sample = if has_lines { path(line, &format!("M{LEFT} {y:.1}h36")) } else { bar(LEFT, y - 5.0, 36.0, 10.0) };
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

/// Returns a round step that divides the range from zero to `max` into at most five intervals.
fn tick_step(max: f64) -> f64 {
    let step_min = max.max(1.0) / 5.0;
    let magnitude = 10_f64.powf(step_min.log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|factor| factor * magnitude);
    steps.into_iter().find(|step| *step >= step_min).unwrap_or(10.0 * magnitude)
}

/// Returns the SVG elements of one metric's plot: the title, grid, axis labels and lines.
fn plot_shapes(sweep: &Sweep, plot: &Plot<'_>) -> String {
    let x_axis = XAxis::of(sweep);
    let lines = line_count(sweep);

    // Choose the scale of `y`, which maps a metric's value to a coordinate.
    let max = plot.spreads.iter().flatten().map(|spread| spread.max).fold(1.0, f64::max);
    let is_count = plot.unit.is_empty();
    let step = if is_count { tick_step(max).max(1.0) } else { tick_step(max) };
    let ticks = (max / step).ceil();
    let y = |value: f64| BOTTOM - (BOTTOM - TOP) * value / (ticks * step);

    // Draw the title, and the horizontal grid lines with their labels.
    let unit = if is_count { String::new() } else { format!(" ({})", plot.unit) };
    let mut svg = format!(
        "<text class=\"name\" x=\"{LEFT}\" y=\"18\" font-size=\"14\" font-weight=\"600\" fill=\"#1c2127\">{}{unit}</text>",
        Html(&truncate(plot.label, 34))
    );
    let seeds = describe_seeds(plot.seeds.iter().copied());
    let _ = write!(svg, "<text x=\"{LEFT}\" y=\"34\">median and range of {seeds}</text>");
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

    svg += &x_labels(sweep, &x_axis);
    let caveat_key = plot.caveat_key();
    if !caveat_key.is_empty() {
        let _ = write!(svg, "<text x=\"{LEFT}\" y=\"{}\" font-weight=\"600\">{caveat_key}</text>", BOTTOM + 54.0);
    }

    let bar_width = if x_axis.is_to_scale { None } else { Some(column_width(sweep) * 0.7 / lines as f64) };
    let spacing = bar_width.unwrap_or((12.0 / lines as f64).min(4.0));
    for line in 0..lines {
        // Lines are shifted a little, so that equal values do not hide each other.
        let shift = (line as f64 - (lines - 1) as f64 / 2.0) * spacing;
        // The first axis changes slowest, so every `lines`-th cell belongs to the same line.
        let cells = x_axis.positions.iter().map(|(nth, x)| (nth * lines + line, x + shift));
        svg += &line_shapes(sweep, plot, line, bar_width, cells, y);
    }
    svg
}

/// Returns the SVG elements of the x-axis: a tick for each value, the labels that have room, and the axis's name.
fn x_labels(sweep: &Sweep, x_axis: &XAxis) -> String {
    let axis = &sweep.axes[0];
    let caption = |x: f64, y: f64, text: &str| {
        format!("<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\">{}</text>", Html(text))
    };
    let mut svg = caption(f64::midpoint(LEFT, RIGHT), BOTTOM + 36.0, &axis.name);

    let mut used_until = f64::NEG_INFINITY;
    for &(nth, x) in &x_axis.positions {
        let _ = write!(svg, "<path class=\"grid\" d=\"M{x:.1} {BOTTOM}v5\" stroke=\"#e2e2dc\"/>");
        let label = truncate(&axis.values[nth], 14);
        let half_width = CHARACTER_WIDTH * label.chars().count() as f64 / 2.0;
        if x - half_width >= used_until {
            svg += &caption(x, BOTTOM + 18.0, &label);
            used_until = x + half_width + CHARACTER_WIDTH / 2.0;
        }
    }
    svg
}

/// Returns the SVG elements of one line, which passes through the medians of its `cells`, each an index with its x
/// coordinate. `y` maps a metric's value to a coordinate. With a `bar_width`, bars replace the line.
fn line_shapes(
    sweep: &Sweep,
    plot: &Plot<'_>,
    line: usize,
    bar_width: Option<f64>,
    cells: impl Iterator<Item = (usize, f64)>,
    y: impl Fn(f64) -> f64,
) -> String {
    let most_seeds = plot.seeds.iter().copied().max().unwrap_or(0);
    let mut points = String::new();
    let mut marks = String::new();
    let mut is_joined = false;
    for (index, x) in cells {
        let tally = &sweep.cells[index].tally;
        if tally.runs() > 0 && tally.status() != Status::Passed {
            // Draw a cross above the plot.
            let _ = write!(marks, "<path d=\"M{:.1} {}l7 7m0 -7l-7 7\" stroke-width=\"1.8\"/>", x - 3.5, TOP - 13.0);
        }
        let Some(spread) = plot.spreads[index] else {
            // A cell without a value leaves a gap in the line.
            is_joined = false;
            continue;
        };
        let median = y(spread.median);
        match bar_width {
            Some(width) => marks += &bar(x - width / 2.0, median, width, BOTTOM - median),
            None => points += &format!("{}{x:.1} {median:.1}", if is_joined { 'L' } else { 'M' }),
        }
        is_joined = true;

        // Draw a line from the lowest to the highest value, and a dot at the median.
        let seeds = plot.seeds[index];
        let _ = write!(
            marks,
            "<path d=\"M{x:.1} {:.1}V{:.1}\" stroke-opacity=\".5\" stroke-width=\"2\"/><circle cx=\"{x:.1}\" cy=\"{median:.1}\" r=\"2.8\"><title>{} ({} to {}, {})</title></circle>",
            y(spread.min),
            y(spread.max),
            format_rounded(spread.median),
            format_rounded(spread.min),
            format_rounded(spread.max),
            count(seeds, "seed", "seeds")
        );
        let caveat_marks = String::from_iter(plot.caveats_of(index).map(|caveat| caveat.mark().0));
        if !caveat_marks.is_empty() {
            let _ = write!(
                marks,
                "<text x=\"{:.1}\" y=\"{:.1}\" font-size=\"14\" font-weight=\"700\" stroke=\"none\">{caveat_marks}</text>",
                x + 5.0,
                median - 3.0
            );
        }
        if seeds < most_seeds {
            let _ = write!(
                marks,
                "<text x=\"{x:.1}\" y=\"{:.1}\" text-anchor=\"middle\" font-size=\"10\" stroke=\"none\">n={seeds}</text>",
                y(spread.max) - 6.0
            );
        }
    }
    format!("<g {}>{}{marks}</g>", stroke(line), path(line, &points))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::Measurements;

    fn sweep(axis: &str) -> Sweep {
        Sweep::new(&[axis.parse().unwrap()], &[]).unwrap()
    }

    /// Catches numbers that are spaced evenly or joined out of order, and names that are taken for a scale.
    #[test]
    fn a_numeric_axis_is_to_scale() {
        for (values, order) in [
            ("0,80,320", Some([0, 1, 2])),
            ("2s,400ms,800ms", Some([1, 2, 0])),
            ("0,1s,4s", Some([0, 1, 2])),
            ("0%,5%,20%", Some([0, 1, 2])),
            ("local,lease,linearizable", None),
            ("1,2,inf", None),
            ("1s,1000ms,1000000us", None),
        ] {
            let XAxis { is_to_scale, positions } = XAxis::of(&sweep(&format!("a={values}")));
            let [(first, left), (second, middle), (third, right)] = positions[..] else { panic!("{values}") };
            let share = ((middle - left) / (right - left) * 100.0).round();
            let expected = order.map_or((false, [0, 1, 2], 50.0), |order| (true, order, 25.0));
            assert_eq!((is_to_scale, [first, second, third], share), expected, "{values}");
        }
    }

    /// Catches a policy whose latency looks best only because its failed calls are left out.
    #[test]
    fn a_latency_without_its_failures_is_marked() {
        let mut sweep = sweep("policy=patient,short");
        for (cell, failed) in [(0, 0.0), (1, 116.0)] {
            let values = [("p99_ms", 50.0), ("failed_calls", failed), ("failed_reads", failed)];
            let values = values.map(|(name, value)| (name.to_owned(), value)).into();
            sweep.cells[cell].add_measurements(Measurements { values, ..Measurements::default() });
        }

        let plot = inline(&sweep, &Plot::of_metric(&sweep, Metric::named("p99_ms").unwrap()));
        assert!(plot.matches(">!<").count() == 1 && plot.contains(">! omits failures<"), "{plot}");
    }

    /// Catches a range of a few seeds that looks like one of all.
    #[test]
    fn a_range_states_its_seeds() {
        let mut sweep = sweep("nodes=3,5");
        for cell in [0, 0, 0, 1, 1] {
            let values = [("failover_ms".to_owned(), 700.0)].into();
            sweep.cells[cell].add_measurements(Measurements { values, ..Measurements::default() });
        }

        let svg = svg(&sweep);
        assert!(svg.contains("range of 2 to 3 seeds") && svg.contains(">n=2<") && !svg.contains(">n=3<"), "{svg}");
    }
}
