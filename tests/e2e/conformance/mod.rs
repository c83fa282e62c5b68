//! Checks the whole API against two documents of AWS KMS: the service model and the table of key states. Each check
//! runs in both protocols, but only the one in JSON is part of the gate.

mod client;
mod coverage;
mod key_states;
mod prepared_keys;
mod service_model;
