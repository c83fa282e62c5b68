//! The model of IAM's entities, and the requests that change them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::access::{Caller, Credentials};
use super::expectation::{Errors, text};
use super::statement::Statement;
use super::{ACCOUNT, Model, Step};
use crate::names::iam_arn;
use crate::state_checks::Finding;
use crate::workload::api::QueryService;
use crate::workload::session::Session;

const ALREADY_EXISTS: &str = "EntityAlreadyExists";
const CONFLICT: &str = "DeleteConflict";
const LIMIT: &str = "LimitExceeded";
const NO_SUCH_ENTITY: &str = "NoSuchEntity";

/// Source: IAM User Guide, "IAM and AWS STS quotas".
const ACCESS_KEYS_MAX: usize = 2;
const POLICY_VERSIONS_MAX: usize = 5;

/// The names of entities, inline policies and tags. IAM ignores their case.
const NAMES: [&str; 4] = ["app", "App", "app-2", "team"];
pub(super) const PATHS: [&str; 3] = ["/", "/unit/", "/unit/sub/"];

/// A kind of entity. Its `Debug` output is its name in the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    User,
    Role,
    Group,
    Policy,
    InstanceProfile,
}

/// An entity. The fields that its kind lacks stay empty.
#[derive(Debug, Clone)]
pub(super) struct Entity {
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) path: &'static str,
    pub(super) id: String,
    pub(super) is_deleted: bool,
    pub(super) description: Option<&'static str>,
    pub(super) tags: BTreeMap<String, String>,

    pub(super) inline: BTreeMap<String, Vec<Statement>>,
    /// The attached policies, a user's groups, and an instance profile's role.
    pub(super) links: BTreeSet<usize>,
    pub(super) boundary: Option<usize>,
    /// Whether each access key is active, by its ID.
    pub(super) access_keys: BTreeMap<String, bool>,

    pub(super) trust: Vec<Statement>,
    pub(super) session_seconds_max: u64,

    /// A policy's versions by number, the number of its default version, and the highest that it has ever had.
    pub(super) versions: BTreeMap<u32, Vec<Statement>>,
    pub(super) default_version: u32,
    pub(super) last_version: u32,
}

impl Entity {
    pub(super) fn arn(&self) -> String {
        let resource_type = format!("{:?}", self.kind).replace("eP", "e-p").to_lowercase();
        iam_arn(ACCOUNT, &format!("{resource_type}{}{}", self.path, self.name))
    }

    /// Returns the parameter that names the entity in a request.
    pub(super) fn parameter(&self) -> Value {
        match self.kind {
            Kind::Policy => json!({ "PolicyArn": self.arn() }),
            kind => json!({ format!("{kind:?}Name"): self.name }),
        }
    }
}

/// A request to IAM about the entity with the index `entity`. `{}` in the action stands for the entity's kind.
struct Change {
    entity: usize,
    action: &'static str,
    input: Value,
    /// The error that the request must get, if any.
    error: Option<&'static str>,
}

impl Change {
    fn new(entity: usize, action: &'static str, input: Value) -> Self {
        Self { entity, action, input, error: None }
    }

    fn failing_if(self, has_problem: bool, error: &'static str) -> Self {
        Self { error: self.error.or(has_problem.then_some(error)), ..self }
    }
}

impl Model {
    /// Returns the indexes of the entities that exist and satisfy a condition.
    pub(super) fn entities_where(&self, condition: impl Fn(&Entity) -> bool) -> Vec<usize> {
        (0..self.entities.len())
            .filter(|index| !self.entities[*index].is_deleted && condition(&self.entities[*index]))
            .collect()
    }

    fn find(&self, kind: Kind, name: &str) -> Option<usize> {
        self.entities_where(|entity| entity.kind == kind && entity.name.eq_ignore_ascii_case(name)).pop()
    }

    fn pick_entity(&mut self, kind: Kind) -> Option<usize> {
        let candidates = self.entities_where(|entity| entity.kind == kind);
        self.pick_recent(&candidates)
    }

    /// Returns the entities of one kind that an entity refers to.
    pub(super) fn links(&self, entity: usize, kind: Kind) -> Vec<usize> {
        self.entities[entity].links.iter().copied().filter(|other| self.entities[*other].kind == kind).collect()
    }

