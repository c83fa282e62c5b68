//! Generates the pages in `docs/reference`, with one test per page. A test fails when its page is stale, and
//! `make reference` regenerates all of them.

mod cli;
mod config_files;
mod control_api;
mod differences;
mod environment;
mod experiments;
mod help;
mod lab;
mod markdown;
mod metrics;
mod scenario;
mod schema;
mod serde_attributes;
mod source;
