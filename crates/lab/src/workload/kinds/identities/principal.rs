//! A user or role of the `identities` workload, as a stack of IAM writes that can each be undone.
//!
//! For example, a role's *layers* may be CreateRole, CreatePolicy, AttachRolePolicy and a PutRolePolicy that denies. At
//! a *depth* of 3 the role may call KMS, and at 2 or 4 it may not. Undoing all layers deletes it.

use serde_json::{Value, json};

use crate::seeded_rng::SeededRng;
use crate::workload::cluster_map::ClusterMap;
use crate::workload::session::Session;

/// The action and the parameters of an IAM write.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) action: String,
    pub(super) parameters: Vec<(&'static str, String)>,
}

/// An IAM write, and the write that undoes it.
struct Layer {
    apply: Write,
    undo: Write,
}

/// A user or role, and what its acknowledged writes have made of it.
pub(super) struct Principal {
    pub(super) name: String,
    pub(super) is_user: bool,
    layers: Vec<Layer>,
    /// The number of layers that are applied.
    depth: usize,
    /// Whether the next write applies a layer, instead of undoing one.
    is_rising: bool,
    /// Whether a role of this name has been deleted. Unlike an unknown name, it then cannot be assumed.
    pub(super) is_deleted_role: bool,
    /// A user's access key, or a role's most recent session.
    pub(super) credentials: Option<Session>,
}

