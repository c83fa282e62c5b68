//! The operations that a fault can affect, and the errors that AWS can return for each.
//!
//! Sources: the service models; "Common Errors" and each action's errors in the API references of KMS, STS and IAM.

use std::sync::LazyLock;

use keyrum_server::ApiAction;
use keyrum_server::protocol::model::{Model, ModelError, OperationModel};
use keyrum_server::sts::StsAction;

/// An error's name and its HTTP status.
type ErrorKind = (&'static str, u16);

/// The errors that every operation of KMS and the tagging API can return although their models do not list them.
const RPC_ERRORS: [ErrorKind; 8] = [
    ("AccessDeniedException", 400),
    ("ExpiredTokenException", 400),
    ("InternalFailure", 500),
    ("InvalidSignatureException", 400),
    ("ServiceUnavailable", 503),
    ("ThrottlingException", 400),
    ("UnrecognizedClientException", 400),
    ("ValidationException", 400),
];

/// The errors that every operation of STS and IAM can return.
const QUERY_ERRORS: [ErrorKind; 7] = [
    ("AccessDenied", 403),
    ("ExpiredToken", 403),
    ("InvalidClientTokenId", 403),
    ("ServiceUnavailable", 503),
    ("SignatureDoesNotMatch", 403),
    ("Throttling", 400),
    ("ValidationError", 400),
];

const REGION_DISABLED: ErrorKind = ("RegionDisabledException", 403);

/// The errors of IAM writes that do not depend on the operation's entities.
const IAM_WRITE_ERRORS: [ErrorKind; 2] = [("ConcurrentModification", 409), ("LimitExceeded", 409)];

/// Returns the errors that AWS can return for an action, or `None` if no fault affects the action.
fn errors_of(action: ApiAction) -> Option<Vec<ErrorKind>> {
    Some(match action {
        ApiAction::Kms(operation) => with_rpc_errors(&OperationModel::of(operation).errors),
        ApiAction::Tagging(operation) => with_rpc_errors(&Model::get().tagging_operation(operation).errors),
        ApiAction::Sts(action) => {
            let own: &[ErrorKind] = match action {
                StsAction::AssumeRole | StsAction::GetSessionToken => &[REGION_DISABLED],
                StsAction::AssumeRoleWithWebIdentity => &[
                    REGION_DISABLED,
                    ("IDPCommunicationError", 400),
                    ("IDPRejectedClaim", 403),
                    ("InvalidIdentityToken", 400),
                ],
                StsAction::GetCallerIdentity => &[],
                // It is part of a test's set-up.
                StsAction::KeyrumCreateSession => return None,
            };
            [&QUERY_ERRORS, &[("InternalFailure", 500)][..], own].concat()
        }
        ApiAction::Iam(_) => {
            let own = if action.is_write() { &IAM_WRITE_ERRORS[..] } else { &[] };
            [&QUERY_ERRORS, &[("ServiceFailure", 500), ("NoSuchEntity", 404)][..], own].concat()
        }
    })
}

fn with_rpc_errors(own: &[ModelError]) -> Vec<ErrorKind> {
    let own = own.iter().map(|error| (error.name, if error.is_server_error { 500 } else { 400 }));
    RPC_ERRORS.into_iter().chain(own).collect()
}

/// An [`ApiAction`] under the names by which a fault selects it.
#[derive(Debug)]
pub struct ApiOperation {
    /// The service: `kms`, `sts`, `iam` or `tagging`.
    pub service: &'static str,
    /// The operation's name.
    pub name: &'static str,
    /// The errors that it can return.
    pub(super) errors: Vec<ErrorKind>,
}

impl ApiOperation {
    /// Returns all operations, those of KMS first.
    pub(super) fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<ApiOperation>> = LazyLock::new(|| {
            let operation = |action: ApiAction| {
                Some(ApiOperation { service: action.service().name(), name: action.name(), errors: errors_of(action)? })
            };
            ApiAction::all().filter_map(operation).collect()
        });
        &ALL
    }

    /// Returns the operation of this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().iter().find(|operation| operation.name == name)
    }

    /// Returns an error's name and status, or `None` if the operation never returns it.
    pub(super) fn error(&self, name: &str) -> Option<ErrorKind> {
        self.errors.iter().copied().find(|(known, _)| *known == name)
    }

    /// Returns whether the operation has this name, or a pattern such as `*` or `sts:*` covers it.
    pub(super) fn is_selected_by(&self, selector: &str) -> bool {
        selector == self.name || selector == "*" || selector.strip_suffix(":*") == Some(self.service)
    }
}