    /// Returns the statements of a managed policy's default version.
    pub(super) fn managed_policy(&self, policy: usize) -> Vec<Statement> {
        self.entities[policy].versions[&self.entities[policy].default_version].clone()
    }

    /// Returns the statements of all inline and attached policies of a user or role, and of a user's groups.
    pub(super) fn identity_policy(&self, entity: usize) -> Vec<Statement> {
        let inline = self.entities[entity].inline.values().flatten().cloned();
        let attached = self.links(entity, Kind::Policy).into_iter().flat_map(|policy| self.managed_policy(policy));
        let of_groups = self.links(entity, Kind::Group).into_iter().flat_map(|group| self.identity_policy(group));
        inline.chain(attached).chain(of_groups).collect()
    }

    /// Sends a change, usually as the root user. Returns its result, or `None` if it has failed as it must.
    async fn change(&mut self, Change { entity, action, mut input, error }: Change) -> Result<Option<Value>, Finding> {
        let target = &self.entities[entity];
        let action = action.replace("{}", &format!("{:?}", target.kind));
        for (name, value) in target.parameter().as_object().into_iter().flatten() {
            input[name] = value.clone();
        }
        self.send_to_iam(&action, &input, error).await
    }

    async fn send_to_iam(
        &mut self,
        action: &str,
        input: &Value,
        error: Option<&'static str>,
    ) -> Result<Option<Value>, Finding> {
        let caller = Some(self.draw_caller(None, 90)).filter(|caller| !matches!(caller, Caller::Guest));
        let caller = caller.unwrap_or(Caller::Root);
        let mut errors: Errors = self.authorize_iam(&caller, action);
        errors.when(error.is_some(), error.unwrap_or_default());
        self.query((QueryService::Iam, &caller), action, input, &errors).await
    }

    /// Makes one random change to the entities, and reads the changed one back.
    pub(super) async fn change_entity(&mut self) -> Step {
        use Kind::*;
        let kind =
            self.rng.pick(&[User, User, User, User, Role, Role, Role, Group, Group, Policy, Policy, InstanceProfile]);
        let Some(entity) = self.pick_entity(kind).filter(|_| self.rng.percent(88)) else {
            return self.create_entity(kind).await;
        };

        match (kind, self.rng.below(100)) {
            (_, 0..8) => self.delete_entity(entity).await?,
            (User | Role | Policy | InstanceProfile, 8..18) => self.tag_entity(entity).await?,
            (Policy, _) => self.change_versions(entity).await?,
            (InstanceProfile, _) => self.change_link(entity, Role).await?,
            (User | Group, 18..24) => self.rename(entity).await?,
            (User | Role, 24..32) => self.change_boundary(entity).await?,
            (User, 32..60) => self.change_access_keys(entity).await?,
            (User, 60..72) => self.change_link(entity, Group).await?,
            (Role, 32..52) => self.update_role(entity).await?,
            (_, choice) if choice % 3 == 0 => self.change_link(entity, Policy).await?,
            _ => self.change_inline_policy(entity).await?,
        }
        self.check_entity(entity).await
    }

