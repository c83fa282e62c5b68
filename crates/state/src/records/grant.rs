//! A grant, its terms and its constraints.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::Constraints;
use keyrum_types::{AccountId, GrantId, GrantOperation, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::records::key::KeyRef;

/// Whom a grant names.
///
/// Stored in snapshots: variants keep their meaning and their place for good.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GrantPrincipal {
    /// A user, role, session, federated user or an account's root, by its ARN.
    Aws(String),
    /// An AWS service, such as `sqs.us-east-1.amazonaws.com`.
    Service(String),
}

/// When a grant holds: all that is there must be met.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantConstraints {
    /// The request's encryption context is this one.
    pub context_equals: Option<BTreeMap<String, String>>,
    /// The request's encryption context has these pairs, and perhaps others.
    pub context_subset: Option<BTreeMap<String, String>>,
    /// The resource for which a service asks.
    pub source_arn: Option<String>,
}

impl GrantConstraints {
    pub(crate) fn view(&self) -> Constraints<'_> {
        Constraints {
            context_equals: self.context_equals.as_ref(),
            context_subset: self.context_subset.as_ref(),
            source_arn: self.source_arn.as_deref(),
        }
    }
}

/// What a grant says: all of it but its name for itself and its beginning.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantTerms {
    /// What the issuer calls it; one who names a grant gets the same one again for the same terms.
    pub name: Option<String>,
    /// Who is allowed something.
    pub grantee: GrantPrincipal,
    /// Who may end it, beside the account that issued it.
    pub retiring: Option<GrantPrincipal>,
    /// What is allowed, in the order given, each once.
    pub operations: Vec<GrantOperation>,
    /// When it is.
    pub constraints: GrantConstraints,
}

impl GrantTerms {
    /// Whether two requests mean one grant. The order of operations says nothing.
    pub(crate) fn same_as(&self, other: &Self) -> bool {
        let set = |terms: &Self| terms.operations.iter().copied().collect::<BTreeSet<_>>();
        (&self.name, &self.grantee, &self.retiring)
            == (&other.name, &other.grantee, &other.retiring)
            && self.constraints == other.constraints
            && set(self) == set(other)
    }
}

/// One grant.
///
/// Stored in snapshots: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// On which key.
    pub key: KeyRef,
    /// Its name for good.
    pub id: GrantId,
    /// The account it was created in.
    pub issuer: AccountId,
    /// When, by the Region's clock.
    pub created: UnixMillis,
    /// What it says.
    pub terms: GrantTerms,
}
