//! The HTTP layer of a node: connections, the protocols of KMS, signature verification, request validation, error
//! responses, metrics and the admin API.
//!
//! This crate defines the wire format of the KMS API. It makes no decisions about keys. Its [`Backend`] passes each
//! valid request to `keyrum-service`, and converts the result to a response or to an AWS error.
//!
//! A listener is an [`http::Server`] with a handler. [`Admin`] is the handler for the admin API of one node. The
//! handlers for the KMS API are in `keyrum-endpoint`.

pub mod admin;
mod api_request;
pub mod audit;
mod backend;
mod call_outcome;
pub mod client_context;
pub mod decision;
pub mod explain;
pub mod http;
pub mod iam;
pub mod metrics;
mod operations;
pub mod paths;
pub mod protocol;
mod request_feed;
pub mod role_url;
pub mod service_call;
pub mod sigv4;
pub mod sts;
pub mod tagging;

pub use admin::{
    Admin, Chunk, HostRouteHandler, HostRoutes, IdentitiesForm, IdentityFileError, RecoveryRequest, decode_key_views,
    decode_recovery_body, history, recovery_body,
};
pub use api_request::{ApiAction, ApiRequest, ApiService};
pub use backend::Backend;
pub use call_outcome::{CallOutcome, FailingFault};
pub use http::secret_token::SecretToken;
pub use keyrum_service::SelectedRole;
pub use metrics::{DiskMetrics, NodeMetrics, NodeMetricsSource, RequestMetrics, RequestTotals, SyncHistogram};
pub use operations::write_metadata as write_key_metadata;
pub use protocol::error::{ApiError, kms_error_names};
pub use request_feed::{FeedPage, RecentCall, RequestFeed};
pub use sigv4::{AcceptedCredentials, ReceivedRequest, StandaloneVerifier};

/// Parses the service model now, so that the first request does not have to.
pub fn warm_up() {
    protocol::model::Model::get();
}
