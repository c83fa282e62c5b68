//! The end-to-end tests, one module per area. They share one binary because each binary compiles the AWS SDK's generic
//! code and links it again.

mod api;
mod audit;
mod authorization;
mod cluster;
mod commands;
mod conformance;
mod console;
mod control;
mod drop_in;
mod failover;
mod fault;
mod handle;
mod hosts;
mod lab;
mod monitoring;
mod power;
mod regions;
mod report;
mod xks;
