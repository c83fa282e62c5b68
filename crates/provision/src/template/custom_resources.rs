//! Finds the *custom resources* of CloudFormation templates that may change keys or permissions, for the failover check.
//!
//! A custom resource runs code during a deployment, and Keyrum does not run it. A stack has one Region, so this is a
//! common way to call ReplicateKey. The check must then report the key as unchecked, and not as lacking a replica.
//!
//! What the code does is judged from the texts of the resource and of its function: the calls that they name, and the
//! keys that they refer to. CDK's `Custom::AWS` states its calls, so only those count. Any other code may be in an archive, so
//! a resource whose texts show nothing is still a gap, unless `handlers` finds that its role could change nothing.

use std::collections::BTreeSet;

use keyrum_control::failover::{GapKind, Note};

use super::functions::{Evaluator, Scope};
use super::handler_roles::{ROLE_EFFECT, gap_reason};
use super::handlers::{Permissions, may_be_change};
use super::node::{TemplateNode, Value};
use super::report::Report;
use super::resource::is_valid_type;
use super::stacks::Resource;
use crate::catalog::{ALIAS, KEY, REPLICA_KEY};
use crate::description::UnseenCode;
use crate::skip::{Harmless, Skip};
use crate::unread::Rule;

/// CDK's own types that at most use a key. The first three pass values between stacks, which Keyrum does in their place.
const HARMLESS: &[&str] = &[
    "Custom::CrossRegionExportWriter",
    "Custom::CrossRegionExportReader",
    "Custom::AWSCDKCfnJson",
    "Custom::AWSCDKCfnJsonStringify",
    "Custom::CDKBucketDeployment",
    "Custom::S3AutoDeleteObjects",
    "Custom::S3BucketNotifications",
    "Custom::ECRAutoDeleteImages",
    "Custom::LogRetention",
    "Custom::DynamoDBReplica",
    "Custom::CrossAccountZoneDelegation",
    "Custom::AWSCDK-EKS-Cluster",
    "Custom::AWSCDK-EKS-FargateProfile",
    "Custom::AWSCDK-EKS-HelmChart",
    "Custom::AWSCDK-EKS-KubernetesResource",
    "Custom::AWSCDK-EKS-KubernetesPatch",
    "Custom::AWSCDK-EKS-KubernetesObjectValue",
];

/// The calls that can change a verdict, in lowercase, by what they leave unknown.
const CALLS: [(GapKind, &str, &[&str]); 3] = [
    (GapKind::Key, "create keys or replicas", &["replicatekey", "createkey"]),
    (
        GapKind::KeySettings,
        "change a key's policy, grants, aliases or state",
        &[
            "putkeypolicy",
            "creategrant",
            "revokegrant",
            "createalias",
            "updatealias",
            "enablekey",
            "disablekey",
            "importkeymaterial",
        ],
    ),
    (
        GapKind::Permissions,
        "change permissions",
        &[
            "putrolepolicy",
            "putuserpolicy",
            "putgrouppolicy",
            "attachrolepolicy",
            "attachuserpolicy",
            "attachgrouppolicy",
            "createpolicyversion",
            "permissionsboundary",
            "setdefaultpolicyversion",
            "deleterolepolicy",
            "deleteuserpolicy",
            "deletegrouppolicy",
            "detachrolepolicy",
            "detachuserpolicy",
            "detachgrouppolicy",
            "addusertogroup",
            "removeuserfromgroup",
        ],
    ),
];

/// A call of CDK's AwsCustomResource, in lowercase.
struct StatedCall {
    service: String,
    action: String,
}

/// Returns whether a type runs code that is not AWS's: that of a custom resource, or of a type in the registry.
pub(super) fn is_custom(kind: &str) -> bool {
    let is_third_party = !kind.starts_with("AWS::") && is_valid_type(kind) && Rule::of(kind).is_none();
    is_third_party || kind == "AWS::CloudFormation::CustomResource"
}

/// Adds a gap to the report for each custom resource that could matter, and returns those that are harmless unless
/// others allow their roles more. The keys must have been translated.
pub(super) fn note_gaps<'a>(
    evaluator: &'a Evaluator<'a>,
    permissions: &Permissions<'_>,
    report: &mut Report,
) -> Vec<UnseenCode> {
    let loaded = report.resources.values().flat_map(|resources| resources.values());
    let keys = loaded.filter(|resource| [KEY, REPLICA_KEY].contains(&resource.kind.as_str()));
    let key_ids = BTreeSet::from_iter(keys.filter_map(|key| Some(key.arn.rsplit_once('/')?.1.to_owned())));

    let mut unseen_code = Vec::new();
    for (scope, resource) in evaluator.resources() {
        let Resource { id, kind, node, .. } = resource;
        if !is_custom(kind) || !scope.is_deployed(node).unwrap_or(true) {
            continue;
        }
        report.notes.push((resource.stack, Note::PossibleGap { name: id.clone() }));
        if HARMLESS.contains(&kind.as_str()) {
            report.skip_in(resource.stack, id, &node.at, Skip::harmless(Harmless::DecidesNoRequest));
            continue;
        }

        let text = text_of(scope, resource);
        let keys = Vec::from_iter(key_ids.iter().filter(|id| text.contains(*id)).cloned());
        let effects = match effects_of(scope, resource, &text, !keys.is_empty()) {
            Some(effects) => effects,
            None if let Some(roles) = permissions.harmless_roles(scope, resource) => {
                unseen_code.push(UnseenCode { stack: resource.stack, id: id.clone(), at: node.at.clone(), roles });
                continue;
            }
            None => vec![(GapKind::Permissions, ROLE_EFFECT)],
        };
        if effects.is_empty() {
            report.skip_in(resource.stack, id, &node.at, Skip::harmless(Harmless::NotAboutKms));
        }
        for (kind, effect) in effects {
            let reason = gap_reason(id, effect);
            let keys = if kind == GapKind::Permissions { Vec::new() } else { keys.clone() };
            report.skip_in(resource.stack, id, &node.at, Skip::gap(kind, reason).with(|gap| gap.keys = keys));
        }
    }
    unseen_code
}

