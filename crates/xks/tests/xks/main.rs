//! The clients of external key stores and HSMs, against their mocks.

mod hsm;
mod proxy;
mod troubles;
