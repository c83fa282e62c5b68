//! Tests the reading of states, plans and exports, without a cluster. `read` renders the result as one text.

use serde_json::{Value, json};

use crate::first_use::FirstUsePolicy;
use crate::{SeedDefaults, SeedFile};

mod reduced;
mod skips;

const ID: &str = "mrk-1234abcd12ab34cd56ef1234567890ab";
const ROLE: &str = "arn:aws:iam::111122223333:role/app";
const SECRET: &str = "hunter2";
const ANY_REGION: FirstUsePolicy = FirstUsePolicy { data: None, is_enabled: true, configured_region: None, nodes: 1 };

fn key_arn(region: &str) -> String {
    format!("arn:aws:kms:{region}:111122223333:key/{ID}")
}

/// Returns a policy with one statement, whose `Sid` tells it from others.
fn policy(sid: &str, principal: Option<&str>) -> String {
    let mut statement = json!({ "Sid": sid, "Effect": "Allow", "Action": "kms:Decrypt", "Resource": "*" });
    if let Some(principal) = principal {
        statement["Principal"] = json!({ "AWS": principal });
    }
    json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()
}

fn trust() -> Value {
    json!({ "Statement": { "Effect": "Allow", "Action": "sts:AssumeRole", "Principal": { "AWS": "111122223333" } } })
}

fn deny(action: &str) -> String {
    json!({ "Statement": { "Effect": "Deny", "Action": action, "Resource": "*" } }).to_string()
}

/// Reads files with these texts, and returns everything that they describe, or else the error.
fn read(texts: &[String]) -> String {
    read_under(&ANY_REGION, texts)
}

fn read_under(policy: &FirstUsePolicy, texts: &[String]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut sources = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let file = dir.path().join(format!("file{index}.json"));
        std::fs::write(&file, text).unwrap();
        sources.push(file.into());
    }
    let defaults = SeedDefaults {
        region: &"us-east-1".parse().unwrap(),
        regions: &["us-east-1".parse().unwrap()],
        policy,
        account: "000000000000".parse().unwrap(),
        parameters: &[],
        organization: crate::OrganizationUse::Load,
    };
    let seeds = match SeedFile::read_all(&sources, &defaults) {
        Ok(seeds) => seeds,
        Err(error) => return error.to_string(),
    };

    let description = &seeds.description;
    let mut text = format!("{}{:?}\n", description.summary, seeds.warnings(|_| false));
    for seed in description.keys.iter().map(|key| &key.seed) {
        text += &format!("{} {} assumed={} imported={}\n", seed.key.id, seed.origin, seed.is_assumed, seed.is_imported);
        for region in seed.regions() {
            let aliases = Vec::from_iter(seed.aliases_in(region).iter().map(ToString::to_string));
            text += &format!("{region} {aliases:?} {:?}\n", seed.settings_in(region).tags);
        }
    }
    for wanted_key in &description.wanted_keys {
        text += &format!(
            "{} {:?} grants={} issuers={:?} {:?}\n",
            wanted_key.region,
            wanted_key.state,
            wanted_key.grants.len(),
            Vec::from_iter(wanted_key.grants.iter().map(|grant| grant.issuer.to_string())),
            wanted_key.policy
        );
    }
    for note in description.catalog.notes.values().flatten() {
        text += &format!("{}\n", serde_json::to_string(note).unwrap());
    }
    format!("{text}{:?}{:?}", description.identities, description.organization)
        .replace(&*dir.path().to_string_lossy(), "")
        .replace(['\\', '"'], "")
}

/// Checks that the result has each of `expected`, and lacks each that starts with `!`. Reducing the states and
/// plans must change nothing but the number of skipped resources.
#[track_caller]
fn check(texts: &[String], expected: &[&str]) {
    let text = read(texts);
    for excerpt in expected {
        let holds = excerpt.strip_prefix('!').map_or(text.contains(excerpt), |absent| !text.contains(absent));
        assert!(holds, "{excerpt} does not hold for:\n{text}");
    }

    if text.starts_with("  stack") {
        let reduced = Vec::from_iter(texts.iter().map(|text| super::reduce(text).unwrap_or_else(|_| text.clone())));
        let lines =
            |text: &str| Vec::from_iter(text.lines().map(|it| it.split("; skipped ").next().map(str::to_owned)));
        assert_eq!(lines(&read(&reduced)), lines(&text));
    }
}

/// A resource: its type, its name and its attributes.
type Resource = (&'static str, &'static str, Value);

