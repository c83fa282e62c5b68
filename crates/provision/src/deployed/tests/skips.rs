//! Tests that what a state or plan does not show, or shows twice, is a gap, and that a plan's removals count.

use super::*;

const OTHER: &str = "444455556666";
const MANAGED: &str = "arn:aws:iam::aws:policy/AdministratorAccess";

/// A resource, with a plan's actions and its attributes afterwards.
type Change = (Resource, &'static [&'static str], Value);

fn unchanged(resource: Resource) -> Change {
    let after = resource.2.clone();
    (resource, &["no-op"], after)
}

fn deleted(resource: Resource) -> Change {
    (resource, &["delete"], Value::Null)
}

fn updated(resource: Resource, attribute: &str, value: Value) -> Change {
    let mut after = resource.2.clone();
    after[attribute] = value;
    (resource, &["update"], after)
}

fn plan_of(changes: &[Change]) -> [String; 1] {
    let changes = changes.iter().map(|((kind, name, before), actions, after)| {
        let change = json!({ "actions": actions, "before": before, "after": after });
        json!({ "address": format!("{kind}.{name}"), "mode": "managed", "type": kind, "change": change })
    });
    [json!({ "format_version": "1.2", "resource_changes": Value::from_iter(changes) }).to_string()]
}

fn role(name: &'static str, arn: &str) -> Resource {
    let inline = json!([{ "name": "own", "policy": policy("Given", None) }]);
    let attributes = json!({ "arn": arn, "assume_role_policy": trust().to_string(), "inline_policy": inline,
        "managed_policy_arns": [MANAGED] });
    ("aws_iam_role", name, attributes)
}

fn attachment(name: &'static str) -> Resource {
    ("aws_iam_role_policy_attachment", name, json!({ "role": "app", "policy_arn": MANAGED }))
}

fn inline(name: &'static str) -> Resource {
    ("aws_iam_role_policy", name, json!({ "role": "app", "name": "own", "policy": policy("Given", None) }))
}

/// Catches a removal that an unchanged resource undoes, and a gap although no resource disagrees.
#[test]
fn a_removal_counts_and_a_disagreement_is_a_gap() {
    let app = || role("app", ROLE);
    let list = |kind, attribute: &str, item: &str| (kind, "all", json!({ "role_name": "app", attribute: [item] }));
    let attached = list("aws_iam_role_policy_attachments_exclusive", "policy_arns", MANAGED);
    let named = list("aws_iam_role_policies_exclusive", "policy_names", "own");
    let edited = json!([{ "name": "own", "policy": policy("Edited", None) }]);
    let replaced = (app(), &["delete", "create"][..], json!({ "name": "app" }));

    for (changes, giver, gone) in [
        (vec![updated(app(), "managed_policy_arns", json!([]))], attachment("a"), "attached: {}"),
        (vec![updated(app(), "inline_policy", json!([]))], inline("a"), "policies: {}"),
        (vec![updated(app(), "inline_policy", edited)], inline("a"), "!Given"),
        (vec![unchanged(app()), updated(attached, "policy_arns", json!([]))], attachment("a"), "attached: {}"),
        (vec![unchanged(app()), updated(named, "policy_names", json!([]))], inline("a"), "policies: {}"),
        (vec![unchanged(app()), deleted(attachment("twin"))], attachment("a"), "attached: {}"),
        (vec![unchanged(app()), deleted(inline("twin"))], inline("a"), "policies: {}"),
        (vec![replaced], inline("a"), "policies: {}"),
    ] {
        check(&plan_of(&changes), &[gone, "!{gap"]);
        check(&plan_of(&[changes, vec![unchanged(giver)]].concat()), &[gone, "either may be in effect"]);
    }

    let own_policy = updated(keys().remove(0), "policy", policy("Edited", Some("*")).into());
    check(&plan_of(std::slice::from_ref(&own_policy)), &["Edited", "!{gap"]);
    check(&plan_of(&[own_policy, unchanged(keys().remove(2))]), &["Edited", "!Fresh", "{gap"]);
}

/// Catches a membership that a plan cannot remove from an export's user, or from another resource's.
#[test]
fn a_plan_removes_a_membership() {
    let arn = |name: &str| json!({ "arn": format!("arn:aws:iam::111122223333:{name}") });
    let membership = |name| ("aws_iam_user_group_membership", name, json!({ "user": "ada", "groups": ["team"] }));
    let existing = [
        ("aws_iam_user", "ada", arn("user/ada")),
        ("aws_iam_group", "team", arn("group/team")),
        ("aws_iam_group_policy", "p", json!({ "group": "team", "name": "p", "policy": policy("A", None) })),
        membership("kept"),
    ];
    let mut changes = Vec::from(existing.map(unchanged));
    check(&plan_of(&changes), &["{team@p:", "!{gap"]);
    changes.push(deleted(membership("twin")));
    check(&plan_of(&changes), &["!{team@p:", "either may be in effect"]);
}

