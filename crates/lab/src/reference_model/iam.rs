//! The model's requests that change IAM entities.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::access::Credentials;
use super::entity::{Entity, Kind};
use super::expectation::text;
use super::indexes::EntityIndex;
use super::statement::Statement;
use super::{Model, Step};
use crate::state_checks::Finding;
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

/// A request to IAM about an entity. `<Kind>` in the action stands for the entity's kind.
struct EntityRequest {
    entity: EntityIndex,
    action: &'static str,
    input: Value,
    /// The error that the request must get, if any.
    error: Option<&'static str>,
}

impl EntityRequest {
    fn new(entity: EntityIndex, action: &'static str, input: Value) -> Self {
        Self { entity, action, input, error: None }
    }

    fn failing_if(self, has_problem: bool, error: &'static str) -> Self {
        Self { error: self.error.or(has_problem.then_some(error)), ..self }
    }
}

#[derive(Clone, Copy)]
enum LinkEdit {
    Add,
    Remove,
}

#[derive(Clone, Copy)]
enum EntityChange {
    Delete,
    Tags,
    Rename,
    Boundary,
    AccessKeys,
    RoleSettings,
    Versions,
    Link(Kind),
    Permissions,
}

fn change_weights(kind: Kind) -> &'static [(EntityChange, u64)] {
    use EntityChange::*;
    match kind {
        Kind::User => &[
            (Delete, 8),
            (Tags, 10),
            (Rename, 6),
            (Boundary, 8),
            (AccessKeys, 28),
            (Link(Kind::Group), 12),
            (Permissions, 28),
        ],
        Kind::Role => {
            &[(Delete, 8), (Tags, 10), (Permissions, 6), (Boundary, 8), (RoleSettings, 20), (Permissions, 48)]
        }
        Kind::Group => &[(Delete, 8), (Permissions, 10), (Rename, 6), (Permissions, 76)],
        Kind::Policy => &[(Delete, 8), (Tags, 10), (Versions, 82)],
        Kind::InstanceProfile => &[(Delete, 8), (Tags, 10), (Link(Kind::Role), 82)],
    }
}

#[derive(Clone, Copy)]
enum VersionChange {
    SetDefault,
    Delete,
    Create,
}

const VERSION_WEIGHTS: &[(VersionChange, u64)] =
    &[(VersionChange::SetDefault, 2), (VersionChange::Delete, 3), (VersionChange::Create, 5)];

#[derive(Clone, Copy)]
enum RoleChange {
    TrustPolicy,
    Settings,
    Description,
}

const ROLE_WEIGHTS: &[(RoleChange, u64)] =
    &[(RoleChange::TrustPolicy, 5), (RoleChange::Settings, 4), (RoleChange::Description, 1)];

impl Model {
    /// Returns the entities that exist and satisfy a condition.
    pub(super) fn entities_where(&self, condition: impl Fn(&Entity) -> bool) -> Vec<EntityIndex> {
        (0..self.entities.len())
            .map(EntityIndex)
            .filter(|index| !self.entities[*index].is_deleted && condition(&self.entities[*index]))
            .collect()
    }

    fn find(&self, kind: Kind, name: &str) -> Option<EntityIndex> {
        self.entities_where(|entity| entity.kind == kind && entity.name.eq_ignore_ascii_case(name)).pop()
    }

    fn pick_entity(&mut self, kind: Kind) -> Option<EntityIndex> {
        let candidates = self.entities_where(|entity| entity.kind == kind);
        self.rng.pick_recent(&candidates)
    }

    /// Returns the entities of one kind that an entity refers to.
    pub(super) fn links(&self, entity: EntityIndex, kind: Kind) -> Vec<EntityIndex> {
        self.entities[entity].links.iter().copied().filter(|other| self.entities[*other].kind == kind).collect()
    }

    /// Returns the statements of a managed policy's default version.
    pub(super) fn managed_policy(&self, policy: EntityIndex) -> Vec<Statement> {
        self.entities[policy].versions[&self.entities[policy].default_version].clone()
    }

    /// Returns the statements of all inline and attached policies of a user or role, and of a user's groups.
    pub(super) fn identity_policy(&self, entity: EntityIndex) -> Vec<Statement> {
        let inline = self.entities[entity].inline_policies.values().flatten().cloned();
        let attached = self.links(entity, Kind::Policy).into_iter().flat_map(|policy| self.managed_policy(policy));
        let of_groups = self.links(entity, Kind::Group).into_iter().flat_map(|group| self.identity_policy(group));
        inline.chain(attached).chain(of_groups).collect()
    }