/// Returns a raw state. `json!` sorts the members, so `type` comes after `instances`.
fn raw_state(resources: &[Resource]) -> String {
    let resources = resources.iter().map(|(kind, name, attributes)| {
        json!({ "mode": "managed", "type": kind, "name": name, "instances": [{ "attributes": attributes }] })
    });
    json!({ "version": 4, "lineage": "a", "resources": Value::from_iter(resources) }).to_string()
}

fn shown_values(resources: &[Resource]) -> Value {
    let resources = resources.iter().map(|(kind, name, values)| {
        json!({ "address": format!("module.m.{kind}.{name}"), "mode": "managed", "type": kind, "values": values })
    });
    json!({ "root_module": { "child_modules": [{ "resources": Value::from_iter(resources) }] } })
}

fn shown_state(resources: &[Resource]) -> String {
    json!({ "format_version": "1.0", "values": shown_values(resources) }).to_string()
}

/// Returns a plan with one change to the `prior` resources. Its configuration sets the attributes in `configured`.
fn plan(prior: &[Resource], (kind, name): (&str, &str), change: Value, configured: &[&str]) -> String {
    let expressions = serde_json::Map::from_iter(configured.iter().map(|name| ((*name).to_owned(), json!({}))));
    let resource =
        json!({ "address": format!("{kind}.{name}"), "mode": "managed", "type": kind, "expressions": expressions });
    json!({
        "format_version": "1.2",
        "prior_state": { "values": shown_values(prior) },
        "resource_changes": [{ "address": format!("module.m.{kind}.{name}"), "mode": "managed", "type": kind, "change": change }],
        "configuration": { "root_module": { "module_calls": { "m": { "module": { "resources": [resource] } } } } },
    })
    .to_string()
}

fn keys() -> Vec<Resource> {
    let default = policy("Stale", Some("111122223333"));
    vec![
        (
            "aws_kms_key",
            "k",
            json!({ "arn": key_arn("us-east-1"), "is_enabled": true, "policy": default, "tags_all": { "a": "b" } }),
        ),
        (
            "aws_kms_replica_key",
            "k",
            json!({ "arn": key_arn("eu-west-1"), "enabled": false, "primary_key_arn": key_arn("us-east-1"), "policy": policy("Copy", Some(ROLE)) }),
        ),
        (
            "aws_kms_key_policy",
            "k",
            json!({ "key_id": ID, "region": "us-east-1", "policy": policy("Fresh", Some(ROLE)) }),
        ),
        (
            "aws_iam_role",
            "app",
            json!({ "arn": ROLE, "unique_id": "AROAXYZXYZXYZXYZXYZXY", "assume_role_policy": trust().to_string(),
                "inline_policy": [{ "name": "own", "policy": policy("Stale", None) }] }),
        ),
    ]
}

fn apps() -> Vec<Resource> {
    vec![
        ("aws_iam_role_policy", "own", json!({ "role": "app", "name": "own", "policy": policy("Newer", None) })),
        (
            "aws_iam_role_policy",
            "other",
            json!({ "role": "elsewhere", "name": "p", "policy": policy("Detached", None) }),
        ),
        ("aws_kms_alias", "a", json!({ "name": "alias/app", "region": "eu-west-1", "target_key_id": ID })),
        (
            "aws_kms_grant",
            "g",
            json!({ "key_id": key_arn("us-east-1"), "grantee_principal": ROLE, "operations": ["Decrypt"], "grant_token": SECRET }),
        ),
        ("aws_db_instance", "db", json!({ "password": SECRET, "name": SECRET, "tags": { "a": SECRET } })),
    ]
}

/// Catches a stale attribute that wins, a reference that resolves in only one order or form, and a leaked secret.
#[test]
fn states_load_in_any_form_and_order() {
    let expected = [
        "us-east-1 [] [(a, b)]",
        "eu-west-1 [alias/app]",
        "us-east-1 Enabled grants=1",
        "eu-west-1 Disabled grants=0",
        "Sid:Fresh",
        "Sid:Newer",
        "!Stale",
        "AROAXYZXYZXYZXYZXYZXY",
        "holder:arn:aws:iam::111122223333:role/elsewhere",
        "aws_iam_role_policy.own}",
        "skipped 1 of other types",
        "!{gap",
        "!hunter2",
    ];
    for form in [raw_state, shown_state] {
        check(&[form(&keys()), form(&apps())], &expected);
        check(&[form(&apps()), form(&keys())], &expected);
    }
}

