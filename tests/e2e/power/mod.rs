//! Tests recovery from a power loss. All nodes fail at once under load, and lose every write that no `fsync` or
//! `fdatasync` covered. No acknowledged write may be lost.
//!
//! A preloaded library (`tests/powerloss`) simulates the power loss, and a `PowerSwitch` controls when it happens. The
//! same library fills the disk for the tests in `full_disk`.

mod audit;
mod first_start;
mod full_disk;
mod library;
mod nodes;
mod reset;
mod torn;
