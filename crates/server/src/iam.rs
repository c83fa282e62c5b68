//! The part of the IAM API that KMS users need, in the AWS Query protocol.
//!
//! `operations` lists the operations, and `parameters` validates a request. `call` finds and authorizes the request's
//! entity. The other modules implement the operations as edits of an identity, which the service
//! commits as one transaction.
//!
//! Source: IAM API Reference (version 2010-05-08), and its service model in botocore.

mod access_keys;
mod authorization_details;
mod call;
mod entity;
mod groups;
mod instance_profiles;
mod not_applied;
mod operations;
mod parameters;
mod permissions;
mod policies;
mod principals;
mod service_linked;
mod upstream;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use keyrum_service::{IdentityError, Operations, RequestContext, ServiceError};
use keyrum_state::{IdentityName, Refusal};
use keyrum_types::{AccountId, Region};

use crate::http::RequestUid;
use crate::protocol::error::ApiError;
use crate::protocol::query::{self, Form, Format, MemberValue, Members};
use crate::sigv4::SignatureClaim;
use call::Call;
pub use not_applied::Denial;
pub use operations::Operation;
pub use upstream::{UpstreamWrite, classify_upstream_write};

pub(crate) const API_VERSION: &str = crate::protocol::form::IAM_API_VERSION;
const NAMESPACE: &str = "https://iam.amazonaws.com/doc/2010-05-08/";

/// The kind of entity that an operation acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntityKind {
    User,
    Role,
    Group,
    InstanceProfile,
    Policy,
    Account,
}

impl EntityKind {
    /// Returns the kind as it appears in an ARN.
    fn resource_type(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Role => "role",
            Self::Group => "group",
            Self::InstanceProfile => "instance-profile",
            Self::Policy => "policy",
            Self::Account => "account",
        }
    }

    /// Returns the names of the members that hold an entity, a list of them, its name and its unique ID.
    fn members(self) -> KindMembers {
        let [one, list, name, id] = match self {
            Self::User | Self::Account => ["User", "Users", "UserName", "UserId"],
            Self::Role => ["Role", "Roles", "RoleName", "RoleId"],
            Self::Group => ["Group", "Groups", "GroupName", "GroupId"],
            Self::InstanceProfile => {
                ["InstanceProfile", "InstanceProfiles", "InstanceProfileName", "InstanceProfileId"]
            }
            Self::Policy => ["Policy", "Policies", "PolicyName", "PolicyId"],
        };
        KindMembers { one, list, name, id }
    }

    fn identity_name(self, account: AccountId, name: &str) -> IdentityName {
        let name = name.to_owned();
        match self {
            Self::User => IdentityName::User(account, name),
            Self::Role => IdentityName::Role(account, name),
            Self::Group => IdentityName::Group(account, name),
            Self::InstanceProfile => IdentityName::InstanceProfile(account, name),
            Self::Policy => IdentityName::Policy(account, name),
            Self::Account => IdentityName::Account(account),
        }
    }
}

struct KindMembers {
    one: &'static str,
    list: &'static str,
    name: &'static str,
    id: &'static str,
}

/// A request for an IAM operation that Keyrum implements. Its parameters are validated when it is executed.
pub struct Request {
    operation: &'static Operation,
    form: Form,
    /// The Region that the request is signed for, which selects the partition of its ARNs.
    region: Option<Region>,
    /// The response of another emulator that has accepted the request. It can hold a secret access key.
    upstream_response: Option<zeroize::Zeroizing<String>>,
}

impl Request {
    /// Parses a request.
    pub fn parse(parts: &Parts, body: &[u8]) -> Result<Self, ApiError> {
        Self::from_form(parts, query::form(parts, body))
    }

    /// Returns a request to a Region that no client has sent.
    pub(crate) fn new(operation: &'static Operation, form: Form, region: Region) -> Self {
        Self { operation, form, region: Some(region), upstream_response: None }
    }

