//! Finds the principals that may use the data at an end.
//!
//! A permission on a key does not say which of its consumers a role uses. The role's data actions do. For example, ten
//! buckets share a key, and each has its own role. Only one role must then be able to read each bucket's copy.
//!
//! The principals are indexed by the names in their policies, so that finding an end's audience takes no step for the
//! principals of other ends.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use keyrum_authz::{
    AuthorizationRequest, ConditionContext, ConditionValues, DeniedReason, IdentitySide, KeyPolicy, NamedPrincipal,
    Policy, PolicyKind, RawPolicy, ResourceSide, evaluate,
};
use keyrum_state::{Caller, Identity, RequestConditions, State, StoredPolicy, User, global_condition_values};
use keyrum_types::{AccountId, PrincipalName, root_arn};
use serde_json::json;

use super::conditions::DataCondition;
use super::data_actions::{DataActions, DataAllow, tells_callers_apart};
use super::graph::End;
use super::key_names::EndKey;
use super::resource_policy::ResourcePolicy;
use super::services::{ROWS_WITH_USERS, Service};
use super::subjects::{has_open_name, name_start};
use crate::consumer::{Invented, Row, Shown};
use crate::managed_policies;
use crate::probe::Probe;
use crate::site::{Actor, Policies, Site};

/// What the policies show about a principal's data action on some data, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    /// No statement allows it.
    None,
    /// A policy that Keyrum does not have may allow it, or a statement whose resource the files cannot show.
    Possible,
    /// A statement allows it, but a condition, a Deny or a missing policy of another account may stop it.
    Conditional,
    Allowed,
}

/// How far a principal's own policies reach within one service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// They have no data action.
    Silent,
    /// They name their resources.
    Named,
    /// They may cover any resource. The number is equal for principals whose data actions are decided alike.
    General(usize),
}

/// What one policy says about data actions.
#[derive(Default)]
struct Summary {
    allows: Vec<DataAllow>,
    denies: Vec<DataAllow>,
    /// The JSON of all statements about data actions.
    text: String,
    tells_callers_apart: bool,
}

/// What a principal's own policies say about data actions.
#[derive(Default)]
struct Permissions {
    summaries: Vec<Rc<Summary>>,
    /// What its AWS managed policies allow on every resource, as a policy that the authorizer can evaluate.
    managed: Option<Policy>,
    /// What those policies may allow.
    possible: DataActions,
    /// The actions that it may have on some resource, and those that it may have on any.
    somewhere: DataActions,
    anywhere: DataActions,
    /// Equal for principals whose data actions are decided alike.
    profile: usize,
}

/// The data actions of all users and roles. IAM is global, so one Region's principals stand for those of all.
#[derive(Default)]
pub(crate) struct Audience {
    pub(crate) actors: Vec<Rc<Actor>>,
    /// By the principal's ID.
    permissions: HashMap<usize, Permissions>,
    /// The principals whose policies name their resources, by the start of such a name.
    by_name: BTreeMap<Row, HashMap<String, Vec<Rc<Actor>>>>,
    /// Those of them whose policies may match a name that AWS generates.
    with_open_name: BTreeMap<Row, Vec<Rc<Actor>>>,
    /// The actions that some principal may have on any resource.
    anywhere: DataActions,
}

impl Audience {
    pub(crate) fn new(site: &Site<'_>) -> Self {
        let mut audience = Self::default();
        let mut summaries = HashMap::new();
        let mut profiles = HashMap::new();
        for arn in site.state.principal_arns() {
            let (account, _) = PrincipalName::split_account(&arn).expect("a user's or role's ARN has an account");
            let actor = site.actor(&arn, account);
            let (mut permissions, profile) = permissions_of(site.state, &actor, &mut summaries);
            let next = profiles.len();
            permissions.profile = *profiles.entry(profile).or_insert(next);

            audience.index(&actor, &mut permissions);
            audience.anywhere.add(permissions.anywhere);
            audience.permissions.insert(actor.id, permissions);
            audience.actors.push(actor);
        }
        audience
    }

    /// Lists a principal under the names in its policies, and notes the actions that need no name.
    fn index(&mut self, actor: &Rc<Actor>, permissions: &mut Permissions) {
        for row in ROWS_WITH_USERS {
            let of_row = actions_of(row);
            let allows =
                permissions.summaries.iter().flat_map(|it| &it.allows).filter(|it| it.actions.overlaps(of_row));
            let mut patterns = allows.flat_map(|allow| &allow.resources);
            let starts = BTreeSet::from_iter(patterns.clone().filter_map(|pattern| name_start(pattern, row)));
            if starts.contains("") || permissions.possible.overlaps(of_row) {
                permissions.anywhere.add(of_row);
                continue;
            }
            if patterns.any(|pattern| has_open_name(pattern, row)) {
                self.with_open_name.entry(row).or_default().push(actor.clone());
            }
            for start in starts {
                self.by_name.entry(row).or_default().entry(start.to_owned()).or_default().push(actor.clone());
            }
        }
    }