    /// Sends a change, usually as the root user. Returns its result, or `None` if it has failed as it must.
    async fn send_change(
        &mut self,
        EntityRequest { entity, action, mut input, error }: EntityRequest,
    ) -> Result<Option<Value>, Finding> {
        let target = &self.entities[entity];
        let action = action.replace("<Kind>", target.kind.name());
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
        const ROOT_PERCENT: u64 = 90;

        let caller = self.draw_caller_in_account(None, ROOT_PERCENT);
        let mut errors = self.authorize_iam(&caller, action);
        errors.when(error.is_some(), error.unwrap_or_default());
        self.call_iam(&caller, action, input, &errors).await
    }

    /// Makes one random change to the entities, and reads the changed one back.
    pub(super) async fn change_entity(&mut self) -> Step {
        use Kind::*;
        const EXISTING_ENTITY_PERCENT: u64 = 88;

        let kind = self.rng.weighted(&[(User, 4), (Role, 3), (Group, 2), (Policy, 2), (InstanceProfile, 1)]);
        let entity = match self.pick_entity(kind) {
            Some(entity) if self.rng.percent(EXISTING_ENTITY_PERCENT) => entity,
            _ => return self.create_entity(kind).await,
        };

        let (change, roll) = self.rng.weighted_with_roll(change_weights(kind));
        let uses_managed_policy = roll.is_multiple_of(3);
        match change {
            EntityChange::Delete => self.delete_entity(entity).await?,
            EntityChange::Tags => self.tag_entity(entity).await?,
            EntityChange::Rename => self.rename(entity).await?,
            EntityChange::Boundary => self.change_boundary(entity).await?,
            EntityChange::AccessKeys => self.change_access_keys(entity).await?,
            EntityChange::RoleSettings => self.update_role(entity).await?,
            EntityChange::Versions => self.change_versions(entity).await?,
            EntityChange::Link(other_kind) => self.change_link(entity, other_kind).await?,
            EntityChange::Permissions if uses_managed_policy => self.change_link(entity, Policy).await?,
            EntityChange::Permissions => self.change_inline_policy(entity).await?,
        }
        self.check_entity(entity).await
    }

    async fn create_entity(&mut self, kind: Kind) -> Step {
        const BOUNDARY_PERCENT: u64 = 20;

        let name = self.rng.pick(&NAMES);
        let path = self.rng.pick(&[None, Some(PATHS[1]), Some(PATHS[2])]);
        let can_have_boundary = matches!(kind, Kind::User | Kind::Role);
        let is_described = matches!(kind, Kind::Role | Kind::Policy) && self.rng.percent(50);
        let team = self.rng.pick(&[None, Some("a"), Some("b")]);
        let team = if kind == Kind::Group { None } else { team };
        let seconds = self.rng.pick(&[None, Some(7_200)]);
        let seconds = if kind == Kind::Role { seconds } else { None };
        let boundary = match self.pick_entity(Kind::Policy) {
            Some(policy) if can_have_boundary && self.rng.percent(BOUNDARY_PERCENT) => Some(policy),
            _ => None,
        };

        let mut entity = Entity {
            kind,
            partition: self.partition(),
            name: name.to_owned(),
            path: path.unwrap_or("/"),
            id: String::new(),
            is_deleted: false,
            description: is_described.then_some("<a> & 'b'+c"),
            tags: team.iter().map(|team| ("team".to_owned(), (*team).to_owned())).collect(),
            inline_policies: BTreeMap::new(),
            links: BTreeSet::new(),
            boundary,
            access_keys: BTreeMap::new(),
            trust_policy: if kind == Kind::Role { self.draw_trust_policy() } else { Vec::new() },
            session_seconds_max: seconds.unwrap_or(3_600),
            versions: BTreeMap::new(),
            default_version: 1,
            last_version: 1,
        };
        if kind == Kind::Policy {
            entity.versions.insert(1, self.draw_identity_policy());
        }

        let trust_document = (kind == Kind::Role).then(|| self.trust_document(&entity.trust_policy).to_string());
        let input = json!({
            format!("{kind}Name"): name,
            "Path": path,
            "Description": entity.description,
            "MaxSessionDuration": seconds,
            "Tags.member.1.Key": team.map(|_| "team"),
            "Tags.member.1.Value": team,
            "PermissionsBoundary": entity.boundary.map(|policy| self.entities[policy].arn()),
            "AssumeRolePolicyDocument": trust_document,
            "PolicyDocument": entity.versions.get(&1).map(|policy| self.policy_document(policy).to_string()),
        });
        let error = self.find(kind, name).map(|_| ALREADY_EXISTS);
        let Some(response) = self.send_to_iam(&format!("Create{kind}"), &input, error).await? else { return Ok(()) };

        entity.id = text(&response[kind.name()][format!("{kind}Id")]);
        self.require(self.entities.iter().all(|other| other.id != entity.id), "the new entity has the ID of another")?;
        self.entities.push(entity);
        let index = EntityIndex(self.entities.len() - 1);
        if kind == Kind::Role {
            self.add_role_url(index);
        }
        self.check_entity(index).await
    }

