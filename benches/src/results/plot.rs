//! Draws the headline rows as an SVG bar chart. Each bar extends from the row's target to its result.

use crate::row::Row;

const WIDTH: usize = 900;
const ROW_HEIGHT: usize = 26;
/// The space above the first bar. `BOTTOM` is the space below the last.
const TOP: usize = 58;
const BOTTOM: usize = 34;

/// The x coordinate at which the labels end.
const LABELS_X: f64 = 384.0;
/// The x coordinate of a result that equals its target.
const TARGET_X: f64 = 590.0;

/// The axis is logarithmic, and spans this many doublings on each side. A longer bar is cut off.
const DOUBLINGS: i32 = 3;
const DOUBLING_WIDTH: f64 = 60.0;

/// The plot paints its own background, so it stays readable if the page's theme differs from the system's.
const STYLE: &str = "
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-weight: 600; font-size: 15px }
.ground { fill: #ffffff } .grid { stroke: #d1d9e0 } .target { stroke: #1f2328; stroke-width: 1.5 }
.met { fill: #0969da } .missed { fill: #bc4c00 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .ground { fill: #0d1117 } .grid { stroke: #3d444d } .target { stroke: #e6edf3 }
  .met { fill: #4493f8 } .missed { fill: #f0883e }
}
";

/// Returns the chart of these rows and their scores.
pub(super) fn svg(rows: &[(&Row, f64)]) -> String {
    let bottom = TOP + rows.len() * ROW_HEIGHT;
    let height = bottom + BOTTOM;
    let title = "Each figure relative to its target";
    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">
<title>{title}</title>
<style>{STYLE}</style>
<rect class="ground" width="{WIDTH}" height="{height}" rx="6"/>
<text class="title" x="16" y="26">{title}</text>
"#
    );
    svg += &text(TARGET_X - 10.0, TOP - 10, "end", "← worse");
    svg += &text(TARGET_X + 10.0, TOP - 10, "start", "better →");
    for doubling in -DOUBLINGS..=DOUBLINGS {
        let (x, factor) = (x_of(2_f64.powi(doubling)), 1 << doubling.abs());
        let (class, label) = match doubling {
            0 => ("target", "target".to_owned()),
            1.. => ("grid", format!("{factor}x")),
            _ => ("grid", format!("1/{factor}")),
        };
        svg += &format!("<path class=\"{class}\" d=\"M{x} {TOP}V{bottom}\"/>\n");
        svg += &text(x, bottom + 18, "middle", &label);
    }
    for (index, &(row, score)) in rows.iter().enumerate() {
        let (y, x) = (TOP + index * ROW_HEIGHT, x_of(score));
        let verdict = if score >= 1.0 { "met" } else { "missed" };
        svg += &text(LABELS_X, y + 17, "end", &row.label);
        svg += &format!(
            "<rect class=\"{verdict}\" x=\"{:.1}\" y=\"{}\" width=\"{:.1}\" height=\"16\"/>\n",
            x.min(TARGET_X),
            y + 5,
            (x - TARGET_X).abs().max(2.0),
        );
        // Rounded down, so that a near miss does not read as 1.00.
        let label = format!("{:.2}x, {verdict}", (score * 100.0 + 1e-6).floor() / 100.0);
        svg += &text(x.max(TARGET_X) + 8.0, y + 17, "start", &label);
    }
    svg + "</svg>\n"
}

fn x_of(score: f64) -> f64 {
    let limit = f64::from(DOUBLINGS);
    TARGET_X + DOUBLING_WIDTH * score.log2().clamp(-limit, limit)
}

fn text(x: f64, y: usize, anchor: &str, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('`', "");
    format!("<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"{anchor}\">{text}</text>\n")
}
