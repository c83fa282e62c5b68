//! Converts an organization's control policies to rules, and finds the policies that are gaps although they are loaded.
//!
//! A service control policy's rules belong to the principals of its accounts, and a resource control policy's to their
//! keys. A policy is a gap if the authorizer may apply less of it than AWS does:
//!
//! - It is an allow-list, and its file may not show where `FullAWSAccess` is attached.
//! - It is attached to a unit, and the unit of an account in the check is unknown.
//! - Keys or principals are in the placeholder account, so their real account is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_authz::{ControlKind, Policy, matches_wildcards};
use keyrum_state::{Identity, Organization, State};
use keyrum_types::AccountId;

use crate::interner::Interner;
use crate::notes::{Gap, GapKind};
use crate::place::Place;
use crate::regional_key::RegionalKey;
use crate::rule::{Layer, Rule};
use crate::site::Site;

/// The account of the resources for which neither their files nor `--account` name one.
const PLACEHOLDER_ACCOUNT: &str = "000000000000";

/// The control policies of one Region's organization, if it has one.
#[derive(Default)]
pub(crate) struct ControlRules {
    /// The Deny rules of each policy, by its number.
    rules: Vec<Vec<Rc<Rule>>>,
    /// One member for each position in the organization. They stand for the accounts that a key admits without naming
    /// them.
    pub(crate) sample_members: Vec<AccountId>,
}

impl ControlRules {
    pub(crate) fn new(organization: &Organization, interner: &Interner) -> Self {
        let rules = organization.policies.iter().map(|policy| {
            let layer = match policy.kind {
                ControlKind::Service => Layer::ServiceControl,
                ControlKind::Resource => Layer::ResourceControl,
            };
            let title = format!("the {}", policy.title());
            let mut rules = Rule::of_policy(&policy.document, layer, &Place::of(&policy.arn), &title, interner);
            rules.retain(|rule| rule.is_deny);
            rules
        });

        let mut by_position = BTreeMap::new();
        for (account, units) in &organization.members {
            // No policy applies to the management account, and one that names an account may treat it differently.
            let numbers = organization.policies_on(*account);
            let id = account.to_string();
            let mut policies = numbers.iter().filter_map(|number| organization.policies.get(*number));
            let is_special =
                *account == organization.management_account || policies.any(|it| it.document.text().contains(&id));
            by_position.entry((units, numbers, is_special.then_some(id))).or_insert(*account);
        }
        Self { rules: rules.collect(), sample_members: by_position.into_values().collect() }
    }

    /// Returns the rules of one layer that the policies with these numbers have.
    pub(crate) fn of(&self, layer: Layer, numbers: impl IntoIterator<Item = usize>) -> impl Iterator<Item = &Rc<Rule>> {
        let rules = numbers.into_iter().filter_map(|number| self.rules.get(number)).flatten();
        rules.filter(move |rule| rule.layer == layer)
    }
}

/// Supposes that `FullAWSAccess` is attached beside each allow-list whose gap a selector accepts. The list could
/// otherwise deny every use, and so hide all failures. Its Deny statements still apply.
pub(crate) fn lift_accepted_allow_lists(state: &mut State, selectors: &[String]) {
    let Some(organization) = state.organization() else {
        return;
    };

    let mut lifted = organization.clone();
    for (number, policy) in organization.policies.iter().enumerate() {
        let is_accepted = selectors.iter().any(|selector| matches_wildcards(selector, &policy.name));
        if is_accepted && policy.parsed().is_some_and(Policy::is_allow_list) {
            for target in organization.targets_of(number) {
                lifted.restricted_targets.remove(target);
            }
        }
    }
    state.suppose_identity(Identity::Organization(lifted));
}

/// Returns whether a control policy can stop an operation that the check examines.
pub fn restricts_examined_operations(policy: &Policy) -> bool {
    let mut denies = policy.statements().iter().filter(|statement| statement.is_deny());
    policy.restricts_key_use() || denies.any(|deny| deny.covers_action("kms:describekey"))
}

/// Returns a gap for each control policy that may deny more in AWS than it does here.
pub(crate) fn gaps(sites: &[Site<'_>]) -> Vec<Gap> {
    let Some(organization) = sites.iter().find_map(|site| site.state.organization()) else {
        return Vec::new();
    };
    let accounts = accounts_in(sites);
    let unplaced = organization.unplaced_members().find(|account| accounts.contains(account));
    let has_placeholder = PLACEHOLDER_ACCOUNT
        .parse()
        .is_ok_and(|account| accounts.contains(&account) && !organization.members.contains_key(&account));

    let mut gaps = Vec::new();
    for (number, policy) in organization.policies.iter().enumerate() {
        let is_attached = organization.targets_of(number).next().is_some();
        let Some(parsed) = policy.parsed().filter(|parsed| is_attached && restricts_examined_operations(parsed)) else {
            continue;
        };
        let why = match unplaced {
            _ if parsed.is_allow_list() => {
                "does not allow all of KMS, and its effect depends on where FullAWSAccess is attached".to_owned()
            }
            _ if has_placeholder => {
                format!(
                    "may apply to the resources in the placeholder account {PLACEHOLDER_ACCOUNT}; name theirs with \
                     --account"
                )
            }
            Some(account) if organization.is_on_unit(number) => {
                format!("is attached to an organizational unit, and the unit of account {account} is unknown")
            }
            _ => continue,
        };
        gaps.push(Gap::new(&policy.name, GapKind::Permissions, format!("The {} {why}", policy.title())));
    }
    gaps
}

/// Returns the accounts that have keys or identities, or whose principals a key admits.
fn accounts_in(sites: &[Site<'_>]) -> BTreeSet<AccountId> {
    let mut accounts = BTreeSet::new();
    for site in sites {
        accounts.extend(site.state.identities().filter_map(|stored| stored.identity.name().account()));
        for key in site.state.all_keys() {
            let admitted = RegionalKey::new(site, key).principals(|rule| !rule.is_deny);
            accounts.extend(admitted.iter().filter_map(|name| keyrum_types::account_id_of(name)));
        }
    }
    accounts
}