    fn from_form(parts: &Parts, mut form: Form) -> Result<Self, ApiError> {
        let operation = Operation::of_form(&form);
        let Some(action) = form.remove("Action") else {
            return Err(ApiError::client("MissingAction", "The request must name an Action."));
        };
        form.remove("Version");
        let operation = operation.ok_or_else(|| {
            let message = format!(
                "Keyrum does not implement the IAM operation {action:.64}. It serves users, groups, roles, instance \
                 profiles, access keys, policies and tags in version {API_VERSION} of the API. For the rest of IAM, \
                 run another emulator behind `keyrum dev --forward URL`."
            );
            ApiError::client("InvalidAction", message)
        })?;
        let claim = SignatureClaim::parse(parts).ok().flatten();
        Ok(Self {
            operation,
            form,
            region: claim.and_then(|claim| claim.region().parse().ok()),
            upstream_response: None,
        })
    }

    /// Returns the operation's name.
    pub fn name(&self) -> &'static str {
        self.operation.name
    }

    /// Returns whether the operation writes.
    pub fn is_write(&self) -> bool {
        self.operation.is_write()
    }

    /// Returns the known parameters as JSON, for an audit record. None of them is a secret.
    pub fn for_audit(&self) -> Vec<u8> {
        parameters::for_audit(self)
    }
}

/// The result of an IAM operation.
pub struct Output(Members);

/// Executes a request. `other` converts the errors that are not specific to IAM.
pub(crate) async fn execute(
    service: &Operations,
    context: &RequestContext,
    request: &Request,
    other: impl FnOnce(ServiceError) -> ApiError,
) -> Result<Output, ApiError> {
    parameters::validate(request)?;

    let result = service.identities().run_iam_request(context, request.region.as_ref(), |transaction| {
        let members = (request.operation.run)(&mut Call::authorize(transaction, request)?)?;

        // The endpoint may send a read to a second node, which would repeat its change.
        let has_change = transaction.put.is_some() || transaction.delete.is_some();
        assert!(request.is_write() || !has_change, "{} is listed as a read, but changes an identity", request.name());
        if context.dry_run {
            (transaction.put, transaction.delete) = (None, None);
        }
        Ok::<_, ApiError>(members)
    });
    let result = result.await.map_err(|error| {
        let message = error.to_string();
        match error {
            IdentityError::Service(ServiceError::Refused(refusal)) => match refusal {
                Refusal::TooManyIdentities { .. } => conflict("LimitExceeded", message),
                Refusal::NotReconciled { .. } => conflict("KeyrumNotReconciled", message),
                Refusal::IdentityIdTaken { .. } => conflict("EntityAlreadyExists", message),
                Refusal::InvalidIdentity { .. }
                    if matches!(request.name(), "DeletePolicy" | "DeleteGroup" | "DeleteRole") =>
                {
                    conflict("DeleteConflict", message)
                }
                Refusal::InvalidIdentity { .. } => invalid_input(message),
                refusal => other(refusal.into()),
            },
            IdentityError::Service(error) => other(error),
            IdentityError::Contended { .. } => conflict("ConcurrentModification", message),
            _ => invalid_input(message),
        }
    })?;
    result.map(Output)
}

fn conflict(code: &'static str, message: impl Into<String>) -> ApiError {
    ApiError { status: 409, ..ApiError::client(code, message.into()) }
}

fn no_such_entity(message: String) -> ApiError {
    ApiError { status: 404, ..ApiError::client("NoSuchEntity", message) }
}

fn invalid_input(message: impl Into<String>) -> ApiError {
    ApiError::client("InvalidInput", message.into())
}

/// Returns the HTTP response for the result of the operation `name`.
pub fn http_response(name: &str, output: Output, id: RequestUid) -> Response<Full<Bytes>> {
    let (response, result) = (format!("{name}Response"), format!("{name}Result"));
    let mut members = Vec::new();
    // Clients require the result element of an operation that has an output structure, even an empty one.
    if !output.0.is_empty() || name == "UpdateRole" {
        members.push((&*result, MemberValue::Group(output.0)));
    }
    members.push(("ResponseMetadata", query::request_id(id)));
    query::xml_response(200, NAMESPACE, &response, &members)
}

/// Returns an error response in IAM's format.
pub fn error_response(error: &ApiError, id: RequestUid) -> Response<Full<Bytes>> {
    let code = if error.status == 500 { "ServiceFailure" } else { error.code };
    query::error_response(&ApiError { code, ..error.clone() }, id, Format::Xml, NAMESPACE)
}
