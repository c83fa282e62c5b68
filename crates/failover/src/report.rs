//! The result of `keyrum failover check`, which finds the uses of keys that would stop working if a Region were lost.
//! These types are also the JSON of `--json` and of the control API.
//!
//! A [`Report`] has one [`Outage`] per lost Region, with a [`KeyResult`] for each key and a [`Finding`] for each cause.

use std::collections::BTreeSet;

use keyrum_types::Region;
use serde::{Deserialize, Serialize};

use crate::copy_result::CopyResult;
use crate::kind::Kind;
use crate::notes::Source;
use crate::place::Place;
use crate::principal_set::PrincipalSet;
use crate::probe::Probe;
use crate::provenance::Provenance;
use crate::report_lists::{Accepted, Judged, NotSeen};
use crate::text::Names;

/// The result of a check.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// `Ok`, `Deferred`, `Unchecked` or `Broken`. Accepted and unused keys count as ok.
    pub result: Status,
    /// All Regions of the cluster.
    pub regions: Vec<Region>,
    /// The Regions that the check needed, but could not use.
    pub unreachable: Vec<Unreachable>,
    /// One entry for each Region whose loss was checked.
    pub outages: Vec<Outage>,
    /// The resources whose unknown values `--defer-unknown` has left to a check after the apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deferred: Vec<String>,
    /// Facts that are not findings.
    pub notes: Vec<String>,
    /// Each verdict, with the principals whose requests it covers.
    #[serde(default)]
    pub judged: Vec<Judged>,
    /// What the user has accepted, and why.
    #[serde(default)]
    pub accepted: Vec<Accepted>,
    /// What the verdicts do not cover.
    #[serde(default)]
    pub not_seen: Vec<NotSeen>,
    /// When the check ran, and what it read.
    pub provenance: Option<Provenance>,
    /// The report as the command prints it.
    pub text: String,
}

impl Report {
    /// Removes the Regions that are not `named` and have no result. A cluster that is started only to check some files
    /// also has the default Regions, which are no part of the deployment.
    pub fn omit_unnamed_regions(&mut self, named: &BTreeSet<&Region>) {
        let has_result = |outage: &Outage| {
            !(outage.keys.is_empty()
                && outage.copies.is_empty()
                && outage.findings.is_empty()
                && outage.warnings.is_empty())
        };
        let is_kept = |outage: &Outage| named.contains(&outage.lost) || has_result(outage);
        // A report without any outage would say nothing.
        if self.outages.iter().any(is_kept) {
            self.outages.retain(is_kept);
        }

        let copies = self.outages.iter().flat_map(|outage| &outage.copies);
        let ends = copies.flat_map(|copy| [&copy.source.region, &copy.target.region]).flatten();
        let reported = BTreeSet::from_iter(self.outages.iter().map(|outage| &outage.lost).chain(ends));
        self.regions.retain(|region| named.contains(region) || reported.contains(region));
        self.conclude();
    }

    /// Returns all findings and warnings. Call [`conclude`](Self::conclude) after changing one.
    pub fn findings_mut(&mut self) -> impl Iterator<Item = &mut Finding> {
        self.outages.iter_mut().flat_map(|outage| outage.findings.iter_mut().chain(&mut outage.warnings))
    }
}

/// The verdict on a key, a finding or a whole check, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// A use works in no surviving Region.
    Broken,
    /// No use is known to break, but some could not be decided.
    Unchecked,
    /// No use is known to break, and `--defer-unknown` leaves some to a check after the apply.
    Deferred,
    /// Only uses that the user accepts, as with `--accept-key`, are broken or unchecked.
    Accepted,
    /// Every use works in a surviving Region.
    Ok,
    /// No selected principal can use the key before the outage.
    Unused,
}

/// A Region that serves no requests.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Unreachable {
    /// The Region's name.
    pub region: Region,
    /// The cause, and the next step.
    pub error: String,
}

/// The consequences of losing one Region.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Outage {
    /// The lost Region.
    pub lost: Region,
    /// The result in one sentence.
    pub summary: String,
    /// The selected keys of that Region, worst first.
    pub keys: Vec<KeyResult>,
    /// The copies of data that have an end in that Region, worst first.
    #[serde(default)]
    pub copies: Vec<CopyResult>,
    /// One finding for each cause.
    pub findings: Vec<Finding>,
    /// The findings about replica secrets under the default key. They affect no status.
    #[serde(default)]
    pub warnings: Vec<Finding>,
}

