//! A cluster seen from outside: its figures for Prometheus, its traces, and what a terminal shows.

mod exposure;
mod glance;
mod metrics;
mod readiness;
mod traces;
