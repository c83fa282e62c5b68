//! Merges the failing requests that have the same cause into one [`Finding`].
//!
//! For example, two roles share a managed policy that names only the primary key's ARN. `key_check` adds a [`Failure`]
//! for each role, both with the same [`Diagnosis`]. They become one [`Finding`], which lists both roles and one fix.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_types::{AccountId, GrantOperation, Region};

use crate::interner::Interner;
use crate::kind::Kind;
use crate::notes::{Gap, Source};
use crate::operations::Operations;
use crate::place::Place;
use crate::principal_set::PrincipalSet;
use crate::probe::Probe;
use crate::regional_key::RegionalKey;
use crate::report::{Cause, Example, Finding, Outage, Status};
use crate::site::{Actor, UNNAMED_ROLE, in_words, label};
use crate::text::{actions, capitalize, list_with_more};

/// The most example requests in one finding.
const EXAMPLES_MAX: usize = 3;

/// How many principals the findings of one outage share. Without a limit, a role that may use every key would be listed
/// once for each key without a replica.
const LISTED_PRINCIPALS_MAX: usize = 250_000;

/// How many principals a finding may list in any case.
const LISTED_PRINCIPALS_MIN: usize = 20;

/// One cause. Equal diagnoses make one finding.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Diagnosis {
    pub(crate) cause: Cause,
    pub(crate) kind: Kind,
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
///
/// A fix that adds a permission is worded only when all failures are known, so that it allows no more than what fails.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fix {
    Text(String),
    /// Add the values to an element of a statement, or of a narrower copy if it covers more than the affected operations.
    Extend {
        element: String,
        /// The uses of the key that the statement covers, or `None` if it is also about managing the key.
        covered: Option<Operations>,
        is_deny: bool,
    },
    /// Allow the affected operations on the values, in this policy.
    AllowIn(String),
    /// Allow the affected operations to the affected principals in a key policy. If there are values, the statement names
    /// these accounts instead, so that identity policies keep their effect.
    AllowOnKey {
        /// The end of the sentence, which names the policy and the statement to follow.
        place: String,
    },
    /// Create a grant of the affected operations.
    Grant {
        /// The operations of the lost grant. A grantee needs them all in order to pass them on with CreateGrant.
        original: Operations,
        /// The end of the sentence, which names the grantee, the key and the constraints.
        terms: String,
    },
}

impl Fix {
    /// Words the fix for the operations that fail. `principals` are the labels of the affected principals, and `who` lists
    /// them for a sentence.
    fn text(self, failing: Operations, values: BTreeSet<String>, principals: &[String], who: &str) -> String {
        let allowed_actions = policy_actions(failing);
        let has_values = !values.is_empty();
        let values = Vec::from_iter(values).join(", ");
        let is_account = |label: &String| label.ends_with(":root") || label.ends_with(UNNAMED_ROLE);

        match self {
            Self::Text(text) => text,
            Self::Extend { element, covered: Some(covered), .. } if (covered - failing).is_empty() => {
                format!("Add {values} to {element}.")
            }
            Self::Extend { element, is_deny: true, .. } => {
                format!(
                    "Move {allowed_actions} from that Deny to a copy of it. In the copy, add {values} to {element}."
                )
            }
            Self::Extend { element, .. } => {
                format!("Add {values} to {element}, in a copy of that statement that allows only {allowed_actions}.")
            }
            Self::AllowIn(policy) => format!("Allow {allowed_actions} on {values} in {policy}."),
            Self::AllowOnKey { place } if !has_values => format!("Allow {allowed_actions} to {who} in {place}."),
            Self::AllowOnKey { place } => {
                let limit = if principals.iter().any(is_account) {
                    "If nobody needs that, narrow that statement instead".to_owned()
                } else {
                    format!("Limit it to {who} with aws:PrincipalArn")
                };
                format!("Allow {allowed_actions} to the account {values} in {place}. {limit}.")
            }
            Self::Grant { original, terms } => {
                let granted = if failing.has(GrantOperation::CreateGrant) { original } else { failing };
                let names = Vec::from_iter(granted.iter().map(|operation| operation.name()));
                format!("Create a grant of {} {terms}.", names.join(", "))
            }
        }
    }
}

/// Lists operations as a policy would, as in `kms:Decrypt, kms:ReEncrypt*`.
pub(crate) fn policy_actions(operations: Operations) -> String {
    let names = Vec::from_iter(operations.iter().map(|operation| operation.to_string()));
    format!("kms:{}", actions(&names).join(", kms:"))
}

