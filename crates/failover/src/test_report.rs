//! Applies the check to a failed call of a test, and words each finding as one line of the test's report.
//!
//! For example, Decrypt by `alias/orders` fails in eu-west-1. The same request would succeed at the family's member in
//! us-east-1, which is then the *model*. [`compare_members`] reports what the model has, and eu-west-1 lacks: the alias.
//!
//! The states are read after the test. A difference is therefore reported only if it would cause the call's error.

use std::collections::BTreeMap;

use keyrum_server::decision::CallDecision;
use keyrum_service::check_state;
use keyrum_state::{Key, KeyRef, State};
use keyrum_types::{AccountId, AliasName, Arn, Region};

use crate::Cluster;
use crate::diagnose::access::{Causes, Denial, missing_identity};
use crate::diagnose::key::{no_replica, unusable, wrong_alias};
use crate::findings::{Failure, Findings, Remark};
use crate::interner::Interner;
use crate::kind::Kind;
use crate::operations::Operations;
use crate::recorded::{action_of, alias_in, probe_of};
use crate::regional_key::RegionalKey;
use crate::report::{Cause, Finding};
use crate::side::Side;
use crate::site::{Policies, Site};

/// A call that a Region has rejected.
pub struct FailedCall<'c> {
    /// The Region that received it.
    pub region: &'c Region,
    /// The operation's name.
    pub operation: &'c str,
    /// The key as the request names it.
    pub key: Option<&'c str>,
    /// The request's encryption context.
    pub encryption_context: BTreeMap<String, String>,
    /// What the node decided.
    pub decision: &'c CallDecision,
    /// The error's name.
    pub error: &'c str,
}

/// A difference between two members of a family.
pub struct Difference {
    /// The difference in words.
    pub text: String,
    /// The change that would remove it, unless that would not help a test.
    pub fix: Option<String>,
}

impl Difference {
    /// Words a finding about a key of a Region, which has this name.
    fn of_finding(finding: &Finding, key: &str, region: &Region) -> Self {
        let Finding { problem, reason, fix, .. } = finding;
        // Some fixes name flags of `keyrum failover check`.
        let (text, fix) = match (finding.cause, &finding.kind) {
            (Cause::NoReplica, Kind::SingleRegionKey) => (format!("{key} is a single-Region key of {region}."), None),
            (Cause::NoReplica, Kind::ManagedKey) => (format!("{key} is an AWS managed key of {region}."), None),
            (Cause::NoReplica, Kind::PendingReplica) => {
                (format!("{key} of {region} has a replica that is on its way."), None)
            }
            (Cause::NoReplica, _) => (format!("{key} of {region} {problem}."), None),
            // A key is disabled or pending deletion only because of a write, which the fix would undo.
            (Cause::KeyState, _) => (format!("{key} works in {region}, but {problem}. {reason}"), None),
            (Cause::MissingMaterial, _) => (format!("{key} works in {region}, but {problem}. {reason}"), Some(fix)),
            (Cause::AliasMissing, _) | (_, Kind::StandbyRole) => (format!("{problem}. {reason}"), None),
            _ => (format!("{problem}. {reason}"), Some(fix)),
        };
        Self { text, fix: fix.cloned() }
    }
}

/// Returns what a call's Region lacks, compared with the first other Region that would serve the call.
pub fn compare_members(cluster: &Cluster, call: &FailedCall<'_>) -> Vec<Difference> {
    let interner = Interner::default();
    let sites = Vec::from_iter(
        cluster.states.iter().map(|state| Site::new(state, cluster.now, &cluster.client_context, &interner)),
    );
    let Some(local) = sites.iter().find(|site| site.region() == call.region) else {
        return Vec::new();
    };

    for site in sites.iter().filter(|site| site.region() != call.region) {
        let Some(key) = call.key_in(site.state) else { continue };
        let model = RegionalKey::new(site, key);
        let actor = site.actor(&call.decision.principal, key.account);
        let operations = Operations::from_iter(action_of(call.operation));

        let mut findings = Findings::default();
        for cause in differences(&model, local, call) {
            let failure = Failure { regional: &model, actor: &actor, peers: &[], operations, probe: None };
            findings.add(cause, Remark::default(), &failure);
        }
        let findings = findings.finish(&interner);
        if !findings.is_empty() {
            let explain = |finding| Difference::of_finding(finding, &model.name(), site.region());
            return findings.iter().map(explain).collect();
        }
    }
    Vec::new()
}