/// Catches a part of a state that is dropped without a gap.
#[test]
fn what_no_file_defines_is_a_gap() {
    check(&[raw_state(&apps())], &["aws_kms_alias.a: its key mrk-"]);
    check(&[raw_state(&keys()[1..2])], &["assumed=true", "No file defines the primary key of aws_kms_replica_key.k"]);

    for (resource, expected) in [
        (
            (
                "aws_iam_role_policy_attachment",
                "a",
                json!({ "role": "app", "policy_arn": "arn:aws:iam::111122223333:policy/p" }),
            ),
            "kind:permissions,keys:[],region:null,principal:arn:aws:iam::111122223333:role/app",
        ),
        (("aws_kms_grant", "g", json!({ "key_id": ID, "grantee_principal": ROLE })), "its Region is unknown"),
        (("aws_cloudformation_stack", "s", json!({ "template_body": "AWS::KMS::ReplicaKey" })), "kind:key,"),
        (("aws_cloudformation_stack", "s", json!({ "template_body": "AWS::KMS::Alias" })), "kind:permissions"),
        (("aws_cloudformation_stack", "s", json!({ "template_body": "AWS::CloudFormation::Stack" })), "kind:key,"),
        (("aws_serverlessapplicationrepository_cloudformation_stack", "s", json!({})), "kind:permissions"),
        (("aws_eks_pod_identity_association", "a", json!({ "policy": policy("A", None) })), "kind:permissions"),
        (("aws_eks_pod_identity_association", "a", json!({ "policy": null })), "!{gap"),
        (("awscc_sso_permission_set", "p", json!({ "inline_policy": policy("A", None) })), "kind:permissions"),
        (("aws_ram_resource_association", "a", json!({ "resource_arn": "arn:aws:kms:::key/1" })), "kind:permissions"),
        (("aws_ram_resource_association", "a", json!({ "resource_arn": "arn:aws:ec2:::subnet/1" })), "!{gap"),
        (("aws_cloudformation_stack", "s", json!({ "template_body": "AWS::EC2::VPCEndpoint kms Policy" })), "{gap"),
        (("aws_cloudformation_stack", "s", json!({ "template_body": "AWS::EC2::VPCEndpoint s3 Policy" })), "!{gap"),
        (("aws_organizations_policy", "p", json!({ "type": "SERVICE_CONTROL_POLICY" })), "kind:permissions"),
        (("aws_organizations_policy", "p", json!({ "content": deny("kms:Decrypt") })), "kind:permissions"),
        (("aws_organizations_policy", "p", json!({ "content": deny("s3:*") })), "!{gap"),
        (("aws_organizations_policy", "p", json!({ "content": deny("s3") })), "kind:permissions"),
        (("aws_cloudcontrolapi_resource", "r", json!({ "type_name": "AWS::KMS::ReplicaKey" })), "kind:key,"),
        (("aws_cloudcontrolapi_resource", "r", json!({ "type_name": "AWS::S3::Bucket" })), "!{gap"),
        (
            ("aws_ssoadmin_permission_set_inline_policy", "p", json!({ "inline_policy": policy("A", None) })),
            "kind:permissions",
        ),
        (
            ("aws_vpc_endpoint", "e", json!({ "service_name": "a.kms", "policy": policy("A", Some(ROLE)) })),
            "kind:permissions",
        ),
        (
            (
                "aws_vpc_endpoint",
                "e",
                json!({ "service_name": "a.kms", "policy": policy("A", Some("*")).replace("kms:Decrypt", "*") }),
            ),
            "!{gap",
        ),
    ] {
        check(&[raw_state(&[keys(), vec![resource]].concat())], &[expected]);
    }
}

/// Returns an organization whose account 111122223333 is in `ou-b` below `ou-a`, and 444455556666 in an unknown unit.
fn organization() -> Vec<Resource> {
    let arn = |resource: &str| format!("arn:aws:organizations::999988887777:{resource}");
    let main = json!({
        "arn": arn("organization/o-a"), "master_account_id": "999988887777", "roots": [{ "id": "r-a" }],
        "accounts": [{ "id": "444455556666" }],
    });
    vec![
        ("aws_organizations_organization", "o", main),
        ("aws_organizations_organizational_unit", "a", json!({ "arn": arn("ou/o-a/ou-a"), "parent_id": "r-a" })),
        ("aws_organizations_organizational_unit", "b", json!({ "arn": arn("ou/o-a/ou-b"), "parent_id": "ou-a" })),
        ("aws_organizations_account", "c", json!({ "arn": arn("account/o-a/111122223333"), "parent_id": "ou-b" })),
    ]
}

/// Returns a service control policy, and its attachment to the root.
fn control_policy(name: &'static str, content: &str) -> Vec<Resource> {
    let arn = format!("arn:aws:organizations::999988887777:policy/o-a/service_control_policy/p-{name}");
    vec![
        ("aws_organizations_policy", name, json!({ "arn": arn, "content": content })),
        ("aws_organizations_policy_attachment", name, json!({ "policy_id": format!("p-{name}"), "target_id": "r-a" })),
    ]
}

