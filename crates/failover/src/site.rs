//! Looks up principals, with their own policies, in one Region's state.
//!
//! For example, the [`Actor`] for `arn:aws:iam::111122223333:role/orders` has:
//!
//! - A *caller*, which is what authentication would produce for a request from a session of that role.
//! - A *requester*, which is that caller in the form that policies and grants match.
//! - A *rule* for each statement about cryptographic actions in the role's policies and permissions boundary.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use keyrum_authz::{PrincipalKind, Requester};
use keyrum_server::client_context::ClientCondition;
use keyrum_service::HypotheticalCallers;
use keyrum_state::{Caller, Grant, IamSettings, Identity, IdentityName, Key, ResolvedCaller, State, StoredPolicy};
use keyrum_types::{AccountId, AliasName, PrincipalName, Region, UnixMillis};

use crate::clients::Clients;
use crate::control_policies::ControlRules;
use crate::interner::Interner;
use crate::managed_policies::UnevaluatedPolicy;
use crate::managers;
use crate::place::Place;
use crate::role_kinds;
use crate::rule::{Layer, Rule};
use crate::supposed_roles::unnamed_role;
use crate::text::list;
use crate::values::OTHER_ACCOUNT;

/// The name of the session through which a role acts. It stands for any name that no rule tests.
const SESSION: &str = crate::values::OTHER;

/// The name of the *unnamed role*, which stands for an account's unknown callers if a Deny stops its root user.
pub(crate) const UNNAMED_ROLE: &str = "any-unnamed";

/// The rules of policies, by the ARN of the managed policy or the key, and the layer in which the policy is used.
type RulesByPolicy = BTreeMap<(String, Layer), Vec<Rc<Rule>>>;

/// A Region's state, with the principals that have been looked up in it.
pub(crate) struct Site<'s> {
    pub(crate) state: &'s State,
    pub(crate) interner: &'s Interner,
    pub(crate) now: UnixMillis,
    pub(crate) control_rules: ControlRules,
    pub(crate) clients: Clients,
    /// The client context of all Regions.
    context: &'s [ClientCondition],
    /// The cache of [`Self::state_without_guardrails`].
    without_guardrails: OnceCell<State>,
    /// The cache of [`Self::conditions_of_managers`].
    conditions_of_managers: OnceCell<BTreeSet<String>>,
    /// The cache of [`Self::actor`], by name.
    actors: RefCell<HashMap<String, Rc<Actor>>>,
    /// The cache of [`Self::rules_of`] for managed policies, which thousands of roles can share, and for key policies,
    /// which every outage reads.
    shared_rules: RefCell<RulesByPolicy>,
}

/// What the authorizer uses as a principal's identity policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Policies {
    /// The real ones. The principal is an existing user or role, or is a root user or service and needs none.
    Known,
    /// One that allows everything. The principal is a role that nobody has created, which callers may assume anyway.
    AssumedAllowAll,
    /// None, because the principal can make no request. Examples are a user that does not exist, and a role one of
    /// whose policies is missing from this Region.
    NoSuchPrincipal,
}

/// A principal in one Region.
pub(crate) struct Actor {
    /// The ARN of the user, role, session or root user, or the name of the service.
    pub(crate) name: String,
    /// The interner's number for `name`, which is the same in every Region.
    pub(crate) id: usize,
    pub(crate) caller: Caller,
    pub(crate) policies: Policies,
    pub(crate) kind: PrincipalKind,
    /// Only a role or its session has one.
    role_arn: Option<String>,
    /// Empty with [`Policies::NoSuchPrincipal`].
    unique_id: String,
    /// The rules of the identity policies and of the permissions boundary.
    pub(crate) rules: Vec<Rc<Rule>>,
    /// The rules of the service control policies, which all principals of an account share unless they are exempt.
    pub(crate) control_rules: Vec<Rc<Rule>>,
    /// Whether no control policy applies, as to a service-linked role.
    pub(crate) is_exempt_from_control: bool,
    /// The attached AWS managed policies whose documents Keyrum lacks, and that may allow a use of a key.
    pub(crate) unevaluated: Vec<UnevaluatedPolicy>,
    pub(crate) has_boundary: bool,
    /// The boundary's ARN, if it is an AWS managed policy whose document Keyrum does not have.
    pub(crate) unknown_boundary: Option<String>,
    /// Whether a session can have other tags than its role.
    pub(crate) may_tag_sessions: bool,
    /// Whether its own policy allows all of KMS on every key. See `users`.
    pub(crate) is_administrator: bool,
    /// Whether it is a role that only S3 or Backup may assume.
    pub(crate) is_copying_role: bool,
    /// A copy of the Region's state that has the principal, if it is the unnamed role.
    pub(crate) own_state: Option<Box<State>>,
}