/// Catches a removal that is skipped because two accounts have a role of its name.
#[test]
fn a_removal_from_one_of_two_roles_is_not_skipped() {
    let other = role("other", &ROLE.replace("111122223333", OTHER));
    let changes = |other| [unchanged(role("app", ROLE)), unchanged(other), deleted(inline("a"))];
    check(&plan_of(&changes(other.clone())), &["several accounts have a role of that name"]);

    let mut bare = other;
    bare.2["inline_policy"] = json!([]);
    check(&plan_of(&changes(bare)), &["!Given", "!{gap"]);
}

/// Catches a planned replica of an imported key that counts as having material, and material that is kept.
#[test]
fn a_planned_replica_needs_its_own_material() {
    let primary = json!({ "arn": key_arn("us-east-1"), "enabled": true, "policy": policy("A", Some("*")) });
    for (kind, material, expected) in [
        ("aws_kms_replica_external_key", Value::Null, "eu-west-1 PendingImport"),
        ("aws_kms_replica_key", Value::Null, "eu-west-1 PendingImport"),
        ("aws_kms_replica_external_key", SECRET.into(), "whether it will have key material"),
    ] {
        let after = json!({ "primary_key_arn": key_arn("us-east-1"), "region": "eu-west-1", "enabled": true,
            "key_material_base64": material });
        let replica: Change = ((kind, "r", Value::Null), &["create"], after);
        check(&plan_of(&[unchanged(("aws_kms_external_key", "k", primary.clone())), replica]), &[expected, "!hunter2"]);
    }
}

/// Catches a grant of another account that gets the key's account as its issuer, and a guess where it may be either.
#[test]
fn a_grant_has_the_account_of_its_provider_as_its_issuer() {
    let worker = role("worker", &ROLE.replace("111122223333", OTHER));
    let terms =
        json!({ "key_id": key_arn("us-east-1"), "grantee_principal": worker.2["arn"], "operations": ["Decrypt"] });
    let grant = ("aws_kms_grant", "g", terms);
    let key = |action: &str| {
        let policy = policy("A", Some(OTHER)).replace("kms:Decrypt", action);
        ("aws_kms_key", "k", json!({ "arn": key_arn("us-east-1"), "policy": policy }))
    };

    let of_other = raw_state(&[worker.clone(), grant.clone()]);
    check(&[raw_state(&[key("kms:*")]), of_other.clone()], &["issuers=[444455556666]", "!{gap"]);
    check(&[raw_state(&[key("kms:Decrypt")]), of_other], &["issuers=[111122223333]", "!{gap"]);
    check(&[raw_state(&[key("kms:*"), grant.clone()])], &["issuers=[111122223333]", "!{gap"]);
    check(&[raw_state(&[key("kms:*"), worker, grant])], &["whether account 444455556666 has created it"]);
}

/// Catches a resource that may change a KMS decision and leaves no gap, and a gap for another service's.
#[test]
fn an_unread_resource_is_a_gap_in_each_form() {
    let endpoint = |service| ("aws_vpc_endpoint", "e", json!({ "id": "vpce-1", "service_name": service }));
    let text = policy("A", Some(ROLE)).replace("kms:Decrypt", "*");
    let separate = ("aws_vpc_endpoint_policy", "p", json!({ "vpc_endpoint_id": "vpce-1", "policy": text }));
    let control =
        |name: &str| ("aws_controltower_control", "c", json!({ "control_identifier": format!("arn:/{name}") }));
    let constrained =
        json!({ "key_id": key_arn("us-east-1"), "grantee_principal": ROLE, "constraints": [{ "new": "a" }] });
    let managed = |name, sid| {
        ("aws_iam_policy", name, json!({ "arn": "arn:aws:iam::111122223333:policy/p", "policy": policy(sid, None) }))
    };

    for (resources, expected) in [
        (vec![endpoint("a.kms"), separate.clone()], "{gap"),
        (vec![endpoint("a.s3"), separate.clone()], "!{gap"),
        (vec![separate], "{gap"),
        (vec![control("AWS-GR_REGION_DENY")], "{gap"),
        (vec![control("AWS-GR_ENCRYPTED_VOLUMES")], "!{gap"),
        (vec![("aws_lambda_invocation", "i", json!({}))], "{gap"),
        (vec![("aws_kms_future_thing", "t", json!({}))], "{gap"),
        (vec![("aws_kms_ciphertext", "t", json!({}))], "!{gap"),
        (vec![("aws_kms_grant", "g", constrained)], "the grant constraint new"),
        (vec![managed("a", "One"), managed("b", "Two")], "defines it differently"),
    ] {
        check(&[raw_state(&[keys(), resources].concat())], &[expected]);
    }
}

