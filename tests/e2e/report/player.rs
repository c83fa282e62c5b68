//! Tests the report's player, which animates the nodes and messages of a run.

use std::collections::BTreeSet;

use keyrum_lab::animation::{Animation, LogState, MessageKind, Messages, Role};
use keyrum_lab::experiment::FaultWindow;
use keyrum_tests::Browser;

use super::{
    DARK, DESKTOP_HEIGHT, LIGHT, VIEWPORT_ONLY, assert_no_overflow, painted_pixels, sample, save_screenshot, text_of,
    write_report,
};

/// Returns an animation of a leader's heartbeats, in which every tenth heartbeat is lost.
fn heartbeat_animation() -> Animation {
    let count = 6_000;
    let (interval, latency, never_arrived) = (10, 8, -1);
    Animation {
        hosts: ["us-east-1/1", "us-east-1/2", "us-east-1/3", "client-1"].map(str::to_owned).to_vec(),
        // Each row has the time, the index in `hosts` and the new role.
        roles: vec![(0, 0, Role::Candidate), (5, 0, Role::Leader), (5, 1, Role::Follower), (5, 2, Role::Down)],
        logs: vec![
            (5, 0, LogState { last: 40, term: 2, committed: 30, is_learner: false }),
            (5, 1, LogState { last: 10, term: 1, committed: 10, is_learner: true }),
        ],
        // No message is omitted by sampling.
        sampling_interval: 1,
        messages: Messages {
            since_previous_ms: vec![interval; count],
            in_flight_ms: (0..count).map(|nth| if nth % 10 == 9 { never_arrived } else { latency }).collect(),
            from: vec![0; count],
            to: (0..count).map(|nth| 1 + nth % 3).collect(),
            kinds: vec![MessageKind::Entries; count],
        },
    }
}

/// Catches a player that cannot be controlled by mouse, keyboard or link, or that is too wide for its window. Also
/// catches a player that shows nothing if no messages were recorded, as in runs on real processes.
#[test]
fn a_run_can_be_played() {
    let dir = tempfile::tempdir().unwrap();
    let mut experiment = sample::experiment();
    let without_messages = write_report(dir.path(), &experiment);
    let Some(mut browser) = Browser::start() else {
        return;
    };
    browser.set_viewport(1600, DESKTOP_HEIGHT, LIGHT);
    browser.open(&without_messages);
    assert!(painted_pixels(&mut browser, "#stage") > 2000);
    experiment.animation = heartbeat_animation();
    let file = write_report(dir.path(), &experiment);
    for (width, dark) in [(1600, LIGHT), (400, DARK)] {
        browser.set_viewport(width, DESKTOP_HEIGHT, dark);
        browser.open(&file);
        browser.wait_for_paint();
        assert_no_overflow(&mut browser, width);
        // A link selects a moment, and scrolls to the player.
        browser.evaluate("location.hash = '#t=12.504'");
        browser.wait_for_paint();
        assert_eq!(text_of(&mut browser, "#moment"), "12.504 s");
        let is_scrolled = "scrollY > 0 && document.getElementById('stage').getBoundingClientRect().top > 0";
        assert_eq!(browser.evaluate(is_scrolled), true);
        assert!(text_of(&mut browser, "#now").contains("us-east-1: node 1 is leader in term"));
        // Each log has its indexes, and a bar of its length.
        let rows = "[...document.querySelectorAll('#logs tbody tr')].slice(0, 2)";
        let cells =
            browser.evaluate(&format!("{rows}.map((row) => [...row.cells].map((c) => c.textContent)).join(' ')"));
        assert_eq!(cells, "1 leader,,30,40,2 2 learner,,10,10,1");
        let widths = format!("{rows}.map((row) => row.querySelector('.committed').offsetWidth)");
        assert_eq!(browser.evaluate(&format!("{widths}.reduce((long, short) => Math.round(long / short))")), 3);
        assert_eq!(browser.evaluate(&format!("{widths}[0] > 200")), true);
        // The arrow key advances by 0.1 s, and `n` jumps to the next event.
        let before = browser.evaluate("document.getElementById('stage').toDataURL()");
        browser.evaluate("document.getElementById('stage').focus()");
        browser.press("ArrowRight");
        assert_eq!(text_of(&mut browser, "#moment"), "12.604 s");
        assert_eq!(browser.evaluate("location.hash"), "#t=12.604");
        browser.press("n");
        let after = browser.evaluate("document.getElementById('stage').toDataURL()");
        assert_ne!(before, after, "the next event looks the same");
        // The button starts playing, and the space bar pauses.
        let start_moment = text_of(&mut browser, "#moment");
        browser.evaluate("document.getElementById('play').click()");
        while text_of(&mut browser, "#moment") == start_moment {
            browser.wait_for_paint();
        }
        browser.press(" ");
        assert_eq!(text_of(&mut browser, "#play"), "Play");
        save_screenshot(&format!("player-{width}"), &browser.screenshot(VIEWPORT_ONLY));
        let errors = browser.problems();
        assert!(errors.is_empty(), "{errors:#?}");
    }
}

/// Catches a cut link that the player does not draw or name, or whose direction it does not show.
#[test]
fn cut_links_are_drawn_with_their_direction() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut browser) = Browser::start() else {
        return;
    };
    browser.set_viewport(1600, DESKTOP_HEIGHT, LIGHT);
    let mut pictures = BTreeSet::new();
    for (links, text) in [
        (&[][..], "cut"),
        (&[(1, 2)], "us-east-1/1 → us-east-1/2"),
        (&[(2, 1)], "us-east-1/2 → us-east-1/1"),
        (&[(1, 2), (2, 1)], "us-east-1/1 ↔ us-east-1/2"),
    ] {
        let name = |node: &u64| format!("us-east-1/{node}");
        let mut experiment = sample::experiment();
        experiment.faults = vec![FaultWindow {
            kind: "cut".into(),
            cut_links: (links.iter()).map(|(from, to)| (name(from), name(to))).collect(),
            ..FaultWindow::default()
        }];
        browser.open(&write_report(dir.path(), &experiment));
        browser.evaluate("location.hash = '#t=12.504'");
        browser.wait_for_paint();
        assert!(text_of(&mut browser, "#faulty").contains(text));
        let picture = browser.evaluate("document.getElementById('stage').toDataURL()");
        assert!(pictures.insert(picture.to_string()), "{links:?}");
    }
}
