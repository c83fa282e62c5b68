//! End-to-end tests of the `keyrum lab` commands.

mod application;
mod catalog;
mod compare;
mod controls;
mod examples;
mod explore;
#[cfg(target_os = "linux")]
mod families;
mod fault_table;
mod game_day;
mod hosts;
mod packets;
mod parity;
mod power;
mod recovery;
mod run;
mod sim;
mod sweep;
mod verdicts;

/// Returns the lab's output as one line, so that a phrase is found wherever it was wrapped.
fn unwrapped(text: &str) -> String {
    Vec::from_iter(text.lines().map(str::trim)).join(" ")
}
