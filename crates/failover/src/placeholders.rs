//! Gives a principal to each identity policy that has none, so that the policy is checked too.
//!
//! For example, a template attaches a policy to the role `orders`, which another tool has created. The check adds a
//! *placeholder*, a role `orders` with just that policy, to its own copy of each Region's state. The cluster is unchanged.
//!
//! A managed policy that is attached to nothing gets a role `holder-of-NAME`, and a group without members a user
//! `member-of-NAME`. Nobody may ever have such a policy, so its failures are unchecked instead of broken.
//!
//! A Deny breaks only what something allows. A placeholder whose policies only deny is therefore allowed everything else,
//! and its failures are unchecked too. One that also has an Allow is checked twice: as it is, because that assumption would
//! hide an Allow that is too narrow, and then *widened*, with the assumption.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_state::{Group, IamSettings, Identity, PolicyArn, Role, State, StoredPolicy, User};
use keyrum_types::{AccountId, PrincipalName, UnixMillis};

use crate::findings::Remark;
use crate::interner::Interner;
use crate::managed_policies::UnevaluatedPolicy;
use crate::notes::DetachedPolicy;
use crate::place::Place;
use crate::rule::{Layer, Rule};
use crate::supposed_roles::{ASSUMED_POLICY, new_role};

const DETACHED_REMARK: &str = "No file defines that principal, so its other policies were not seen.";

const DENIED_REMARK: &str = "No file defines that principal, so its other policies were assumed to allow this. If they do \
                             not, use --accept-principal with its name.";

const UNUSED_REMARK: &str = "A placeholder holder-of-POLICY or member-of-GROUP stands for permissions that nobody has \
                             here. If nobody needs them, use --accept-principal with its name.";

/// The longest name of a user or role. Source: IAM User Guide, "IAM and AWS STS quotas".
const NAME_CHARS_MAX: usize = 64;

/// The principals that exist only for the check.
#[derive(Clone, Default)]
pub(crate) struct Placeholders {
    /// The remark that a placeholder's findings get, by its ARN.
    remarks: BTreeMap<String, Remark>,
    /// The ARNs of the placeholders that have both an Allow and a Deny.
    mixed: BTreeSet<String>,
    /// The ARNs of the placeholders for the policies and groups that nobody has.
    unused: BTreeSet<String>,
}

/// Copies of the Regions in which each placeholder with both an Allow and a Deny is allowed all that it does not deny.
pub(crate) struct Widened {
    /// Empty if there is no such placeholder.
    pub(crate) states: Vec<State>,
    /// The placeholders, with remarks that name the assumption.
    pub(crate) placeholders: Placeholders,
}

impl Placeholders {
    /// Adds placeholders to a copy of a Region's state, for the `detached` policies and for its own unused ones.
    pub(crate) fn add_to(&mut self, state: &mut State, detached: &[DetachedPolicy]) {
        let holders = detached.iter().map(|policy| policy.holder.as_str());
        let undefined = BTreeSet::from_iter(holders.filter(|holder| !is_defined(state, holder)));
        for policy in detached {
            self.attach(state, policy);
        }
        for holder in undefined {
            let rules = holder_rules(state, holder);
            match (rules.iter().any(|rule| rule.is_deny), rules.iter().any(|rule| !rule.is_deny)) {
                (true, false) => self.assume_allow(state, holder),
                (true, true) => _ = self.mixed.insert(holder.to_owned()),
                (false, _) => {}
            }
        }

        // Find the managed policies and groups that are in use.
        let identities = Vec::from_iter(state.identities().cloned());
        let settings = || identities.iter().filter_map(|stored| stored.identity.iam_settings());
        let groups = BTreeSet::from_iter(settings().flat_map(|iam| &iam.groups));
        let attached = settings().flat_map(IamSettings::policy_arns).filter_map(|arn| PolicyArn::parse(arn));
        let attached = BTreeSet::from_iter(attached.map(|arn| (arn.account, arn.name.to_ascii_lowercase())));

        for (number, stored) in identities.iter().enumerate() {
            match &stored.identity {
                Identity::Policy(policy)
                    if !attached.contains(&(Some(policy.account), policy.name.to_ascii_lowercase())) =>
                {
                    let arn = policy.arn(state.region().partition());
                    if state.managed_policy_document(&arn).is_some_and(concerns_uses) {
                        let mut role =
                            new_role(policy.account, "/", &derived_name("holder", &policy.name, number), number);
                        role.iam.attached.insert(arn);
                        self.add_unused(state, Identity::Role(role));
                    }
                }
                Identity::Group(group) if !groups.contains(&group.id) && group_concerns_uses(state, group) => {
                    let mut user = new_user(group.account, "/", &derived_name("member", &group.name, number), number);
                    user.iam.groups.insert(group.id.clone());
                    self.add_unused(state, Identity::User(user));
                }
                _ => {}
            }
        }
    }