    async fn create_entity(&mut self, kind: Kind) -> Step {
        let (name, path) = (self.rng.pick(&NAMES), self.rng.pick(&[None, Some(PATHS[1]), Some(PATHS[2])]));
        let has_policies = matches!(kind, Kind::User | Kind::Role);
        let is_described = matches!(kind, Kind::Role | Kind::Policy) && self.rng.percent(50);
        let team = self.rng.pick(&[None, Some("a"), Some("b")]).filter(|_| kind != Kind::Group);
        let seconds = self.rng.pick(&[None, Some(7_200)]).filter(|_| kind == Kind::Role);
        let mut entity = Entity {
            kind,
            name: name.to_owned(),
            path: path.unwrap_or("/"),
            id: String::new(),
            is_deleted: false,
            description: is_described.then_some("<a> & 'b'+c"),
            tags: team.iter().map(|team| ("team".to_owned(), (*team).to_owned())).collect(),
            inline: BTreeMap::new(),
            links: BTreeSet::new(),
            boundary: self.pick_entity(Kind::Policy).filter(|_| has_policies && self.rng.percent(20)),
            access_keys: BTreeMap::new(),
            trust: if kind == Kind::Role { self.draw_trust_policy() } else { Vec::new() },
            session_seconds_max: seconds.unwrap_or(3_600),
            versions: BTreeMap::from_iter((kind == Kind::Policy).then(|| (1, self.draw_identity_policy()))),
            default_version: 1,
            last_version: 1,
        };

        let input = json!({
            format!("{kind:?}Name"): name,
            "Path": path,
            "Description": entity.description,
            "MaxSessionDuration": seconds,
            "Tags.member.1.Key": team.map(|_| "team"),
            "Tags.member.1.Value": team,
            "PermissionsBoundary": entity.boundary.map(|policy| self.entities[policy].arn()),
            "AssumeRolePolicyDocument": (kind == Kind::Role).then(|| self.document(&entity.trust, None).to_string()),
            "PolicyDocument": entity.versions.get(&1).map(|policy| self.document(policy, Some("*")).to_string()),
        });
        let error = self.find(kind, name).map(|_| ALREADY_EXISTS);
        let Some(response) = self.send_to_iam(&format!("Create{kind:?}"), &input, error).await? else { return Ok(()) };

        entity.id = text(&response[format!("{kind:?}")][format!("{kind:?}Id")]);
        self.require(self.entities.iter().all(|other| other.id != entity.id), "the new entity has the ID of another")?;
        self.entities.push(entity);
        self.check_entity(self.entities.len() - 1).await
    }

    /// Returns the changes that remove what keeps an entity from being deleted.
    fn obstacles(&self, entity: usize) -> Vec<Change> {
        let target = &self.entities[entity];
        let inline = target.inline.keys().map(|name| ("Delete{}Policy", json!({ "PolicyName": name })));
        let keys = target.access_keys.keys().map(|id| ("DeleteAccessKey", json!({ "AccessKeyId": id })));
        let versions = target.versions.keys().filter(|number| **number != target.default_version);
        let versions = versions.map(|number| ("DeletePolicyVersion", json!({ "VersionId": format!("v{number}") })));
        let mut changes = Vec::from_iter(
            inline.chain(keys).chain(versions).map(|(action, input)| Change::new(entity, action, input)),
        );

        changes.extend(target.links.iter().map(|other| self.link_change(entity, *other, false)));
        let referrers = self.entities_where(|other| other.links.contains(&entity));
        changes.extend(referrers.into_iter().map(|other| self.link_change(other, entity, false)));
        let bounded = self.entities_where(|other| other.boundary == Some(entity));
        changes.extend(bounded.into_iter().map(|other| Change::new(other, "Delete{}PermissionsBoundary", json!({}))));
        changes
    }

    /// Deletes an entity, which must fail while it has an obstacle. Sometimes removes all obstacles and tries again.
    async fn delete_entity(&mut self, entity: usize) -> Step {
        let deletion = || Change::new(entity, "Delete{}", json!({}));
        let obstacles = self.obstacles(entity);
        if !obstacles.is_empty() {
            self.change(deletion().failing_if(true, CONFLICT)).await?;
            if self.rng.percent(40) {
                return Ok(());
            }
        }

        // Only the root user is certain to get through all steps.
        let holders = std::mem::take(&mut self.credentials);
        for change in obstacles.into_iter().chain([deletion()]) {
            self.change(change).await?;
        }
        self.credentials = holders;

        for other in &mut self.entities {
            other.links.remove(&entity);
            other.boundary.take_if(|policy| *policy == entity);
        }
        self.entities[entity].is_deleted = true;
        let absent = Change::new(entity, "Get{}", json!({})).failing_if(true, NO_SUCH_ENTITY);
        self.change(absent).await.map(drop)
    }

    async fn tag_entity(&mut self, entity: usize) -> Step {
        let (name, value) =
            (self.rng.pick(&["team", "team", "Team", "app"]), self.rng.pick(&[None, Some("a"), Some("b")]));
        let change = match value {
            Some(value) => {
                Change::new(entity, "Tag{}", json!({ "Tags.member.1.Key": name, "Tags.member.1.Value": value }))
            }
            None => Change::new(entity, "Untag{}", json!({ "TagKeys.member.1": name })),
        };
        if self.change(change).await?.is_some() {
            let tags = &mut self.entities[entity].tags;
            tags.retain(|other, _| !other.eq_ignore_ascii_case(name));
            tags.extend(value.map(|value| (name.to_owned(), value.to_owned())));
        }
        Ok(())
    }

