//! Resolves a CloudFormation template's references to resources and pseudo parameters.
//!
//! `keys` and `identities` take their IDs and ARNs from these methods of [`Scope`] too, so that a reference always
//! matches the resource. The value of `!GetAtt X.Arn` depends on `X`:
//!
//! - If Keyrum *loads* `X`, as it does a key or a role, the ARN follows from the stack and the template.
//! - If Keyrum *skips* `X`, as it does a queue, the user may *supply* the ARN with `--seed-parameter X.Arn=VALUE`.
//!   Otherwise it is *derived* from the table in `derived`, or else it is *missing*.

use std::fmt::Display;

use keyrum_types::KeyId;

use super::derived::derive;
use super::document;
use super::functions::Scope;
use super::node::{Problem, Result, TemplateNode, Value};
use super::stacks::{Resource, SamOwner};
use crate::catalog::{GROUP, KEY, MANAGED_POLICY, REPLICA_KEY, ROLE, USER};
use crate::position::Position;

/// Stands for the attribute in a plain `Ref`, which names none.
pub(super) const REF: &str = "";

/// The name and ARN of a role, user, group or managed policy.
pub(super) struct IamName {
    pub(super) name: String,
    pub(super) path: String,
    pub(super) arn: String,
    pub(super) unique_id: String,
}

