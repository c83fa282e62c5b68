//! Tests of the checkers of session guarantees (such as monotonic reads and read-your-writes) and of `stale-reads`, on
//! handwritten histories.
//!
//! The first argument of a call, such as `(1, 2)`, is its start and end time. `by_client` and `local_read` take a
//! client's number and a node's ID. The last argument of `assert_fails` lists the calls of the expected counterexample,
//! by their position in the history.

use keyrum_checkers::experiment::FaultWindow;

use super::*;

const KEY: &str = "k1";

/// Returns a history with two writes by the first client, followed by local reads by the second. Each read is given as
/// its node and the value that it returns.
fn writes_then_reads(observed: &[(u64, &str)]) -> Vec<Call> {
    let mut calls = vec![create_key((1, 2), KEY), tag_key((3, 4), KEY, "1"), tag_key((5, 6), KEY, "2")];
    for (nth, (node, value)) in (1..).zip(observed) {
        let read = list_tags((nth * 10, nth * 10 + 1), KEY, Some(value));
        calls.push(by_client(1, local_read(*node, read)));
    }
    calls
}

/// Catches undetected reads from one node that go back in time, and a lagging second node that is mistaken for that.
#[test]
fn reads_of_one_node_do_not_go_back() {
    assert_holds("monotonic-reads", writes_then_reads(&[(1, "1"), (1, "1"), (1, "2")]));
    assert_fails("monotonic-reads", writes_then_reads(&[(1, "2"), (1, "1")]), &[0, 1, 2, 3, 4]);
    let two_nodes = writes_then_reads(&[(1, "2"), (2, "1")]);
    assert_holds("monotonic-reads", two_nodes.clone());
    assert_fails("monotonic-reads-anywhere", two_nodes, &[0, 1, 2, 3, 4]);
    let result = run_checker("monotonic-reads", writes_then_reads(&[]));
    assert_eq!(result.verdict, CheckVerdict::Unknown, "a history without weak reads must have an unknown verdict");
}

/// Catches a guarantee that is enforced across a node's restart, or that is waived for a fault that restarts no node.
#[test]
fn a_restart_ends_a_session() {
    let verdict_with_fault = |ends_sessions, node| {
        let mut experiment = experiment(writes_then_reads(&[(1, "2"), (1, "1")]));
        // The fault falls between the two reads from node 1, which start at 10 and 20.
        experiment.faults.push(FaultWindow {
            ends_sessions,
            description: String::new(),
            region: Some(REGION.to_owned()),
            nodes: vec![node],
            from_us: 12,
            until_us: Some(13),
            effects: None,
            ..FaultWindow::default()
        });
        checker_by_name("monotonic-reads").unwrap().check(&experiment).verdict
    };
    assert_eq!(verdict_with_fault(Some(true), 1), CheckVerdict::True);
    assert_eq!(verdict_with_fault(None, 1), CheckVerdict::True);
    assert_eq!(verdict_with_fault(Some(true), 2), CheckVerdict::False);
    assert_eq!(verdict_with_fault(Some(false), 1), CheckVerdict::False);
}

/// Catches a weak read that may return a value before its write has started.
#[test]
fn no_read_returns_a_future_write() {
    let mut calls = writes_then_reads(&[(1, "2"), (1, "3")]);
    calls.push(tag_key((50, 51), KEY, "3"));
    assert_fails("monotonic-reads", calls, &[0, 4, 5]);
}

/// Catches a client that may miss its own writes, and a client that is required to see the writes of others.
#[test]
fn a_client_reads_its_own_writes() {
    let read_by = |client, value| {
        let mut calls = writes_then_reads(&[]);
        calls.push(by_client(client, local_read(3, list_tags((10, 11), KEY, Some(value)))));
        calls
    };
    let (writer, other_client) = (0, 1);
    assert_holds("read-your-writes", read_by(writer, "2"));
    assert_holds("read-your-writes", read_by(other_client, "1"));
    assert_fails("read-your-writes", read_by(writer, "1"), &[1, 2, 3]);
    // The reads go back and forth, but never to a state before the client's own write.
    let mut calls = vec![create_key((1, 2), KEY), by_client(1, tag_key((3, 4), KEY, "1")), tag_key((5, 6), KEY, "2")];
    for (at, value) in [(10, "2"), (20, "1"), (30, "2")] {
        calls.push(by_client(1, local_read(3, list_tags((at, at + 1), KEY, Some(value)))));
    }
    assert_holds("read-your-writes", calls);
}

/// Catches a client's writes that become visible in a different order than it made them.
#[test]
fn a_clients_writes_keep_their_order() {
    assert_holds("monotonic-writes", writes_then_reads(&[(1, "1"), (1, "2")]));
    assert_fails("monotonic-writes", writes_then_reads(&[(1, "2"), (1, "1")]), &[0, 1, 2, 3, 4]);
    // Concurrent writes of two different clients may become visible in either order.
    let mut calls = writes_then_reads(&[(1, "2"), (1, "1")]);
    calls[2].client = 2;
    calls[1].end_us = Some(60);
    calls[2].end_us = Some(60);
    assert_holds("monotonic-writes", calls);
}

/// Catches a write that becomes visible before the state that its client had read earlier.
#[test]
fn writes_follow_earlier_reads() {
    let calls = |first: &str, then: &str| {
        vec![
            create_key((1, 2), KEY),
            tag_key((3, 4), KEY, "1"),
            by_client(1, local_read(1, list_tags((5, 6), KEY, Some("1")))),
            by_client(1, tag_key((7, 8), KEY, "2")),
            by_client(2, local_read(2, list_tags((9, 10), KEY, Some(first)))),
            by_client(2, local_read(2, list_tags((11, 12), KEY, Some(then)))),
        ]
    };
    assert_holds("writes-follow-reads", calls("1", "2"));
    assert_fails("writes-follow-reads", calls("2", "1"), &[0, 1, 2, 3, 4, 5]);
}

/// Catches stale reads that are not counted, or whose age is wrong.
#[test]
fn stale_reads_are_counted() {
    assert_holds("stale-reads", writes_then_reads(&[(1, "2")]));
    let result = run_checker("stale-reads", writes_then_reads(&[(1, "2"), (1, "1"), (2, "1")]));
    assert_eq!(result.verdict, CheckVerdict::False);
    let violations: Vec<_> = result.findings.iter().map(|violation| violation.calls.clone()).collect();
    assert_eq!(violations, [[1, 2, 4], [1, 2, 5]]);
    // The second write ended at 6, and the stale reads started at 20 and 30.
    assert!(result.about.starts_with("2 of 3 local or eventual reads were stale, by up to 0.024 ms"), "{result:#?}");
    let invented = run_checker("stale-reads", writes_then_reads(&[(1, "7")]));
    assert!(invented.findings[0].finding.message.contains("returned a value that never existed"));
    // The verdict is unknown if the linearizable calls themselves have no valid order.
    let mut broken = writes_then_reads(&[(1, "1")]);
    broken.push(list_tags((40, 41), KEY, Some("1")));
    assert_eq!(run_checker("stale-reads", broken).verdict, CheckVerdict::Unknown);
}
