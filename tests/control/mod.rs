//! The control plane: one contract for every run mode, and the HTTP API's guards.

mod contract;
mod deterministic;
mod discovery;
mod gitignore;
mod http;
mod overload;
mod site;