/// Catches a control policy that is neither loaded nor a gap, a wrong path, and a statement that changes its number.
#[test]
fn a_control_policy_is_loaded_or_a_gap() {
    let policy = control_policy("p", &deny("kms:*"));
    let with = |resources: &[Resource]| [raw_state(&organization()), raw_state(resources)];
    let members = "AccountId(111122223333): Some([ou-a, ou-b]), AccountId(444455556666): None";
    check(&with(&policy), &[members, "attachments: {r-a: {0}}", "!{gap"]);

    let statement = |action: &str| json!({ "Effect": "Deny", "Action": action, "Resource": "*" });
    let mixed = json!({ "Statement": [statement("s3:*"), statement("kms:*"), statement("ec2:*")] }).to_string();
    check(&with(&control_policy("p", &mixed)), &["none:None", "kms:*", "!s3:*", "!ec2:*"]);

    check(&with(&policy[..1]), &["no state has any aws_organizations_policy_attachment", "{gap"]);
    let with_others = [&policy[..1], &control_policy("q", &deny("s3:*"))].concat();
    check(&with(&with_others), &["no state attaches it", "!{gap"]);
    let stray = [&policy[..], &control_policy("q", "")[1..]].concat();
    check(&with(&stray), &["no state has the policy p-q", "{gap"]);
    check(&with(&control_policy("p", &deny("kms"))), &["{gap", "it is malformed"]);
    check(&[raw_state(&policy)], &["{gap", "no state has the aws_organizations_organization"]);
    let late = ("aws_organizations_policy_attachment", "late", json!({ "policy_id": "p-p" }));
    check(&with(&[policy, vec![late]].concat()), &["{gap", "is not known yet", "!Organization {"]);

    check(&with(&control_policy("p", &deny("s3:*"))), &["!{gap", "policies: []"]);
}

/// Catches an allow-list that restricts nothing, even one that covers all of KMS, and one that restricts a target with
/// full access.
#[test]
fn an_allow_list_restricts_its_target_unless_that_has_full_access() {
    let allow = |action: &str| json!({ "Statement": { "Effect": "Allow", "Action": action, "Resource": "*" } });
    let list = control_policy("p", &allow("kms:*").to_string());
    let with = |more: &[Resource]| [raw_state(&[&organization(), &list, more].concat())];

    check(&with(&[]), &["restricted_targets: {r-a}"]);
    check(&with(&control_policy("q", &deny("kms:Sign"))), &["restricted_targets: {r-a}"]);
    check(&with(&control_policy("FullAWSAccess", "")[1..]), &["restricted_targets: {}"]);
    check(&with(&control_policy("own", &allow("*").to_string())), &["restricted_targets: {}"]);
}

/// Catches a planned share of a new key that passes, and one of a new subnet that does not.
#[test]
fn a_planned_share_is_a_gap_if_it_may_include_a_key() {
    for (references, expected) in [
        (json!(["aws_kms_key.k.arn", "aws_kms_key.k"]), "kind:permissions"),
        (json!(["var.arn"]), "kind:permissions"),
        (json!(["aws_subnet.s.arn", "aws_subnet.s"]), "!{gap"),
        (json!(["aws_subnet.s", "count.index"]), "!{gap"),
    ] {
        let share = json!({
            "address": "aws_ram_resource_association.a",
            "mode": "managed",
            "type": "aws_ram_resource_association",
            "change": { "actions": ["create"], "after_unknown": { "resource_arn": true } },
            "expressions": { "resource_arn": { "references": references } },
        });
        let plan = json!({
            "format_version": "1.2",
            "terraform_version": "1.11.5",
            "resource_changes": [share],
            "configuration": { "root_module": { "resources": [share] } },
        });
        check(&[plan.to_string()], &[expected]);
    }
}