    /// Returns the changes that remove what keeps an entity from being deleted.
    fn obstacles(&self, entity: EntityIndex) -> Vec<EntityRequest> {
        let target = &self.entities[entity];
        let inline = target.inline_policies.keys().map(|name| ("Delete<Kind>Policy", json!({ "PolicyName": name })));
        let keys = target.access_keys.keys().map(|id| ("DeleteAccessKey", json!({ "AccessKeyId": id })));
        let versions = target.versions.keys().filter(|number| **number != target.default_version);
        let versions = versions.map(|number| ("DeletePolicyVersion", json!({ "VersionId": format!("v{number}") })));
        let mut changes = Vec::from_iter(
            inline.chain(keys).chain(versions).map(|(action, input)| EntityRequest::new(entity, action, input)),
        );

        changes.extend(target.links.iter().map(|other| self.link_change(entity, *other, LinkEdit::Remove)));
        let referrers = self.entities_where(|other| other.links.contains(&entity));
        changes.extend(referrers.into_iter().map(|other| self.link_change(other, entity, LinkEdit::Remove)));
        let bounded = self.entities_where(|other| other.boundary == Some(entity));
        changes.extend(
            bounded.into_iter().map(|other| EntityRequest::new(other, "Delete<Kind>PermissionsBoundary", json!({}))),
        );
        changes
    }

    /// Deletes an entity, which must fail while it has an obstacle. Sometimes removes all obstacles and tries again.
    async fn delete_entity(&mut self, entity: EntityIndex) -> Step {
        const GIVE_UP_PERCENT: u64 = 40;

        let deletion = || EntityRequest::new(entity, "Delete<Kind>", json!({}));
        let obstacles = self.obstacles(entity);
        if !obstacles.is_empty() {
            self.send_change(deletion().failing_if(true, CONFLICT)).await?;
            if self.rng.percent(GIVE_UP_PERCENT) {
                return Ok(());
            }
        }

        // Only the root user is certain to get through all steps.
        let holders = std::mem::take(&mut self.credentials);
        for change in obstacles.into_iter().chain([deletion()]) {
            self.send_change(change).await?;
        }
        self.credentials = holders;

        for other in &mut self.entities {
            other.links.remove(&entity);
            other.boundary.take_if(|policy| *policy == entity);
        }
        self.entities[entity].is_deleted = true;
        let absent = EntityRequest::new(entity, "Get<Kind>", json!({})).failing_if(true, NO_SUCH_ENTITY);
        self.send_change(absent).await.map(drop)
    }

    async fn tag_entity(&mut self, entity: EntityIndex) -> Step {
        let name = self.rng.pick(&["team", "team", "Team", "app"]);
        let value = self.rng.pick(&[None, Some("a"), Some("b")]);
        let change = match value {
            Some(value) => EntityRequest::new(
                entity,
                "Tag<Kind>",
                json!({ "Tags.member.1.Key": name, "Tags.member.1.Value": value }),
            ),
            None => EntityRequest::new(entity, "Untag<Kind>", json!({ "TagKeys.member.1": name })),
        };
        if self.send_change(change).await?.is_some() {
            let tags = &mut self.entities[entity].tags;
            tags.retain(|other, _| !other.eq_ignore_ascii_case(name));
            tags.extend(value.map(|value| (name.to_owned(), value.to_owned())));
        }
        Ok(())
    }

    async fn rename(&mut self, entity: EntityIndex) -> Step {
        const NAME_WITH_PATH_PERCENT: u64 = 50;

        let kind = self.entities[entity].kind;
        let path = self.rng.pick(&[None, Some(PATHS[0]), Some(PATHS[1])]);
        let name = self.rng.pick(&NAMES);
        let name = (path.is_none() || self.rng.percent(NAME_WITH_PATH_PERCENT)).then_some(name);
        let is_taken = name.and_then(|name| self.find(kind, name)).is_some_and(|other| other != entity);

        let change =
            EntityRequest::new(entity, "Update<Kind>", json!({ format!("New{kind}Name"): name, "NewPath": path }));
        if self.send_change(change.failing_if(is_taken, ALREADY_EXISTS)).await?.is_some() {
            let target = &mut self.entities[entity];
            target.name = name.unwrap_or(&target.name).to_owned();
            target.path = path.unwrap_or(target.path);
        }
        Ok(())
    }

