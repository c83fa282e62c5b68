//! Applies the check to the calls of a failed test, and words each finding as one line of the test's report.
//!
//! For example, Decrypt by `alias/orders` fails in eu-west-1. The same request would succeed at the family's member in
//! us-east-1, which is then the *model*. [`compare_members`] reports what the model has, and eu-west-1 lacks: the alias.
//!
//! The states are read after the test. A difference is therefore reported only if it would cause the call's error.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_server::decision::CallDecision;
use keyrum_service::check_state;
use keyrum_state::{Key, KeyRef, State};
use keyrum_types::{AccountId, AliasName, Arn, MultiRegionRole, Operation, Region};

use crate::diagnose::access::{Causes, Denial, missing_identity};
use crate::diagnose::key::{no_replica, unusable, wrong_alias};
use crate::findings::{Failure, Findings, Remark};
use crate::interner::Interner;
use crate::kind::Kind;
use crate::operations::Operations;
use crate::recorded::{action_of, alias_in, probe_of};
use crate::regional_key::RegionalKey;
use crate::report::{Cause, Finding, Place, Status};
use crate::side::Side;
use crate::site::{Policies, Site};
use crate::text::list;
use crate::{Cluster, Request};

/// The operations that a replica rejects.
const PRIMARY_ONLY: [Operation; 5] = [
    Operation::ReplicateKey,
    Operation::UpdatePrimaryRegion,
    Operation::RotateKeyOnDemand,
    Operation::EnableKeyRotation,
    Operation::DisableKeyRotation,
];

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

/// One line of a test's report.
pub struct Explanation {
    /// The line.
    pub text: String,
    /// The cause and its place, if the line words a finding.
    source: Option<(Cause, Place)>,
}

impl From<String> for Explanation {
    fn from(text: String) -> Self {
        Self { text, source: None }
    }
}

impl Explanation {
    /// Returns whether both lines are about one cause.
    pub fn has_cause_of(&self, other: &Self) -> bool {
        self.text == other.text || (self.source.is_some() && self.source == other.source)
    }

    /// Words a finding about the keys of a Region, which have these names.
    fn of_finding(finding: &Finding, keys: &str, region: &Region) -> Self {
        let Finding { problem, reason, fix, .. } = finding;
        // Some fixes name flags of `keyrum failover check`, which do not help a test.
        let text = match (finding.cause, &finding.kind) {
            (Cause::NoReplica, Kind::SingleRegionKey) => format!("{keys} is a single-Region key of {region}."),
            (Cause::NoReplica, Kind::ManagedKey) => format!("{keys} is an AWS managed key of {region}."),
            (Cause::NoReplica, Kind::PendingReplica) => format!("{keys} of {region} has a replica that is on its way."),
            (Cause::NoReplica, _) => format!("{keys} of {region} {problem}."),
            (Cause::KeyState | Cause::MissingMaterial, _) => {
                format!("{keys} works in {region}, but {problem}. {reason} {fix}")
            }
            (Cause::AliasMissing, _) | (_, Kind::StandbyRole) => format!("{problem}. {reason}"),
            _ => format!("{problem}. {reason} {fix}"),
        };
        Self { text, source: finding.place.clone().map(|place| (finding.cause, place)) }
    }
}

/// Returns the certain findings of the check for the loss of a Region, for those of its keys that have one of `names`.
pub fn explain_outage(cluster: &Cluster, lost: &Region, names: &BTreeSet<&str>) -> Vec<Explanation> {
    let Some(state) = cluster.states.iter().find(|state| state.region() == lost) else {
        return Vec::new();
    };
    let accounts = BTreeSet::from_iter(state.all_keys().map(|key| key.account));
    let named = accounts.iter().flat_map(|account| names.iter().filter_map(|name| find_key(state, *account, name)));
    let keys = BTreeSet::from_iter(named.map(|key| key.id.to_string()));
    if keys.is_empty() {
        return Vec::new();
    }

    // No test fails for a CreateGrant that it has not called.
    let operations = vec!["*".to_owned()];
    let request =
        Request { lose: Some(lost.clone()), keys: keys.into_iter().collect(), operations, ..Request::default() };
    let outages = crate::check(cluster, &request).map_or_default(|report| report.outages);
    let mut explanations = Vec::new();
    for outage in &outages {
        for finding in outage.findings.iter().filter(|finding| finding.status == Status::Broken) {
            let affected = outage.keys.iter().filter(|key| finding.keys.contains(&key.arn));
            let mut explanation = Explanation::of_finding(finding, &list(affected.map(|key| &key.name)), lost);
            explanation.text = format!("Failover check for {lost}: {}", explanation.text);
            explanations.push(explanation);
        }
    }
    explanations
}

/// Returns what a call's Region lacks, compared with the first other Region that would serve the call.
pub fn compare_members(cluster: &Cluster, call: &FailedCall<'_>) -> Vec<Explanation> {
    let interner = Interner::default();
    let sites = Vec::from_iter(
        cluster.states.iter().map(|state| Site::new(state, cluster.now, &cluster.client_context, &interner)),
    );
    let Some(local) = sites.iter().find(|site| site.region() == call.region) else {
        return Vec::new();
    };
    if let Some(text) = wrong_role(local.state, call) {
        return vec![text.into()];
    }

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
            let explain = |finding| Explanation::of_finding(finding, &model.name(), site.region());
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

/// Describes a call that only the primary key accepts, if it went to a replica.
fn wrong_role(state: &State, call: &FailedCall<'_>) -> Option<String> {
    let needs_primary = PRIMARY_ONLY.iter().any(|operation| operation.name() == call.operation);
    let key = call.key_in(state)?;
    if !needs_primary || call.decision.denial.is_some() || key.multi_region != Some(MultiRegionRole::Replica) {
        return None;
    }
    let primary = &state.family(key.reference())?.primary;
    Some(format!("the key there is a replica, and only the primary key accepts this. That is in {primary}."))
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
            check_state(model.site.state, model.key).ok().and_then(|()| unusable(model, &member))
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
