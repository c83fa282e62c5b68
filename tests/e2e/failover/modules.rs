//! Generates the Terraform states of a small deployment, and the plans between two of its versions.
//!
//! There are three root modules. The first has a multi-Region key and the role `app`. The second belongs to another
//! account, and also has a role `app`. The third has the organization. Each [`Setting`] is right or wrong.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde_json::{Value, json};

use super::{merged, policy, statement};

const OWNER: &str = "111122223333";
const PARTNER: &str = "444455556666";
const KEY_ID: &str = "mrk-1234abcd12ab34cd56ef1234567890ab";
const PRIMARY: &str = "us-east-1";
const STANDBY: &str = "eu-west-1";
const ROOT: &str = "r-ab12";
const WORKLOADS: &str = "ou-ab12-11111111";
const PRODUCTION: &str = "ou-ab12-22222222";
const SANDBOX: &str = "ou-ab12-33333333";

/// A root module's resources, each with its attributes, by address.
pub(super) type Module = BTreeMap<String, Value>;

/// A part of the deployment that a failover needs, if the design uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Setting {
    Replica,
    ReplicaEnabled,
    ReplicaAlias,
    ReplicaAdmitsPartner,
    OwnerAccess,
    PartnerAccess,
    GuardrailRegions,
    GuardrailTarget,
    AccountUnit,
}

impl Setting {
    pub(super) const ALL: [Self; 9] = [
        Self::Replica,
        Self::ReplicaEnabled,
        Self::ReplicaAlias,
        Self::ReplicaAdmitsPartner,
        Self::OwnerAccess,
        Self::PartnerAccess,
        Self::GuardrailRegions,
        Self::GuardrailTarget,
        Self::AccountUnit,
    ];
}

/// The way in which a role gets its access to a Region's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    InlinePolicy,
    Attachment,
    /// An attachment that stays, and an exclusive list that overrides it.
    ExclusiveList,
    Grant,
}

/// The choices that both versions of a deployment share.
#[derive(Debug)]
pub(super) struct Design {
    owner_access: Access,
    partner_access: Access,
    /// The management account, whose ID sorts before or after those of the members.
    manager: &'static str,
    guardrail_type: &'static str,
    /// The target at which the sandbox's Region deny would reach the key's account.
    wrong_target: &'static str,
    bans_root: bool,
}

impl Design {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let accesses = [Access::InlinePolicy, Access::Attachment, Access::ExclusiveList, Access::Grant];
        Self {
            owner_access: rng.choice(accesses).unwrap(),
            partner_access: rng.choice(accesses).unwrap(),
            manager: rng.choice(["100000000000", "999988887777"]).unwrap(),
            guardrail_type: rng.choice(["SERVICE_CONTROL_POLICY", "RESOURCE_CONTROL_POLICY"]).unwrap(),
            wrong_target: rng.choice([ROOT, WORKLOADS, PRODUCTION, OWNER]).unwrap(),
            bans_root: rng.bool(),
        }
    }

    /// Returns the root modules of the version that has these settings wrong.
    pub(super) fn modules(&self, wrong: &BTreeSet<Setting>) -> [Module; 3] {
        let is_right = |setting| !wrong.contains(&setting);
        let regions = |setting| {
            if is_right(setting) && is_right(Setting::Replica) { &[PRIMARY, STANDBY][..] } else { &[PRIMARY] }
        };

        let mut owner = keys(wrong);
        owner.extend(role(OWNER, self.owner_access, regions(Setting::OwnerAccess)));
        [owner, role(PARTNER, self.partner_access, regions(Setting::PartnerAccess)), self.organization(wrong)]
    }

    fn organization(&self, wrong: &BTreeSet<Setting>) -> Module {
        let arn =
            |resource: &str, id: &str| format!("arn:aws:organizations::{}:{resource}/o-a1b2c3d4e5/{id}", self.manager);
        let organization = json!({
            "id": "o-a1b2c3d4e5",
            "arn": format!("arn:aws:organizations::{}:organization/o-a1b2c3d4e5", self.manager),
            "feature_set": "ALL",
            "master_account_id": self.manager,
            "enabled_policy_types": ["SERVICE_CONTROL_POLICY", "RESOURCE_CONTROL_POLICY"],
            "roots": [{ "id": ROOT }],
            "accounts": [{ "id": self.manager }, { "id": OWNER }, { "id": PARTNER }],
        });
        let mut module = Module::from([("aws_organizations_organization.main".to_owned(), organization)]);

        for (name, id, parent) in
            [("workloads", WORKLOADS, ROOT), ("production", PRODUCTION, WORKLOADS), ("sandbox", SANDBOX, ROOT)]
        {
            let unit = json!({ "id": id, "arn": arn("ou", id), "name": name, "parent_id": parent });
            module.insert(format!("aws_organizations_organizational_unit.{name}"), unit);
        }
        let unit = if wrong.contains(&Setting::AccountUnit) { SANDBOX } else { PRODUCTION };
        for (name, id, parent) in [("owner", OWNER, unit), ("partner", PARTNER, WORKLOADS)] {
            let account = json!({ "id": id, "arn": arn("account", id), "name": name, "parent_id": parent });
            module.insert(format!("aws_organizations_account.{name}"), account);
        }

        let outside = |regions: &[&str]| json!({ "StringNotEquals": { "aws:RequestedRegion": regions } });
        let approved = if wrong.contains(&Setting::GuardrailRegions) { &[PRIMARY][..] } else { &[PRIMARY, STANDBY] };
        let target = if wrong.contains(&Setting::GuardrailTarget) { self.wrong_target } else { SANDBOX };
        let mut guardrails = vec![
            ("approved", self.guardrail_type, WORKLOADS, outside(approved)),
            ("sandboxed", self.guardrail_type, target, outside(&[PRIMARY])),
        ];
        if self.bans_root {
            let is_root = json!({ "ArnLike": { "aws:PrincipalArn": "arn:aws:iam::*:root" } });
            guardrails.push(("rootuser", "SERVICE_CONTROL_POLICY", ROOT, is_root));
        }

        for (name, kind, target, condition) in guardrails {
            let mut deny = statement(json!({ "Effect": "Deny", "Condition": condition }));
            if kind == "RESOURCE_CONTROL_POLICY" {
                deny["Principal"] = json!("*");
            }
            let (id, content) = (format!("p-{name}"), policy(vec![deny]).to_string());
            let arn = arn("policy", &format!("{}/{id}", kind.to_lowercase()));
            let attachment = json!({ "id": format!("{target}:{id}"), "policy_id": id, "target_id": target });
            module.insert(format!("aws_organizations_policy_attachment.{name}"), attachment);
            let guardrail = json!({ "id": id, "arn": arn, "name": name, "type": kind, "content": content });
            module.insert(format!("aws_organizations_policy.{name}"), guardrail);
        }
        module
    }
}