impl<'s> Site<'s> {
    pub(crate) fn new(
        state: &'s State,
        now: UnixMillis,
        context: &'s [ClientCondition],
        interner: &'s Interner,
    ) -> Self {
        Self {
            state,
            interner,
            now,
            control_rules: state.organization().map_or_default(|it| ControlRules::new(it, interner)),
            clients: Clients::new(context, state.region()),
            context,
            without_guardrails: OnceCell::new(),
            conditions_of_managers: OnceCell::new(),
            actors: RefCell::default(),
            shared_rules: RefCell::default(),
        }
    }

    /// Returns the site of another state in the same check.
    pub(crate) fn of_state(&self, state: &'s State) -> Self {
        Self::new(state, self.now, self.context, self.interner)
    }

    /// Returns a copy of the state whose organization has no control policies.
    pub(crate) fn state_without_guardrails(&self) -> &State {
        self.without_guardrails.get_or_init(|| {
            let mut state = self.state.clone();
            if let Some(mut organization) = self.state.organization().cloned() {
                organization.attachments.clear();
                state.suppose_identity(Identity::Organization(organization));
            }
            state
        })
    }

    /// Returns the lowercase condition keys on which some identity policy makes the managing of keys depend.
    pub(crate) fn conditions_of_managers(&self) -> &BTreeSet<String> {
        self.conditions_of_managers.get_or_init(|| managers::conditions_of_identities(self.state))
    }

