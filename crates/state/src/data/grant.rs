//! A grant, its terms and its constraints.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::Constraints;
use keyrum_types::{AccountId, GrantId, GrantOperation, Region, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::key::KeyRef;

/// The grantee or the retiring principal of a grant.
///
/// Stored in snapshots: variants must never change their meaning or position.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GrantPrincipal {
    /// A user, role, session, federated user or an account's root, by its ARN or by the unique ID that it is bound
    /// to.
    Aws(String),
    /// An AWS service, such as `sqs.amazonaws.com` or `sqs.us-east-1.amazonaws.com`.
    Service(String),
}

/// The conditions under which a grant applies. A request must meet every constraint that is set.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantConstraints {
    /// The request's encryption context must equal this one.
    pub context_equals: Option<BTreeMap<String, String>>,
    /// The request's encryption context must include these pairs.
    pub context_subset: Option<BTreeMap<String, String>>,
    /// The ARN of the resource on whose behalf a service must make the request.
    pub source_arn: Option<String>,
}

impl GrantConstraints {
    /// Borrows the constraints in the form that `keyrum-authz` evaluates.
    pub(crate) fn view(&self) -> Constraints<'_> {
        Constraints {
            context_equals: self.context_equals.as_ref(),
            context_subset: self.context_subset.as_ref(),
            source_arn: self.source_arn.as_deref(),
        }
    }
}

/// The contents of a grant that the CreateGrant request specifies.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantTerms {
    /// The grant's name. Repeating a request with the same name and terms returns the existing grant.
    pub name: Option<String>,
    /// The principal that receives the permissions.
    pub grantee: GrantPrincipal,
    /// The principal that may retire the grant, in addition to the issuing account.
    pub retiring: Option<GrantPrincipal>,
    /// The allowed operations, in request order and without duplicates.
    pub operations: Vec<GrantOperation>,
    /// The conditions under which the grant applies.
    pub constraints: GrantConstraints,
}

impl GrantTerms {
    /// Returns the terms with each service principal in its regional form, in which names can be compared.
    #[must_use]
    pub fn in_region(&self, region: &Region) -> Self {
        let regional = |principal: &GrantPrincipal| match principal {
            GrantPrincipal::Service(name) => GrantPrincipal::Service(keyrum_authz::regional_service_name(region, name)),
            GrantPrincipal::Aws(_) => principal.clone(),
        };
        Self { grantee: regional(&self.grantee), retiring: self.retiring.as_ref().map(regional), ..self.clone() }
    }

    /// Returns whether two requests describe the same grant. The order of the operations does not matter.
    pub(crate) fn same_as(&self, other: &Self) -> bool {
        let operation_set = |terms: &Self| terms.operations.iter().copied().collect::<BTreeSet<_>>();
        (&self.name, &self.grantee, &self.retiring) == (&other.name, &other.grantee, &other.retiring)
            && self.constraints == other.constraints
            && operation_set(self) == operation_set(other)
    }
}

/// A grant on a key.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The key that the grant applies to.
    pub key: KeyRef,
    /// The grant's permanent ID.
    pub id: GrantId,
    /// The account of the caller that created the grant.
    pub issuer: AccountId,
    /// The creation date, by the Region's clock.
    pub created: UnixMillis,
    /// The grant's name, principals, operations and constraints.
    pub terms: GrantTerms,
}