/// Catches a provisioner's command that leaves no gap or is printed, and a gap for a resource that runs none.
#[test]
fn a_provisioner_is_a_gap() {
    let plan = |kind: &'static str, provisioner: Option<&str>, instances: usize| {
        let mut changes = vec![unchanged(role("app", ROLE))];
        changes.extend(vec![unchanged((kind, "it[0]", json!({}))); instances]);
        let mut plan: Value = plan_of(&changes)[0].parse().unwrap();
        let provisioners = provisioner.map(|it| json!([{ "type": it, "expressions": { "command": SECRET } }]));
        let resource = json!({ "address": format!("{kind}.it"), "provisioners": provisioners });
        plan["configuration"] = json!({ "root_module": { "resources": [resource] } });
        plan.to_string()
    };
    for (text, expected) in [
        (plan("null_resource", Some("local-exec"), 1), "null_resource.it[0]: its provisioner runs a command"),
        (plan("aws_instance", Some("remote-exec"), 1), "aws_instance.it[0]: its provisioner runs a command"),
        (plan("aws_instance", Some("file"), 1), "!{gap"),
        (plan("null_resource", Some("local-exec"), 0), "!{gap"),
        (plan("terraform_data", None, 1), "!{gap"),
    ] {
        check(&[text], &[expected, "!hunter2"]);
    }

    let state = raw_state(&[role("app", ROLE), ("terraform_data", "it", json!({ "input": SECRET }))]);
    check(std::slice::from_ref(&state), &["terraform_data.it: it may have a provisioner", "!hunter2"]);
    check(&[state, plan("terraform_data", None, 1)], &["!{gap"]);
}

/// Catches a state's policy that does not reach a template's role or group, or the other way around.
#[test]
fn policies_reach_the_holders_of_another_format() {
    let template = json!({ "Resources": {
        "Role": { "Type": "AWS::IAM::Role", "Properties": { "RoleName": "app", "Path": "/a/", "AssumeRolePolicyDocument": trust() } },
        "Team": { "Type": "AWS::IAM::Group", "Properties": { "GroupName": "team",
            "Policies": [{ "PolicyName": "own", "PolicyDocument": deny("kms:Sign") }] } },
        "Ada": { "Type": "AWS::IAM::User", "Properties": { "UserName": "ada", "Groups": ["team"] } },
        "Extra": { "Type": "AWS::IAM::UserPolicy", "Properties": { "UserName": "bob", "PolicyName": "extra",
            "PolicyDocument": policy("A", None) } },
    } });
    let bob = ("aws_iam_user", "bob", json!({ "arn": "arn:aws:iam::000000000000:user/bob" }));
    for (resource, expected) in [
        (("aws_iam_role_policy", "p", json!({ "role": "app", "name": "no", "policy": deny("sts:*") })), "{no: "),
        (attachment("a"), "attached: {arn:aws:iam::aws:policy/AdministratorAccess}"),
        (
            ("aws_iam_group_policy", "p", json!({ "group": "team", "name": "no", "policy": deny("kms:*") })),
            "{team@no: ",
        ),
        (("aws_iam_user_group_membership", "m", json!({ "user": "bob", "groups": ["team"] })), ", team@own: "),
    ] {
        let files = [template.to_string(), raw_state(&[bob.clone(), resource])];
        check(&files, &[expected, "{extra: ", "!detached-policy", "!{gap"]);
    }
}

/// Catches two states that give a unit different parents, with which the start would go on without any guardrail.
#[test]
fn a_unit_with_two_parents_is_an_error() {
    let mut twin = organization().remove(2);
    (twin.1, twin.2["parent_id"]) = ("twin", "r-a".into());
    check(&[raw_state(&organization()), raw_state(&[twin])], &["ou-b has two parents"]);
}

/// Catches a plan that passes although it takes a target's last Allow, and a gap for one that only removes a Deny.
#[test]
fn a_plan_that_may_take_the_last_allow_is_a_gap() {
    let allow_all = json!({ "Statement": { "Effect": "Allow", "Action": "*", "Resource": "*" } }).to_string();
    let full = control_policy("FullAWSAccess", "").remove(1);
    let [own, own_attachment] = control_policy("own", &allow_all).try_into().unwrap();
    let [guard, guard_attachment] = control_policy("guard", &deny("kms:Sign")).try_into().unwrap();
    let (gap, no_gap) = ("from r-a, and no file attaches FullAWSAccess there", "!{gap");

    for (changes, expected) in [
        (vec![deleted(full.clone())], gap),
        (vec![deleted(full.clone()), unchanged((full.0, "twin", full.2.clone()))], gap),
        (vec![deleted(own.clone()), deleted(own_attachment.clone())], gap),
        (vec![updated(own.clone(), "content", deny("s3:*").into()), unchanged(own_attachment.clone())], gap),
        (vec![deleted(full.clone()), unchanged(own), unchanged(own_attachment)], no_gap),
        (vec![(full.clone(), &["delete", "create"][..], full.2)], no_gap),
        (vec![deleted(guard), deleted(guard_attachment)], no_gap),
    ] {
        let tree = organization().into_iter().map(unchanged);
        check(&plan_of(&Vec::from_iter(tree.chain(changes))), &[expected]);
    }
}

