//! Tests of the decision of node 1, which leads five nodes.

use super::*;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Returns the evidence of a stalled leader with narrow links, whose followers have these transmit times.
fn stalled(times_ms: &[u64]) -> Evidence {
    Evidence {
        voters: (1..=5).collect(),
        is_stalled: true,
        quorum: [2, 3, 4, 5].into(),
        transmit_times: (2..).zip(times_ms.iter().copied().map(ms)).collect(),
        ..Evidence::default()
    }
}

/// Returns the plan if all followers have wide links and fast disks.
fn usual_plan() -> Plan {
    Plan {
        quorum: [2, 3, 4, 5].into(),
        in_flight_wait: ms(6_000),
        silence: ms(4_200),
        head_start: ms(2_100),
        abstention: ms(10_200),
    }
}

/// Catches a leader that leaves although no other would do better, one that stays although another would, a head start
/// for nodes that cannot elect a leader, and an abstention that grows with each attempt or without limit.
#[test]
fn a_leader_leaves_only_for_a_better_one() {
    use Decision::{GiveWay, Stay, Transfer};

    let narrow = || stalled(&[10, 10, 10, 10]);
    let hung = || Evidence { is_disk_hung: true, is_stalled: false, ..narrow() };
    for (case, evidence, expected) in [
        ("narrow links", narrow(), GiveWay(usual_plan())),
        ("no other quorum", Evidence { quorum: [].into(), ..stalled(&[]) }, Stay),
        ("the stall has ended", Evidence { is_stalled: false, ..narrow() }, Stay),
        ("links nearly as wide", Evidence { own_transmit_time: Some(ms(80)), ..narrow() }, Stay),
        ("much narrower links", Evidence { own_transmit_time: Some(ms(81)), ..narrow() }, GiveWay(usual_plan())),
        ("links wide enough", Evidence { own_transmit_time: Some(ms(50)), ..stalled(&[1, 1, 1, 1]) }, Stay),
        ("hung", hung(), Transfer([2, 3, 4, 5].into())),
        ("hung without another quorum", Evidence { quorum: [].into(), ..hung() }, Stay),
        ("hung and stalled", Evidence { is_stalled: true, ..hung() }, GiveWay(usual_plan())),
        (
            "one narrow follower",
            stalled(&[10, 10, 10, 500]),
            GiveWay(Plan { quorum: [2, 3, 4].into(), ..usual_plan() }),
        ),
        ("two narrow followers", stalled(&[10, 10, 500]), GiveWay(usual_plan())),
        (
            "the slowest disks",
            Evidence { probe_time: ms(12_000), ..narrow() },
            GiveWay(Plan { silence: ms(13_200), head_start: ms(6_600), abstention: ms(28_200), ..usual_plan() }),
        ),
        (
            "a third attempt",
            Evidence { earlier_attempts: 2, ..narrow() },
            GiveWay(Plan { silence: ms(16_800), head_start: ms(8_400), ..usual_plan() }),
        ),
    ] {
        assert_eq!(decide(evidence), expected, "{case}");
    }
}
