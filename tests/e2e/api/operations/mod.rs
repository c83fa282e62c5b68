//! Tests of the KMS operations, one module per group of operations.

mod agreement;
mod asymmetric_encryption;
mod aws_managed_keys;
mod data_key_pairs;
mod grants;
mod import;
mod key_specs;
mod last_usage;
mod macs;
mod policies;
mod recipients;
mod rotation;
mod signing;
mod smoke;
mod symmetric_encryption;
