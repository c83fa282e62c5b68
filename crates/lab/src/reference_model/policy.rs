//! Draws the model's policies, writes them as JSON, and evaluates their statements.

use serde_json::{Value, json};

use super::access::{Access, Caller};
use super::entity::Kind;
use super::statement::{Condition, Principal, Statement};
use super::{ACCOUNT, GUEST_ACCOUNT, Model, aliases};

/// The actions that statements about keys choose from.
const KMS_ACTIONS: [&str; 12] = [
    "kms:*",
    "kms:*",
    "kms:*",
    "kms:Encrypt",
    "kms:Decrypt",
    "kms:ReEncrypt*",
    "kms:ReEncryptFrom",
    "kms:GenerateDataKey",
    "kms:Generate*",
    "kms:DescribeKey",
    "kms:CreateGrant",
    "kms:Verify*",
];

/// How often an identity's policy also allows a whole service, and how often only to callers with a tag.
const SERVICE_PERCENT: u64 = 60;
const CALLER_TAG_PERCENT: u64 = 50;

impl Model {
    /// Returns the guest, or a user or role that exists.
    pub(super) fn draw_principal(&mut self) -> Principal {
        const ENTITY_PERCENT: u64 = 60;

        let callers = self.entities_where(|entity| matches!(entity.kind, Kind::User | Kind::Role));
        match self.rng.pick_recent(&callers) {
            Some(entity) if self.rng.percent(ENTITY_PERCENT) => Principal::Entity(entity),
            _ => Principal::Guest,
        }
    }

    /// Returns whether a request may name a principal.
    pub(super) fn is_known(&self, principal: Principal) -> bool {
        !matches!(principal, Principal::Entity(entity) if self.entities[entity].is_deleted)
    }

    /// Returns a principal's current ARN. A deleted one is shown by its unique ID, which no namesake shares.
    pub(super) fn principal_name(&self, principal: Principal) -> String {
        match principal {
            Principal::Root => self.host.cluster.iam_arn(ACCOUNT, "root"),
            Principal::Guest => self.host.cluster.iam_arn(GUEST_ACCOUNT, "root"),
            Principal::Entity(entity) if self.is_known(principal) => self.entities[entity].arn(),
            Principal::Entity(entity) => self.entities[entity].id.clone(),
        }
    }

    fn draw_statement(&mut self, principal: Option<Principal>) -> Statement {
        use Condition::*;
        const CONDITION_PERCENT: u64 = 45;

        let rng = &mut self.rng;
        let mut actions = Vec::from_iter((0..rng.between(1, 3)).map(|_| rng.pick(&KMS_ACTIONS)));
        actions.sort_unstable();
        actions.dedup();

        let value = rng.pick(&["a", "b"]);
        let alias = rng.pick(&aliases::NAMES);
        let mut conditions = vec![Context(value), Context(value), CallerTag(value), RequestAlias(alias)];
        // A key policy may not depend on the key's tags or aliases.
        if principal.is_none() {
            conditions.extend([KeyTag(value), KeyTag(value), KeyAlias(alias)]);
        }
        let condition = rng.percent(CONDITION_PERCENT).then(|| rng.pick(&conditions));
        Statement { allows: rng.percent(78), principal, actions, key_id: None, condition }
    }

    /// Draws a key policy. It never restricts the root user, who must be able to read the key back.
    pub(super) fn draw_key_policy(&mut self) -> Vec<Statement> {
        let mut policy = vec![Statement::delegation()];
        for _ in 0..self.rng.below(4) {
            let principal = self.draw_principal();
            policy.push(self.draw_statement(Some(principal)));
        }
        policy
    }

    pub(super) fn draw_identity_policy(&mut self) -> Vec<Statement> {
        const ONE_KEY_PERCENT: u64 = 20;

        let mut policy = vec![self.draw_statement(None)];
        if self.rng.percent(ONE_KEY_PERCENT) {
            let key = self.pick_key(|_| true);
            policy[0].key_id = Some(self.keys[key].id.clone());
        }
        if self.rng.percent(SERVICE_PERCENT) {
            let action = self.rng.pick(&["kms:*", "iam:*", "sts:*", "*"]);
            let condition =
                self.rng.percent(CALLER_TAG_PERCENT).then(|| Condition::CallerTag(self.rng.pick(&["a", "b"])));
            policy.push(Statement { condition, ..Statement::allowing(None, action) });
        }
        policy
    }

    pub(super) fn draw_trust_policy(&mut self) -> Vec<Statement> {
        const TRUSTS_ROOT_PERCENT: u64 = 70;
        const EXTERNAL_ID_PERCENT: u64 = 25;
        const SESSION_TAGS_PERCENT: u64 = 75;

        let principal = if self.rng.percent(TRUSTS_ROOT_PERCENT) { Principal::Root } else { self.draw_principal() };
        let condition = self.rng.percent(EXTERNAL_ID_PERCENT).then_some(Condition::ExternalId("secret"));
        let actions = if self.rng.percent(SESSION_TAGS_PERCENT) {
            vec!["sts:AssumeRole", "sts:TagSession"]
        } else {
            vec!["sts:AssumeRole"]
        };
        vec![Statement { allows: true, principal: Some(principal), actions, key_id: None, condition }]
    }

    pub(super) fn policy_document(&self, policy: &[Statement]) -> Value {
        self.document(policy, Some("*"))
    }

    pub(super) fn trust_document(&self, policy: &[Statement]) -> Value {
        self.document(policy, None)
    }

    fn document(&self, policy: &[Statement], default_resource: Option<&str>) -> Value {
        let partition = self.partition();
        let statements = policy.iter().map(|statement| {
            let key_arn = statement.key_id.as_ref().map(|id| format!("arn:{partition}:kms:*:{ACCOUNT}:key/{id}"));
            let mut members = json!({
                "Effect": if statement.allows { "Allow" } else { "Deny" },
                "Principal": statement.principal.map(|principal| json!({ "AWS": self.principal_name(principal) })),
                "Action": if let [action] = statement.actions[..] { json!(action) } else { json!(statement.actions) },
                "Resource": key_arn.as_deref().or(default_resource),
                "Condition": statement.condition.map(Condition::to_json),
            });
            members.as_object_mut().expect("it was built as an object").retain(|_, member| !member.is_null());
            members
        });
        json!({ "Version": "2012-10-17", "Statement": Value::from_iter(statements) })
    }

    /// Returns whether a statement's actions, key and condition match a request, whoever its principal is.
    pub(super) fn applies(&self, statement: &Statement, caller: &Caller, access: &Access<'_>) -> bool {
        let key = access.key.map(|key| &self.keys[key]);
        let matches = |pattern: &&str| match pattern.strip_suffix('*') {
            Some(prefix) => access.action.starts_with(prefix),
            None => access.action == *pattern,
        };
        let holds = |condition| match condition {
            Condition::Context(value) => access.context.get("tenant") == Some(&value),
            Condition::KeyTag(value) => key.and_then(|key| key.tags.get("team")).is_some_and(|team| team == value),
            Condition::CallerTag(value) => self.team_of(caller) == Some(value),
            Condition::KeyAlias(name) => {
                access.key.is_some_and(|key| self.aliases_of(key).iter().any(|own| own == name))
            }
            Condition::RequestAlias(name) => access.alias.as_deref() == Some(name),
            Condition::ExternalId(value) => access.external_id == Some(value),
        };
        statement.actions.iter().any(matches)
            && statement.key_id.as_ref().is_none_or(|id| key.is_some_and(|key| key.id == *id))
            && statement.condition.is_none_or(holds)
    }
}