/// Sentences that qualify a finding. The default has none.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Remark {
    pub(crate) text: String,
    /// Whether the finding is unchecked, whatever its cause.
    pub(crate) is_doubt: bool,
}

impl Remark {
    pub(crate) fn append(&mut self, other: &Self) {
        self.text = format!("{} {}", self.text, other.text).trim().to_owned();
        self.is_doubt |= other.is_doubt;
    }
}

/// A request that fails or is undecided.
pub(crate) struct Failure<'a> {
    /// The key in the lost Region.
    pub(crate) regional: &'a RegionalKey<'a>,
    pub(crate) actor: &'a Actor,
    /// The other principals that fail in the same way.
    pub(crate) peers: &'a [Rc<Actor>],
    pub(crate) operations: Operations,
    /// The request, if it can serve as an example.
    pub(crate) probe: Option<&'a Probe>,
}

/// What a finding about a consumer or a copy of data affects.
#[derive(Default)]
pub(crate) struct Subject<'a> {
    /// The name by which `--accept-gap` accepts it. Empty if it has none.
    pub(crate) name: &'a str,
    pub(crate) source: Option<&'a Source>,
    /// The ARNs of the keys in the lost Region.
    pub(crate) keys: &'a [String],
    /// The account whose principals are named without it.
    pub(crate) account: Option<AccountId>,
    pub(crate) principals: &'a [Rc<Actor>],
    pub(crate) operations: Operations,
}

/// Everything that one diagnosis affects.
#[derive(Default)]
struct Affected {
    /// The finding's position in the report.
    index: usize,
    keys: BTreeSet<String>,
    /// The accounts of the keys.
    accounts: BTreeSet<AccountId>,
    principals: PrincipalSet,
    operations: Operations,
    /// The values that the fix lists.
    values: BTreeSet<String>,
    examples: Vec<Example>,
    /// The name and place of the gap that is the cause.
    gap: Option<(String, Option<Source>)>,
}

impl Affected {
    /// Returns the labels of at most `limit` principals, and the number of the others.
    fn principal_labels(&self, interner: &Interner, limit: usize) -> (Vec<String>, usize) {
        let account = if self.accounts.len() == 1 { self.accounts.first().copied() } else { None };
        let ids = self.principals.ids().take(limit);
        let mut labels = Vec::from_iter(ids.map(|id| label(&interner.principal_name(id), account)));
        // Put root users last, because a sentence shortens a long list from the end.
        labels.sort_by(|one, other| (one.ends_with(":root"), one).cmp(&(other.ends_with(":root"), other)));

        let unlisted = self.principals.len() - labels.len();
        (labels, unlisted)
    }
}

/// The findings of one outage.
#[derive(Default)]
pub(crate) struct Findings(BTreeMap<(Diagnosis, Remark), Affected>);

impl Findings {
    /// Records a failure with the value that its fix needs, and returns the index of its finding.
    pub(crate) fn add(
        &mut self,
        (diagnosis, value): (Diagnosis, Option<String>),
        remark: Remark,
        failure: &Failure<'_>,
    ) -> usize {
        let Failure { regional, actor, .. } = *failure;
        let affected = self.affected_by(diagnosis, remark);
        let is_new_key = !affected.keys.contains(&regional.arn) && affected.keys.insert(regional.arn.clone());
        let is_new_principal = affected.principals.insert(actor.id);
        for peer in failure.peers {
            affected.principals.insert(peer.id);
        }

        // Keep the few examples varied: take one only from a key or a principal that is new to the finding.
        if (is_new_key || is_new_principal) && affected.examples.len() < EXAMPLES_MAX {
            affected.examples.extend(failure.probe.map(|probe| Example {
                principal: actor.name.clone(),
                operation: failure.operations.first().to_string(),
                key_id: regional.key.id.to_string(),
                probe: probe.clone(),
            }));
        }
        affected.accounts.insert(regional.key.account);
        affected.operations |= failure.operations;
        affected.values.extend(value);
        affected.index
    }

    /// Records a cause that concerns no particular request, and returns the index of its finding. The diagnosis must
    /// have a `problem`, because there are no principals and operations to list instead. `gap` is the cause, if any.
    pub(crate) fn add_key(&mut self, diagnosis: Diagnosis, gap: Option<&Gap>, key_arn: Option<&str>) -> usize {
        let affected = self.affected_by(diagnosis, Remark::default());
        affected.keys.extend(key_arn.map(str::to_owned));
        affected.gap = gap.map(|gap| (gap.name.clone(), gap.source.clone()));
        affected.index
    }

