//! A cluster over three hosts with addresses of their own.

#[cfg(target_os = "linux")]
mod net;
#[cfg(target_os = "linux")]
mod three;

#[cfg(target_os = "linux")]
const REGIONS: [&str; 2] = [keyrum_tests::sdk::HERE, keyrum_tests::sdk::THERE];