    pub(crate) fn reach(&self, actor: &Actor, of_row: DataActions) -> Reach {
        match self.permissions.get(&actor.id) {
            Some(permissions) if permissions.anywhere.overlaps(of_row) => Reach::General(permissions.profile),
            Some(permissions) if permissions.somewhere.overlaps(of_row) => Reach::Named,
            _ => Reach::Silent,
        }
    }

    /// Returns whether some principal's policies may cover any end with these actions.
    pub(crate) fn has_general_reach(&self, actions: DataActions) -> bool {
        self.anywhere.overlaps(actions)
    }

    /// Returns whether a principal's own policies may allow one of some actions on any resource at all.
    pub(crate) fn has_somewhere(&self, actor: &Actor, actions: DataActions) -> bool {
        self.permissions.get(&actor.id).is_some_and(|permissions| permissions.somewhere.overlaps(actions))
    }

    /// Returns whether one of a principal's statements allows the data actions of every service, as `*` does.
    pub(crate) fn has_every_action(&self, actor: &Actor) -> bool {
        self.own_allows(actor).any(|allow| allow.actions.is_all())
    }

    /// Returns the principals that an end's policy names, and those whose own policies may name the end.
    pub(crate) fn naming(&self, site: &Site<'_>, end: &End) -> BTreeMap<usize, Rc<Actor>> {
        let mut found = Vec::new();
        if let Some(by_name) = self.by_name.get(&end.row) {
            let name = end.name_in_arn();
            let starts = (1..=name.len()).filter_map(|length| name.get(..length));
            found.extend(starts.filter_map(|start| by_name.get(start)).flatten().cloned());
        }
        if end.invented == Invented::Name {
            found.extend(self.with_open_name.get(&end.row).into_iter().flatten().cloned());
        }

        if let Some(policy) = known_policy(end) {
            let actor = |named| principal(site, named, end.account);
            found.extend(policy.allowed.iter().filter_map(actor));
            found.extend(policy.denied.iter().filter_map(actor).filter(|it| self.permissions.contains_key(&it.id)));
            if policy.is_open {
                found.extend(self.actors.iter().cloned());
            }
        }
        found.into_iter().map(|actor| (actor.id, actor)).collect()
    }

    fn own_allows(&self, actor: &Actor) -> impl Iterator<Item = &DataAllow> {
        self.permissions.get(&actor.id).into_iter().flat_map(|it| &it.summaries).flat_map(|summary| &summary.allows)
    }