/// What happens to one key of the lost Region.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyResult {
    /// The ARN in the lost Region.
    pub arn: String,
    /// The ID, which replicas share.
    pub key_id: String,
    /// The owner's account ID.
    pub account: String,
    /// The first alias, or else the logical ID in a template, or else the key ID.
    pub name: String,
    /// The worst verdict on any use.
    pub status: Status,
    /// The verdict in a few words.
    pub summary: String,
    /// The users that the summary of an ok key names.
    #[serde(skip)]
    pub(crate) users: Names,
    /// Whether copies of its data take the place of a replica.
    #[serde(skip)]
    pub(crate) is_copied: bool,
    /// The Regions in which all uses work. An ok key has none if its uses need different Regions.
    pub survivors: Vec<Region>,
    /// Indexes into [`Outage::findings`].
    pub findings: Vec<usize>,
    /// The principals that can use the key before the outage.
    #[serde(skip)]
    pub(crate) principals: PrincipalSet,
}

/// One cause, with everything that it affects.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Finding {
    /// `Broken` or `Unchecked`.
    pub status: Status,
    /// The kind of cause.
    pub cause: Cause,
    /// The finer distinction by which the text groups findings.
    #[serde(skip)]
    pub(crate) kind: Kind,
    /// The surviving Region that comes closest to serving the uses, if any has the key.
    pub region: Option<Region>,
    /// The ARNs of the affected keys in the lost Region.
    pub keys: Vec<String>,
    /// The affected principals. If a standby role takes over from a role, this has the standby role.
    pub principals: Vec<String>,
    /// How many further principals are affected. Only a report with very many findings omits any.
    #[serde(default)]
    pub unlisted_principals: usize,
    /// The affected policy actions, without `kms:`.
    pub operations: Vec<String>,
    /// What does not work.
    pub problem: String,
    /// Why it does not.
    pub reason: String,
    /// The change that removes the cause.
    pub fix: String,
    /// What else the reader must know, such as why the finding is not certain.
    #[serde(default)]
    pub remark: Option<String>,
    /// The logical ID or Terraform address of `place`, or the name of a gap.
    #[serde(default)]
    pub resource: Option<String>,
    /// The resource or statement that `reason` is about.
    pub place: Option<Place>,
    /// The template line of `place`, if the check has loaded the template.
    pub source: Option<Source>,
    /// A few requests that fail in `region`. For [`Cause::SplitRegions`], requests that no Region serves together.
    pub examples: Vec<Example>,
}

/// The kind of a finding's cause. A key's findings of one status are listed in this order, after its own gaps.
///
/// The causes from `Condition` on leave a key unchecked. Those up to `IdentityMissing` affect every request, so `text`
/// prints no example for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// No surviving Region has the key.
    NoReplica,
    /// Data has no copy in a surviving Region, or its service cannot make or keep that copy.
    NotCopied,
    /// The surviving key's state does not allow its use.
    KeyState,
    /// The surviving key lacks a version of the key material.
    MissingMaterial,
    /// The surviving Region lacks an alias.
    AliasMissing,
    /// An alias names another key there.
    AliasTarget,
    /// A user, role or policy has not reached the surviving Region.
    IdentityMissing,
    /// Each of a user's requests works in some surviving Region, but no Region serves them all.
    SplitRegions,
    /// An identity policy denies the use, or none allows it.
    IdentityPolicy,
    /// A permissions boundary does not allow the use.
    Boundary,
    /// The surviving key's policy does not allow the use.
    KeyPolicy,
    /// The surviving key lacks a grant.
    Grant,
    /// The keys differ in a tag that a policy tests.
    Tag,
    /// A service control policy or a resource control policy denies the use.
    ControlPolicy,
    /// The result depends on a condition that the check cannot decide.
    Condition,
    /// The result depends on a policy that Keyrum does not have.
    UnknownPolicy,
    /// The result depends on a key or replica that Keyrum does not have.
    UnknownKey,
    /// The key's material has never been imported, so its uses are unknown.
    NotImported,
    /// The result depends on a consumer or a copy of data that the files or AWS's guides do not settle.
    UnverifiedCopy,
    /// The result depends on an unreachable Region.
    Unreachable,
}

impl Cause {
    /// Returns whether a failure with this cause is certain.
    pub(crate) fn breaks(self) -> bool {
        self < Self::Condition
    }

    /// Returns whether the cause lies in permissions, and so concerns only some principals.
    pub(crate) fn is_about_access(self) -> bool {
        (Self::IdentityPolicy..=Self::UnknownPolicy).contains(&self)
    }
}

/// A request to the surviving Region.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Example {
    /// The caller's ARN, or a service principal.
    pub principal: String,
    /// The policy action, without `kms:`.
    pub operation: String,
    /// The key's ID. If `probe` has an alias, the request names the key by that alias instead.
    pub key_id: String,
    /// The other parts of the request, such as its encryption context.
    #[serde(flatten)]
    pub probe: Probe,
}