fn key_arn(region: &str) -> String {
    format!("arn:aws:kms:{region}:{OWNER}:key/{KEY_ID}")
}

/// Returns the key, its replica and their aliases.
fn keys(wrong: &BTreeSet<Setting>) -> Module {
    let is_right = |setting| !wrong.contains(&setting);
    let admitting = |accounts: &[&str]| {
        let roots = Vec::from_iter(accounts.iter().map(|account| format!("arn:aws:iam::{account}:root")));
        policy(vec![statement(json!({ "Principal": { "AWS": roots } }))]).to_string()
    };
    let alias = |region: &str| {
        let arn = format!("arn:aws:kms:{region}:{OWNER}:alias/app");
        json!({ "arn": arn, "name": "alias/app", "target_key_id": KEY_ID, "target_key_arn": key_arn(region) })
    };

    let primary = json!({
        "arn": key_arn(PRIMARY), "key_id": KEY_ID, "multi_region": true, "is_enabled": true, "policy": admitting(&[OWNER, PARTNER]),
    });
    let replica = json!({
        "arn": key_arn(STANDBY),
        "key_id": KEY_ID,
        "primary_key_arn": key_arn(PRIMARY),
        "enabled": is_right(Setting::ReplicaEnabled),
        "policy": admitting(if is_right(Setting::ReplicaAdmitsPartner) { &[OWNER, PARTNER] } else { &[OWNER] }),
    });

    let mut module =
        Module::from([("aws_kms_key.main".to_owned(), primary), ("aws_kms_alias.primary".to_owned(), alias(PRIMARY))]);
    if is_right(Setting::Replica) {
        module.insert("aws_kms_replica_key.main".to_owned(), replica);
        if is_right(Setting::ReplicaAlias) {
            module.insert("aws_kms_alias.standby".to_owned(), alias(STANDBY));
        }
    }
    module
}