    pub(crate) fn region(&self) -> &'s Region {
        self.state.region()
    }

    pub(crate) fn aliases_of(&self, key: &Key) -> impl Iterator<Item = &'s AliasName> {
        let page_marker = None;
        self.state.aliases_of(key.reference(), page_marker).map(|(name, _)| name)
    }

    /// Returns a key's name in the report: its first alias, or else its logical ID, or else its ID.
    pub(crate) fn name_of(&self, key: &Key) -> String {
        let logical_id = || self.state.stacks().logical_id(&keyrum_types::key_arn(self.region(), key.account, key.id));
        let name = self.aliases_of(key).next().map(AliasName::as_str).or_else(logical_id);
        name.map_or_else(|| key.id.to_string(), str::to_owned)
    }

    pub(crate) fn grants_on(&self, key: &Key) -> impl Iterator<Item = &'s Arc<Grant>> {
        let page_marker = None;
        self.state.grants_on(key.reference(), page_marker)
    }

    /// Returns the principal with an ARN or a service name. An ARN names its own account, and `account` is then
    /// ignored. A service acts in `account`, so it is looked up again if the account changes.
    pub(crate) fn actor(&self, name: &str, account: AccountId) -> Rc<Actor> {
        if let Some(actor) = self.actors.borrow().get(name)
            && (!actor.is_service() || actor.caller.account == account)
        {
            return actor.clone();
        }

        let actor = Rc::new(match self.state_with_unnamed_role(name) {
            Some(state) => {
                let actor = self.new_actor(&state, name, account);
                Actor { own_state: Some(Box::new(state)), ..actor }
            }
            None => self.new_actor(self.state, name, account),
        });
        self.actors.borrow_mut().insert(name.to_owned(), actor.clone());
        actor
    }

    /// Returns a copy of the state that has the role with an ARN, if that is an unnamed role.
    fn state_with_unnamed_role(&self, arn: &str) -> Option<State> {
        let (account, _) = PrincipalName::split_account(&root_of_unnamed_role(arn)?)?;
        if self.state.role(account, UNNAMED_ROLE).is_some() {
            return None;
        }
        let mut state = self.state.clone();
        state.suppose_identity(Identity::Role(unnamed_role(account, UNNAMED_ROLE)));
        Some(state)
    }

    fn new_actor(&self, state: &State, name: &str, account: AccountId) -> Actor {
        let parsed = name.parse().unwrap_or_else(|_| PrincipalName::Bare(name.to_owned()));
        let account = PrincipalName::split_account(name).map_or(account, |(account, _)| account);

        // Fall back to a caller that has only the name. That is all that a service needs, and it represents a principal
        // that does not exist. `Caller::root` only fills the other fields: the `arn` decides who the caller is.
        let by_name = || Caller { arn: name.to_owned(), ..Caller::root(self.region(), account) };
        let mut caller = self
            .caller(state, name, &parsed, account)
            .filter(|caller| state.resolve_caller(caller).is_some())
            .unwrap_or_else(by_name);
        caller.details.at = Some(self.now);

        // Ask the state how policies see that caller. It has no `requester` if there is no such principal.
        let resolved = state.resolve_caller(&caller);
        let requester = resolved.as_ref().map(|resolved| resolved.requester());
        let control_policies = resolved.iter().flat_map(|resolved| resolved.identity_policies().control_policies);
        let control_rules = self.control_rules.of(Layer::ServiceControl, control_policies.map(|policy| policy.number));
        let mut actor = Actor {
            name: name.to_owned(),
            id: self.interner.principal_id(name),
            policies: match (requester, caller.undeclared_role()) {
                (None, _) => Policies::NoSuchPrincipal,
                (Some(_), Some(_)) => Policies::AssumedAllowAll,
                (Some(_), None) => Policies::Known,
            },
            // A principal that does not exist has no kind. This placeholder is not a root user, role or service, each
            // of which the check treats specially.
            kind: requester.map_or(PrincipalKind::FederatedUser, |requester| requester.kind),
            role_arn: requester.and_then(|requester| requester.role_arn.map(str::to_owned)),
            unique_id: requester.map_or("", |requester| requester.unique_id).to_owned(),
            caller: caller.clone(),
            rules: Vec::new(),
            control_rules: control_rules.cloned().collect(),
            is_exempt_from_control: resolved.as_ref().is_some_and(ResolvedCaller::is_exempt_from_control_policies),
            unevaluated: Vec::new(),
            has_boundary: false,
            unknown_boundary: None,
            // An undeclared role has no trust policy to rule it out. `add_policies` sets this for a declared role.
            may_tag_sessions: caller.undeclared_role().is_some(),
            is_administrator: false,
            is_copying_role: false,
            own_state: None,
        };
        self.add_policies(state, &mut actor);
        actor
    }

    /// Returns a caller for a root user, user, role or session. A role acts through an invented session. Returns `None`
    /// for a service, whose name is `Bare`, and for a principal that can make no request here.
    fn caller(&self, state: &State, arn: &str, name: &PrincipalName, account: AccountId) -> Option<Caller> {
        let callers = HypotheticalCallers { state, now: self.now };
        let (role, session, role_arn) = match name {
            PrincipalName::Bare(_) => return None,
            PrincipalName::Account(_) | PrincipalName::Root(_) => {
                return callers.caller_for_identity(&IdentityName::Account(account), SESSION);
            }
            PrincipalName::User(user) => {
                return callers.caller_for_identity(&IdentityName::User(account, user.name.clone()), SESSION);
            }
            PrincipalName::Role(role) => (role, SESSION, arn.to_owned()),
            PrincipalName::Session(role, session) => {
                let role_arn = format!("arn:{}:iam::{account}:role/{}", self.region().partition(), role.name);
                (role, session.as_str(), role_arn)
            }
        };

        let declared = callers.caller_for_identity(&IdentityName::Role(account, role.name.clone()), session);
        declared.or_else(|| callers.undeclared_caller(account, &role_arn, session))
    }

    /// Sets the fields that come from a user's or role's policies. Other principals have none.
    fn add_policies(&self, state: &State, actor: &mut Actor) {
        let partition = self.region().partition();
        let account = actor.caller.account;

        let identity = state.identity(&actor.caller.identity_name()).map(|stored| &stored.identity);
        let (owner, inline, boundary, iam) = match identity {
            Some(Identity::User(user)) => (user.arn(partition), &user.policies, &user.boundary, &user.iam),
            Some(Identity::Role(role)) => {
                let trust = role.trust.parsed(keyrum_authz::PolicyKind::Trust).map_or_default(|it| it.statements());
                // Any statement about tagging counts, even a Deny. A wrong `true` only makes the check more cautious.
                actor.may_tag_sessions = trust.iter().any(|statement| statement.covers_action("sts:tagsession"));
                actor.is_copying_role = role_kinds::trusts_only_copying_services(trust);
                (role.arn(partition), &role.policies, &role.boundary, &role.iam)
            }
            _ => return,
        };

        for policy in state.policies_of(inline, iam) {
            // The document of such a policy is a placeholder that allows nothing.
            if state.is_unevaluated_policy(policy.name) {
                actor.unevaluated.extend(UnevaluatedPolicy::find(policy.name));
            }

            // A managed policy is named by its ARN. An inline policy belongs to a group or to the principal.
            let (place, title) = if policy.name.starts_with("arn:") {
                (Place::of(policy.name), resource(policy.name))
            } else {
                let group = policy.group.map(|group| format!("arn:{partition}:iam::{account}:group/{group}"));
                let owner = group.as_ref().unwrap_or(&owner);
                let place = Place { policy: Some(policy.name.to_owned()), ..Place::of(owner) };
                (place, format!("the policy {} of {}", policy.name, resource(owner)))
            };
            if let Some(document) = policy.document {
                actor.rules.extend(self.rules_of(document, Layer::Identity, &place, &title));
            }
        }

        actor.is_administrator = role_kinds::is_administrator(&actor.rules, partition, account);
        self.add_boundary(actor, &owner, boundary.as_ref(), iam);
    }

    /// Returns the rules of a principal's or a key's policy at `place`.
    pub(crate) fn rules_of(&self, document: &StoredPolicy, layer: Layer, place: &Place, title: &str) -> Vec<Rc<Rule>> {
        let parse = || Rule::of_policy(document, layer, place, title, self.interner);
        if layer != Layer::Key && !place.arn.contains(":policy/") {
            return parse();
        }
        self.shared_rules.borrow_mut().entry((place.arn.clone(), layer)).or_insert_with(parse).clone()
    }

    /// Adds the rules of the permissions boundary, if it has a document. `owner` is the ARN of the user or role.
    fn add_boundary(&self, actor: &mut Actor, owner: &str, inline: Option<&StoredPolicy>, iam: &IamSettings) {
        let state = self.state;
        // The outer `None` means no boundary, and the inner one that the boundary's managed policy is missing.
        // The principal is then `NoSuchPrincipal` and is denied everything, so `has_boundary` can stay false.
        if let Some(Some(document)) = state.boundary_of(inline, iam) {
            let (place, title) = match &iam.boundary_arn {
                Some(arn) => (Place::of(arn), format!("the permissions boundary {}", resource(arn))),
                None => (Place::of(owner), format!("the permissions boundary of {}", resource(owner))),
            };
            actor.rules.extend(self.rules_of(document, Layer::Boundary, &place, &title));
            actor.has_boundary = true;
            actor.unknown_boundary = iam.boundary_arn.clone().filter(|arn| state.is_unevaluated_policy(arn));
        }
    }
}

