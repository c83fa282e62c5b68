//! Builds the execution role that SAM generates for a function or a state machine, as far as it concerns the use of keys.
//!
//! The function or state machine is the role's *owner*. For a function `Worker` without a `Role`, `template` calls
//! [`role`] to get the properties of `WorkerRole`, and then treats that like any `AWS::IAM::Role`. A *policy template*
//! is SAM's shorthand for a policy: `KMSDecryptPolicy: {KeyId: abc}` allows `kms:Decrypt` on the key `abc`.
//!
//! Source: AWS SAM Developer Guide, "AWS::Serverless::Function", "AWS::Serverless::StateMachine" and
//! "AWS SAM policy templates".

use keyrum_state::aws_policies;

use super::functions::Scope;
use super::node::{Map, Result, TemplateNode, Value};
use super::novelties::note_property;
use super::report::Report;
use super::resource::{Evaluated, check_attributes};
use super::sam_data::data_policy;
use super::stacks::{Resource, SamOwner};
use crate::skip::{Kept, Setting, Skip};

/// The names of the policy templates that have no action of KMS, STS or IAM, separated by whitespace.
const OTHER_TEMPLATES: &str = include_str!("sam_policy_templates.txt");

/// The properties of an `AWS::Serverless::Function`.
const FUNCTION_PROPERTIES: &[&str] = &[
    "AcceleratorConfig",
    "Architectures",
    "AssumeRolePolicyDocument",
    "AutoPublishAlias",
    "AutoPublishAliasAllProperties",
    "AutoPublishCodeSha256",
    "CapacityProviderConfig",
    "CodeSigningConfigArn",
    "CodeUri",
    "DeadLetterQueue",
    "DeploymentPreference",
    "Description",
    "DurableConfig",
    "Environment",
    "EphemeralStorage",
    "EventInvokeConfig",
    "Events",
    "FileSystemConfigs",
    "FunctionName",
    "FunctionScalingConfig",
    "FunctionUrlConfig",
    "Handler",
    "ImageConfig",
    "ImageUri",
    "InlineCode",
    "KmsKeyArn",
    "Layers",
    "LoggingConfig",
    "MemorySize",
    "PackageType",
    "PermissionsBoundary",
    "Policies",
    "PropagateTags",
    "ProvisionedConcurrencyConfig",
    "PublishToLatestPublished",
    "RecursiveLoop",
    "ReservedConcurrentExecutions",
    "Role",
    "RolePath",
    "Runtime",
    "RuntimeConfig",
    "RuntimeManagementConfig",
    "SnapStart",
    "SourceKMSKeyArn",
    "Tags",
    "TenancyConfig",
    "Timeout",
    "Tracing",
    "VersionDeletionPolicy",
    "VersionDescription",
    "VpcConfig",
];

/// The properties of an `AWS::Serverless::StateMachine`.
const STATE_MACHINE_PROPERTIES: &[&str] = &[
    "AutoPublishAlias",
    "Definition",
    "DefinitionSubstitutions",
    "DefinitionUri",
    "DeploymentPreference",
    "Events",
    "Logging",
    "Name",
    "PermissionsBoundary",
    "Policies",
    "PropagateTags",
    "Role",
    "RolePath",
    "Tags",
    "Tracing",
    "Type",
    "UseAliasAsEventTarget",
];

/// The trust policy of a role whose owner sets none. `SERVICE` stands for the owner's service.
const DEFAULT_TRUST: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Action": ["sts:AssumeRole"], "Principal": {"Service": ["SERVICE.amazonaws.com"]}}]}"#;

/// Returns the tags of a generated role: SAM's own `sam_tag`, those in the template's `Globals` section, and those of
/// the role's owner. They are in this order because a later tag replaces an earlier one of the same name.
fn role_tags<'a>(scope: Scope<'a>, resource: &'a Resource, sam_tag: &str) -> Result<Vec<TemplateNode>> {
    // SAM writes tags as a mapping, and IAM as a list of `{Key, Value}`.
    let to_tag = |(name, value): (&String, &TemplateNode)| {
        value.at.map([("Key", resource.node.at.text(name)), ("Value", value.clone())])
    };

    let at = &resource.node.at;
    let mut tags = vec![at.map([("Key", at.text(sam_tag)), ("Value", at.text("SAM"))])];
    // `scope.property` would return only one of the two mappings, but tags are merged.
    for node in [scope.global(resource, "Tags"), resource.node.find(&["Properties", "Tags"])].into_iter().flatten() {
        let node = scope.evaluate(node)?;
        match node.value {
            // Keep an unknown value, so that it is reported when the tags are read.
            Value::Unknown(_) => tags.push(node),
            _ => tags.extend(node.map()?.iter().map(to_tag)),
        }
    }
    Ok(tags)
}