    async fn rename(&mut self, entity: usize) -> Step {
        let (kind, path) = (self.entities[entity].kind, self.rng.pick(&[None, Some(PATHS[0]), Some(PATHS[1])]));
        let name = Some(self.rng.pick(&NAMES)).filter(|_| path.is_none() || self.rng.percent(50));
        let is_taken = name.and_then(|name| self.find(kind, name)).is_some_and(|other| other != entity);

        let change = Change::new(entity, "Update{}", json!({ format!("New{kind:?}Name"): name, "NewPath": path }));
        if self.change(change.failing_if(is_taken, ALREADY_EXISTS)).await?.is_some() {
            let target = &mut self.entities[entity];
            target.name = name.unwrap_or(&target.name).to_owned();
            target.path = path.unwrap_or(target.path);
        }
        Ok(())
    }

    async fn change_boundary(&mut self, entity: usize) -> Step {
        let boundary = self.pick_entity(Kind::Policy).filter(|_| self.rng.percent(50));
        let change = match boundary.map(|policy| self.entities[policy].arn()) {
            Some(arn) => Change::new(entity, "Put{}PermissionsBoundary", json!({ "PermissionsBoundary": arn })),
            None => Change::new(entity, "Delete{}PermissionsBoundary", json!({}))
                .failing_if(self.entities[entity].boundary.is_none(), NO_SUCH_ENTITY),
        };
        if self.change(change).await?.is_some() {
            self.entities[entity].boundary = boundary;
        }
        Ok(())
    }

    async fn change_access_keys(&mut self, user: usize) -> Step {
        // The key may be a deleted one, or another user's.
        let is_own = self.rng.percent(85);
        let permanent =
            self.credentials.iter().filter(|held| held.temporary.is_none() && (!is_own || held.entity == user));
        let permanent = Vec::from_iter(permanent.cloned());
        let chosen = permanent.iter().rev().nth(self.rng.index(3)).filter(|_| self.rng.percent(75));
        let Some(held) = chosen else { return self.create_access_key(user).await };

        let id = held.session.access_key();
        let is_active = self.rng.pick(&[None, None, Some(false), Some(true), Some(true)]);
        let status = is_active.map(|is_active| if is_active { "Active" } else { "Inactive" });
        let action = if status.is_some() { "UpdateAccessKey" } else { "DeleteAccessKey" };
        let change = Change::new(user, action, json!({ "AccessKeyId": id, "Status": status }));
        if self
            .change(change.failing_if(!self.entities[user].access_keys.contains_key(id), NO_SUCH_ENTITY))
            .await?
            .is_some()
        {
            let keys = &mut self.entities[user].access_keys;
            keys.remove(id);
            keys.extend(is_active.map(|is_active| (id.to_owned(), is_active)));
        }

        // A node checks credentials against its own state. The read gives every node the time to apply the change.
        self.check_access_keys(user).await?;
        self.check_caller_identity(held).await
    }

    async fn create_access_key(&mut self, user: usize) -> Step {
        let is_full = self.entities[user].access_keys.len() >= ACCESS_KEYS_MAX;
        let change = Change::new(user, "CreateAccessKey", json!({})).failing_if(is_full, LIMIT);
        if let Some(response) = self.change(change).await? {
            let (id, secret) =
                (text(&response["AccessKey"]["AccessKeyId"]), text(&response["AccessKey"]["SecretAccessKey"]));
            self.entities[user].access_keys.insert(id.clone(), true);
            self.credentials.push(Credentials {
                entity: user,
                session: Session::new(id, secret, None),
                temporary: None,
            });
        }
        Ok(())
    }

    /// Returns the request that makes an entity refer to another one, or ends that.
    fn link_change(&self, entity: usize, other: usize, adds: bool) -> Change {
        let actions = match self.entities[other].kind {
            Kind::Group => ["RemoveUserFromGroup", "AddUserToGroup"],
            Kind::Role => ["RemoveRoleFromInstanceProfile", "AddRoleToInstanceProfile"],
            _ => ["Detach{}Policy", "Attach{}Policy"],
        };
        Change::new(entity, actions[usize::from(adds)], self.entities[other].parameter())
    }