impl FailedCall<'_> {
    /// Returns the key that the call would use in a Region. Its alias decides only if the alias may be at fault.
    fn key_in<'s>(&self, state: &'s State) -> Option<&'s Key> {
        let account = self.decision.account.parse().ok()?;
        let name = if self.may_have_wrong_alias() { self.key } else { self.decision.key_arn.as_deref() };
        find_key(state, account, name?)
    }

    fn may_have_wrong_alias(&self) -> bool {
        matches!(self.error, "NotFoundException" | "IncorrectKeyException") && self.key.is_some()
    }
}

/// Returns the key with an ID, an alias or an ARN of any Region. An ARN overrides `account`.
fn find_key<'s>(state: &'s State, account: AccountId, name: &str) -> Option<&'s Key> {
    let account = Arn::parse(name).map_or(Some(account), |arn| arn.account.parse().ok())?;
    let key = match alias_in(name) {
        Some(alias) => state.alias(account, &AliasName::new(alias).ok()?)?.target,
        None => KeyRef { account, id: name.rsplit('/').next()?.parse().ok()? },
    };
    state.key(key).map(|key| &**key)
}

/// Returns the differences from `model` that cause the call's error in its own Region, `local`.
fn differences(model: &RegionalKey<'_>, local: &Site<'_>, call: &FailedCall<'_>) -> Causes {
    let Some(member) = local.state.key(model.key.reference()) else {
        // A ciphertext's missing key is hidden behind a denial.
        let is_cause = matches!(call.error, "NotFoundException" | "AccessDeniedException" | "IncorrectKeyException");
        return if is_cause { vec![(no_replica(model, Some(call.region)), None)] } else { Causes::new() };
    };
    let member = RegionalKey::new(local, member);

    let difference = match call.error {
        "AccessDeniedException" => return access_differences(model, &member, call).unwrap_or_default(),
        _ if call.may_have_wrong_alias() => {
            let alias = call.key.and_then(alias_in).filter(|alias| !member.aliases.iter().any(|own| own == alias));
            alias.map(|alias| wrong_alias(model, &member, alias))
        }
        "DisabledException" | "KMSInvalidStateException" | "InvalidCiphertextException" => {
            if check_state(model.site.state, model.key).is_ok() { unusable(model, &member) } else { None }
        }
        _ => None,
    };
    difference.map(|diagnosis| (diagnosis, None)).into_iter().collect()
}

/// Returns why `member` denies a call, or `None` unless it still does and `model` allows the call.
fn access_differences(model: &RegionalKey<'_>, member: &RegionalKey<'_>, call: &FailedCall<'_>) -> Option<Causes> {
    let operation = action_of(call.operation)?;
    let side_of = |regional| Side::new(regional, regional.site.actor(&call.decision.principal, model.key.account));
    let (allowing, denying) = (side_of(model), side_of(member));

    let denied_request = denying.locate(probe_of(call.key, call.encryption_context.clone(), call.decision));
    let allowed_request = allowing.equivalent_probe(&denied_request, &denying);
    if !allowing.allows(operation, &allowed_request) || denying.allows(operation, &denied_request) {
        return None;
    }

    if allowing.actor.policies == Policies::Known && denying.actor.policies != Policies::Known {
        return Some(vec![(missing_identity(&denying), None)]);
    }
    let denial = Denial {
        lost: &allowing,
        survivor: &denying,
        operation,
        lost_request: &allowed_request,
        surviving_request: &denied_request,
    };
    Some(denial.causes())
}