/// Returns whether a value is `AWS::NoValue` under some outcome of its unknown conditions.
fn may_be_absent(scope: Scope<'_>, node: &TemplateNode) -> bool {
    let [condition, then, otherwise] = node.one_or_many_of("Fn::If") else {
        return scope.evaluate(node).is_ok_and(|value| value.is_null());
    };
    let outcome = scope.condition(condition).ok();
    (outcome != Some(false) && may_be_absent(scope, then)) || (outcome != Some(true) && may_be_absent(scope, otherwise))
}

/// Returns a generated role with the properties of an `AWS::IAM::Role`, or `None` if its owner names its own role.
pub(super) fn role<'a>(
    scope: Scope<'a>,
    resource: &'a Resource,
    owner: SamOwner,
    report: &mut Report,
) -> Result<Option<Evaluated<'a>>> {
    let at = &resource.node.at;
    if scope.property(resource, "Role")?.is_some() {
        let may_be_generated = resource.node.find(&["Properties", "Role"]).is_some_and(|it| may_be_absent(scope, it));
        if may_be_generated && resource.node.find(&["Properties", "Policies"]).is_some() {
            let reason = format!(
                "It is unknown whether SAM generates {}; supply its condition with --seed-parameter",
                resource.id
            );
            let kept = Kept::Declaration(scope.stack.target.clone(), resource.id.clone());
            report.skip(resource, "its condition is unknown", Skip::permissions(None, reason).keeping([kept]));
        }
        return Ok(None);
    }
    check_attributes(resource, report)?;

    let (noun, known_properties, service, sam_tag) = match owner {
        SamOwner::Function => ("function", FUNCTION_PROPERTIES, "lambda", "lambda:createdBy"),
        SamOwner::StateMachine => ("state machine", STATE_MACHINE_PROPERTIES, "states", "stateMachine:createdBy"),
    };

    // Report the unknown properties, because one may be a misspelled `Policies`.
    let globals = match owner {
        SamOwner::Function => scope.stack.template.find(&["Globals", "Function"]),
        SamOwner::StateMachine => None,
    };
    for source in [globals, resource.node.get("Properties")?].into_iter().flatten() {
        for (name, field) in source.map()?.iter().filter(|(name, _)| !known_properties.contains(&name.as_str())) {
            if !name.starts_with("Fn::") {
                note_property(scope, resource, name, field, report);
                continue;
            }

            // A macro can add any property.
            let arn = scope.iam_name(resource)?.arn;
            let settings = [Setting::InlinePolicy(None), Setting::AttachedPolicy(None), Setting::Boundary];
            let reason = format!("{} gets properties from {name}, which Keyrum cannot run", resource.id);
            let skip = Skip::permissions(Some(&arn), reason)
                .keeping(settings.map(|setting| Kept::Setting(arn.clone(), setting)));
            report.skip(resource, &format!("only the {noun}'s unknown property {name}"), skip);
        }
    }

    // Translate the owner's properties into those of a role. `Value::Null` stands for an absent property.
    let tags = role_tags(scope, resource, sam_tag)?;
    let path = scope.property(resource, "RolePath")?;
    let (inline, attached) = policies(scope, resource)?;
    let trust = scope.property(resource, "AssumeRolePolicyDocument")?;
    let boundary = scope.property(resource, "PermissionsBoundary")?;
    let properties = at.map([
        ("AssumeRolePolicyDocument", trust.unwrap_or_else(|| at.text(DEFAULT_TRUST.replace("SERVICE", service)))),
        ("PermissionsBoundary", boundary.unwrap_or_else(|| at.node(Value::Null))),
        ("Path", path.unwrap_or_else(|| at.node(Value::Null))),
        ("Policies", at.node(Value::List(inline))),
        ("ManagedPolicyArns", at.node(Value::List(attached))),
        ("Tags", at.node(Value::List(tags))),
    ]);
    Ok(Some(Evaluated { scope, resource, properties }))
}

