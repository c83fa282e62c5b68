//! Generates the pages in `docs/reference`, with one test per page. A test fails when its page is stale, and
//! `make reference` regenerates all of them.

mod cli;
mod control_api;
mod environment;
mod files;
mod help;
mod metrics;
mod operations;
mod scenario;
mod schema;
mod serde_attributes;
mod source;
mod text;
