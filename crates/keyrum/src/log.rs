//! `keyrum log show`: a Region's event history.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use keyrum_control::admin::Admin;
use keyrum_control::run_file::Nodes;
use keyrum_node::output::{self, UntilClosed};
use keyrum_runtime::World;
use keyrum_types::{LogIndex, Region, visible};
use serde_json::Value;

use crate::cli::LogShow;
use crate::{Failure, place};

/// Beyond every log: asks where a history begins and for nothing of it.
const BEYOND: LogIndex = i64::MAX as u64;

/// Why a command cannot be carried out.
#[derive(Debug, thiserror::Error)]
enum LogError {
    #[error("the running cluster has no Region {region}; it has {have}")]
    NoSuchRegion { region: Region, have: String },
    #[error("no node of {region} responds; check the nodes with `keyrum cluster status`")]
    NobodyAnswers { region: Region },
}

/// Prints a Region's history.
pub(crate) async fn show(args: LogShow) -> Result<ExitCode, Failure> {
    let running = place::running(&args.cluster).await?;
    let nodes = running
        .regions
        .get(&args.region)
        .ok_or_else(|| LogError::NoSuchRegion {
            region: args.region.clone(),
            have: running.names(),
        })?;
    let (admin, begins) = longest_history(&World::real(), &args.region, nodes).await?;
    let key_id = args.key_id.map(|id| id.to_string());
    if let (Some(id), Some(at)) = (&key_id, args.at) {
        let past = admin.past(id, at, 0).await?;
        output::print(&visible(&format!("{past:#}\n")))?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut out = io::BufWriter::new(UntilClosed::new(io::stdout().lock()));
    let (mut from, mut shown) = (0, 0_usize);
    loop {
        let page = admin.log(from, key_id.as_deref()).await?;
        for entry in &page.entries {
            if args.json {
                writeln!(out, "{}", visible(&entry.to_string()))?;
            } else {
                write!(out, "{}", visible(&describe(entry)))?;
            }
            if out.get_ref().is_closed() {
                return Ok(ExitCode::SUCCESS);
            }
        }
        shown += page.entries.len();
        match page.next {
            Some(next) => from = next,
            None => break,
        }
    }
    out.flush()?;
    if let Some(id) = key_id.filter(|_| shown == 0) {
        output::remark(&format!(
            "no log entry mentions the key {id} in {}",
            args.region
        ));
    }
    // Beside the entries, so that a program that reads those is not disturbed.
    match begins {
        0 => output::remark(&format!("{shown} entries; the history is complete")),
        _ => output::remark(&format!(
            "{shown} entries; the history begins at log entry {begins}, and earlier entries are no longer stored"
        )),
    }
    Ok(ExitCode::SUCCESS)
}

/// The node whose history reaches back furthest, and where it begins: one that caught up from a
/// snapshot has less than the others.
async fn longest_history(
    world: &World,
    region: &Region,
    nodes: &Nodes,
) -> Result<(Admin, LogIndex), Failure> {
    let mut best: Option<(Admin, LogIndex)> = None;
    for node in &nodes.nodes {
        let admin = Admin::of(world, node);
        if let Ok(page) = admin.log(BEYOND, None).await
            && best
                .as_ref()
                .is_none_or(|(_, begins)| page.begins < *begins)
        {
            best = Some((admin, page.begins));
        }
    }
    Ok(best.ok_or_else(|| LogError::NobodyAnswers {
        region: region.clone(),
    })?)
}

/// One entry for people: a line, and one more for each event.
fn describe(entry: &Value) -> String {
    let at = time(entry["at_ms"].as_u64().unwrap_or(0));
    let by = entry["caller"]
        .as_str()
        .map_or_else(String::new, |arn| format!(" by {arn}"));
    let command = entry["command"].as_str().unwrap_or("?");
    let index = entry["index"].as_u64().unwrap_or(0);
    let mut text = format!("{index:>8}  {at}  {command}{by}\n");
    for event in entry["events"].as_array().into_iter().flatten() {
        let members = event.as_object().into_iter().flatten();
        let members = members.filter(|(name, value)| *name != "event" && !value.is_null());
        let mut members: Vec<_> = members.collect();
        // What the event is about comes first, the rest as it is.
        members.sort_by_key(|(name, _)| !["key", "alias"].contains(&name.as_str()));
        let members: Vec<_> = members
            .into_iter()
            .map(|(name, value)| format!("{}={}", plain_name(name), plain(name, value)))
            .collect();
        let name = event["event"].as_str().unwrap_or("?");
        text.push_str(&format!("{:>10}{name} {}\n", "", members.join(" ")));
    }
    text
}

fn plain_name(name: &str) -> &str {
    name.strip_suffix("_ms")
        .filter(|name| ["due", "now", "next"].contains(name))
        .unwrap_or(name)
}

fn plain(name: &str, value: &Value) -> String {
    match (name, value) {
        ("due_ms" | "now_ms" | "next_ms", Value::Number(ms)) => time(ms.as_u64().unwrap_or(0)),
        (_, Value::Object(key)) if key.contains_key("id") => {
            key["id"].as_str().unwrap_or("?").to_owned()
        }
        (_, Value::String(text)) if !text.is_empty() && !text.contains(char::is_whitespace) => {
            text.clone()
        }
        _ => value.to_string(),
    }
}

/// Formats milliseconds since 1970 as an RFC 3339 time.
pub(crate) fn time(ms: u64) -> String {
    let end_of_9999 = Duration::from_secs(253_402_300_799);
    let since = Duration::from_millis(ms).min(end_of_9999);
    humantime::format_rfc3339_millis(UNIX_EPOCH + since).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Catches a history that people cannot read, or that hides what a command did.
    #[test]
    fn entries_are_readable() {
        let entry = json!({
            "index": 12,
            "at_ms": 1_700_000_000_123_u64,
            "caller": "arn:aws:iam::000000000000:root",
            "command": "ScheduleKeyDeletion",
            "events": [{
                "event": "KeyDeletionScheduled",
                "key": { "account": "000000000000", "id": "K" },
                "due_ms": 1_700_604_800_123_u64,
                "wait_days": 7,
            }],
        });
        assert_eq!(
            describe(&entry),
            "      12  2023-11-14T22:13:20.123Z  ScheduleKeyDeletion by arn:aws:iam::000000000000:root\n          \
             KeyDeletionScheduled key=K due=2023-11-21T22:13:20.123Z wait_days=7\n"
        );
    }
}
