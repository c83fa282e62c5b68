//! Checks the whole API against the service model, the table of key states and recorded responses of AWS KMS. Each
//! check runs in both protocols, but for the first two, only the one in JSON is part of the gate.

mod client;
mod coverage;
mod key_states;
mod prepared_keys;
mod recorded;
mod service_model;
