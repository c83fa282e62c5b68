//! Recognizes *resource grants*, which EBS and RDS hold for one volume or database.
//!
//! Such a grant does not fail over. The standby is another resource, for which the service creates another grant in the
//! name of its user. What must survive is therefore CreateGrant.
//!
//! Source: AWS KMS Developer Guide, "How Amazon EBS uses AWS KMS", and the RDS User Guide's encryption context. The form
//! in which ListGrants returns these grants is inferred from those guides.

use keyrum_authz::PrincipalMatch;
use keyrum_types::{GrantOperation, Region};

use crate::compare::Use;
use crate::findings::{Diagnosis, Fix};
use crate::kind::Kind;
use crate::regional_key::{RESOURCE_IDS, is_of_aws};
use crate::report::Cause;
use crate::rule::Rule;
use crate::side::Side;

/// Returns whether a request is one that a principal makes under a resource grant. A declared role or user must name the
/// resource. For other principals and for DescribeKey, it suffices that no other rule names them for that operation.
pub(crate) fn is_use(side: &Side<'_>, usage: &Use) -> bool {
    if side.regional.resource_grant_count == 0 {
        return false;
    }

    let naming = || {
        side.rules_for(usage.operations.first())
            .filter(|(rule, named)| names_directly(rule, *named))
            .map(|(rule, _)| rule)
    };
    let is_resource_grant = |rule: &Rule| side.regional.is_resource_grant(rule);
    let names_resource = RESOURCE_IDS.iter().any(|name| usage.probe.encryption_context.contains_key(*name));
    let takes_context = !usage.operations.has(GrantOperation::DescribeKey);
    if takes_context && !names_resource && side.actor.needs_identity_policy() && !is_of_aws(&side.actor.name) {
        return false;
    }
    is_only_holder(side) || (naming().any(is_resource_grant) && (names_resource || naming().all(is_resource_grant)))
}

/// Returns whether nothing but resource grants names a principal, as for an EC2 instance's session.
pub(crate) fn is_only_holder(side: &Side<'_>) -> bool {
    let mut naming = side.rules.iter().filter(|(rule, named)| names_directly(rule, *named)).peekable();
    naming.peek().is_some() && naming.all(|(rule, _)| side.regional.is_resource_grant(rule))
}

fn names_directly(rule: &Rule, named: PrincipalMatch) -> bool {
    named > PrincipalMatch::Account && !rule.is_deny && !rule.names_everyone()
}

/// Describes all resource grants for which `region` may be unable to create new ones.
pub(crate) fn diagnosis(region: &Region, is_certain: bool) -> Diagnosis {
    Diagnosis {
        cause: if is_certain { Cause::Grant } else { Cause::UnknownPolicy },
        kind: Kind::ResourceGrants,
        region: Some(region.clone()),
        place: None,
        problem: Some(format!("EBS or RDS needs new grants in {region}")),
        reason: "A standby volume or database gets its own grant, but CreateGrant is not known to survive.".to_owned(),
        fix: Fix::Text(format!("Allow kms:CreateGrant in {region} to the principals that create them.")),
    }
}