/// Returns a generated role's inline policies, and the ARNs of its managed policies.
fn policies(scope: Scope<'_>, resource: &Resource) -> Result<(Vec<TemplateNode>, Vec<TemplateNode>)> {
    let mut documents = Vec::new();
    let mut attached = Vec::new();

    // An entry is a managed policy's ARN, an AWS managed policy's name, a document, or policy templates.
    let entries = scope.property(resource, "Policies")?;
    for entry in entries.iter().flat_map(TemplateNode::one_or_many) {
        match &entry.value {
            // The kind of an unknown entry is unknown too. It is kept, so that reading the ARNs reports it as missing.
            Value::Unknown(_) => attached.push(entry.clone()),
            Value::Text(arn) if arn.starts_with("arn:") => attached.push(entry.clone()),
            Value::Text(name) => {
                // The path of a policy that Keyrum does not have is a guess. Such a policy allows nothing anyway.
                let aws_policy = aws_policies().iter().find(|policy| policy.name == name);
                let path = aws_policy.map_or("/", |policy| policy.path);
                let partition = scope.stack.target.region.partition();
                attached.push(entry.at.text(format!("arn:{partition}:iam::aws:policy{path}{name}")));
            }
            _ if entry.get("Statement")?.is_some() => documents.push(entry.clone()),
            _ => documents.extend(expand_policy_templates(scope, entry.map()?)?),
        }
    }

    // Kafka and MQ event sources may decrypt their secret.
    let events = resource.node.find(&["Properties", "Events"]).map(TemplateNode::map).transpose()?;
    for event in events.into_iter().flat_map(Map::values) {
        if let Some(key) = event.find(&["Properties", "SecretsManagerKmsKeyId"]) {
            documents.push(allow(scope, "Decrypt", &scope.evaluate(key)?)?);
        }
    }

    documents.extend(data_policy(scope, resource, entries.as_ref().map_or_default(TemplateNode::one_or_many)));

    // Name the inline policies by position, as in `WorkerRolePolicy0`. Cut the logical ID to 100 characters, so that
    // the name fits IAM's 128.
    let inline = documents.into_iter().enumerate().map(|(index, document)| {
        let at = document.at.clone();
        let name = at.text(format!("{:.100}Policy{index}", resource.id));
        at.map([("PolicyName", name), ("PolicyDocument", document)])
    });
    Ok((inline.collect(), attached))
}

/// Expands the policy templates in one entry of `Policies`.
fn expand_policy_templates(scope: Scope<'_>, entry: &Map) -> Result<Vec<TemplateNode>> {
    let mut documents = Vec::new();
    for (name, parameters) in entry {
        let actions = match name.as_str() {
            "KMSDecryptPolicy" => "Decrypt",
            "KMSEncryptPolicy" => "Encrypt",
            "KMSEncryptPolicy_v2" => {
                "Encrypt GenerateDataKey GenerateDataKeyWithoutPlaintext GenerateDataKeyPair GenerateDataKeyPairWithoutPlaintext"
            }
            _ if OTHER_TEMPLATES.split_whitespace().any(|other| other == name) => continue,
            _ => {
                return Err(parameters.at.problem(format!(
                    "{name} is not a policy template that Keyrum knows; correct the name, or write out its statements"
                )));
            }
        };
        parameters.check_fields(&["KeyId"])?;
        documents.push(allow(scope, actions, parameters.require("KeyId")?)?);
    }
    Ok(documents)
}

/// Returns a policy that allows KMS `actions`, which are separated by spaces, on a key ID in the stack's account and
/// Region. If the key ID is unknown, so is the policy.
fn allow(scope: Scope<'_>, actions: &str, key_id: &TemplateNode) -> Result<TemplateNode> {
    if matches!(key_id.value, Value::Unknown(_)) {
        return Ok(key_id.clone());
    }

    let at = &key_id.at;
    let actions = actions.split(' ').map(|action| at.text(format!("kms:{action}")));
    let statement = at.map([
        ("Effect", at.text("Allow")),
        ("Action", at.node(Value::List(actions.collect()))),
        ("Resource", at.text(scope.key_arn(key_id.text()?))),
    ]);
    Ok(at.map([("Statement", at.node(Value::List(vec![statement])))]))
}