/// Returns what a custom resource may do, each with what that leaves unknown, or `None` if only its roles can tell.
/// `text` is that of [`text_of`].
fn effects_of(
    scope: Scope<'_>,
    resource: &Resource,
    text: &str,
    names_key: bool,
) -> Option<Vec<(GapKind, &'static str)>> {
    let stated = stated_calls(scope, resource);
    let changes = Vec::from_iter(stated.iter().flatten().filter(|call| may_be_change(&call.service, &call.action)));
    let words = match &stated {
        Some(_) => String::from_iter(changes.iter().map(|call| format!("{} ", call.action))),
        // Calls are spelled `ReplicateKey`, `replicate_key` or `replicate-key`. CreateKeyPair belongs to EC2.
        None => text.to_ascii_lowercase().replace(['_', '-'], "").replace("keypair", " "),
    };
    let named = CALLS.iter().filter(|(.., calls)| calls.iter().any(|call| words.contains(call)));
    let effects = Vec::from_iter(named.map(|(kind, effect, _)| (*kind, *effect)));

    Some(if !effects.is_empty() || (stated.is_some() && changes.is_empty()) {
        effects
    } else if changes.iter().any(|call| call.service == "kms") {
        vec![(GapKind::KeySettings, "change or delete a key")]
    } else if changes.iter().any(|call| ["iam", "organizations"].contains(&call.service.as_str())) {
        vec![(GapKind::Permissions, "change permissions")]
    } else if names_key && stated.is_none() && resource.kind != "Custom::AWS" {
        vec![
            (GapKind::Key, "replicate the key that it refers to"),
            (GapKind::KeySettings, "change the key that it refers to"),
        ]
    } else {
        return None;
    })
}

/// Returns the calls of CDK's AwsCustomResource, which can have any type. Returns `None` for another resource, and if a
/// call cannot be read.
fn stated_calls(scope: Scope<'_>, resource: &Resource) -> Option<Vec<StatedCall>> {
    let mut calls = Vec::new();
    for event in ["Create", "Update", "Delete"] {
        if let Some(call) = scope.property(resource, event).ok()? {
            let service = call_member(&call, "service")?.to_ascii_lowercase();
            let action = call_member(&call, "action")?.to_ascii_lowercase();
            // Version 3 of the SDK calls an action `TagResourceCommand`, but SendCommand is an action's own name.
            let plain = if action == "sendcommand" { &action } else { action.trim_suffix("command") };
            calls.push(StatedCall {
                service: service.trim_prefix("@aws-sdk/client-").to_owned(),
                action: plain.to_owned(),
            });
        }
    }
    (!calls.is_empty()).then_some(calls)
}

/// Returns a known member of a call, which is a mapping or a JSON text. Other parts of that text may be unknown.
fn call_member(call: &TemplateNode, name: &str) -> Option<String> {
    let json = match &call.value {
        Value::Text(text) => text,
        Value::Unknown(problem) => &problem.missing.as_ref()?.pattern,
        _ => return call.text_of(name).ok()?.map(str::to_owned),
    };
    let members: serde_json::Value = serde_json::from_str(json).ok()?;
    members[name].as_str().filter(|text| !text.contains("${")).map(str::to_owned)
}

/// Returns all texts in a custom resource's properties, and in the code and variables of its function.
fn text_of(scope: Scope<'_>, resource: &Resource) -> String {
    let properties = resource.node.find(&["Properties"]);
    let token = resource.node.find(&["Properties", "ServiceToken", "Fn::GetAtt"]);
    let function = token.and_then(|name| {
        let id = name.one_or_many().first()?.text().ok()?.split('.').next()?;
        scope.stack.resources.get(id)
    });
    let of_function = ["Code", "InlineCode", "Environment"].map(|name| function?.node.find(&["Properties", name]));

    let mut text = String::new();
    for node in of_function.into_iter().chain([properties]).flatten() {
        collect(scope, node, &mut text);
    }
    text
}

/// Appends a value's texts, and the results of its functions as far as they are known.
fn collect(scope: Scope<'_>, node: &TemplateNode, text: &mut String) {
    let is_function =
        node.map().is_ok_and(|fields| fields.keys().any(|name| name == "Ref" || name.starts_with("Fn::")));
    let result = if is_function { scope.evaluate(node).ok() } else { None };
    for value in result.as_ref().unwrap_or(node).one_or_many() {
        match &value.value {
            Value::Text(piece) => text.push_str(piece),
            Value::Unknown(problem) => text.extend(problem.missing.iter().map(|missing| missing.pattern.as_str())),
            _ => {}
        }
        text.push(' ');
    }

    // An alias stands for its key.
    let referred = node.find(&["Ref"]).and_then(|name| scope.stack.resources.get(name.text().ok()?));
    if let Some(alias) = referred.filter(|resource| resource.kind == ALIAS)
        && let Ok(Some(target)) = scope.text_property(alias, "TargetKeyId")
    {
        text.push_str(&target);
    }
    node.children().for_each(|child| collect(scope, child, text));
}
