//! Tests a cluster that spans three hosts, each emulated by a network namespace with its own addresses.

#[cfg(target_os = "linux")]
mod net;
#[cfg(target_os = "linux")]
mod three;

#[cfg(target_os = "linux")]
const REGIONS: [&str; 2] = [keyrum_tests::sdk::FIRST_REGION, keyrum_tests::sdk::SECOND_REGION];
