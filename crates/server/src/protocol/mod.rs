//! The protocols of KMS: the service model, JSON and CBOR, request validation and the API's error type.
//! `query` has the protocol of STS and IAM.

pub(crate) mod blob_encoding;
pub mod cbor;
pub(crate) mod error;
pub mod fields;
pub mod form;
pub mod json;
pub mod model;
pub(crate) mod query;
pub mod query_response;
pub mod rpc;
pub mod validate;