    /// Returns copies of the states for the second check of the placeholders that have both an Allow and a Deny.
    pub(crate) fn widened(&self, states: &[State]) -> Widened {
        let mut states = if self.mixed.is_empty() { Vec::new() } else { states.to_vec() };
        let mut widened = self.clone();
        for state in &mut states {
            self.mixed.iter().for_each(|holder| widened.assume_allow(state, holder));
        }
        Widened { states, placeholders: widened }
    }

    /// Returns the remark of the placeholder with an ARN, or `None` for any other principal.
    pub(crate) fn remark(&self, arn: &str) -> Option<&Remark> {
        self.remarks.get(arn)
    }

    /// Returns whether a principal stands for a policy or group that nobody has.
    pub(crate) fn is_unused(&self, arn: &str) -> bool {
        self.unused.contains(arn)
    }

    /// Adds a placeholder for a principal that may not exist.
    fn add_unused(&mut self, state: &mut State, identity: Identity) {
        if let Some(arn) = arn_of(state, &identity)
            && state.identity(&identity.name()).is_none()
        {
            self.unused.insert(arn.clone());
            self.remarks.insert(arn, Remark { text: UNUSED_REMARK.to_owned(), is_doubt: true });
            state.suppose_identity(identity);
        }
    }

    /// Allows a placeholder everything that its policies do not deny.
    fn assume_allow(&mut self, state: &mut State, arn: &str) {
        let stored = new_holder(arn, 0).and_then(|blank| state.identity(&blank.name()).cloned());
        let Some(mut holder) = stored.map(|stored| stored.identity.clone()) else {
            return;
        };
        let (Identity::Role(Role { policies, .. }) | Identity::User(User { policies, .. })) = &mut holder else {
            return;
        };

        policies.insert(ASSUMED_POLICY.0.to_owned(), ASSUMED_POLICY.1.into());
        let remark = Remark { text: DENIED_REMARK.to_owned(), is_doubt: true };
        self.remarks.extend(arn_of(state, &holder).map(|arn| (arn, remark)));
        state.suppose_identity(holder);
    }

    /// Gives a policy to its holder, which is created unless it exists by now.
    fn attach(&mut self, state: &mut State, policy: &DetachedPolicy) {
        let document = policy.document.as_deref().map(StoredPolicy::from);
        let managed = state.managed_policy_document(&policy.name);
        let is_managed = managed.is_some();
        let is_unevaluated =
            state.is_unevaluated_policy(&policy.name) && UnevaluatedPolicy::find(&policy.name).is_some();
        let matters = is_unevaluated || managed.or(document.as_ref()).is_some_and(concerns_keys);
        if !matters {
            return;
        }
        let Some(blank) = new_holder(&policy.holder, state.identities().count()) else {
            return;
        };

        let mut holder = match state.identity(&blank.name()) {
            Some(stored) => stored.identity.clone(),
            None => {
                let remark = Remark { text: DETACHED_REMARK.to_owned(), is_doubt: false };
                self.remarks.extend(arn_of(state, &blank).map(|arn| (arn, remark)));
                blank
            }
        };
        if let Identity::Role(Role { policies, iam, .. })
        | Identity::User(User { policies, iam, .. })
        | Identity::Group(Group { policies, iam, .. }) = &mut holder
        {
            if is_managed {
                iam.attached.insert(policy.name.clone());
            } else {
                policies.extend(document.map(|document| (policy.name.clone(), document)));
            }
        }
        state.suppose_identity(holder);
    }
}