/// Returns the ARN of an account's unnamed role.
pub(crate) fn unnamed_role_arn(region: &Region, account: AccountId) -> String {
    format!("arn:{}:iam::{account}:role/{UNNAMED_ROLE}", region.partition())
}

/// Returns the ARN of the account's root user, if `arn` is that of its unnamed role.
pub(crate) fn root_of_unnamed_role(arn: &str) -> Option<String> {
    Some(format!("{}:root", arn.strip_suffix(UNNAMED_ROLE)?.strip_suffix(":role/")?))
}

/// Returns the last part of an ARN, such as `role/orders`.
fn resource(arn: &str) -> String {
    keyrum_types::resource_of(arn).unwrap_or(arn).to_owned()
}

impl Actor {
    /// Returns the principal in the form in which policies and grants match it.
    pub(crate) fn requester(&self) -> Requester<'_> {
        Requester {
            kind: self.kind,
            account: self.caller.account,
            arn: &self.caller.arn,
            role_arn: self.role_arn.as_deref(),
            unique_id: &self.unique_id,
        }
    }

    pub(crate) fn is_service(&self) -> bool {
        self.kind == PrincipalKind::Service
    }

    /// Returns whether the principal stands for the unknown callers of its account.
    pub(crate) fn stands_for_account(&self) -> bool {
        self.kind == PrincipalKind::Root || self.own_state.is_some()
    }

    /// Returns whether the principal needs an identity policy to benefit from a key policy that allows its account.
    pub(crate) fn needs_identity_policy(&self) -> bool {
        !matches!(self.kind, PrincipalKind::Root | PrincipalKind::Service) && self.policies != Policies::AssumedAllowAll
    }

    /// Returns the value of a lowercase condition key that differs between the users, or the roles, of an account.
    pub(crate) fn attribute(&self, key: &str) -> Option<&str> {
        match key {
            "aws:principalarn" => Some(self.name.as_str()),
            "aws:userid" => Some(self.unique_id.as_str()),
            "aws:username" if self.kind == PrincipalKind::User => self.name.rsplit('/').next(),
            "aws:username" => None,
            tag => self.caller.conditions.get(tag)?.first().map(String::as_str),
        }
    }

    /// Returns the principal's [`label`].
    pub(crate) fn label(&self, account: AccountId) -> String {
        label(&self.name, Some(account))
    }
}

/// Returns a principal's label for a sentence. The root user of [`OTHER_ACCOUNT`] stands for every account that no policy
/// names.
pub(crate) fn in_words(label: &str) -> &str {
    if label.strip_suffix(":root") == Some(OTHER_ACCOUNT) { "other accounts" } else { label }
}

/// Lists some principals for a sentence about `account`.
pub(crate) fn list_principals(principals: &[Rc<Actor>], account: AccountId) -> String {
    list(BTreeSet::from_iter(principals.iter().map(|actor| actor.label(account))).iter().map(|label| in_words(label)))
}

/// Returns the shortest name that selects a principal among those of `account`, such as `role/orders`. A root user and a
/// principal of another account keep their account ID, as in `111122223333:root`.
pub(crate) fn label(principal: &str, account: Option<AccountId>) -> String {
    let name = principal.parse::<PrincipalName>().map_or_else(|_| principal.to_owned(), |name| name.to_string());
    match PrincipalName::split_account(&name) {
        Some((own, resource)) if Some(own) == account && resource != "root" => resource.to_owned(),
        _ => name,
    }
}
