//! Builds the findings of `keyrum failover check`, which asks whether the requests that work in one Region would work
//! in another if the first were *lost*. Failing requests that have the same cause become one *finding*.
//!
//! For example, two roles share a managed policy that names only the primary key's ARN. `key_check` adds a [`Failure`]
//! for each role, both with the same [`Diagnosis`]. They become one [`Finding`], which lists both roles and one fix.
//!
//! The command also adds a finding to the finished [`Report`] for each *gap*: a resource that matters, but that it
//! could not load from a CloudFormation template.
//!
//! An *outage* is the result for one lost Region. A finding is *unchecked* if the check cannot decide whether its
//! requests survive that loss, and *broken* if they do not.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Region;

use crate::operations::Operations;
use crate::report::{Cause, Example, Finding, KeyResult, Outage, Place, Report, Source, Status};
use crate::text::{actions, capitalize, list};
use crate::values::OTHER_ACCOUNT;

/// The most example requests in one finding.
const EXAMPLES_MAX: usize = 3;

/// One cause. Equal diagnoses make one finding.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Diagnosis {
    pub(crate) cause: Cause,
    /// The surviving Region that the cause concerns, if there is one.
    pub(crate) region: Option<Region>,
    /// The resource or statement that `reason` is about.
    pub(crate) place: Option<Place>,
    /// What does not work. `None` lists the affected principals and operations.
    pub(crate) problem: Option<String>,
    pub(crate) reason: String,
    pub(crate) fix: Fix,
}

/// The change that removes a cause. Some changes list *values*, such as ARNs, which [`Findings::add`] collects from
/// the failures.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fix {
    Text(String),
    /// Add the values to this element of a statement.
    AddTo(String),
    /// Allow the affected operations on the values, in this policy.
    AllowIn(String),
}

/// A request that fails or is undecided.
pub(crate) struct Failure<'a> {
    pub(crate) key_arn: &'a str,
    pub(crate) principal: String,
    pub(crate) operations: Operations,
    pub(crate) example: Option<Example>,
}

/// Everything that one diagnosis affects.
#[derive(Default)]
struct Affected {
    /// The finding's position in the report.
    index: usize,
    keys: BTreeSet<String>,
    principals: BTreeSet<String>,
    operations: Operations,
    /// The values that the fix lists.
    values: BTreeSet<String>,
    examples: Vec<Example>,
}

/// The findings of one outage.
#[derive(Default)]
pub(crate) struct Findings(BTreeMap<Diagnosis, Affected>);

impl Findings {
    /// Records a failure with the value that its fix needs, and returns the index of its finding.
    pub(crate) fn add(&mut self, diagnosis: Diagnosis, value: Option<String>, failure: &Failure<'_>) -> usize {
        let affected = self.affected_by(diagnosis);
        let is_new_key = affected.keys.insert(failure.key_arn.to_owned());
        let is_new_principal = affected.principals.insert(failure.principal.clone());
        // Keep the few examples varied: take one only from a key or a principal that is new to the finding.
        if (is_new_key || is_new_principal) && affected.examples.len() < EXAMPLES_MAX {
            affected.examples.extend(failure.example.clone());
        }
        affected.operations |= failure.operations;
        affected.values.extend(value);
        affected.index
    }

    /// Records a cause that concerns no particular request, and returns the index of its finding. The diagnosis must
    /// have a `problem`, because there are no principals and operations to list instead.
    pub(crate) fn add_key(&mut self, diagnosis: Diagnosis, key_arn: &str) -> usize {
        let affected = self.affected_by(diagnosis);
        affected.keys.insert(key_arn.to_owned());
        affected.index
    }

    /// Returns the entry of a diagnosis. A new one gets the next index, so findings keep the order of their discovery.
    fn affected_by(&mut self, diagnosis: Diagnosis) -> &mut Affected {
        let index = self.0.len();
        self.0.entry(diagnosis).or_insert_with(|| Affected { index, ..Affected::default() })
    }

    /// Returns the findings, in the order of their indexes.
    pub(crate) fn finish(self) -> Vec<Finding> {
        let mut all = Vec::from_iter(self.0);
        all.sort_by_key(|(_, affected)| affected.index);
        all.into_iter().map(|(diagnosis, affected)| finding(diagnosis, affected)).collect()
    }
}