    fn allows<'a>(&'a self, actor: &'a Actor, end: &'a End) -> impl Iterator<Item = &'a DataAllow> {
        let of_end = known_policy(end).into_iter().flat_map(move |policy| policy.allows_for(actor, end.account));
        self.own_allows(actor).chain(of_end)
    }

    /// Returns the tails with which to try a principal's actions at an end. See `subjects`.
    pub(crate) fn tails(&self, actor: &Actor, end: &End, actions: DataActions) -> BTreeSet<String> {
        let patterns = self.allows(actor, end).filter(|it| it.actions.overlaps(actions)).flat_map(|it| &it.resources);
        patterns.filter_map(|pattern| end.tail_in(pattern, actor)).chain([end.plain_tail("")]).collect()
    }

    /// Returns the most that the policies show about any data action of a principal at an end, without evaluating them.
    /// The result is at most [`Access::Conditional`].
    pub(crate) fn interest(&self, actor: &Actor, end: &End) -> Access {
        let actions = actions_of(end.row);
        let tails = self.tails(actor, end, actions);
        tails.iter().map(|tail| self.coverage(actor, end, actions, &end.data_arn(tail))).max().unwrap_or(Access::None)
    }

    fn coverage(&self, actor: &Actor, end: &End, actions: DataActions, resource: &str) -> Access {
        let possible = self.permissions.get(&actor.id).map_or_default(|permissions| permissions.possible);
        let may_be_meant = |allow: &DataAllow| {
            allow.actions.overlaps(actions) && allow.resources.iter().any(|pattern| end.may_be_meant_by(pattern))
        };
        if self.allows(actor, end).any(|allow| allow.may_cover(actions, resource)) {
            Access::Conditional
        } else if possible.overlaps(actions)
            || actor.policies != Policies::Known
            || self.allows(actor, end).any(may_be_meant)
        {
            Access::Possible
        } else {
            Access::None
        }
    }

    /// Decides a data action on the data with a tail. `site` is the end's Region.
    pub(crate) fn access(&self, site: &Site<'_>, actor: &Actor, end: &End, action: &'static str, tail: &str) -> Access {
        let resource = end.data_arn(tail);
        match self.coverage(actor, end, DataActions::of(&[action]), &resource) {
            Access::Conditional if self.is_allowed(site, actor, end, action, &resource) => Access::Allowed,
            access => access,
        }
    }

    fn denies<'a>(&'a self, actor: &'a Actor, end: &'a End) -> impl Iterator<Item = &'a DataAllow> {
        let own = self.permissions.get(&actor.id).into_iter().flat_map(|it| &it.summaries).flat_map(|it| &it.denies);
        own.chain(known_policy(end).into_iter().flat_map(|policy| policy.denies_for(actor)))
    }

    /// Returns whether a Deny without a condition covers a data action on the data with a tail.
    pub(crate) fn is_always_denied(&self, actor: &Actor, end: &End, action: &'static str, tail: &str) -> bool {
        let mut unconditional = self.denies(actor, end).filter(|deny| deny.conditions.is_empty());
        unconditional.any(|deny| deny.may_cover(DataActions::of(&[action]), &end.data_arn(tail)))
    }

    /// Returns the conditions of the statements that cover a data action on the data with a tail.
    pub(crate) fn conditions<'a>(
        &'a self,
        actor: &'a Actor,
        end: &'a End,
        action: &'static str,
        tail: &str,
    ) -> Vec<&'a DataCondition> {
        let (actions, resource) = (DataActions::of(&[action]), end.data_arn(tail));
        let statements = self.allows(actor, end).chain(self.denies(actor, end));
        statements.filter(|it| it.may_cover(actions, &resource)).flat_map(|it| &it.conditions).collect()
    }

    fn is_allowed(&self, site: &Site<'_>, actor: &Actor, end: &End, action: &'static str, resource: &str) -> bool {
        let Some(resolved) = site.state.resolve_caller(&actor.caller) else {
            return false;
        };
        // Keyrum has only those control policies that concern KMS, and an allow-list among them would deny the rest.
        let mut identity = IdentitySide { control_policies: Vec::new(), ..resolved.identity_policies() };
        identity.policies.extend(self.permissions.get(&actor.id).and_then(|permissions| permissions.managed.as_ref()));

        let (service, action) = action.split_once(':').expect("a data action has a service prefix");
        let context =
            RequestContext { state: site.state, caller: &actor.caller, owner: end.account, probe: &headers(end) };
        let requester = resolved.requester();
        let request =
            AuthorizationRequest { requester, service, action, resource, context: &context, revised_rules: true };

        // Unlike a key's policy, that of an end need not hand over to IAM within its account.
        let by_policy = known_policy(end).map(|policy| {
            let policy = KeyPolicy::Parsed(&policy.policy);
            evaluate(&request, &identity, &ResourceSide::Key { owner: end.account, policy, grant: None })
        });
        match by_policy {
            Some(Ok(())) => true,
            Some(Err(DeniedReason::DeniedByResourcePolicy)) => false,
            _ => actor.caller.account == end.account && evaluate(&request, &identity, &ResourceSide::None).is_ok(),
        }
    }
}

/// The condition keys of a request for a resource that the state does not have.
pub(super) struct RequestContext<'c> {
    pub(super) state: &'c State,
    pub(super) caller: &'c Caller,
    /// The account of the resource.
    pub(super) owner: AccountId,
    pub(super) probe: &'c Probe,
}

impl ConditionContext for RequestContext<'_> {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        self.probe.values(key).or_else(|| global_condition_values(self.state, self.caller, self.owner, key))
    }
}

/// Returns the data actions of a row.
pub(crate) fn actions_of(row: Row) -> DataActions {
    Service::of(row).map_or_default(|service| DataActions::of_service(service.name))
}

pub(crate) fn known_policy(end: &End) -> Option<&ResourcePolicy> {
    end.policy.as_ref().and_then(Shown::known)
}

