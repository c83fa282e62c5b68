//! Checks the whole API against two documents of AWS KMS: the service model and the table of key states.

mod client;
mod coverage;
mod key_states;
mod prepared_keys;
mod service_model;
