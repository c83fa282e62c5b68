//! Draws the Regions as columns, with a row for each key and each copy of data.
//!
//! A *box* stands for a key or an end of a copy in one Region, and shows the verdict if that Region is lost. A line joins
//! a key's replicas, and an arrow leads from data to its copy. The picture is a table, so long names wrap, and a screen
//! reader can follow it.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use keyrum_control::failover::{Judged, JudgedKind, Member, Report, Status};
use keyrum_types::Region;
use keyrum_types::text::count;

use super::page::{anchor, status_class, status_mark};
use crate::report::Html;

/// The most keys, and the most copies, that get a row each. The others share one row for each shape.
const ROWS_MAX: usize = 6;

/// A key with its replicas, or a copy.
struct Row<'r> {
    first: &'r Judged,
    /// The verdict for each lost Region, with its position in the report's list.
    verdicts: BTreeMap<&'r Region, (usize, &'r Judged)>,
}

impl Row<'_> {
    fn status_in(&self, region: &Region) -> Option<Status> {
        self.verdicts.get(region).map(|(_, judged)| judged.status)
    }

    fn worst(&self) -> Option<Status> {
        self.verdicts.values().map(|(_, judged)| judged.status).min()
    }

    /// Returns what rows must have in common to be drawn as one.
    fn shape(&self) -> Vec<(&Region, Option<Status>)> {
        self.first.members.iter().map(|member| (&member.region, self.status_in(&member.region))).collect()
    }
}

/// Returns the picture, or an empty string if nothing was judged.
pub(super) fn picture(report: &Report) -> String {
    let members = || report.judged.iter().flat_map(|judged| &judged.members);
    let mut regions = Vec::from_iter(report.regions.iter().filter(|region| members().any(|it| it.region == **region)));
    for member in members() {
        if !regions.contains(&&member.region) {
            regions.push(&member.region);
        }
    }
    if regions.is_empty() {
        return String::new();
    }

    let header =
        |region: &&Region| format!("<th scope=\"col\">{} <small>if it is lost</small></th>", Html(region.as_str()));
    let headers = String::from_iter(regions.iter().map(header));
    let margin = "<td></td>".repeat(regions.len());
    let groups = [JudgedKind::Key, JudgedKind::Copy].map(|kind| group(kind, &rows(report, kind), &regions)).concat();
    format!(
        "<div class=\"wide\" tabindex=\"0\" role=\"region\" aria-label=\"Keys and copies by Region\"><table class=\"map\">\n\
         <thead><tr>{headers}</tr></thead>\n{groups}<tfoot aria-hidden=\"true\"><tr>{margin}</tr></tfoot></table></div>\n\
         <p class=\"note\">Each box shows the verdict if its Region is lost. A line joins a key and its replicas. An arrow \
         leads from data to its copy.</p>\n"
    )
}

/// Returns the keys or the copies, the worst first. A useless replica is more surprising than none.
fn rows(report: &Report, kind: JudgedKind) -> Vec<Row<'_>> {
    let mut rows = BTreeMap::new();
    for (position, judged) in report.judged.iter().enumerate().filter(|(_, judged)| judged.kind == kind) {
        let row = rows.entry(&judged.id).or_insert_with(|| Row { first: judged, verdicts: BTreeMap::new() });
        // Two rules may make the same copy. An outage lists the worse one first.
        row.verdicts.entry(&judged.lost).or_insert((position, judged));
    }

    let mut rows = Vec::from_iter(rows.into_values());
    rows.sort_by_key(|row| (row.worst(), row.first.members.len() == 1, &row.first.name));
    rows
}

/// Returns the table's section for the keys or for the copies.
fn group(kind: JudgedKind, rows: &[Row<'_>], regions: &[&Region]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let (heading, singular, plural) = match kind {
        JudgedKind::Key => ("Keys", "more key", "more keys"),
        JudgedKind::Copy => ("Copies of data", "more copy", "more copies"),
    };
    let mut html =
        format!("<tbody><tr class=\"topic\"><td>{heading}</td>{}</tr>\n", "<td></td>".repeat(regions.len() - 1));

    let (own, others) = rows.split_at(rows.len().min(ROWS_MAX));
    for line in side_by_side(own) {
        html += &draw(&line, regions, None);
    }
    let mut shapes = BTreeMap::<_, Vec<&Row<'_>>>::new();
    for row in others {
        shapes.entry((row.worst(), row.shape())).or_default().push(row);
    }
    for alike in shapes.values() {
        let name = (alike.len() > 1).then(|| count(alike.len(), singular, plural));
        html += &draw(&alike[..1], regions, name.as_deref());
    }
    html + "</tbody>\n"
}

/// Returns the lines of the table. Keys without replicas share a line if their Regions differ.
fn side_by_side<'a, 'r>(rows: &'a [Row<'r>]) -> Vec<Vec<&'a Row<'r>>> {
    let mut lines: Vec<Vec<&Row<'_>>> = Vec::new();
    for row in rows {
        let fits_beside = |other: &&Row<'_>| match (&row.first.members[..], &other.first.members[..]) {
            ([own], [other]) => own.region != other.region,
            _ => false,
        };
        match lines.iter_mut().find(|line| line.iter().all(fits_beside)) {
            Some(line) => line.push(row),
            None => lines.push(vec![row]),
        }
    }
    lines
}

/// Returns a line of the table. A row that stands for several has a `shared_name`.
fn draw(line: &[&Row<'_>], regions: &[&Region], shared_name: Option<&str>) -> String {
    // Only a row that has its line to itself needs connectors.
    let row = line[0];
    let members = &row.first.members;
    let columns =
        Vec::from_iter(members.iter().filter_map(|member| regions.iter().position(|it| **it == member.region)));
    let leftmost = columns.iter().min().copied().unwrap_or(0);
    let rightmost = columns.iter().max().copied().unwrap_or(0);
    let is_copy = row.first.kind == JudgedKind::Copy;

    let mut html = format!("<tr class=\"{}\">", if is_copy { "copy" } else { "replicas" });
    for (column, region) in regions.iter().enumerate() {
        let mut classes = Vec::new();
        if leftmost < column && column <= rightmost {
            classes.push("joins-left");
        }
        if leftmost <= column && column < rightmost {
            classes.push("joins-right");
        }
        if is_copy && columns.get(1) == Some(&column) {
            classes.push("target");
        }
        let contents = String::from_iter(line.iter().filter_map(|row| {
            let member = row.first.members.iter().find(|member| member.region == **region)?;
            Some(member_box(row, member, shared_name))
        }));
        let _ = write!(html, "<td class=\"{}\">{contents}</td>", classes.join(" "));
    }
    html + "</tr>\n"
}

/// Returns the box of a member, which links to its verdict.
fn member_box(row: &Row<'_>, member: &Member, shared_name: Option<&str>) -> String {
    let mut label = format!("<b>{}</b>", Html(shared_name.unwrap_or(&member.name)));
    if let (Some(key), None) = (&member.key, shared_name) {
        let _ = write!(label, "<small>under {}</small>", Html(key));
    }
    let stack = if shared_name.is_some() { " several" } else { "" };

    match row.verdicts.get(&member.region) {
        Some((position, judged)) => format!(
            "<a class=\"box {}{stack}\" href=\"#{}\"><span>{label}</span>{}</a>",
            status_class(judged.status),
            anchor(*position, judged),
            status_mark(judged.status)
        ),
        None => format!(
            "<div class=\"box{stack}\"><span>{label}</span><span class=\"status\">Loss not checked</span></div>"
        ),
    }
}