/// Catches an alias of `replica[each.key]` that stays a gap, or is resolved although its index selects the key.
#[test]
fn a_computed_index_is_followed_if_it_cannot_matter() {
    let other_key = key_arn("us-east-1").replace("1234abcd", "5678abcd");
    for (second_primary, references, expected) in [
        (key_arn("us-east-1"), json!(["aws_kms_replica_key.r", "each.key"]), "!does not know its key"),
        (key_arn("us-east-1"), json!(["aws_kms_replica_key.r", "count.index"]), "!does not know its key"),
        (key_arn("us-east-1"), json!(["aws_kms_replica_key.r", "local.other"]), "does not know its key"),
        (other_key, json!(["aws_kms_replica_key.r", "each.key"]), "does not know its key"),
    ] {
        let create = |kind: &str, index: u8, after: Value, after_unknown: Value| {
            let change = json!({ "actions": ["create"], "after": after, "after_unknown": after_unknown });
            json!({ "address": format!("{kind}.r[{index}]"), "mode": "managed", "type": kind, "change": change })
        };
        let replica = |index, region: &str, primary: &str| {
            let after = json!({ "region": region, "primary_key_arn": primary });
            create("aws_kms_replica_key", index, after, json!({ "arn": true, "key_id": true }))
        };
        let alias = json!({ "region": "eu-west-1", "name": "alias/app" });
        let changes = [
            replica(0, "eu-west-1", &key_arn("us-east-1")),
            replica(1, "us-west-2", &second_primary),
            create("aws_kms_alias", 0, alias, json!({ "target_key_id": true })),
        ];
        let block =
            json!({ "address": "aws_kms_alias.r", "expressions": { "target_key_id": { "references": references } } });
        let plan = json!({
            "format_version": "1.2",
            "terraform_version": "1.11.5",
            "resource_changes": changes,
            "configuration": { "root_module": { "resources": [block] } },
        });
        check(&[plan.to_string()], &[expected]);
    }
}

/// Catches two sources of one fact, of which either silently wins, and a gap although they agree.
#[test]
fn files_and_resources_that_disagree_are_a_gap() {
    let all = [keys(), apps()].concat();
    check(&[raw_state(&all), raw_state(&keys())], &["are different versions"]);
    check(&[raw_state(&all), raw_state(&all)], &["!{gap"]);

    let exported = |action| export(json!({ "Effect": "Allow", "Action": action, "Resource": "*" }), exported_key());
    check(&[exported("kms:Sign"), exported("kms:Verify")], &["are different versions"]);
    check(&[exported("kms:Sign"), exported("kms:Sign")], &["!{gap"]);

    let of_key = json!({ "key_id": key_arn("us-east-1"), "policy": policy("Rival", Some("*")) });
    let of_role = json!({ "role": "app", "name": "own", "policy": policy("Rival", None) });
    for rival in [("aws_kms_key_policy", "rival", of_key), ("aws_iam_role_policy", "rival", of_role)] {
        check(&[raw_state(&all), raw_state(&[rival])], &["sets the same policy to something else"]);
    }
}

/// Catches a key that counts as disabled, and so as not in use, because a state omits its default. Also catches an empty
/// state that passes without a word.
#[test]
fn what_a_state_omits_is_not_taken_as_harmless() {
    check(&[raw_state(&[("aws_kms_key", "k", json!({ "arn": key_arn("us-east-1") }))])], &["us-east-1 Enabled"]);
    check(&[raw_state(&keys()), json!({ "format_version": "1.0" }).to_string()], &["it has no resources"]);
}

/// Catches a first plan whose gaps grow with its keys times its aliases.
#[test]
fn a_large_plan_has_one_gap_for_its_unknown_references() {
    let create = |kind: &str, number: usize| {
        let change = json!({ "actions": ["create"], "after": { "region": "us-east-1" } });
        json!({ "address": format!("{kind}.r{number}"), "mode": "managed", "type": kind, "change": change })
    };
    let changes = (0..17).flat_map(|number| [create("aws_kms_key", number), create("aws_kms_alias", number)]);
    let plan = json!({ "format_version": "1.2", "resource_changes": Value::from_iter(changes) });
    check(&[plan.to_string()], &["does not know the keys of its aliases", "!does not know its key"]);
}

/// Catches an unknown value that is guessed, an omitted one that counts as unknown, and a deleted policy that stays.
#[test]
fn a_plan_leaves_unknown_values_unchecked() {
    let after = json!({ "region": "ap-south-1", "enabled": true, "primary_key_arn": key_arn("us-east-1") });
    let create = json!({ "actions": ["create"], "after": after, "after_unknown": { "arn": true, "policy": true } });
    let replica = ("aws_kms_replica_key", "new");
    check(&[plan(&keys(), replica, create.clone(), &[])], &["ap-south-1 Enabled", "key-default-1", "!{gap"]);
    check(
        &[plan(&keys(), replica, create, &["policy"])],
        &["keyrum-unknown-policy", "kind:key-settings", "!key-default-1"],
    );

    let create = json!({ "actions": ["create"], "after": { "region": "us-east-1" }, "after_unknown": { "arn": true } });
    check(&[plan(&keys(), ("aws_kms_key", "new"), create.clone(), &[])], &["invented-key-id", "!{gap"]);
    check(&[plan(&keys(), ("aws_kms_external_key", "new"), create.clone(), &[])], &["will have key material"]);
    check(&[plan(&keys(), replica, create, &[])], &["kind:key,", "does not know its key"]);

    let after = json!({ "key_id": key_arn("us-east-1"), "grantee_principal": ROLE, "operations": ["Decrypt"] });
    let dynamic = json!({ "actions": ["create"], "after": after, "after_unknown": { "constraints": true } });
    check(
        &[plan(&keys(), ("aws_kms_grant", "g"), dynamic, &[])],
        &["does not know its grantee, operations or constraints"],
    );

    let delete = json!({ "actions": ["delete"], "before": { "role": "app", "name": "own" }, "after_unknown": false });
    check(&[plan(&keys(), ("aws_iam_role_policy", "own"), delete, &[])], &["policies: {}", "!{gap"]);
}

