//! Exports a history as EDN, with one event per line, for Jepsen's checkers Knossos and Elle.
//!
//! Both exports use the objects of the lab's own checkers: the properties of keys, aliases and custom key stores, each
//! in one Region. An object is identified by a path such as `us-east-1/key/ID/state`. Values are strings,
//! and `nil` means that the object does not exist. Each operation is an `:invoke` followed by an `:ok`, `:fail` or
//! `:info` of the same `:process`:
//!
//! - A successful write is a `:write` of the new value, and a successful read is a `:read` of the returned value. Both
//!   end with `:ok`.
//! - A write that was not executed, because it reached no node, is a `:write` that ends with `:fail`.
//! - A write that was rejected because of the object's state is a `:read` of that state. [`super::registers`]
//!   explains the calls that fit several states.
//! - A write with an unknown outcome ends with `:info`, and its process makes no further call. A read with an unknown
//!   outcome is omitted, because it neither changes nor reveals anything.
//! - Weak reads (`local` and `eventual`) are omitted unless the caller requests them.
//!
//! Times are in nanoseconds since the start of the run. A call that touches several objects becomes several operations.
//! A process can have only one operation at a time, so each client has several processes: client *c* of *n* has the
//! processes *c*, *c + n*, *c + 2n* and so on. At equal times, invocations precede completions, so such calls count as
//! concurrent.
//!
//! For **Knossos**, `:value` is a tuple `[path value]`, as `jepsen.independent` expects. Check each path separately
//! against `knossos.model/register`, which starts as `nil`. An object whose creation is not in the history, such as an
//! older alias, starts with an arbitrary value. Knossos may reject the first read of such an object unless you wrap the
//! model. A state change without a call, such as the arrival of a replica, is a `:write` too: see
//! [`super::spontaneous`].
//!
//! For **Elle**, every operation is a transaction with one micro-operation for `elle.rw-register`: `:f :txn` with
//! `:value [[:w path value]]` or `:value [[:r path value]]`. Elle requires that each value is written to a path only
//! once. Paths that break this rule are omitted, which usually includes the states of keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use super::registers::{Completion, RegisterOperation, register_operations};
use crate::experiment::Experiment;

/// Writes a history for Knossos. Local and eventual reads are included if `include_weak` is set.
pub fn knossos(experiment: &Experiment, include_weak: bool, out: &mut impl Write) -> io::Result<()> {
    let operations = register_operations(experiment, include_weak);
    write_events(experiment, operations, out, |out, operation, is_completion| {
        let f = if operation.is_write { "write" } else { "read" };
        write!(out, ":f :{f}, :value [")?;
        write_string(out, &operation.path)?;
        write!(out, " ")?;
        write_value(out, operation.event_value(is_completion))?;
        write!(out, "]")
    })
}

/// Writes a history for Elle's `rw-register`. Local and eventual reads are included if `include_weak` is set.
pub fn elle(experiment: &Experiment, include_weak: bool, out: &mut impl Write) -> io::Result<()> {
    let mut operations = register_operations(experiment, include_weak);
    let mut written = BTreeSet::new();
    let mut non_unique_paths = BTreeSet::new();
    for operation in operations.iter().filter(|operation| operation.is_write) {
        // A deletion writes `nil`, which is never a unique value.
        let is_unique = operation.value.is_some() && written.insert((operation.path.clone(), operation.value.clone()));
        if !is_unique {
            non_unique_paths.insert(operation.path.clone());
        }
    }
    operations.retain(|operation| !non_unique_paths.contains(&operation.path));
    write_events(experiment, operations, out, |out, operation, is_completion| {
        let f = if operation.is_write { "w" } else { "r" };
        write!(out, ":f :txn, :value [[:{f} ")?;
        write_string(out, &operation.path)?;
        write!(out, " ")?;
        write_value(out, operation.event_value(is_completion))?;
        write!(out, "]]")
    })
}

/// Writes the invocation and the completion of each operation, ordered by time. `write_payload` writes an event's `:f`
/// and `:value`, and its last argument is true for a completion.
fn write_events<W: Write>(
    experiment: &Experiment,
    operations: Vec<RegisterOperation>,
    out: &mut W,
    write_payload: impl Fn(&mut W, &RegisterOperation, bool) -> io::Result<()>,
) -> io::Result<()> {
    let processes = assign_processes(experiment, &operations);

    // Each event consists of its time, whether it is a completion, and the index of its operation.
    let mut events = Vec::new();
    for (nth, operation) in operations.iter().enumerate() {
        let call = &experiment.calls[operation.call];
        events.push((call.start_us, false, nth));
        let end_us = call.end_us.unwrap_or(experiment.ended_us.max(call.start_us));
        events.push((end_us, true, nth));
    }
    events.sort_unstable();

    for (index, (at_us, is_completion, nth)) in events.into_iter().enumerate() {
        let operation = &operations[nth];
        let kind = if is_completion {
            match operation.completion {
                Completion::Ok => "ok",
                Completion::Fail => "fail",
                Completion::Info => "info",
            }
        } else {
            "invoke"
        };
        let process = processes[nth];
        write!(out, "{{:index {index}, :time {}, :type :{kind}, :process {process}, ", at_us * 1000)?;
        write_payload(out, operation, is_completion)?;
        writeln!(out, "}}")?;
    }
    Ok(())
}

/// Returns a Jepsen process for each operation: the first process of the calling client that is idle at the time.
fn assign_processes(experiment: &Experiment, operations: &[RegisterOperation]) -> Vec<usize> {
    let clients = experiment.clients.len().max(1);
    // For each client, the time from which each of its processes is idle. `None` means that the process is never
    // reused.
    let mut idle_from: BTreeMap<usize, Vec<Option<u64>>> = BTreeMap::new();
    let assign = |operation: &RegisterOperation| {
        let call = &experiment.calls[operation.call];
        let until = if operation.completion == Completion::Info { None } else { call.end_us };
        let client_processes = idle_from.entry(call.client).or_default();
        let first =
            client_processes.iter().position(|idle_from| idle_from.is_some_and(|idle_from| idle_from < call.start_us));
        let nth = first.unwrap_or(client_processes.len());
        if nth == client_processes.len() {
            client_processes.push(None);
        }
        client_processes[nth] = until;
        call.client + nth * clients
    };
    operations.iter().map(assign).collect()
}

fn write_value(out: &mut impl Write, value: Option<&str>) -> io::Result<()> {
    match value {
        None => write!(out, "nil"),
        Some(value) => write_string(out, value),
    }
}

/// Writes an EDN string, and escapes quotes, backslashes and control characters.
fn write_string(out: &mut impl Write, text: &str) -> io::Result<()> {
    write!(out, "\"")?;
    for c in text.chars() {
        match c {
            '"' => write!(out, "\\\"")?,
            '\\' => write!(out, "\\\\")?,
            '\n' => write!(out, "\\n")?,
            '\r' => write!(out, "\\r")?,
            '\t' => write!(out, "\\t")?,
            c if c.is_control() => write!(out, "\\u{:04x}", u32::from(c))?,
            c => write!(out, "{c}")?,
        }
    }
    write!(out, "\"")
}
