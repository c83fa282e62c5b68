//! `keyrum log show`: queries the event history, which holds the events of a Region's applied Raft log entries.
//!
//! Results arrive in pages. A *cursor* holds, for each Region, the log index at which a query continues. A page's
//! `next` is the cursor of the following page, and its `end` is the cursor after the newest entry. Its *coverage* of a
//! Region states which log indexes could be searched.

mod follow;
mod text;
mod verify;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use keyrum_control::controller::Controller;
use keyrum_control::history::{self, Coverage, HistoryPage, HistoryQuery, LIMIT_MAX, RegionEntry};
use keyrum_control::logical_ids::{KeyName, Lookup};
use keyrum_control::recovery::consistency::ConsistencyReport;
use keyrum_runtime::lock;
use keyrum_terminal::output::{self, IgnoreBrokenPipe};
use keyrum_types::{Region, escape_for_terminal};
use serde_json::json;
use tokio::time::Instant;

pub(crate) use self::text::format_time;
pub(crate) use self::verify::verify;
use crate::cli::LogShow;
use crate::{Failure, comparison, selection};

/// How often the progress of building an index is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the entries that the arguments select.
pub(crate) async fn show(args: LogShow) -> Result<ExitCode, Failure> {
    let key_id = match args.key_id {
        None => None,
        Some(KeyName::Real(id)) => Some(id),
        Some(KeyName::Logical(name)) => {
            let lookup = Lookup::of_key(&name, args.region.as_ref());
            Some(selection::logical_key(&args.cluster, "--key-id", &lookup).await?)
        }
    };

    if let (Some(region), Some(key), Some(at)) = (&args.region, key_id, args.at) {
        let key_state =
            history::key_at_index(&selection::running_cluster(&args.cluster).await?, region, key, at).await?;
        output::report(&format!("{key_state:#}\n"), &key_state)?;
        return Ok(ExitCode::SUCCESS);
    }

    let query = HistoryQuery {
        region: args.region,
        key_id,
        alias: args.alias,
        principal: args.principal,
        operation: args.operation,
        since: args.since,
        until: args.until,
        all_regions: args.all_regions,
        oldest_first: true,
        limit: LIMIT_MAX,
        cursor: None,
    };
    query.check()?;

    let mut printer = Printer {
        controller: selection::controller(&args.cluster).await?,
        out: io::BufWriter::new(IgnoreBrokenPipe::new(io::stdout())),
        printed: 0,
        query,
    };
    let last_page = match args.limit {
        Some(limit) => printer.print_newest(limit.get()).await?,
        None => printer.print_rest().await?,
    };
    if printer.is_closed() {
        return Ok(ExitCode::SUCCESS);
    }

    let differences = comparison::compare_now(&printer.controller).await;
    printer.summarize(&last_page, &differences);
    if args.follow {
        follow::follow(printer, last_page).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a query and prints its entries.
struct Printer {
    controller: Controller,
    /// The query, in oldest-first order. Its cursor points after the last printed entry.
    query: HistoryQuery,
    out: io::BufWriter<IgnoreBrokenPipe<io::Stdout>>,
    printed: usize,
}

impl Printer {
    /// Fetches one page of `query`, and reports progress while a node builds its index.
    async fn fetch_page(&self, query: &HistoryQuery) -> Result<HistoryPage, Failure> {
        let last_report = Mutex::new(Instant::now());
        let progress = |region: &Region, done: u64, total: u64| {
            let mut last_report = lock(&last_report);
            if last_report.elapsed() >= PROGRESS_INTERVAL {
                *last_report = Instant::now();
                output::print_stderr(&format!("keyrum: {done} of {total} log entries of {region} are indexed"));
            }
        };
        Ok(self.controller.history(query, &progress).await?)
    }

    /// Prints everything after the cursor, and returns the last page.
    async fn print_rest(&mut self) -> Result<HistoryPage, Failure> {
        loop {
            let page = self.fetch_page(&self.query).await?;
            self.report_skipped(&page);
            self.print(page.entries.iter())?;
            self.query.cursor = Some(page.next.clone().unwrap_or_else(|| page.end.clone()));
            if page.next.is_none() || self.is_closed() {
                return Ok(page);
            }
        }
    }

    /// Prints the newest entries, and returns the last page that was read.
    async fn print_newest(&mut self, limit: usize) -> Result<HistoryPage, Failure> {
        let mut query = HistoryQuery { oldest_first: false, ..self.query.clone() };
        let mut entries = Vec::new();
        loop {
            query.limit = LIMIT_MAX.min(limit - entries.len());
            let mut page = self.fetch_page(&query).await?;
            // Remember where the first page ends, so that `--follow` continues after the newest entry.
            self.query.cursor.get_or_insert_with(|| page.end.clone());
            entries.append(&mut page.entries);
            query.cursor.clone_from(&page.next);
            if page.next.is_none() || entries.len() == limit {
                self.print(entries.iter().rev())?;
                return Ok(page);
            }
        }
    }

    fn print<'a>(&mut self, entries: impl Iterator<Item = &'a RegionEntry>) -> io::Result<()> {
        for entry in entries {
            let text = match (output::is_json(), self.query.all_regions) {
                (true, true) => format!("{}\n", json!(entry)),
                (true, false) => format!("{}\n", json!(entry.logged)),
                (false, _) => text::describe(entry),
            };
            self.out.write_all(escape_for_terminal(&text).as_bytes())?;
            self.printed += 1;
        }
        self.out.flush()
    }

    /// Prints a warning if entries after the cursor were trimmed or lost before this page was read.
    fn report_skipped(&self, page: &HistoryPage) {
        let end = page.next.as_ref().unwrap_or(&page.end);
        for coverage in &page.regions {
            let region = &coverage.region;
            let position = self.query.cursor.as_ref().and_then(|cursor| cursor.position(region));
            let Some((start, end)) = position.filter(|start| *start > 0).zip(end.position(region)) else {
                continue;
            };
            // The unavailable ranges are the entries before the history begins, and its gaps. Report their overlap with
            // the range `start..end` of this page. All ranges exclude their upper bound.
            let gaps = coverage.gaps.iter().map(|gap| (gap.from, gap.through + 1));
            for (from, to) in [(0, coverage.begins)].into_iter().chain(gaps) {
                let (from, to) = (from.max(start), to.min(end));
                if from < to {
                    output::print_stderr(&format!(
                        "keyrum: skipped log entries {from} to {} of {region}, which are no longer available",
                        to - 1
                    ));
                }
            }
        }
    }

    fn is_closed(&self) -> bool {
        self.out.get_ref().is_closed()
    }

    /// Prints the number of entries and the range that was searched. The summary goes to standard error, so that
    /// standard output contains only entries.
    fn summarize(&self, page: &HistoryPage, differences: &ConsistencyReport) {
        let HistoryQuery { key_id, region, all_regions, .. } = &self.query;
        let scope = match region {
            Some(region) if !all_regions => region.as_str(),
            _ => "any Region",
        };
        if self.printed == 0
            && let Some(id) = key_id
        {
            output::print_stderr(&format!("no matching log entry mentions the key {id} in {scope}"));
        }
        if let Some(warning) = &page.warning {
            output::print_stderr(&format!("keyrum: warning: {warning}"));
        }
        if !differences.diverged.is_empty() {
            comparison::warn(differences);
        }

        let describe =
            |coverage: &Coverage| text::describe_coverage(coverage, differences.diverged.contains(&coverage.region));
        let count = format!("{} {}", self.printed, if self.printed == 1 { "entry" } else { "entries" });
        if let ([coverage], false) = (&page.regions[..], all_regions) {
            return output::print_stderr(&format!("{count}; {}", describe(coverage)));
        }
        output::print_stderr(&count);
        for coverage in &page.regions {
            output::print_stderr(&format!("{}: {}", coverage.region, describe(coverage)));
        }
    }
}
