//! The interface between an endpoint, which receives and authenticates API requests, and a node, which executes them.
//! The `operations` module implements it for the node's service.

use std::future::ready;

use keyrum_runtime::BoxFuture;
use keyrum_service::{
    AssumeRoleInput, AssumeRoleOutput, GetSessionTokenInput, RequestContext, Retry, TemporaryCredentials,
};
use keyrum_state::KeyRef;
use keyrum_types::{NodeId, TaggingOperation};

use crate::explain::denied::{DeniedCall, ExplainedDenial};
use crate::iam;
use crate::protocol::error::ApiError;
use crate::protocol::fields::Fields;
use crate::protocol::model::OperationModel;
use crate::sigv4::CredentialSource;
use crate::sts::CallerIdentity;
use crate::tagging::Search;

/// The interface through which an endpoint calls one node. Outside tests, only `Service` implements it.
pub trait Backend: Send + Sync + 'static {
    /// Returns whether this node believes that it is its Region's leader.
    fn is_leader(&self) -> bool;

    /// Returns the node's term and id. Unlike in textbook Raft, a term can have several successive leaders, so an
    /// endpoint compares these pairs: the greatest one belongs to the newest leader.
    fn leader_rank(&self) -> (u64, NodeId) {
        (0, 0)
    }

    /// Returns the log index of the node's own state.
    fn state_index(&self) -> keyrum_types::LogIndex {
        0
    }

    /// Returns whether CreateKey accepts LocalStack's special tags, with which the caller chooses the key's id and
    /// material.
    fn has_custom_tags(&self) -> bool {
        false
    }

    /// Returns whether a `lag` fault is active on this node.
    fn is_lagging(&self) -> bool {
        false
    }

    /// Returns whether this node is running, which is false once it has stopped.
    fn is_running(&self) -> bool;

    /// Returns whether this node can serve requests now.
    fn is_ready(&self) -> bool {
        self.is_running()
    }

    /// Returns a future that completes once a newly created Region can authorize requests, or `None` if it already can.
    fn admission(&self) -> Option<BoxFuture<'_, Result<(), ApiError>>> {
        None
    }

    /// Executes one KMS operation, and returns the response's body.
    fn call<'a>(
        &'a self,
        operation: &'static OperationModel,
        context: &'a RequestContext,
        input: Fields<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, ApiError>>;

    /// Returns the credentials in this node's own state, or in the view of a retry.
    fn credentials(&self, retry: Option<&Retry>) -> Box<dyn CredentialSource + '_>;

    /// Gives a retry a view of the Region's latest state.
    fn read_for_retry<'a>(&'a self, _retry: &'a Retry) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(ready(Ok(())))
    }

    /// Returns all names of the keys that a request refers to, by identifier or by ciphertext.
    fn key_names(&self, _context: &RequestContext, _identifiers: &[&str], _ciphertext: Option<&[u8]>) -> Vec<String> {
        Vec::new()
    }

    /// Resolves a key identifier in this node's current state.
    fn resolve_key(&self, _context: &RequestContext, _identifier: &str) -> Option<KeyRef> {
        None
    }

    /// Returns the explanation of why a request was denied.
    fn explain(&self, _call: DeniedCall) -> BoxFuture<'static, ExplainedDenial> {
        Box::pin(ready(ExplainedDenial::default()))
    }

    /// Fails if this node's Region rejects all IAM writes at the moment.
    fn check_iam_writable(&self) -> Result<(), ApiError> {
        Ok(())
    }

    /// Executes an IAM operation.
    fn iam<'a>(
        &'a self,
        _context: &'a RequestContext,
        request: &'a iam::Request,
    ) -> BoxFuture<'a, Result<iam::Output, ApiError>> {
        Box::pin(ready(Err(ApiError::unimplemented_operation(request.name()))))
    }

    /// Executes a search of the tagging API, and returns the response's body.
    fn search_tags<'a>(
        &'a self,
        _context: &'a RequestContext,
        search: &'a Search,
    ) -> BoxFuture<'a, Result<Vec<u8>, ApiError>> {
        Box::pin(ready(Err(ApiError::unimplemented_operation(search.operation().name()))))
    }

    /// Authorizes a write of the tagging API as a whole. [`call`](Self::call) then changes each key.
    fn permit_tagging<'a>(
        &'a self,
        _context: &'a RequestContext,
        operation: TaggingOperation,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(ready(Err(ApiError::unimplemented_operation(operation.name()))))
    }

    /// Executes STS GetCallerIdentity.
    fn get_caller_identity<'a>(
        &'a self,
        context: &'a RequestContext,
    ) -> BoxFuture<'a, Result<CallerIdentity, ApiError>>;

    /// Executes STS AssumeRole.
    fn assume_role<'a>(
        &'a self,
        context: &'a RequestContext,
        input: AssumeRoleInput,
    ) -> BoxFuture<'a, Result<AssumeRoleOutput, ApiError>>;

    /// Executes STS GetSessionToken.
    fn get_session_token<'a>(
        &'a self,
        context: &'a RequestContext,
        input: GetSessionTokenInput,
    ) -> BoxFuture<'a, Result<TemporaryCredentials, ApiError>>;
}