    async fn change_boundary(&mut self, entity: EntityIndex) -> Step {
        const PUT_PERCENT: u64 = 50;

        let boundary = match self.pick_entity(Kind::Policy) {
            Some(policy) if self.rng.percent(PUT_PERCENT) => Some(policy),
            _ => None,
        };
        let change = match boundary.map(|policy| self.entities[policy].arn()) {
            Some(arn) => {
                EntityRequest::new(entity, "Put<Kind>PermissionsBoundary", json!({ "PermissionsBoundary": arn }))
            }
            None => EntityRequest::new(entity, "Delete<Kind>PermissionsBoundary", json!({}))
                .failing_if(self.entities[entity].boundary.is_none(), NO_SUCH_ENTITY),
        };
        if self.send_change(change).await?.is_some() {
            self.entities[entity].boundary = boundary;
        }
        Ok(())
    }

    async fn change_access_keys(&mut self, user: EntityIndex) -> Step {
        const EXISTING_KEY_PERCENT: u64 = 75;

        // The key may be a deleted one, or another user's.
        let is_own = self.rng.percent(85);
        let permanent =
            self.credentials.iter().filter(|held| held.temporary.is_none() && (!is_own || held.entity == user));
        let permanent = Vec::from_iter(permanent.cloned());
        let held = match permanent.iter().rev().nth(self.rng.index(3)) {
            Some(held) if self.rng.percent(EXISTING_KEY_PERCENT) => held,
            _ => return self.create_access_key(user).await,
        };

        let id = held.session.access_key();
        let is_active = self.rng.pick(&[None, None, Some(false), Some(true), Some(true)]);
        let status = is_active.map(|is_active| if is_active { "Active" } else { "Inactive" });
        let action = if status.is_some() { "UpdateAccessKey" } else { "DeleteAccessKey" };
        let change = EntityRequest::new(user, action, json!({ "AccessKeyId": id, "Status": status }));
        let exists = self.entities[user].access_keys.contains_key(id);
        if self.send_change(change.failing_if(!exists, NO_SUCH_ENTITY)).await?.is_some() {
            let keys = &mut self.entities[user].access_keys;
            keys.remove(id);
            keys.extend(is_active.map(|is_active| (id.to_owned(), is_active)));
        }
        self.check_caller_identity(held).await
    }

    async fn create_access_key(&mut self, user: EntityIndex) -> Step {
        let is_full = self.entities[user].access_keys.len() >= ACCESS_KEYS_MAX;
        let change = EntityRequest::new(user, "CreateAccessKey", json!({})).failing_if(is_full, LIMIT);
        if let Some(response) = self.send_change(change).await? {
            let session = Session::from_members(&response["AccessKey"]);
            self.entities[user].access_keys.insert(session.access_key().to_owned(), true);
            self.credentials.push(Credentials { entity: user, session, temporary: None });
        }
        Ok(())
    }

    fn link_change(&self, entity: EntityIndex, other: EntityIndex, edit: LinkEdit) -> EntityRequest {
        let action = match (self.entities[other].kind, edit) {
            (Kind::Group, LinkEdit::Add) => "AddUserToGroup",
            (Kind::Group, LinkEdit::Remove) => "RemoveUserFromGroup",
            (Kind::Role, LinkEdit::Add) => "AddRoleToInstanceProfile",
            (Kind::Role, LinkEdit::Remove) => "RemoveRoleFromInstanceProfile",
            (_, LinkEdit::Add) => "Attach<Kind>Policy",
            (_, LinkEdit::Remove) => "Detach<Kind>Policy",
        };
        EntityRequest::new(entity, action, self.entities[other].parameter())
    }

