//! `keyrum test calls`: prints the calls page by page, so that neither this command nor the cluster holds a copy of all.

use std::io::{self, Write as _};

use keyrum_control::controller::Controller;
use keyrum_endpoint::call_log::{CallFilter, CallList, CallSelection, LoggedCall};
use keyrum_runtime::stdio::StdStream;
use keyrum_terminal::output::color::{Printable, Text, Tone};
use keyrum_terminal::output::{self, IgnoreBrokenPipe};
use keyrum_types::{escape_for_terminal, last_field_of};

use crate::Failure;

/// How many calls are requested at a time.
const PAGE_CALLS: usize = 1000;

const HEADER: [&str; 6] = ["CALL", "REGION", "OPERATION", "KEY", "RESULT", "DECISION"];

/// Prints the calls that match a filter when the command starts.
pub(super) async fn print(controller: &Controller, filter: CallFilter) -> Result<(), Failure> {
    let fetch = |marker| {
        controller.calls(CallFilter { selection: CallSelection::Page { limit: PAGE_CALLS, marker }, ..filter.clone() })
    };
    let mut overview = fetch(None).await?;
    if let Some(warning) = &overview.warning {
        output::print_stderr(&format!("keyrum: warning: {warning}"));
    }

    let total = overview.total.take().unwrap_or_default();
    let (mut calls, mut marker) = (std::mem::take(&mut overview.calls), overview.next_marker.take());
    let mut printer = Printer::new();
    printer.begin(&overview, total)?;
    loop {
        printer.add(&calls)?;
        if marker.is_none() || printer.out.is_closed() {
            break;
        }
        CallList { calls, next_marker: marker, .. } = fetch(marker).await?;
    }

    let lost = total.saturating_sub(printer.count);
    if lost > 0 && !printer.out.is_closed() {
        output::print_stderr(&format!(
            "keyrum: warning: {lost} calls are missing, because the cluster was reset or discarded them during the listing"
        ));
    }
    overview.dropped += lost;
    Ok(printer.end(&overview)?)
}

/// Prints a table, or with `--json` one object like a [`CallList`].
struct Printer {
    out: IgnoreBrokenPipe<StdStream>,
    /// How many calls have been printed.
    count: u64,
    /// The width of each column. A later page can widen it.
    widths: [usize; HEADER.len()],
}

impl Printer {
    fn new() -> Self {
        Self { out: IgnoreBrokenPipe::new(StdStream::Out), count: 0, widths: HEADER.map(str::len) }
    }

    fn begin(&mut self, overview: &CallList, total: u64) -> io::Result<()> {
        self.widths[0] = self.widths[0].max((overview.dropped + total).to_string().len());
        match (total, overview.dropped) {
            _ if output::is_json() => self.write("{\n  \"calls\": ["),
            (0, 0) => self.write("no KMS calls\n"),
            (_, 0) => Ok(()),
            (_, dropped) => self.write(&format!("{dropped} older calls no longer fit into memory\n")),
        }
    }

    fn add(&mut self, calls: &[LoggedCall]) -> io::Result<()> {
        let text = if output::is_json() { Text::from(self.json_items(calls)?) } else { self.rows(calls) };
        self.count += calls.len() as u64;
        self.write(&text)
    }

    /// Prints what follows the calls. `overview` has none.
    fn end(&mut self, overview: &CallList) -> io::Result<()> {
        if !output::is_json() {
            let lines = overview.missed_waits.iter().chain(&overview.other_failures).chain(&overview.unjudged);
            return self.write(&String::from_iter(lines.map(|line| format!("{line}\n"))));
        }
        let object = serde_json::to_string_pretty(overview)?;
        let (_, other_fields) = object.split_once(']').expect("the first field is the empty list of calls");
        self.write(&format!("{}]{other_fields}\n", if self.count == 0 { "" } else { "\n  " }))
    }

    fn write(&mut self, text: &(impl Printable + ?Sized)) -> io::Result<()> {
        self.out.write_all(text.for_stdout().as_bytes())
    }

    fn json_items(&self, calls: &[LoggedCall]) -> io::Result<String> {
        let mut text = String::new();
        for (earlier_count, call) in (self.count..).zip(calls) {
            if earlier_count > 0 {
                text.push(',');
            }
            for line in serde_json::to_string_pretty(call)?.lines() {
                text.extend(["\n    ", line]);
            }
        }
        Ok(text)
    }

    fn rows(&mut self, calls: &[LoggedCall]) -> Text {
        let rows = Vec::from_iter(calls.iter().map(cells));
        for row in &rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }

        let mut text = Text::default();
        if self.count == 0 && !calls.is_empty() {
            text += output::table_row(&HEADER.map(Text::from), &self.widths);
        }
        for (row, call) in rows.iter().zip(calls) {
            text += output::table_row(row, &self.widths);
            text += String::from_iter(details(call).iter().map(|line| format!("      {line}\n")));
        }
        text
    }
}

/// Returns a call's cells, in the order of the [`HEADER`].
fn cells(call: &LoggedCall) -> [Text; HEADER.len()] {
    let result = match (&call.error, call.status) {
        (Some(error), _) => Text::from(error.to_string()),
        (None, Some(_)) => Tone::Good.paint("ok"),
        (None, None) => Text::from("no response"),
    };
    let injected = call.fault.map(|number| format!(" (fault {number})"));
    let role = call.undeclared_role.as_deref().map(last_field_of);
    let role = role.map(|role| format!(" (undeclared {})", escape_for_terminal(role)));
    [
        call.number.to_string().into(),
        call.region.as_ref().map_or("-", |region| region.as_str()).into(),
        call.operation.to_string().into(),
        escape_for_terminal(call.key.as_deref().unwrap_or("-")).into_owned().into(),
        result + injected.unwrap_or_default() + role.unwrap_or_default(),
        summary(call).first().map_or("-", String::as_str).into(),
    ]
}

/// Returns the lines that follow a call's row: the explanation of a denial or else the message of Keyrum's own error, and
/// what reruns have shown.
fn details(call: &LoggedCall) -> Vec<&String> {
    let own = match summary(call) {
        [_, denial @ ..] if !denial.is_empty() => denial,
        _ if call.fault.is_none() => call.message.as_slice(),
        _ => &[],
    };
    own.iter().chain(call.explanation.iter().filter(|line| !own.contains(line))).collect()
}

fn summary(call: &LoggedCall) -> &[String] {
    call.decision.as_ref().map_or(&[], |decision| &decision.summary)
}