    /// Records a cause that concerns a consumer or a copy, and returns the index of its finding. The diagnosis must have
    /// a `problem`.
    pub(crate) fn add_about(&mut self, diagnosis: Diagnosis, remark: Remark, subject: &Subject<'_>) -> usize {
        let affected = self.affected_by(diagnosis, remark);
        affected.keys.extend(subject.keys.iter().cloned());
        affected.accounts.extend(subject.account);
        subject.principals.iter().for_each(|actor| _ = affected.principals.insert(actor.id));
        affected.operations |= subject.operations;
        if !subject.name.is_empty() {
            affected.gap = Some((subject.name.to_owned(), subject.source.cloned()));
        }
        affected.index
    }

    /// Returns the entry of a diagnosis. A new one gets the next index, so findings keep the order of their discovery.
    fn affected_by(&mut self, diagnosis: Diagnosis, remark: Remark) -> &mut Affected {
        let index = self.0.len();
        self.0.entry((diagnosis, remark)).or_insert_with(|| Affected { index, ..Affected::default() })
    }

    /// Returns the findings, in the order of their indexes.
    pub(crate) fn finish(self, interner: &Interner) -> Vec<Finding> {
        let limit = (LISTED_PRINCIPALS_MAX / self.0.len().max(1)).max(LISTED_PRINCIPALS_MIN);
        let mut all = Vec::from_iter(self.0);
        all.sort_by_key(|(_, affected)| affected.index);
        Vec::from_iter(all.into_iter().map(|((diagnosis, remark), affected)| {
            let principals = affected.principal_labels(interner, limit);
            finding(diagnosis, remark, affected, principals)
        }))
    }
}

/// Words a diagnosis and what it affects as a finding.
fn finding(
    diagnosis: Diagnosis,
    remark: Remark,
    affected: Affected,
    (principals, unlisted_principals): (Vec<String>, usize),
) -> Finding {
    let is_certain = diagnosis.cause.breaks() && !remark.is_doubt;
    let (status, verb) = if is_certain { (Status::Broken, "cannot") } else { (Status::Unchecked, "may be unable to") };

    let operations = Vec::from_iter(affected.operations.iter().map(|operation| operation.to_string()));
    let actions = actions(&operations);

    // The default reads like `role/orders cannot Decrypt in eu-west-1 (also Encrypt)`. Only `Findings::add` gets
    // diagnoses without a problem, and it records at least one action.
    let who = list_with_more(principals.iter().map(|label| in_words(label)), unlisted_principals);
    let problem = diagnosis.problem.unwrap_or_else(|| {
        let region = diagnosis.region.as_ref().map_or("another Region", Region::as_str);
        let others = if actions.len() > 1 { format!(" (also {})", actions[1..].join(", ")) } else { String::new() };
        format!("{who} {verb} {} in {region}{others}", actions[0])
    });

    let fix = diagnosis.fix.text(affected.operations, affected.values, &principals, &who);
    let (resource, source) = affected.gap.unzip();
    Finding {
        status,
        cause: diagnosis.cause,
        kind: diagnosis.kind,
        region: diagnosis.region,
        keys: affected.keys.into_iter().collect(),
        principals,
        unlisted_principals,
        operations,
        problem,
        // A gap's reason may start with a name, whose case matters.
        reason: if resource.is_some() { diagnosis.reason } else { capitalize(&diagnosis.reason) },
        fix,
        remark: Some(remark.text).filter(|text| !text.is_empty()),
        resource,
        place: diagnosis.place,
        source: source.flatten(),
        examples: affected.examples,
    }
}

/// Describes a result that depends on an unreachable Region.
pub(crate) fn unreachable(region: &Region, problem: String) -> Diagnosis {
    Diagnosis {
        cause: Cause::Unreachable,
        kind: Kind::Plain,
        region: Some(region.clone()),
        place: None,
        problem: Some(problem),
        reason: format!("The Region {region} is unreachable."),
        fix: Fix::Text("Run the check again when it is back.".to_owned()),
    }
}

/// Returns a finding that affects no key that Keyrum has. `gap` is its cause, if any.
pub(crate) fn without_key(diagnosis: Diagnosis, gap: Option<&Gap>) -> Vec<Finding> {
    let mut findings = Findings::default();
    findings.add_key(diagnosis, gap, None);
    findings.finish(&Interner::default())
}

/// Returns the result for a lost Region whose state could not be read. `Report::conclude` fills in its summary.
pub(crate) fn unreadable_outage(lost: &Region) -> Outage {
    let findings = without_key(unreachable(lost, format!("the keys of {lost} could not be read")), None);
    let (keys, copies, warnings) = Default::default();
    Outage { lost: lost.clone(), summary: String::new(), keys, copies, findings, warnings }
}