/// Returns the values that a well-behaved client sends: it uses TLS, and asks for the bucket's own encryption.
fn headers(end: &End) -> Probe {
    let algorithm = match end.key {
        EndKey::None => "AES256",
        _ if end.is_dual_layer => "aws:kms:dsse",
        _ => "aws:kms",
    };
    let mut values = vec![
        ("aws:securetransport", "true".to_owned()),
        ("s3:tlsversion", "1.3".to_owned()),
        ("s3:x-amz-server-side-encryption", algorithm.to_owned()),
        ("secretsmanager:versionstage", "AWSCURRENT".to_owned()),
    ];
    values.extend(end.key.loaded().map(|key| ("s3:x-amz-server-side-encryption-aws-kms-key-id", key.arn())));
    Probe { conditions: values.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(), ..Probe::default() }
}

/// Returns the principal for an entry of a resource policy's `Principal`. `owner` is the resource's account.
fn principal(site: &Site<'_>, named: &NamedPrincipal, owner: AccountId) -> Option<Rc<Actor>> {
    let name = match named {
        NamedPrincipal::Account(account) | NamedPrincipal::Root { account, .. } if *account != owner => {
            root_arn(site.region().partition(), *account)
        }
        NamedPrincipal::Arn(name) | NamedPrincipal::Service(name) => name.clone(),
        NamedPrincipal::UniqueId(id) => site.state.principal_arn(id)?,
        _ => return None,
    };
    Some(site.actor(&name, owner))
}

/// Returns a principal's permissions, and a text that is equal for principals whose data actions are decided alike.
/// `cache` has the summaries of the policies that were read before, by their text.
fn permissions_of<'s>(
    state: &'s State,
    actor: &Actor,
    cache: &mut HashMap<&'s str, Rc<Summary>>,
) -> (Permissions, String) {
    let (inline, boundary, iam) = match state.identity(&actor.caller.identity_name()).map(|tallies| &tallies.identity) {
        Some(Identity::User(User { policies, boundary, iam, .. })) => (policies, boundary, iam),
        Some(Identity::Role(role)) => (&role.policies, &role.boundary, &role.iam),
        _ => return Default::default(),
    };
    let mut summary_of =
        |policy: &'s StoredPolicy| cache.entry(policy.text()).or_insert_with(|| Rc::new(summarize(policy))).clone();

    let mut permissions = Permissions::default();
    let mut certain = DataActions::default();
    for policy in state.policies_of(inline, iam) {
        permissions.summaries.extend(policy.document.map(&mut summary_of));
        if policy.name.contains(":iam::aws:policy/") {
            let (always, possible) =
                DataActions::of_managed_policy(policy.name, managed_policies::is_listed(policy.name));
            certain.add(always);
            permissions.possible.add(possible);
        }
    }
    if !certain.is_empty() {
        let actions = Vec::from_iter(certain.names());
        let text = json!({ "Statement": { "Effect": "Allow", "Action": actions, "Resource": "*" } }).to_string();
        permissions.managed = Policy::parse(&text, PolicyKind::Identity).ok();
        let allows = vec![DataAllow::everywhere(certain)];
        permissions.summaries.push(Rc::new(Summary { allows, text, ..Summary::default() }));
    }

    permissions.somewhere = permissions.possible;
    for allow in permissions.summaries.iter().flat_map(|summary| &summary.allows) {
        permissions.somewhere.add(allow.actions);
    }

    let limit = state.boundary_of(boundary.as_ref(), iam).flatten().map(summary_of);
    let all = || permissions.summaries.iter().chain(&limit);
    let name = if all().any(|summary| summary.tells_callers_apart) { actor.name.as_str() } else { "" };
    let own = String::from_iter(permissions.summaries.iter().map(|summary| summary.text.as_str()));
    let possible = Vec::from_iter(permissions.possible.names());
    let profile = json!([name, own, limit.as_ref().map(|summary| &summary.text), possible]).to_string();
    (permissions, profile)
}

fn summarize(policy: &StoredPolicy) -> Summary {
    let document = RawPolicy::parse(policy.text()).unwrap_or_default();
    let statements = policy.parsed(PolicyKind::Identity).into_iter().flat_map(Policy::statements);

    let mut summary = Summary::default();
    for (statement, raw) in statements.zip(document.statements()) {
        let actions = DataActions::covered_by(statement);
        if actions.is_empty() {
            continue;
        }
        summary.text += &raw.json().to_string();
        summary.tells_callers_apart |= tells_callers_apart(raw);
        if !statement.is_deny() {
            summary.allows.push(DataAllow::new(actions, raw));
        } else {
            summary.denies.push(DataAllow::new(actions, raw));
        }
    }
    summary
}