impl<'a> Scope<'a> {
    /// Returns the value of `--seed-parameter NAME` for this stack, and marks it as used.
    pub(super) fn supplied(self, name: &str) -> Option<&'a str> {
        self.evaluator.overrides.get(&self.stack.target.name, name)
    }

    /// Notes that this stack mentions a name, so that `--seed-parameter NAME` is not rejected as unused.
    pub(super) fn mark_used(self, name: &str) {
        self.evaluator.overrides.mark_used(&self.stack.target.name, name);
    }

    /// Evaluates one property of a resource. Returns `None` if it is absent or `AWS::NoValue`.
    pub(super) fn property(self, resource: &Resource, name: &str) -> Result<Option<TemplateNode>> {
        let global = self.global(resource, name);
        let Some(node) = resource.node.find(&["Properties", name]).or(global) else {
            return Ok(None);
        };
        let value = self.evaluate(node)?;
        Ok(if value.is_null() { None } else { Some(value) })
    }

    /// Returns a property's default from the `Globals` section of SAM, the Serverless Application Model. It applies to
    /// a SAM function, and to the role that SAM generates for it. Such a role's `sam_owner` is its owner's type.
    pub(super) fn global(self, resource: &Resource, name: &str) -> Option<&'a TemplateNode> {
        let is_function =
            resource.sam_owner == Some(SamOwner::Function) || resource.kind == "AWS::Serverless::Function";
        let ignored = resource.node.one_or_many_of("IgnoreGlobals");
        let is_ignored = ignored.iter().any(|entry| entry.text().is_ok_and(|text| text == "*" || text == name));
        if !is_function || is_ignored {
            return None;
        }
        self.stack.template.find(&["Globals", "Function", name])
    }

    /// Evaluates one property of a resource, which must be a known text if it is present.
    pub(super) fn text_property(self, resource: &Resource, name: &str) -> Result<Option<String>> {
        self.property(resource, name)?.map(|node| node.text().map(str::to_owned)).transpose()
    }

    /// Returns the scope and the resource that create this stack, if it is nested.
    pub(super) fn parent(self) -> Option<(Scope<'a>, &'a Resource)> {
        let (index, id) = self.stack.parent.as_ref()?;
        let parent = self.evaluator.scope(*index);
        Some((parent, &parent.stack.resources[id]))
    }

    /// Returns whether the `Condition` of a resource or output is true, as well as those of all its parent stacks.
    pub(super) fn is_deployed(self, definition: &TemplateNode) -> Result<bool> {
        if let Some((parent, resource)) = self.parent()
            && !parent.is_deployed(&resource.node)?
        {
            return Ok(false);
        }
        definition.get("Condition")?.map_or(Ok(true), |name| self.condition(name))
    }

    /// Returns the value of a pseudo parameter, a parameter, `RESOURCE` or `RESOURCE.ATTRIBUTE`.
    pub(super) fn reference(self, name: &str, at: &Position) -> Result<TemplateNode> {
        let target = &self.stack.target;
        let region = &target.region;
        let partition = region.partition();

        let text = match name {
            "AWS::NoValue" => return Ok(at.node(Value::Null)),
            "AWS::NotificationARNs" => return Ok(at.node(Value::List(Vec::new()))),
            "AWS::AccountId" => target.account.to_string(),
            "AWS::Partition" => partition.to_owned(),
            "AWS::Region" => region.to_string(),
            "AWS::StackName" => target.name.clone(),
            "AWS::StackId" => {
                // `KeyId` serves only to format a UUID. The empty logical ID gives the hash of the stack itself.
                let uuid = KeyId::single_region(target.hash("").to_be_bytes());
                format!("arn:{partition}:cloudformation:{region}:{}:stack/{}/{uuid}", target.account, target.name)
            }
            "AWS::URLSuffix" => target.url_suffix().to_owned(),
            _ => return self.parameter_or_resource(name, at),
        };
        Ok(at.text(text))
    }

    /// Returns the value of a name that is not a pseudo parameter.
    fn parameter_or_resource(self, name: &str, at: &Position) -> Result<TemplateNode> {
        if let Some(definition) = self.stack.template.find(&["Parameters", name]) {
            return self.parameter(name, definition, at);
        }

        let (id, attribute) = name.split_once('.').unwrap_or((name, REF));
        if let Some(resource) = self.stack.resources.get(id) {
            return self.attribute(resource, attribute, name, at);
        }

        // SAM generates these APIs for a function's API events that name no API.
        let is_implicit_api = matches!(name, "ServerlessRestApi" | "ServerlessHttpApi") && self.stack.uses_sam();
        if is_implicit_api && self.supplied(name).is_none() {
            // An API's ID has 10 characters, so keep the top 40 of the hash's 128 bits.
            let api_id = format!("{:010x}", self.stack.target.hash(name) >> 88);
            // `derived_from` marks a value as Keyrum's own derivation, and names the reference that it stands for.
            return Ok(TemplateNode { derived_from: Some(name.into()), ..at.text(api_id) });
        }

        // SAM generates further resources, so the name need not be a mistake.
        self.supplied_or_missing(name, "is not a parameter or resource of the template", at)
    }

    /// Returns the value of `--seed-parameter NAME`, or else the error that it is missing. `reason` completes a
    /// sentence that starts with the name.
    pub(super) fn supplied_or_missing(self, name: &str, reason: &str, at: &Position) -> Result<TemplateNode> {
        self.supplied(name).map(|text| at.text(text)).ok_or_else(|| at.missing(name, reason))
    }

    /// Returns an attribute of a resource, which may be [`REF`]. `name` is the whole reference.
    fn attribute(self, resource: &Resource, attribute: &str, name: &str, at: &Position) -> Result<TemplateNode> {
        let kind = resource.kind.as_str();
        // For these types, the match below lists every known attribute. Any other type, even a loaded one such as an
        // alias, falls back to `skipped_attribute`.
        let has_fixed_attributes = [KEY, REPLICA_KEY, ROLE, USER, GROUP, MANAGED_POLICY].contains(&kind);
        if has_fixed_attributes && !self.is_deployed(&resource.node)? {
            return Err(at.problem(format!("{} is not created, because its condition is false", resource.id)));
        }

        let text = match (kind, attribute) {
            (KEY | REPLICA_KEY, REF | "KeyId") => self.key_id(resource)?.to_string(),
            (KEY | REPLICA_KEY, "Arn") => self.key_arn(self.key_id(resource)?),
            ("AWS::KMS::Alias", REF) => {
                return self.evaluate(resource.node.require("Properties")?.require("AliasName")?);
            }
            (ROLE | USER | GROUP, REF) => self.iam_name(resource)?.name,
            (ROLE | USER | GROUP, "Arn") | (MANAGED_POLICY, REF | "PolicyArn") => self.iam_name(resource)?.arn,
            (ROLE, "RoleId") | (MANAGED_POLICY, "PolicyId") => self.iam_name(resource)?.unique_id,
            // Keyrum skips a provider, but its URL determines its ARN, which is thus neither supplied nor derived.
            ("AWS::IAM::OIDCProvider", REF | "Arn") if let Some(url) = self.property(resource, "Url")? => {
                let target = &self.stack.target;
                let url = url.text()?.trim_start_matches("https://");
                format!("arn:{}:iam::{}:oidc-provider/{url}", target.region.partition(), target.account)
            }
            _ if has_fixed_attributes => {
                return Err(at.problem(format!("Keyrum does not know the attribute {attribute} of {kind}")));
            }
            _ => return self.skipped_attribute(resource, attribute, name, at),
        };
        Ok(at.text(text))
    }

    /// Returns an attribute of a resource that Keyrum skips, if it is supplied, comes from a stack, or can be derived.
    fn skipped_attribute(
        self,
        resource: &Resource,
        attribute: &str,
        name: &str,
        at: &Position,
    ) -> Result<TemplateNode> {
        if let Some(text) = self.supplied(name) {
            // The AWS CDK's `CfnJson` resource has a mapping as its attribute, which the user supplies as JSON.
            let value = self.resolve_dynamic_references(at.text(text))?;
            if value.text()?.starts_with('{') {
                return document::parse_value(value.text()?, at);
            }
            return Ok(value);
        }

        // `Outputs.NAME` of a resource that creates a nested stack, its `child`, is an output of that stack.
        if let (Some(child), Some(output)) = (resource.child, attribute.strip_prefix("Outputs.")) {
            return self.evaluator.scope(child).output(output, at);
        }

        // CDK passes a value to another Region through two custom resources. The reader's attribute is the entry of the
        // same name in the writer's `exports`.
        if resource.kind == "Custom::CrossRegionExportReader" {
            let path = ["Properties", "WriterProps", "exports", attribute];
            for scope in self.evaluator.scopes() {
                if let Some(value) = scope.stack.resources.values().find_map(|writer| writer.node.find(&path)) {
                    return scope.evaluate(value);
                }
            }
        }

        // Derive the value from the resource's properties, or report it as missing.
        let attribute_problem = self.missing_attribute(resource, attribute, name, at);
        match derive(&self.stack.target, resource, attribute, |property| self.text_property(resource, property)) {
            Ok(Some(text)) => Ok(TemplateNode { derived_from: Some(name.into()), ..at.text(text) }),
            // A property is itself missing, as with `QueueName: !Ref Name`. Ask the user for `Name`, as a deployment
            // would, but let the error describe the unknown value as this attribute, `Queue.Arn`.
            Err(mut cause) if cause.missing.is_some() => {
                if let (Some(missing), Some(of_attribute)) = (&mut cause.missing, attribute_problem.missing) {
                    missing.name = of_attribute.name;
                    missing.prefix = of_attribute.prefix;
                    missing.pattern = of_attribute.pattern;
                }
                Err(cause)
            }
            // No derivation is known, or a property uses a function that Keyrum lacks. Ask for the attribute itself.
            Ok(None) | Err(_) => Err(attribute_problem),
        }
    }

    /// Returns the error that an attribute of a skipped resource is missing. The error has the value's known start, or
    /// *prefix*, such as `arn:aws:ec2:` for the ARN of an EC2 resource.
    fn missing_attribute(self, resource: &Resource, attribute: &str, name: &str, at: &Position) -> Problem {
        // A resource's own ARN names its service, even if the rest is unknown. A custom resource can return any ARN.
        let prefix = match resource.kind.split("::").collect::<Vec<_>>()[..] {
            // This covers `AWS::CloudFormation::CustomResource`. An empty prefix means that nothing is known.
            ["AWS", "CloudFormation", _] => String::new(),
            ["AWS", service, kind] if attribute == "Arn" || attribute == format!("{kind}Arn") => {
                format!("arn:{}:{}:", self.stack.target.region.partition(), service.to_lowercase())
            }
            _ => String::new(),
        };
        let reason = format!("belongs to a skipped {}, and could change a KMS decision here", resource.kind);
        at.missing(name, &reason).with_prefix(prefix)
    }

    /// Returns a key's ID, which is supplied, or else a hash of its stack and logical ID. A replica has its primary's.
    pub(super) fn key_id(self, resource: &Resource) -> Result<KeyId> {
        if resource.kind == REPLICA_KEY {
            let arn = self.evaluate(resource.node.require("Properties")?.require("PrimaryKeyArn")?)?;
            let id = arn.text()?.split_once(":key/mrk-").and_then(|(_, id)| format!("mrk-{id}").parse().ok());
            return id.ok_or_else(|| arn.expected("the ARN of a multi-Region key"));
        }

        let is_multi_region = match self.property(resource, "MultiRegion")? {
            Some(flag) => flag.boolean()?,
            None => false,
        };
        if let Some(text) = self.supplied_key_id(resource) {
            let form = if is_multi_region { "mrk- followed by 32 hexadecimal digits" } else { "a lowercase UUID" };
            let id = text.parse().ok().filter(|id: &KeyId| id.is_multi_region() == is_multi_region);
            return id.ok_or_else(|| {
                resource.node.at.problem(format!("--seed-parameter {}.KeyId must be {form}", resource.id))
            });
        }

        let bytes = self.stack.target.hash(&resource.id).to_be_bytes();
        Ok(if is_multi_region { KeyId::multi_region(bytes) } else { KeyId::single_region(bytes) })
    }

    /// Returns the ID that a key has in AWS, if the user has supplied it as `LOGICAL_ID.KeyId`.
    pub(super) fn supplied_key_id(self, key: &Resource) -> Option<&'a str> {
        self.supplied(&format!("{}.KeyId", key.id))
    }

    /// Returns the ARN of a key ID in this stack's account and Region.
    pub(super) fn key_arn(self, id: impl Display) -> String {
        let account = self.stack.target.account;
        let region = &self.stack.target.region;
        format!("arn:{}:kms:{region}:{account}:key/{id}", region.partition())
    }

    /// Returns the name of a role, user, group or managed policy. It is generated if the template gives none.
    pub(super) fn iam_name(self, resource: &Resource) -> Result<IamName> {
        let (name_property, kind, id_prefix) = match resource.kind.as_str() {
            ROLE => ("RoleName", "role", "AROA"),
            USER => ("UserName", "user", "AIDA"),
            GROUP => ("GroupName", "group", "AGPA"),
            _ => ("ManagedPolicyName", "policy", "ANPA"),
        };
        // A role that SAM generates shares its owner's definition, where the property is called `RolePath`.
        let path_property = if resource.sam_owner.is_some() { "RolePath" } else { "Path" };

        let target = &self.stack.target;
        let name = self.text_property(resource, name_property)?.unwrap_or_else(|| target.generated_name(&resource.id));
        let path = self.text_property(resource, path_property)?.unwrap_or_else(|| "/".to_owned());
        let arn = format!("arn:{}:iam::{}:{kind}{path}{name}", target.region.partition(), target.account);
        let unique_id = target.unique_id(id_prefix, &arn);
        Ok(IamName { name, path, arn, unique_id })
    }
}