/// Words a diagnosis and what it affects as a finding.
fn finding(diagnosis: Diagnosis, affected: Affected) -> Finding {
    let (status, verb) = match diagnosis.cause {
        Cause::Condition | Cause::UnknownPolicy | Cause::NotImported | Cause::Unreachable => {
            (Status::Unchecked, "may be unable to")
        }
        _ => (Status::Broken, "cannot"),
    };

    let operations = Vec::from_iter(affected.operations.iter().map(|operation| operation.to_string()));
    let mut principals = Vec::from_iter(affected.principals);
    // Put root users last, because `list` shortens a long list from the end.
    principals.sort_by_key(|name| name.ends_with(":root"));
    let actions = actions(&operations);

    // The default reads like `role/orders cannot Decrypt in eu-west-1 (also Encrypt)`. The root user of `OTHER_ACCOUNT`
    // stands for every account that no policy names. Only `Findings::add` gets diagnoses without a problem, and it
    // records at least one action.
    let problem = diagnosis.problem.unwrap_or_else(|| {
        let who = list(&principals).replace(&format!("{OTHER_ACCOUNT}:root"), "other accounts");
        let region = diagnosis.region.as_ref().map_or("another Region", Region::as_str);
        let others = if actions.len() > 1 { format!(" (also {})", actions[1..].join(", ")) } else { String::new() };
        format!("{who} {verb} {} in {region}{others}", actions[0])
    });

    let values = Vec::from_iter(affected.values).join(", ");
    Finding {
        status,
        cause: diagnosis.cause,
        region: diagnosis.region,
        keys: affected.keys.into_iter().collect(),
        principals,
        operations,
        problem,
        reason: capitalize(&diagnosis.reason),
        fix: match diagnosis.fix {
            Fix::Text(text) => text,
            Fix::AddTo(element) => format!("Add {values} to {element}."),
            Fix::AllowIn(policy) => format!("Allow kms:{} on {values} in {policy}.", actions.join(", kms:")),
        },
        place: diagnosis.place,
        source: None,
        examples: affected.examples,
    }
}

/// Describes a result that depends on an unreachable Region.
pub(crate) fn unreachable(region: &Region, problem: String) -> Diagnosis {
    Diagnosis {
        cause: Cause::Unreachable,
        region: Some(region.clone()),
        place: None,
        problem: Some(problem),
        reason: format!("The Region {region} is unreachable."),
        fix: Fix::Text("Run the check again when it is back.".to_owned()),
    }
}

/// Returns the result for a lost Region whose state could not be read. [`Report::conclude`] fills in its summary.
pub(crate) fn unreadable_outage(lost: &Region) -> Outage {
    let diagnosis = unreachable(lost, format!("the keys of {lost} could not be read"));
    Outage {
        lost: lost.clone(),
        summary: String::new(),
        keys: Vec::new(),
        findings: vec![finding(diagnosis, Affected::default())],
    }
}

impl Report {
    /// Records that a template has a resource which Keyrum skipped, and which could deny any use. Call
    /// [`conclude`](Self::conclude) afterwards.
    pub fn add_skipped_resource(&mut self, description: &str, source: &Source) {
        // A further Deny cannot change the verdict on a key that is broken or unused.
        let fix = "Confirm that it treats all Regions alike.";
        self.add_gap(description, fix, source, |key| !matches!(key.status, Status::Broken | Status::Unused));
    }

    /// Records that the templates have a replica without its primary key, so that the template loader invented one.
    /// Call [`conclude`](Self::conclude) afterwards.
    pub fn add_assumed_primary(&mut self, key_id: &str, source: &Source) {
        let reason = "No template defines the primary key, so Keyrum assumed one with the default policy and no alias";
        let fix = "Add its template with another --seed-file.";
        self.add_gap(reason, fix, source, |key| key.key_id == key_id);
    }

    /// Adds an unchecked finding to each key that `affects` selects, unless the user has chosen to accept all findings
    /// about that key. Such a key no longer has a Region in which all of its uses are known to work.
    fn add_gap(&mut self, reason: &str, fix: &str, source: &Source, affects: impl Fn(&KeyResult) -> bool) {
        let diagnosis = Diagnosis {
            cause: Cause::UnknownPolicy,
            region: None,
            place: None,
            problem: Some("depends on a resource that Keyrum does not have".to_owned()),
            reason: format!("{reason}."),
            fix: Fix::Text(fix.to_owned()),
        };

        for outage in &mut self.outages {
            let new_finding_index = outage.findings.len();
            let mut affected = Affected::default();
            for key in outage.keys.iter_mut().filter(|key| !key.is_accepted && affects(key)) {
                key.findings.push(new_finding_index);
                key.survivors.clear();
                affected.keys.insert(key.arn.clone());
            }
            if !affected.keys.is_empty() {
                let source = Some(source.clone());
                outage.findings.push(Finding { source, ..finding(diagnosis.clone(), affected) });
            }
        }
    }
}