    async fn change_link(&mut self, entity: usize, kind: Kind) -> Step {
        let Some(other) = self.pick_entity(kind) else { return self.create_entity(kind).await };
        let is_linked = self.entities[entity].links.contains(&other);
        let adds = self.rng.percent(if is_linked { 45 } else { 85 });
        let change = self
            .link_change(entity, other, adds)
            .failing_if(!adds && !is_linked && kind != Kind::Group, NO_SUCH_ENTITY)
            .failing_if(adds && kind == Kind::Role && !self.entities[entity].links.is_empty(), LIMIT);

        if self.change(change).await?.is_some() {
            let links = &mut self.entities[entity].links;
            links.remove(&other);
            links.extend(adds.then_some(other));
        }
        self.check_entity(other).await
    }

    async fn change_inline_policy(&mut self, entity: usize) -> Step {
        let (name, policy) = (self.rng.pick(&NAMES), self.rng.percent(70).then(|| self.draw_identity_policy()));
        let exists = self.entities[entity].inline.keys().any(|other| other.eq_ignore_ascii_case(name));
        let document = policy.as_ref().map(|policy| self.document(policy, Some("*")).to_string());
        let action = if policy.is_some() { "Put{}Policy" } else { "Delete{}Policy" };

        let change = Change::new(entity, action, json!({ "PolicyName": name, "PolicyDocument": document }));
        if self.change(change.failing_if(policy.is_none() && !exists, NO_SUCH_ENTITY)).await?.is_some() {
            let inline = &mut self.entities[entity].inline;
            inline.retain(|other, _| !other.eq_ignore_ascii_case(name));
            inline.extend(policy.map(|policy| (name.to_owned(), policy)));
        }
        Ok(())
    }

    async fn update_role(&mut self, role: usize) -> Step {
        let mut updated = self.entities[role].clone();
        let (description, seconds) =
            (self.rng.pick(&[None, Some("new")]), self.rng.pick(&[None, Some(3_600), Some(7_200)]));
        let change = if self.rng.percent(50) {
            updated.trust = self.draw_trust_policy();
            let document = self.document(&updated.trust, None).to_string();
            Change::new(role, "UpdateAssumeRolePolicy", json!({ "PolicyDocument": document }))
        } else {
            updated.description = description.or(updated.description);
            updated.session_seconds_max = seconds.unwrap_or(updated.session_seconds_max);
            Change::new(role, "UpdateRole", json!({ "Description": description, "MaxSessionDuration": seconds }))
        };
        if self.change(change).await?.is_some() {
            self.entities[role] = updated;
        }
        Ok(())
    }

    async fn change_versions(&mut self, policy: usize) -> Step {
        let mut updated = self.entities[policy].clone();
        let number = updated.last_version.saturating_sub(self.rng.pick(&[0, 0, 1, 1, 2, 3])).max(1);
        let (exists, version) = (updated.versions.contains_key(&number), json!({ "VersionId": format!("v{number}") }));

        let change = match self.rng.below(10) {
            0..2 => {
                updated.default_version = number;
                Change::new(policy, "SetDefaultPolicyVersion", version).failing_if(!exists, NO_SUCH_ENTITY)
            }
            2..5 => {
                updated.versions.remove(&number);
                let change = Change::new(policy, "DeletePolicyVersion", version).failing_if(!exists, NO_SUCH_ENTITY);
                change.failing_if(number == updated.default_version, CONFLICT)
            }
            _ => {
                let (statements, is_default) =
                    (self.draw_identity_policy(), self.rng.pick(&[None, Some(false), Some(true)]));
                let document = self.document(&statements, Some("*")).to_string();
                updated.last_version += 1;
                updated.versions.insert(updated.last_version, statements);
                if is_default == Some(true) {
                    updated.default_version = updated.last_version;
                }
                Change::new(
                    policy,
                    "CreatePolicyVersion",
                    json!({ "PolicyDocument": document, "SetAsDefault": is_default }),
                )
                .failing_if(updated.versions.len() > POLICY_VERSIONS_MAX, LIMIT)
            }
        };
        if self.change(change).await?.is_some() {
            self.entities[policy] = updated;
        }
        Ok(())
    }
}
