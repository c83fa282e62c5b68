//! Compares the lab's linearizability checker with independent ones: that of the `todc-utils` crate, and Porcupine.
//!
//! They model plain registers and know nothing about Keyrum. They read the history as any external tool would,
//! from the lines that `--history FILE.jsonl` writes.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use keyrum_checkers::export::PorcupineOperation;
use keyrum_checkers::{CHECKERS, export};
use keyrum_lab::experiment::{CheckVerdict, Experiment};
use keyrum_prerequisites::Prerequisite;
use todc_utils::{Action, History, Specification, WGLChecker};

/// A register whose initial value is unknown. Its first read may return any value.
struct Register;

/// What an operation did to the register.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Read,
    Write,
    /// A write whose outcome is unknown.
    PossibleWrite,
}

/// An operation, and the value that it wrote or read.
type Operation = (Kind, Option<String>);

impl Specification for Register {
    /// The values that the register may have, or `None` while it may have any.
    type State = Option<BTreeSet<Option<String>>>;
    type Operation = Operation;

    fn init() -> Self::State {
        None
    }

    fn apply((kind, value): &Operation, state: &Self::State) -> (bool, Self::State) {
        let only_value = BTreeSet::from([value.clone()]);
        match kind {
            Kind::Read => (state.as_ref().is_none_or(|values| values.contains(value)), Some(only_value)),
            Kind::Write => (true, Some(only_value)),
            Kind::PossibleWrite => (true, state.as_ref().map(|values| values | &only_value)),
        }
    }
}

/// Returns the operations on each register, omitting reads with weak consistency.
fn registers(experiment: &Experiment) -> BTreeMap<String, Vec<PorcupineOperation>> {
    let mut lines = Vec::new();
    export::porcupine(experiment, &mut lines).unwrap();
    let mut registers: BTreeMap<String, Vec<PorcupineOperation>> = BTreeMap::new();
    for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let line: PorcupineOperation = serde_json::from_slice(line).unwrap();
        if !line.weak {
            registers.entry(line.object.clone()).or_default().push(line);
        }
    }
    registers
}

/// Returns whether the operations on one register are linearizable.
fn is_linearizable(lines: &[PorcupineOperation]) -> bool {
    // Each event is a time, whether it is a response, a process and an action. Every operation gets its own process.
    let mut events = Vec::new();
    for (process, line) in lines.iter().enumerate() {
        let (kind, end) = match line.returned {
            Some(end) if line.write => (Kind::Write, end),
            Some(end) => (Kind::Read, end),
            // A write without a response may take effect at any later time, or never. That matters only until the last
            // read of its value. Leaving such writes open for longer would double the search with each one.
            None if line.write => {
                let reads = lines.iter().filter(|read| !read.write && read.value == line.value);
                let ends = reads.filter_map(|read| read.returned);
                (Kind::PossibleWrite, ends.fold(line.call, u64::max))
            }
            None => continue,
        };
        let operation = (kind, line.value.clone());
        // At equal times, calls sort before responses.
        events.push((line.call, false, process, Action::Call(operation.clone())));
        events.push((end, true, process, Action::Response(operation)));
    }
    events.sort_by_key(|(at, is_response, process, _)| (*at, *is_response, *process));
    let actions = events.into_iter().map(|(.., process, action)| (process, action));
    WGLChecker::<Register>::is_linearizable(History::from_actions(actions.collect()))
}

/// Asserts that both checkers reach the expected result on the whole history, and reject the same registers. This
/// catches a result that only the lab's own checker reaches.
pub(crate) fn assert_checkers_agree(name: &str, experiment: &Experiment, linearizable: bool) {
    let lab_result = CHECKERS.iter().find(|checker| checker.name == "linearizable");
    let lab_result = lab_result.unwrap().check(experiment);
    let expected = if linearizable { CheckVerdict::True } else { CheckVerdict::False };
    assert_eq!(lab_result.verdict, expected, "{name}: {lab_result:#?}");
    let mut rejected_registers = registers(experiment);
    rejected_registers.retain(|_, lines| !is_linearizable(lines));
    let rejected_registers: BTreeSet<&String> = rejected_registers.keys().collect();
    assert_eq!(rejected_registers.len(), lab_result.findings.len(), "{name}: {rejected_registers:?}, {lab_result:#?}");
    // Each of the lab's findings must concern a register that the independent checker rejects too.
    for violation in &lab_result.findings {
        let calls = violation.calls.iter();
        let violation_registers = registers(&Experiment {
            calls: calls.map(|call| experiment.calls[*call].clone()).collect(),
            ..experiment.clone()
        });
        assert!(
            violation_registers.keys().any(|register| rejected_registers.contains(register)),
            "{name}: {rejected_registers:?}, {violation:#?}"
        );
    }
}

/// Asserts that `examples/porcupine.go` reaches the expected result on the export of each named history.
pub(crate) fn assert_porcupine_agrees(cases: impl Iterator<Item = (String, Experiment, bool)>) {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    std::fs::write(file("main.go"), include_str!("../../../../examples/porcupine.go")).unwrap();
    let go = |arguments: &[&str]| {
        let output = Command::new("go").args(arguments).current_dir(&directory).output();
        output.is_ok_and(|output| output.status.success())
    };
    let has_module = go(&["mod", "init", "judge"]) && go(&["get", "github.com/anishathalye/porcupine"]);
    if !Prerequisite::Porcupine.check(has_module) {
        return;
    }
    assert!(go(&["build"]), "the example does not compile");
    for (name, history, is_linearizable) in cases {
        let mut lines = Vec::new();
        export::porcupine(&history, &mut lines).unwrap();
        std::fs::write(file("history.jsonl"), lines).unwrap();
        let output = Command::new(file("judge")).arg(file("history.jsonl")).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("registers are linearizable"), "{name}: {output:?}");
        assert_eq!(output.status.success(), is_linearizable, "{name}: {text}");
    }
}