/// Catches a template's custom resource that counts as harmless, although a file of another format lets its role act.
#[test]
fn any_file_can_make_a_custom_resource_a_gap() {
    let function = json!({ "Code": { "S3Key": "a.zip" }, "Role": { "Fn::GetAtt": ["Access", "Arn"] } });
    let template = json!({ "Resources": {
        "Access": { "Type": "AWS::IAM::Role", "Properties": { "RoleName": "handler", "AssumeRolePolicyDocument": trust() } },
        "Fn": { "Type": "AWS::Lambda::Function", "Properties": function },
        "It": { "Type": "Custom::Thing", "Properties": { "ServiceToken": { "Fn::GetAtt": ["Fn", "Arn"] } } },
    } });

    let public = |action| json!({ "Statement": { "Effect": "Allow", "Principal": { "AWS": "*" }, "Action": action, "Resource": "*" } });
    // The template's account is the default one.
    let in_account = |account: &str, arn: &str| arn.replace("111122223333", account);
    let own = "000000000000";
    let key = |account, action| {
        let arn = in_account(account, &key_arn("us-east-1"));
        ("aws_kms_key", "k", json!({ "arn": arn, "policy": public(action).to_string() }))
    };
    let list = |action| json!({ "keys": [{ "id": ID, "policy": public(action).to_string() }] }).to_string();
    let role = |account, principal| {
        let statement = json!({ "Effect": "Allow", "Action": "sts:AssumeRole", "Principal": { "AWS": principal } });
        let (arn, trust) = (in_account(account, ROLE), json!({ "Statement": statement }).to_string());
        raw_state(&[("aws_iam_role", "app", json!({ "arn": arn, "name": "app", "assume_role_policy": trust }))])
    };
    let inline = |role| {
        let document = json!({ "Statement": { "Effect": "Allow", "Action": "kms:*", "Resource": "*" } }).to_string();
        let policy = json!({ "role": role, "name": "p", "policy": document });
        raw_state(&[key(own, "kms:Decrypt"), ("aws_iam_role_policy", "p", policy)])
    };
    let unknown = |role| {
        let attachment = json!({ "role": role, "policy_arn": format!("arn:aws:iam::{own}:policy/unknown") });
        raw_state(&[key(own, "kms:Decrypt"), ("aws_iam_role_policy_attachment", "a", attachment)])
    };

    for (other_file, is_gap) in [
        (raw_state(&[key(own, "kms:*")]), true),
        (raw_state(&[key(own, "kms:Decrypt")]), false),
        (raw_state(&[key(OTHER, "kms:*")]), false),
        (list("kms:*"), true),
        (list("kms:Decrypt"), false),
        (role(own, "*"), true),
        (role(own, own), false),
        (role(OTHER, "*"), false),
        (inline("handler"), true),
        (inline("other"), false),
        (unknown("handler"), true),
        (unknown("other"), false),
    ] {
        let gap = if is_gap { "The custom resource It may" } else { "!The custom resource" };
        check(&[template.to_string(), other_file], &["skipped It", gap]);
    }
}

/// Catches an action or a resource of a new mode that is skipped silently, and a gap for one that only reads.
#[test]
fn actions_and_unknown_modes_are_gaps() {
    let with = |member: &str, entry: Value| {
        [json!({ "format_version": "1.2", "planned_values": shown_values(&keys()), member: [entry] }).to_string()]
    };
    let action =
        |kind: &str| with("action_invocations", json!({ "address": format!("action.{kind}.a"), "type": kind }));
    check(&action("aws_lambda_invoke"), &["{gap:{name:action.aws_lambda_invoke.a,"]);
    check(&action("aws_cloudfront_create_invalidation"), &["!{gap", "possible-gap:{name:action."]);

    let of_mode = |mode: &str| {
        let change = json!({ "actions": ["open"] });
        with("resource_changes", json!({ "address": "it", "mode": mode, "type": "aws_kms_secrets", "change": change }))
    };
    check(&of_mode("ephemeral"), &["!{gap"]);
    check(&of_mode("future"), &["it: Keyrum does not know the mode"]);
}