    async fn change_link(&mut self, entity: EntityIndex, kind: Kind) -> Step {
        const ADD_AGAIN_PERCENT: u64 = 45;
        const ADD_PERCENT: u64 = 85;

        let Some(other) = self.pick_entity(kind) else { return self.create_entity(kind).await };
        let is_linked = self.entities[entity].links.contains(&other);
        let adds = self.rng.percent(if is_linked { ADD_AGAIN_PERCENT } else { ADD_PERCENT });
        let change = self
            .link_change(entity, other, if adds { LinkEdit::Add } else { LinkEdit::Remove })
            .failing_if(!adds && !is_linked && kind != Kind::Group, NO_SUCH_ENTITY)
            .failing_if(adds && kind == Kind::Role && !self.entities[entity].links.is_empty(), LIMIT);

        if self.send_change(change).await?.is_some() {
            let links = &mut self.entities[entity].links;
            if adds {
                links.insert(other);
            } else {
                links.remove(&other);
            }
        }
        self.check_entity(other).await
    }

    async fn change_inline_policy(&mut self, entity: EntityIndex) -> Step {
        const PUT_PERCENT: u64 = 70;

        let name = self.rng.pick(&NAMES);
        let policy = self.rng.percent(PUT_PERCENT).then(|| self.draw_identity_policy());
        let exists = self.entities[entity].inline_policies.keys().any(|other| other.eq_ignore_ascii_case(name));
        let document = policy.as_ref().map(|policy| self.policy_document(policy).to_string());
        let action = if policy.is_some() { "Put<Kind>Policy" } else { "Delete<Kind>Policy" };

        let change = EntityRequest::new(entity, action, json!({ "PolicyName": name, "PolicyDocument": document }));
        if self.send_change(change.failing_if(policy.is_none() && !exists, NO_SUCH_ENTITY)).await?.is_some() {
            let inline = &mut self.entities[entity].inline_policies;
            inline.retain(|other, _| !other.eq_ignore_ascii_case(name));
            inline.extend(policy.map(|policy| (name.to_owned(), policy)));
        }
        Ok(())
    }

    async fn update_role(&mut self, role: EntityIndex) -> Step {
        let mut updated = self.entities[role].clone();
        let description = self.rng.pick(&[None, Some("new"), Some("newer")]);
        let seconds = self.rng.pick(&[None, Some(3_600), Some(7_200)]);

        let change = match self.rng.weighted(ROLE_WEIGHTS) {
            RoleChange::TrustPolicy => {
                updated.trust_policy = self.draw_trust_policy();
                let document = self.trust_document(&updated.trust_policy).to_string();
                EntityRequest::new(role, "UpdateAssumeRolePolicy", json!({ "PolicyDocument": document }))
            }
            RoleChange::Settings => {
                updated.description = description.or(updated.description);
                updated.session_seconds_max = seconds.unwrap_or(updated.session_seconds_max);
                EntityRequest::new(
                    role,
                    "UpdateRole",
                    json!({ "Description": description, "MaxSessionDuration": seconds }),
                )
            }
            RoleChange::Description => {
                updated.description = description.or(Some("other"));
                EntityRequest::new(role, "UpdateRoleDescription", json!({ "Description": updated.description }))
            }
        };
        if self.send_change(change).await?.is_some() {
            self.entities[role] = updated;
        }
        Ok(())
    }

    async fn change_versions(&mut self, policy: EntityIndex) -> Step {
        let mut updated = self.entities[policy].clone();
        let number = updated.last_version.saturating_sub(self.rng.pick(&[0, 0, 1, 1, 2, 3])).max(1);
        let exists = updated.versions.contains_key(&number);
        let version = json!({ "VersionId": format!("v{number}") });

        let change = match self.rng.weighted(VERSION_WEIGHTS) {
            VersionChange::SetDefault => {
                updated.default_version = number;
                EntityRequest::new(policy, "SetDefaultPolicyVersion", version).failing_if(!exists, NO_SUCH_ENTITY)
            }
            VersionChange::Delete => {
                updated.versions.remove(&number);
                let change =
                    EntityRequest::new(policy, "DeletePolicyVersion", version).failing_if(!exists, NO_SUCH_ENTITY);
                change.failing_if(number == updated.default_version, CONFLICT)
            }
            VersionChange::Create => {
                let statements = self.draw_identity_policy();
                let is_default = self.rng.pick(&[None, Some(false), Some(true)]);
                let document = self.policy_document(&statements).to_string();
                updated.last_version += 1;
                updated.versions.insert(updated.last_version, statements);
                if is_default == Some(true) {
                    updated.default_version = updated.last_version;
                }
                EntityRequest::new(
                    policy,
                    "CreatePolicyVersion",
                    json!({ "PolicyDocument": document, "SetAsDefault": is_default }),
                )
                .failing_if(updated.versions.len() > POLICY_VERSIONS_MAX, LIMIT)
            }
        };
        if self.send_change(change).await?.is_some() {
            self.entities[policy] = updated;
        }
        Ok(())
    }
}
