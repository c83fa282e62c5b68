//! Histories in EDN, one operation a line, as Jepsen's tools read them.
//!
//! Both exports hold what the checkers here see: every call as what it found and left in objects (a
//! key's state, description, policy and tags, an alias, a grant; each in one Region). The key of an
//! object is a path such as `us-east-1/key/ID/state`; values are strings, and `nil` is an object that
//! is not there. Each call is an `:invoke` and, if it ended, an `:ok` or `:fail` of the same
//! `:process`:
//!
//! - a change is a `:write` of what it leaves, a read a `:read` of what it found, both `:ok`;
//! - a change that was not done, because nobody was reached, is a `:write` that ends with `:fail`;
//! - a change that is refused for the object's state is a `:read` of that state. The tools have no
//!   operation for "any state but this", so such calls are left out, and likewise other calls that
//!   do not say one state. An object with a change of which it cannot be told what it left is left out as a whole;
//! - a change with an unknown outcome is `:info`, and its process makes no other call. A read with an
//!   unknown outcome is left out: it changes nothing and shows nothing;
//! - weaker reads (`local`, `eventual`) are left out, unless asked for.
//!
//! Times are nanoseconds since the run began. A call that touches several objects is several
//! operations; a process has one at a time, so these have processes of their own: client *c* of *n*
//! has the processes *c*, *c + n*, *c + 2n* and so on. Of two moments alike the invocation comes
//! first, so that such calls are concurrent.
//!
//! For **Knossos**, `:value` is a tuple `[path value]`, as `jepsen.independent` makes them: check each
//! path alone against `knossos.model/register`. It begins with `nil`. An object that the history does
//! not show the beginning of (an alias, say) begins with whatever it has, so its first read may be
//! refused there; wrap the model for it. A state change without a call, such as the arrival of a replica, is a `:write`
//! too: see [`super::spontaneous`].
//!
//! For **Elle**, every operation is a transaction of one micro-operation: `:f :txn`, `:value
//! [[:w path value]]` or `[[:r path value]]`, for `elle.rw-register`. It wants every value of a path to
//! be written once, so the paths where that is not so are left out, which states of keys always are.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use super::operations::{Ended, Operation, operations};
use crate::experiment::Experiment;

/// Writes a history for Knossos. `weaker` says whether weaker reads are in it, too.
pub fn knossos(experiment: &Experiment, weaker: bool, out: &mut impl Write) -> io::Result<()> {
    let operations = operations(experiment, weaker);
    write(experiment, operations, out, |out, operation, answered| {
        let f = if operation.writes { "write" } else { "read" };
        write!(out, ":f :{f}, :value [")?;
        string(out, &operation.path)?;
        write!(out, " ")?;
        value(out, operation.known(answered))?;
        write!(out, "]")
    })
}

/// Writes a history for Elle's `rw-register`. `weaker` says whether weaker reads are in it, too.
pub fn elle(experiment: &Experiment, weaker: bool, out: &mut impl Write) -> io::Result<()> {
    let mut operations = operations(experiment, weaker);
    let mut written = BTreeSet::new();
    let mut twice = BTreeSet::new();
    for operation in operations.iter().filter(|operation| operation.writes) {
        // Nothing has no name that could be unlike others.
        let new = operation.value.is_some()
            && written.insert((operation.path.clone(), operation.value.clone()));
        if !new {
            twice.insert(operation.path.clone());
        }
    }
    operations.retain(|operation| !twice.contains(&operation.path));
    write(experiment, operations, out, |out, operation, answered| {
        let f = if operation.writes { "w" } else { "r" };
        write!(out, ":f :txn, :value [[:{f} ")?;
        string(out, &operation.path)?;
        write!(out, " ")?;
        value(out, operation.known(answered))?;
        write!(out, "]]")
    })
}

/// Writes operations as the invocations and completions that they are.
fn write<W: Write>(
    experiment: &Experiment,
    operations: Vec<Operation>,
    out: &mut W,
    what: impl Fn(&mut W, &Operation, bool) -> io::Result<()>,
) -> io::Result<()> {
    let processes = processes(experiment, &operations);
    let mut events = Vec::new();
    for (nth, operation) in operations.iter().enumerate() {
        let call = &experiment.calls[operation.call];
        events.push((call.start_us, false, nth));
        let end_us = call
            .end_us
            .unwrap_or(experiment.ended_us.max(call.start_us));
        events.push((end_us, true, nth));
    }
    events.sort_unstable();
    for (index, (at_us, answered, nth)) in events.into_iter().enumerate() {
        let operation = &operations[nth];
        let kind = match answered {
            false => "invoke",
            true => match operation.ended {
                Ended::Ok => "ok",
                Ended::Fail => "fail",
                Ended::Info => "info",
            },
        };
        let process = processes[nth];
        write!(
            out,
            "{{:index {index}, :time {}, :type :{kind}, :process {process}, ",
            at_us * 1000
        )?;
        what(out, operation, answered)?;
        writeln!(out, "}}")?;
    }
    Ok(())
}

/// A process for each operation: one that is free, of the client that called.
fn processes(experiment: &Experiment, operations: &[Operation]) -> Vec<usize> {
    let clients = experiment.clients.len().max(1);
    // When each process of a client is free; never again if `None`.
    let mut free: BTreeMap<usize, Vec<Option<u64>>> = BTreeMap::new();
    let place = |operation: &Operation| {
        let call = &experiment.calls[operation.call];
        let until = call.end_us.filter(|_| operation.ended != Ended::Info);
        let theirs = free.entry(call.client).or_default();
        let first = theirs
            .iter()
            .position(|free| free.is_some_and(|free| free < call.start_us));
        let nth = first.unwrap_or(theirs.len());
        if nth == theirs.len() {
            theirs.push(None);
        }
        theirs[nth] = until;
        call.client + nth * clients
    };
    operations.iter().map(place).collect()
}

fn value(out: &mut impl Write, value: Option<&str>) -> io::Result<()> {
    match value {
        None => write!(out, "nil"),
        Some(value) => string(out, value),
    }
}

/// A string as EDN has it, with nothing in it that a reader could stumble over.
fn string(out: &mut impl Write, text: &str) -> io::Result<()> {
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
