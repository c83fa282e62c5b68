//! End-to-end tests of authorization: key policies, IAM policies, grants and condition keys. The tests send signed
//! requests to running clusters that have declared identities.

mod callers;
mod conditions;
mod delayed;
mod explainer;
mod grants;
mod key_stores;
mod matrix;
mod multiple_permissions;
mod organizations;
mod other_services;
mod requests;
mod revocations;
mod sessions;
mod stored_policies;
mod table;
