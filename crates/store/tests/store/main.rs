//! Tests of the store on real and simulated disks.

mod crashes;
mod damaged_history;
mod expected;
mod history;
mod presence;
mod real;
mod released;
mod slow_syncs;