/// Returns a layer whose two writes share the parameters `both`. Only the first write has the `document`.
fn layer(actions: [&str; 2], both: &[(&'static str, &str)], document: Option<(&'static str, String)>) -> Layer {
    let parameters = Vec::from_iter(both.iter().map(|(name, value)| (*name, (*value).to_owned())));
    let [mut apply, undo] = actions.map(|action| Write { action: action.to_owned(), parameters: parameters.clone() });
    apply.parameters.extend(document);
    Layer { apply, undo }
}

/// Returns the parameter with a policy that has this effect on ListAliases, which needs no key policy.
fn policy(effect: &str) -> (&'static str, String) {
    document(&json!({ "Effect": effect, "Action": "kms:ListAliases", "Resource": "*" }))
}

/// Returns the parameter with a policy of one statement.
fn document(statement: &Value) -> (&'static str, String) {
    ("PolicyDocument", json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string())
}

/// Returns the layer of an inline policy. `kind` is `User`, `Role` or `Group`, and `owner` is the parameter that names it.
fn inline_policy(kind: &str, owner: (&'static str, &str), effect: &str) -> Layer {
    let actions = [&*format!("Put{kind}Policy"), &*format!("Delete{kind}Policy")];
    layer(actions, &[owner, ("PolicyName", effect)], Some(policy(effect)))
}

/// What gives a user or role its permission.
#[derive(Clone, Copy)]
enum Source {
    Inline,
    Managed,
    Group,
    Tag,
}

const SOURCE_WEIGHTS: &[(Source, u64)] =
    &[(Source::Inline, 2), (Source::Managed, 1), (Source::Group, 1), (Source::Tag, 1)];

/// Returns the layers that give a user or role its permission.
fn permission(rng: &mut SeededRng, cluster: &ClusterMap, kind: &str, owner: (&'static str, &str)) -> Vec<Layer> {
    let (_, name) = owner;
    match rng.weighted(SOURCE_WEIGHTS) {
        Source::Managed => {
            let arn = cluster.iam_arn(cluster.account, &format!("policy/{name}"));
            let mut managed = layer(["CreatePolicy", "DeletePolicy"], &[("PolicyName", name)], Some(policy("Allow")));
            managed.undo.parameters = vec![("PolicyArn", arn.clone())];
            let actions = [&*format!("Attach{kind}Policy"), &*format!("Detach{kind}Policy")];
            vec![managed, layer(actions, &[owner, ("PolicyArn", &arn)], None)]
        }
        Source::Group if kind == "User" => {
            let group = ("GroupName", name);
            vec![
                layer(["CreateGroup", "DeleteGroup"], &[group], None),
                inline_policy("Group", group, "Allow"),
                layer(["AddUserToGroup", "RemoveUserFromGroup"], &[group, owner], None),
            ]
        }
        Source::Tag => {
            let condition = json!({ "StringEquals": { "aws:PrincipalTag/team": "a" } });
            let statement =
                json!({ "Effect": "Allow", "Action": "kms:ListAliases", "Resource": "*", "Condition": condition });
            let actions = [&*format!("Put{kind}Policy"), &*format!("Delete{kind}Policy")];
            let conditional = layer(actions, &[owner, ("PolicyName", "team")], Some(document(&statement)));

            let mut tag = layer([&format!("Tag{kind}"), &format!("Untag{kind}")], &[owner], None);
            tag.apply.parameters.extend([("Tags.member.1.Key", "team".into()), ("Tags.member.1.Value", "a".into())]);
            tag.undo.parameters.push(("TagKeys.member.1", "team".into()));
            vec![conditional, tag]
        }
        Source::Inline | Source::Group => vec![inline_policy(kind, owner, "Allow")],
    }
}

fn role_layers(rng: &mut SeededRng, cluster: &ClusterMap, name: &str) -> Vec<Layer> {
    let role = ("RoleName", name);
    let root = cluster.iam_arn(cluster.account, "root");
    let statement = json!({ "Effect": "Allow", "Principal": { "AWS": root }, "Action": "sts:AssumeRole" });
    let trust = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();

    let mut layers = vec![layer(["CreateRole", "DeleteRole"], &[role], Some(("AssumeRolePolicyDocument", trust)))];
    layers.extend(permission(rng, cluster, "Role", role));
    layers.push(inline_policy("Role", role, "Deny"));
    layers
}

fn user_layers(rng: &mut SeededRng, cluster: &ClusterMap, name: &str) -> Vec<Layer> {
    const EXPLICIT_DENY_PERCENT: u64 = 50;

    let user = ("UserName", name);
    let mut layers = vec![layer(["CreateUser", "DeleteUser"], &[user], None)];
    layers.extend(permission(rng, cluster, "User", user));

    // An access key above the permission is deleted while its user is still allowed.
    let position = rng.pick(&[1, layers.len()]);
    layers.insert(position, layer(["CreateAccessKey", "DeleteAccessKey"], &[user], None));

    layers.push(if rng.percent(EXPLICIT_DENY_PERCENT) {
        inline_policy("User", user, "Deny")
    } else {
        let mut inactive = layer(["UpdateAccessKey"; 2], &[user], Some(("Status", "Inactive".to_owned())));
        inactive.undo.parameters.push(("Status", "Active".to_owned()));
        inactive
    });
    layers
}

impl Principal {
    /// Draws the layers of a user or role that does not exist yet.
    pub(super) fn draw(rng: &mut SeededRng, cluster: &ClusterMap, name: String, is_user: bool) -> Self {
        let layers = if is_user { user_layers(rng, cluster, &name) } else { role_layers(rng, cluster, &name) };
        Self { name, is_user, layers, depth: 0, is_rising: true, is_deleted_role: false, credentials: None }
    }

    pub(super) fn exists(&self) -> bool {
        self.depth > 0
    }

    /// Returns whether the principal may call ListAliases. The top layer takes that permission away again.
    pub(super) fn is_allowed(&self) -> bool {
        self.depth == self.layers.len() - 1
    }

    /// Chooses the next write. Most writes continue in the direction of the previous one, so that both ends are reached.
    pub(super) fn next_write(&mut self, rng: &mut SeededRng) -> Write {
        const TURN_AROUND_PERCENT: u64 = 15;

        self.is_rising = match self.depth {
            0 => true,
            depth if depth == self.layers.len() => false,
            _ => self.is_rising != rng.percent(TURN_AROUND_PERCENT),
        };

        let mut write = if self.is_rising {
            self.layers[self.depth].apply.clone()
        } else {
            self.layers[self.depth - 1].undo.clone()
        };
        if matches!(&*write.action, "UpdateAccessKey" | "DeleteAccessKey") {
            write.parameters.extend(self.credentials.as_ref().map(|key| ("AccessKeyId", key.access_key().to_owned())));
        }
        write
    }

    /// Records that the write from [`Self::next_write`] was acknowledged. Returns the credentials that it revoked for good.
    pub(super) fn record(&mut self, write: &Write, response: &str) -> Option<Session> {
        self.depth = if self.is_rising { self.depth + 1 } else { self.depth - 1 };
        self.is_deleted_role = write.action == "DeleteRole";
        match &*write.action {
            "CreateAccessKey" => {
                self.credentials = Session::from_response(response.as_bytes());
                None
            }
            "DeleteAccessKey" | "DeleteRole" => self.credentials.take(),
            _ => None,
        }
    }
}
