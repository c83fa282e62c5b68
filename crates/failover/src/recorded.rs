//! Holds the distinct cryptographic calls that have succeeded on a cluster, so that `keyrum failover check` can test
//! whether they would still succeed after the loss of a Region.
//!
//! They come from the cluster's call log, and also reveal callers that no policy names.
//!
//! A *declared* user or role is one that has been created in the cluster. A caller can also act as an *undeclared*
//! role, which nobody has created.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_server::decision::CallDecision;
use keyrum_types::{GrantOperation, PrincipalName};

use crate::operations::Operations;
use crate::probe::Probe;

/// One principal's requests for one key.
#[derive(Default)]
pub(crate) struct Calls {
    /// Each request, with the operations that used it.
    pub(crate) requests: BTreeMap<Probe, Operations>,
    /// The operations that the principal has called from a session with session policies. The call log omits those
    /// policies, so the check cannot tell whether they allow the replica too.
    pub(crate) with_session_policy: Operations,
}

/// The calls that the check repeats, in addition to the requests that it derives from policies and grants.
#[derive(Default)]
pub struct RecordedCalls {
    /// The calls by key ARN, and then by the caller's [`short_name`], so that a role stands for its sessions.
    by_key: BTreeMap<String, BTreeMap<String, Calls>>,
    /// The ARNs or service names of the callers that are not declared users or roles, by key ARN. The declared ones
    /// are checked anyway.
    other_callers_by_key: BTreeMap<String, BTreeSet<String>>,
    /// A sentence for the report that says which calls are missing, if the cluster's call log is absent or incomplete.
    pub gap: Option<String>,
    /// The alias ARNs of the AWS managed keys that exist only because a forwarded service has used them.
    pub forwarded_aliases: BTreeSet<String>,
}

impl RecordedCalls {
    /// Adds a successful call, if it is cryptographic. `key` is the key as the request names it.
    pub fn add(
        &mut self,
        operation: &str,
        key: Option<&str>,
        context: BTreeMap<String, String>,
        decision: &CallDecision,
    ) {
        let operation = action_of(operation).filter(|action| Operations::key_uses().has(*action));
        let (Some(operation), Some(key_arn)) = (operation, &decision.key_arn) else {
            return;
        };
        let probe = probe_of(key, context, decision);

        // Remember a caller that is not a declared user or role. Only the ARNs of users and roles have a slash.
        let caller = decision.undeclared_role.as_ref().unwrap_or(&decision.principal);
        let is_root_or_service = !caller.contains('/');
        if decision.undeclared_role.is_some() || is_root_or_service {
            self.other_callers_by_key.entry(key_arn.clone()).or_default().insert(caller.clone());
        }

        let calls = self.by_key.entry(key_arn.clone()).or_default().entry(short_name(caller)).or_default();
        let operations = Operations::from_iter([operation]);
        *calls.requests.entry(probe).or_default() |= operations;
        if decision.has_session_policy {
            calls.with_session_policy |= operations;
        }
    }

    /// Returns a principal's calls for a key.
    pub(crate) fn of(&self, key_arn: &str, principal: &str) -> Option<&Calls> {
        self.by_key.get(key_arn)?.get(&short_name(principal))
    }

    /// Returns whether anyone has made a cryptographic call with a key.
    pub(crate) fn has_cryptographic_call(&self, key_arn: &str) -> bool {
        let callers = self.by_key.get(key_arn).into_iter().flat_map(BTreeMap::values);
        let mut used = callers.flat_map(|calls| calls.requests.values());
        used.any(|operations| !(*operations & Operations::cryptographic()).is_empty())
    }

    /// Returns the [`short_name`] of every principal that has used a key.
    pub(crate) fn callers(&self, key_arn: &str) -> impl Iterator<Item = String> {
        self.by_key.get(key_arn).into_iter().flat_map(BTreeMap::keys).cloned()
    }

    /// Returns the root users, services and undeclared roles that have used a key.
    pub(crate) fn other_callers(&self, key_arn: &str) -> impl Iterator<Item = String> {
        self.other_callers_by_key.get(key_arn).into_iter().flatten().cloned()
    }
}

/// Returns the policy action of a recorded call. Only the source half of a ReEncrypt can be repeated, because the call
/// log lacks the destination's encryption context.
pub(crate) fn action_of(operation: &str) -> Option<GrantOperation> {
    GrantOperation::from_name(if operation == "ReEncrypt" { "ReEncryptFrom" } else { operation })
}

/// Returns the request of a recorded call. `key` is the key as the request names it.
pub(crate) fn probe_of(key: Option<&str>, context: BTreeMap<String, String>, decision: &CallDecision) -> Probe {
    // The service has a name such as `s3.us-east-1.amazonaws.com`.
    let service = decision.via_service.as_deref().and_then(|name| name.split_once('.'));
    Probe {
        alias: key.and_then(alias_in).map(str::to_owned),
        via_service: service.map(|(service, _)| service.to_owned()),
        source_arn: decision.source_arn.clone(),
        encryption_context: context,
        // The call log lacks parameters such as the algorithm. `compare` fills them in.
        conditions: BTreeMap::new(),
    }
}

/// Returns the alias in a key's name, which may be an alias ARN.
pub(crate) fn alias_in(name: &str) -> Option<&str> {
    name.find("alias/").map(|start| &name[start..])
}

/// Returns a principal's name without a path or a session, such as `111122223333:role/orders`.
pub(crate) fn short_name(principal: &str) -> String {
    match principal.parse() {
        Ok(PrincipalName::Session(role, _)) => PrincipalName::Role(role).to_string(),
        Ok(name) => name.to_string(),
        Err(_) => principal.to_owned(),
    }
}