/// An instance's address, its known values, and an unknown attribute with its reference. Null values mean `count = 0`.
type Planned<'a> = (&'a str, &'a Value, Option<(&'a str, &'a str)>);

/// Returns a plan that creates resources, and reads data sources late.
fn first_plan(instances: &[Planned<'_>]) -> String {
    let mut changes = Vec::new();
    let mut resources = Vec::new();
    for &(address, after, link) in instances {
        let expressions = link.map(|(name, target)| json!({ name: { "references": [target] } }));
        resources.push(json!({ "address": address.split('[').next(), "expressions": expressions }));

        let (mode, action) = if address.starts_with("data.") { ("data", "read") } else { ("managed", "create") };
        let kind = address.trim_start_matches("data.").split('.').next();
        let marks = link.map(|(name, _)| json!({ name: true }));
        let change = json!({ "actions": [action], "after": after, "after_unknown": marks });
        if !after.is_null() {
            changes.push(json!({ "address": address, "mode": mode, "type": kind, "change": change }));
        }
    }

    let configuration = json!({ "root_module": { "resources": resources } });
    json!({ "format_version": "1.2", "resource_changes": changes, "configuration": configuration }).to_string()
}

/// Catches a late document whose gap an unrelated reference cancels, a gap although no role can hide the document, and a
/// predicted policy without a gap.
#[test]
fn a_plan_reports_the_policies_that_it_may_hide() {
    let statements = json!({ "statement": [{ "actions": ["kms:Decrypt"], "resources": ["*"] }] });
    let values = json!({ "name": "app", "region": "us-east-1", "assume_role_policy": trust().to_string() });
    let document = ("data.aws_iam_policy_document.d[0]", &statements, None);
    let role = ("aws_iam_role.app", &values, None);
    let key = ("aws_kms_key.k", &values, None);
    let this = Some(("policy", "data.aws_iam_policy_document.d[0].json"));
    let other = Some(("policy", "data.aws_iam_policy_document.d[1].json"));

    let gap = ["who gets this policy"];
    check(&[first_plan(&[document, role, ("aws_sns_topic.t", &Value::Null, this)])], &gap);
    check(&[first_plan(&[document, role, ("aws_sns_topic.t", &values, other)])], &gap);

    let nothing = ["possible-gap", "!{gap"];
    check(&[first_plan(&[document, role, ("aws_sns_topic.t", &values, this)])], &nothing);
    check(&[first_plan(&[key])], &nothing);

    let note = ["what functions or dynamic blocks add", "cause:known-after-apply", "!who gets this policy"];
    check(&[first_plan(&[document, ("aws_iam_policy.p", &values, this)])], &note);
    check(&[first_plan(&[document, key])], &note);
    check(&[first_plan(&[key, role])], &note);
}

/// Catches a module's role or attachment that stays unknown, and a splat that is taken for one of several policies.
#[test]
fn a_prefix_and_a_splat_are_resolved() {
    let values = json!({ "name_prefix": "app-", "policy": policy("A", None), "role": "app" });
    let name = Some(("name", "var.name"));
    check(&[first_plan(&[("aws_iam_role.app[0]", &values, name)])], &["name: app-", "!{gap"]);
    check(&[first_plan(&[("aws_iam_role.app[0]", &json!({}), name)])], &["known-after-apply"]);

    let attachment = ("aws_iam_role_policy_attachment.a", &values, Some(("policy_arn", "aws_iam_policy.p")));
    let first = ("aws_iam_policy.p[0]", &values, name);
    check(&[first_plan(&[attachment, first, ("aws_iam_policy.p2[0]", &values, name)])], &["!{gap"]);
    check(&[first_plan(&[attachment, first, ("aws_iam_policy.p[1]", &values, name)])], &["value:attachment"]);
}

/// Catches an attachment that asks for another file, although the plan's apply reveals its policy.
#[test]
fn a_changed_policy_is_known_after_the_apply() {
    let managed = json!({ "arn": "arn:aws:iam::111122223333:policy/p" });
    let attachment = ("aws_iam_role_policy_attachment", "a", json!({ "role": "app", "policy_arn": managed["arn"] }));
    let update =
        json!({ "actions": ["update"], "before": managed, "after": managed, "after_unknown": { "policy": true } });
    check(
        &[plan(&[attachment], ("aws_iam_policy", "p"), update, &["policy"])],
        &["does not know the document of", "!not-loaded"],
    );
}

/// Catches a possibly removed attachment without a note, and a note about a role that has no such resources.
#[test]
fn a_policy_that_only_its_role_lists_is_noted() {
    let role = ("aws_iam_role", "app", json!({ "arn": ROLE, "managed_policy_arns": ["kept", "removed"] }));
    let attachment = ("aws_iam_role_policy_attachment", "a", json!({ "role": "app", "policy_arn": "kept" }));
    check(&[raw_state(&[role.clone(), attachment])], &["policies:[removed]"]);
    check(&[raw_state(&[role])], &["!listed-policies"]);
}

/// Catches a start that fails because a plan's new key has a replica outside `--regions`.
#[test]
fn a_linked_replica_in_an_excluded_region_is_a_gap() {
    for target in ["aws_kms_key.k.arn", "var.primary"] {
        let link = Some(("primary_key_arn", target));
        let plan = first_plan(&[
            ("aws_kms_key.k", &json!({ "region": "us-east-1", "multi_region": true }), None),
            ("aws_kms_replica_key.k", &json!({ "region": "ap-south-1" }), link),
        ]);
        let text = read_under(&FirstUsePolicy { is_enabled: false, ..ANY_REGION }, &[plan]);
        assert!(text.contains("unknown: aws_kms_replica_key.k: it is not loaded, because ap-south-1"), "{text}");
        assert!(!text.contains("known-after-apply"), "{text}");
    }
}

/// Catches earlier stacks that pass the check after a restart with only an empty file.
#[test]
fn a_sole_empty_file_is_a_gap_once_the_cluster_has_had_stacks() {
    let data = tempfile::tempdir().unwrap();
    let policy = FirstUsePolicy { data: Some(data.path().to_owned()), ..ANY_REGION };
    assert!(!read_under(&policy, &[String::new()]).contains("empty-file"));

    std::fs::write(data.path().join("stack-files.json"), "[]").unwrap();
    assert!(read_under(&policy, &[String::new()]).contains("empty-file"));
}

/// Catches a state or an export that restores what a plan changes or deletes, with which a breaking plan would pass.
#[test]
fn a_plan_counts_before_the_files_that_it_changes() {
    let inline = |sid| json!({ "role": "app", "name": "own", "policy": policy(sid, None) });
    let role = json!({ "arn": ROLE, "name": "app", "assume_role_policy": trust().to_string() });
    let prior = [("aws_iam_role", "app", role), ("aws_iam_role_policy", "own", inline("Before"))];
    let update = json!({ "actions": ["update"], "before": inline("Before"), "after": inline("After") });
    let delete = json!({ "actions": ["delete"], "before": inline("Before") });
    // Without the role, no ARN shows that the plan was made from the state.
    for prior in [&prior[..], &prior[1..]] {
        let changing = |change: &Value| plan(prior, ("aws_iam_role_policy", "own"), change.clone(), &[]);
        check(&[shown_state(prior), changing(&update)], &["After", "!Before"]);
        check(&[shown_state(prior), changing(&delete)], &["!Before"]);
    }

    let before = json!({ "arn": ROLE, "inline_policy": [{ "name": "p" }] });
    let update = json!({ "actions": ["update"], "before": before, "after": { "arn": ROLE, "inline_policy": [] } });
    let statement = json!({ "Sid": "Before", "Effect": "Allow", "Action": "kms:Decrypt", "Resource": "*" });
    check(
        &[export(statement, exported_key()), plan(&[], ("aws_iam_role", "app"), update, &[])],
        &["policies: {}", "!Before"],
    );

    let alias = json!({ "arn": "arn:aws:kms:us-east-1:111122223333:alias/aws/s3" });
    let deleting = plan(&[], ("aws_kms_alias", "a"), json!({ "actions": ["delete"], "before": alias }), &[]);
    let metadata = json!({ "KeyState": "Enabled", "KeySpec": "SYMMETRIC_DEFAULT", "KeyUsage": "ENCRYPT_DECRYPT", "Origin": "AWS_KMS" });
    let key = json!({ "KeyId": ID, "KeyArn": key_arn("us-east-1"), "KeyMetadata": metadata });
    check(&[export(json!([]), key), deleting], &["the plan deletes it"]);
}

/// Catches a file that is misread as another format, and an error that quotes a secret.
#[test]
fn unusable_files_name_their_cause() {
    let state = raw_state(&apps());
    for (text, expected) in [
        (state[..state.len() - 30].to_owned(), "ends too early"),
        (state.replace(r#""version":4"#, r#""version":3"#), "`version` is not 4"),
        (json!({ "lineage": "a", "version": 4, "resources": SECRET }).to_string(), "would not write"),
        (json!({ "format_version": "2.0" }).to_string(), "newer version"),
        (json!({ "encrypted_data": SECRET }).to_string(), "is encrypted"),
        (format!("[command]terraform show -json\n{}", shown_state(&apps())), "other text before"),
        (r#"{"@level":"info"}"#.to_owned(), "is the log of"),
        ("PK\u{3}\u{4}".to_owned(), "saved plan"),
        (json!({ "KeyrumExport": 2 }).to_string(), "newer version"),
    ] {
        check(&[text], &[expected, "!hunter2"]);
    }
}

fn export(role_policy: Value, key: Value) -> String {
    let aws_policy = "arn:aws:iam::aws:policy/Unshipped";
    let document = json!({ "Statement": { "Effect": "Allow", "Action": ["s3:Get*", "kms:Sign"], "Resource": "*" } });
    let role = json!({ "Arn": ROLE, "AssumeRolePolicyDocument": trust(), "AttachedManagedPolicies": [{ "PolicyArn": aws_policy }],
        "RolePolicyList": [{ "PolicyName": "p", "PolicyDocument": { "Statement": role_policy } }] });
    let policies =
        json!([{ "Arn": aws_policy, "PolicyVersionList": [{ "IsDefaultVersion": true, "Document": document }] }]);
    json!({
        "KeyrumExport": 1,
        "Account": "111122223333",
        "Iam": { "RoleDetailList": [role], "UserDetailList": [], "GroupDetailList": [], "Policies": policies },
        "Regions": [{ "Region": "us-east-1", "Keys": [key], "Aliases": [{ "AliasName": "alias/aws/s3", "TargetKeyId": ID }] }],
    })
    .to_string()
}

fn exported_key() -> Value {
    json!({ "KeyArn": key_arn("us-east-1"), "KeyMetadata": { "KeyState": "Enabled", "Origin": "EXTERNAL" }, "Grants": [],
        "Policy": policy("A", Some("AROADELETEDDELETEDDEL")), "Tags": [{ "TagKey": "aws:stack", "TagValue": "s" }] })
}

/// Catches a response that an export lacks, and that counts as empty.
#[test]
fn an_absent_response_is_a_gap() {
    let expected =
        ["imported=true", "[alias/aws/s3] [(aws:stack, s)]", "Unshipped@aws", "kms:Sign", "!s3:Get", "!{gap"];
    check(&[export(json!([]), exported_key())], &expected);

    for (member, expected) in [
        ("KeyMetadata", "DescribeKey"),
        ("Policy", "keyrum-unknown-policy"),
        ("Grants", "ListGrants"),
        ("Tags", "ListResourceTags"),
        ("Keys", "its keys are unknown"),
        ("Aliases", "its aliases are unknown"),
        ("RoleDetailList", "its identities are unknown"),
    ] {
        let text = export(json!([]), exported_key()).replace(&format!("\"{member}\":"), "\"Other\":");
        check(&[text], &["{gap:", expected]);
    }

    let mut key = exported_key();
    key["KeyMetadata"]["MultiRegionConfiguration"] = json!({ "ReplicaKeys": [{ "Arn": key_arn("eu-west-1") }] });
    check(&[export(json!([]), key)], &["export eu-west-1 too"]);
}

/// Catches an old policy that stops the load, that allows more than in AWS, or that changes without a gap.
#[test]
fn policies_that_the_api_would_reject_load() {
    let condition = json!({ "Resembles": { "a": "b" } });
    for (statement, expected) in [
        (
            json!({ "Sid": "a b", "Effect": "Allow", "Action": "*:Decrypt", "Resource": ["key", "*"] }),
            ["kms:Decrypt,sts", "!{gap"],
        ),
        (
            json!({ "Effect": "Deny", "Action": "kms:Verify", "NotResource": "key" }),
            ["Effect:Deny,Resource:*", "!{gap"],
        ),
        (json!({ "Effect": "Allow", "Action": "s3:*", "Resource": "*", "Condition": condition }), ["!s3:*", "!{gap"]),
        (
            json!({ "Effect": "Allow", "Action": "kms:Verify", "Resource": "*", "Condition": condition }),
            ["!Verify", "{gap"],
        ),
        (
            json!({ "Effect": "Deny", "Action": "kms:Verify", "Resource": "*", "Condition": condition }),
            ["Verify", "{gap"],
        ),
    ] {
        check(&[export(statement, exported_key())], &expected);
    }
}
