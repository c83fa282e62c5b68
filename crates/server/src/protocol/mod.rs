//! The KMS JSON protocol: the service model, JSON parsing and writing, request validation and the API's error type.
//! `query` has the protocol of STS and IAM.

mod blob_encoding;
pub(crate) mod error;
pub mod fields;
pub mod form;
pub mod json;
pub mod model;
pub(crate) mod query;
pub mod query_response;
pub mod validate;