/// Returns an account's role `app`, with the resources that let it decrypt in some Regions.
fn role(account: &str, access: Access, regions: &[&str]) -> Module {
    let arn = format!("arn:aws:iam::{account}:role/app");
    let document =
        |region| policy(vec![statement(json!({ "Action": "kms:Decrypt", "Resource": key_arn(region) }))]).to_string();
    let policy_arn = |region: &str| format!("arn:aws:iam::{account}:policy/{region}");

    let mut module = Module::new();
    let (mut inline, mut attached) = (Vec::new(), Vec::new());
    for region in [PRIMARY, STANDBY] {
        let is_allowed = regions.contains(&region);
        let mut add = |kind: &str, values| module.insert(format!("{kind}.{region}"), values);
        match access {
            Access::InlinePolicy if is_allowed => {
                let own = json!({ "name": region, "policy": document(region) });
                add("aws_iam_role_policy", merged(json!({ "id": format!("app:{region}"), "role": "app" }), &own));
                inline.push(own);
            }
            Access::Grant if is_allowed => {
                let id = format!("{account}{region}");
                let terms = json!({ "key_id": key_arn(region), "grantee_principal": arn, "operations": ["Decrypt"] });
                add("aws_kms_grant", merged(terms, &json!({ "grant_id": id })));
            }
            Access::Attachment | Access::ExclusiveList => {
                add(
                    "aws_iam_policy",
                    json!({ "arn": policy_arn(region), "name": region, "path": "/", "policy": document(region) }),
                );
                if is_allowed {
                    add("aws_iam_role_policy_attachment", json!({ "role": "app", "policy_arn": policy_arn(region) }));
                    attached.push(policy_arn(region));
                }
            }
            Access::InlinePolicy | Access::Grant => {}
        }
    }

    if access == Access::ExclusiveList {
        module.insert(EXCLUSIVE_LIST.to_owned(), json!({ "role_name": "app", "policy_arns": attached }));
    }
    let trust = policy(
        json!({ "Effect": "Allow", "Principal": { "Service": "lambda.amazonaws.com" }, "Action": "sts:AssumeRole" }),
    );
    let role = json!({
        "arn": arn, "name": "app", "path": "/", "assume_role_policy": trust.to_string(),
        "inline_policy": inline, "managed_policy_arns": attached,
    });
    module.insert(ROLE.to_owned(), role);
    module
}

const ROLE: &str = "aws_iam_role.app";
const EXCLUSIVE_LIST: &str = "aws_iam_role_policy_attachments_exclusive.app";

fn header(address: &str) -> Value {
    let (kind, name) = address.split_once('.').unwrap();
    json!({ "address": address, "mode": "managed", "type": kind, "name": name })
}

fn values(module: &Module) -> Value {
    let resources = module.iter().map(|(address, values)| merged(header(address), &json!({ "values": values })));
    json!({ "root_module": { "resources": Value::from_iter(resources) } })
}

/// Returns a module's refreshed state, in the format of `terraform show -json`.
pub(super) fn state(module: &Module) -> Value {
    json!({ "format_version": "1.0", "terraform_version": "1.11.5", "values": values(module) })
}

/// Returns the plan that leads from one version of a module to another.
pub(super) fn plan(before: &Module, after: &Module) -> Value {
    // A plan does not show that other resources change the role's lists, or that an exclusive list detaches a policy.
    let mut after = after.clone();
    for (address, values) in before {
        if address == ROLE
            || (address.starts_with("aws_iam_role_policy_attachment.") && before.contains_key(EXCLUSIVE_LIST))
        {
            after.insert(address.clone(), values.clone());
        }
    }

    let changes = BTreeSet::from_iter(before.keys().chain(after.keys())).into_iter().map(|address| {
        let (old, new) = (before.get(address), after.get(address));
        let actions = match (old, new) {
            (None, _) => vec!["create"],
            (_, None) => vec!["delete"],
            _ if old == new => vec!["no-op"],
            _ if address.contains("_attachment.") => vec!["delete", "create"],
            _ => vec!["update"],
        };
        merged(
            header(address),
            &json!({ "change": { "actions": actions, "before": old, "after": new, "after_unknown": {} } }),
        )
    });
    let blocks = after
        .keys()
        .map(|address| merged(header(address), &json!({ "provider_config_key": "aws", "expressions": {} })));
    json!({
        "format_version": "1.2",
        "terraform_version": "1.11.5",
        "planned_values": values(&after),
        "resource_changes": Value::from_iter(changes),
        "prior_state": state(before),
        "configuration": { "root_module": { "resources": Value::from_iter(blocks) } },
        "complete": true,
    })
}

/// Returns copies of the modules that each lack one policy, unit or account to which another resource still refers.
pub(super) fn deletions(modules: &[Module; 3]) -> Vec<(String, [Module; 3])> {
    let kinds = [
        "aws_iam_policy.",
        "aws_organizations_policy.",
        "aws_organizations_organizational_unit.",
        "aws_organizations_account.",
    ];
    let mut all = Vec::new();
    for (index, module) in modules.iter().enumerate() {
        for address in module.keys().filter(|address| kinds.iter().any(|kind| address.starts_with(kind))) {
            let mut rest = modules.clone();
            let deleted = rest[index].remove(address).unwrap();
            let name = deleted.get("id").unwrap_or(&deleted["arn"]);
            if json!(rest).to_string().contains(&name.to_string()) {
                all.push((address.clone(), rest));
            }
        }
    }

    // The organization's own list can lack an account too, while the account's keys still name it.
    let mut rest = modules.clone();
    rest[2].remove("aws_organizations_account.owner");
    let accounts = &mut rest[2].get_mut("aws_organizations_organization.main").unwrap()["accounts"];
    accounts.as_array_mut().unwrap().retain(|account| account["id"] != OWNER);
    all.push(("the key's account".to_owned(), rest));
    all
}