/// Returns whether the role, user or group with an ARN exists, under any path.
pub(crate) fn is_defined(state: &State, arn: &str) -> bool {
    new_holder(arn, 0).is_some_and(|blank| state.identity(&blank.name()).is_some())
}

/// Returns the [`key_rules`] of all policies of the role or user with an ARN.
fn holder_rules(state: &State, arn: &str) -> Vec<Rc<Rule>> {
    let stored = new_holder(arn, 0).and_then(|blank| state.identity(&blank.name()).cloned());
    let Some(Identity::Role(Role { policies, iam, .. }) | Identity::User(User { policies, iam, .. })) =
        stored.as_ref().map(|stored| &stored.identity)
    else {
        return Vec::new();
    };
    state.policies_of(policies, iam).filter_map(|policy| policy.document).flat_map(key_rules).collect()
}

/// Returns an identity policy's statements about the operations that the check examines.
fn key_rules(document: &StoredPolicy) -> Vec<Rc<Rule>> {
    Rule::of_policy(document, Layer::Identity, &Place::of(""), "", &Interner::default())
}

fn concerns_keys(document: &StoredPolicy) -> bool {
    !key_rules(document).is_empty()
}

/// Returns whether a policy matters even as a principal's only one. DescribeKey alone makes nobody a user.
fn concerns_uses(document: &StoredPolicy) -> bool {
    key_rules(document).iter().any(|rule| !rule.operations.without_describe().is_empty())
}

fn group_concerns_uses(state: &State, group: &Group) -> bool {
    state.policies_of(&group.policies, &group.iam).any(|policy| policy.document.is_some_and(concerns_uses))
}

/// Returns the ARN of a user or role.
fn arn_of(state: &State, identity: &Identity) -> Option<String> {
    let partition = state.region().partition();
    match identity {
        Identity::Role(role) => Some(role.arn(partition)),
        Identity::User(user) => Some(user.arn(partition)),
        _ => None,
    }
}

/// Returns a name such as `holder-of-keys`. If that would be too long, `number` takes the place of `name`.
fn derived_name(noun: &str, name: &str, number: usize) -> String {
    let full = format!("{noun}-of-{name}");
    if full.len() <= NAME_CHARS_MAX { full } else { format!("{noun}-of-{number}") }
}

/// Returns a role, user or group with an ARN, and without policies. `number` makes its ID unique.
fn new_holder(arn: &str, number: usize) -> Option<Identity> {
    let (account, resource) = PrincipalName::split_account(arn)?;
    let (kind, _) = resource.split_once('/')?;
    let (path, name) = resource[kind.len()..].split_at(resource.rfind('/')? + 1 - kind.len());
    // These IDs differ from those that `add_to` numbers.
    let id = |prefix: &str| format!("{prefix}DETACHED{number:09}");
    match kind {
        "role" => Some(Identity::Role(Role { id: id("AROA"), ..new_role(account, path, name, number) })),
        "user" => Some(Identity::User(User { id: id("AIDA"), ..new_user(account, path, name, number) })),
        "group" => Some(Identity::Group(Group {
            account,
            path: path.to_owned(),
            name: name.to_owned(),
            id: id("AGPA"),
            created: UnixMillis(0),
            policies: BTreeMap::new(),
            iam: IamSettings::default(),
        })),
        _ => None,
    }
}

fn new_user(account: AccountId, path: &str, name: &str, number: usize) -> User {
    User {
        account,
        path: path.to_owned(),
        name: name.to_owned(),
        id: format!("AIDAUNUSED{number:011}"),
        created: UnixMillis(0),
        tags: BTreeMap::new(),
        policies: BTreeMap::new(),
        boundary: None,
        access_keys: Vec::new(),
        iam: IamSettings::default(),
    }
}
