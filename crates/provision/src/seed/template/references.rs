//! Resolves references to parameters, resources and other stacks.

use std::fmt::Display;

use keyrum_types::KeyId;

use super::derived::derive;
use super::document;
use super::functions::Scope;
use super::node::{Needs, Node, Position, Problem, Result, Value};
use super::stacks::{GROUP, KEY, MANAGED_POLICY, REPLICA_KEY, ROLE, Resource, SamOwner, USER};

/// The name and ARN of a role, user, group or managed policy.
pub(super) struct IamName {
    pub(super) name: String,
    pub(super) path: String,
    pub(super) arn: String,
    pub(super) unique_id: String,
}

impl<'a> Scope<'a> {
    /// Returns the value of `--seed-parameter NAME` for this stack.
    pub(super) fn supplied(self, name: &str) -> Option<&'a str> {
        self.evaluator.overrides.get(&self.stack.target.name, name)
    }

    /// Evaluates one property of a resource. A SAM function and its role also have those of `Globals`.
    pub(super) fn property(self, resource: &Resource, name: &str) -> Result<Option<Node>> {
        let global = self.global(resource, name);
        let node = resource.node.find(&["Properties", name]).or(global);
        let node = node.map(|node| self.evaluate(node)).transpose()?;
        Ok(node.filter(|node| !node.is_null()))
    }

    /// Returns a property in `Globals` that applies to a SAM function or its role.
    pub(super) fn global(self, resource: &Resource, name: &str) -> Option<&'a Node> {
        let ignored = resource.node.find(&["IgnoreGlobals"]).map_or(&[][..], Node::one_or_many);
        let is_ignored = ignored.iter().any(|entry| entry.text().is_ok_and(|text| text == "*" || text == name));
        let global = self.stack.template.find(&["Globals", "Function", name]);
        let is_function =
            resource.sam_owner == Some(SamOwner::Function) || resource.kind == "AWS::Serverless::Function";
        global.filter(|_| is_function && !is_ignored)
    }

    fn text_property(self, resource: &Resource, name: &str) -> Result<Option<String>> {
        self.property(resource, name)?.map(|node| node.text().map(str::to_owned)).transpose()
    }

    /// Returns the scope and the resource that create this stack, if it is nested.
    fn parent(self) -> Option<(Scope<'a>, &'a Resource)> {
        let (index, id) = self.stack.parent.as_ref()?;
        let parent = self.evaluator.scope(*index);
        Some((parent, &parent.stack.resources[id]))
    }

    /// Returns whether the conditions of a resource or output, and of the stacks around it, are true.
    pub(super) fn is_deployed(self, definition: &Node) -> Result<bool> {
        if let Some((parent, resource)) = self.parent()
            && !parent.is_deployed(&resource.node)?
        {
            return Ok(false);
        }
        definition.get("Condition")?.map_or(Ok(true), |name| self.condition(name))
    }

    /// Returns the value of `NAME` or `RESOURCE.ATTRIBUTE`.
    pub(super) fn reference(self, name: &str, at: &Position) -> Result<Node> {
        let target = &self.stack.target;
        let (region, partition) = (&target.region, target.region.partition());
        let text = match name {
            "AWS::NoValue" => return Ok(at.node(Value::Null)),
            "AWS::NotificationARNs" => return Ok(at.node(Value::List(Vec::new()))),
            "AWS::AccountId" => target.account.to_string(),
            "AWS::Partition" => partition.to_owned(),
            "AWS::Region" => region.to_string(),
            "AWS::StackName" => target.name.clone(),
            "AWS::StackId" => {
                let uuid = KeyId::single_region(target.hash("").to_be_bytes());
                format!("arn:{partition}:cloudformation:{region}:{}:stack/{}/{uuid}", target.account, target.name)
            }
            "AWS::URLSuffix" => target.url_suffix().to_owned(),
            _ => {
                if let Some(definition) = self.stack.template.find(&["Parameters", name]) {
                    return self.parameter(name, definition, at);
                }
                let (id, attribute) = name.split_once('.').unwrap_or((name, ""));
                return match self.stack.resources.get(id) {
                    Some(resource) => self.attribute(resource, attribute, name, at),
                    // SAM generates these for the events that name no API.
                    None if matches!(name, "ServerlessRestApi" | "ServerlessHttpApi")
                        && self.stack.uses_sam()
                        && self.supplied(name).is_none() =>
                    {
                        Ok(Node {
                            derived_from: Some(name.into()),
                            ..at.text(format!("{:010x}", target.hash(name) >> 88))
                        })
                    }
                    // SAM generates further resources.
                    None => self.supplied_or(name, "is not a parameter or resource of the template", at),
                };
            }
        };
        Ok(at.text(text))
    }

    fn supplied_or(self, name: &str, reason: &str, at: &Position) -> Result<Node> {
        let text = self.supplied(name).map(|text| at.text(text));
        text.ok_or_else(|| at.missing(name, reason, String::new()))
    }

    fn parameter(self, name: &str, definition: &Node, at: &Position) -> Result<Node> {
        let kind = definition.require("Type")?.text()?;
        let is_stored = kind.starts_with("AWS::SSM::Parameter::Value");
        let passed = self.parent().and_then(|(parent, resource)| {
            Some(parent.evaluate(resource.node.find(&["Properties", "Parameters", name])?))
        });
        let passed = passed.transpose()?.filter(|value| !value.is_null());
        let value = match (passed, definition.get("Default")?) {
            (passed, default) if is_stored => {
                let path = passed.as_ref().or(default).and_then(|path| path.text().ok());
                let stored = || self.stored_parameter(path?, name);
                self.supplied_or(name, "is stored in Parameter Store", at).or_else(|problem| stored().ok_or(problem))?
            }
            (Some(passed), _) => passed,
            (None, Some(default)) if self.supplied(name).is_none() => at.text(default.text()?),
            (None, _) => self.supplied_or(name, "is a parameter without a default", at)?,
        };
        let value = Node { at: at.clone(), ..value };
        let text = value.text()?;
        let is_list = kind.contains("List");
        let items: Vec<_> = if is_list { text.split(',').map(str::trim).collect() } else { vec![text] };
        let allowed = definition.items_of("AllowedValues")?.iter().map(Node::text);
        let allowed = allowed.collect::<Result<Vec<_>>>()?;
        self.charge(at, items.len() * allowed.len())?;
        if !is_stored && !allowed.is_empty() && !items.iter().all(|item| allowed.contains(item)) {
            return Err(definition.at.problem(format!("the parameter {name} must be one of {}", allowed.join(", "))));
        }
        let list = || at.node(Value::List(items.iter().map(|item| value.with_text(*item)).collect()));
        Ok(if is_list { list() } else { value.with_text(text) })
    }

    /// Returns an attribute of a resource, or its `Ref` if `attribute` is empty.
    fn attribute(self, resource: &Resource, attribute: &str, name: &str, at: &Position) -> Result<Node> {
        // Earlier versions asked for the role of a state machine, and key policies still name the supplied one.
        if resource.sam_owner == Some(SamOwner::StateMachine)
            && let Some(text) = self.supplied(name)
        {
            return Ok(at.text(text));
        }
        let kind = resource.kind.as_str();
        let is_loaded = [KEY, REPLICA_KEY, ROLE, USER, GROUP, MANAGED_POLICY].contains(&kind);
        if is_loaded && !self.is_deployed(&resource.node)? {
            return Err(at.problem(format!("{} is not created, because its condition is false", resource.id)));
        }
        let text = match (kind, attribute) {
            (KEY | REPLICA_KEY, "" | "KeyId") => self.key_id(resource)?.to_string(),
            (KEY | REPLICA_KEY, "Arn") => self.key_arn(self.key_id(resource)?),
            ("AWS::KMS::Alias", "") => {
                return self.evaluate(resource.node.require("Properties")?.require("AliasName")?);
            }
            (ROLE | USER | GROUP, "") => self.iam_name(resource)?.name,
            (ROLE | USER | GROUP, "Arn") | (MANAGED_POLICY, "" | "PolicyArn") => self.iam_name(resource)?.arn,
            (ROLE, "RoleId") | (MANAGED_POLICY, "PolicyId") => self.iam_name(resource)?.unique_id,
            ("AWS::IAM::OIDCProvider", "" | "Arn") if let Some(url) = self.property(resource, "Url")? => {
                let (target, url) = (&self.stack.target, url.text()?.trim_start_matches("https://"));
                format!("arn:{}:iam::{}:oidc-provider/{url}", target.region.partition(), target.account)
            }
            _ if is_loaded => {
                return Err(at.problem(format!("Keyrum does not know the attribute {attribute} of {kind}")));
            }
            _ => return self.skipped_attribute(resource, attribute, name, at),
        };
        Ok(at.text(text))
    }

    fn skipped_attribute(self, resource: &Resource, attribute: &str, name: &str, at: &Position) -> Result<Node> {
        if let Some(text) = self.supplied(name) {
            // The attribute of CDK's CfnJson is a mapping.
            if text.starts_with('{') {
                return document::parse_value(text, at);
            }
            return Ok(at.text(text));
        }
        if let (Some(child), Some(output)) = (resource.child, attribute.strip_prefix("Outputs.")) {
            return self.evaluator.scope(child).output(output, at);
        }
        // CDK passes a value to another Region through a pair of custom resources.
        if resource.kind == "Custom::CrossRegionExportReader" {
            let path = ["Properties", "WriterProps", "exports", attribute];
            for scope in self.evaluator.scopes() {
                if let Some(value) = scope.stack.resources.values().find_map(|writer| writer.node.find(&path)) {
                    return scope.evaluate(value);
                }
            }
        }
        let missing = self.missing_attribute(resource, attribute, name, at);
        match derive(&self.stack.target, resource, attribute, |name| self.text_property(resource, name)) {
            Ok(Some(text)) => Ok(Node { derived_from: Some(name.into()), ..at.text(text) }),
            // Ask for the parameter that names the resource, as a deployment would.
            Err(mut cause) if cause.missing.is_some() => {
                if let Some((cause, own)) = cause.missing.as_mut().zip(missing.missing) {
                    (cause.name, cause.prefix, cause.pattern) = (own.name, own.prefix, own.pattern);
                }
                Err(cause)
            }
            // The properties of a skipped resource may use functions that Keyrum lacks.
            Ok(None) | Err(_) => Err(missing),
        }
    }

    fn missing_attribute(self, resource: &Resource, attribute: &str, name: &str, at: &Position) -> Problem {
        // A resource's own ARN names its service, even if the rest is unknown. A custom resource can return any ARN.
        let prefix = match resource.kind.split("::").collect::<Vec<_>>()[..] {
            ["AWS", "CloudFormation", _] => String::new(),
            ["AWS", service, kind] if attribute == "Arn" || attribute == format!("{kind}Arn") => {
                format!("arn:{}:{}:", self.stack.target.region.partition(), service.to_lowercase())
            }
            _ => String::new(),
        };
        at.missing(
            name,
            &format!("belongs to a skipped {}, and could change a KMS decision here", resource.kind),
            prefix,
        )
    }

    /// Returns the value of `{{resolve:NAME}}`, if the user or a loaded stack supplies it.
    ///
    /// Deviation: `output:STACK.OUTPUT` is Keyrum's own form. In a parameter, it replaces the script that would pass one
    /// stack's output to the next.
    pub(super) fn dynamic_reference(self, name: &str, at: &Position) -> Result<Option<Node>> {
        if let Some(text) = self.supplied(name) {
            return Ok(Some(at.text(text)));
        }
        let Some(output) = name.strip_prefix("output:") else {
            return Ok(name.strip_prefix("ssm:").and_then(|path| self.stored_parameter(path, name)));
        };
        let (stack, output) = output.split_once('.').unwrap_or((output, ""));
        let is_named = |scope: &Scope<'_>| {
            let target = &scope.stack.target;
            stack == target.name || stack.split_once('@') == Some((&target.name, target.region.as_str()))
        };
        match Vec::from_iter(self.evaluator.scopes().filter(is_named))[..] {
            [scope] => scope.output(output, at).map(Some),
            _ => Err(at.problem(format!(
                "{name} must name exactly one loaded stack, as in output:STACK.OUTPUT or output:STACK@REGION.OUTPUT"
            ))),
        }
    }

    /// Returns the value of the `AWS::SSM::Parameter` at `path`, if exactly one in this account and Region has it.
    fn stored_parameter(self, path: &str, name: &str) -> Option<Node> {
        if self.evaluator.is_searching.replace(true) {
            return None;
        }
        let found = Vec::from_iter(self.evaluator.resources().filter(|(scope, resource)| {
            resource.kind == "AWS::SSM::Parameter"
                && scope.stack.target.place() == self.stack.target.place()
                && scope.text_property(resource, "Name").is_ok_and(|name| name.as_deref() == Some(path))
                && scope.is_deployed(&resource.node).unwrap_or(false)
        }));
        self.evaluator.is_searching.set(false);
        let [(scope, resource)] = found[..] else {
            return None;
        };
        let text = scope.text_property(resource, "Value").ok()??;
        Some(Node { derived_from: Some(name.into()), ..resource.node.at.text(text) })
    }

    pub(super) fn output(self, name: &str, at: &Position) -> Result<Node> {
        match self.stack.template.find(&["Outputs", name]) {
            Some(output) if self.is_deployed(output)? => self.evaluate(output.require("Value")?),
            _ => Err(at.problem(format!("the stack {} has no output {name}", self.stack.target.name))),
        }
    }

    /// Evaluates `Fn::GetStackOutput`.
    pub(super) fn stack_output(self, fields: &Node) -> Result<Node> {
        let (stack, output) = (fields.require("StackName")?.text()?, fields.require("OutputName")?.text()?);
        let own = &self.stack.target;
        let region = fields.text_of("Region")?.unwrap_or(own.region.as_str());
        let account = fields.text_of("RoleArn")?.and_then(|arn| arn.split(':').nth(4)?.parse().ok());
        let wanted = (stack, region, account.unwrap_or(own.account));
        let producer = self.evaluator.scopes().find(|scope| {
            let target = &scope.stack.target;
            (target.name.as_str(), target.region.as_str(), target.account) == wanted
        });
        match producer {
            Some(producer) => producer.output(output, &fields.at),
            None => {
                self.supplied_or(&format!("{stack}.{output}"), "is an output of a stack that is not loaded", &fields.at)
            }
        }
    }

    /// Evaluates `Fn::ImportValue`, which sees the exports of its own account and Region.
    pub(super) fn import(self, name: &str, at: &Position) -> Result<Node> {
        let mut needs = Needs::default();
        let is_other = |scope: &Scope<'a>| {
            scope.stack.target.place() == self.stack.target.place() && !std::ptr::eq(scope.stack, self.stack)
        };
        for scope in self.evaluator.scopes().filter(is_other).filter(|_| self.supplied(name).is_none()) {
            for (_, output) in scope.stack.template.entries_of("Outputs")? {
                let Some(export) = output.find(&["Export", "Name"]) else {
                    continue;
                };
                self.charge(at, 1)?;
                let is_match = match &export.value {
                    Value::Text(text) => text == name,
                    _ => scope.text(export).inspect_err(|problem| needs.add(problem)).is_ok_and(|text| text == name),
                };
                if is_match && scope.is_deployed(output)? {
                    return scope.evaluate(output.require("Value")?);
                }
            }
        }
        self.supplied_or(name, "is not exported by a loaded stack of this account and Region", at)
            .map_err(|problem| problem.needing(needs.conditional()))
    }

    pub(super) fn key_id(self, resource: &Resource) -> Result<KeyId> {
        if resource.kind == REPLICA_KEY {
            let arn = self.evaluate(resource.node.require("Properties")?.require("PrimaryKeyArn")?)?;
            let id = arn.text()?.split_once(":key/mrk-").and_then(|(_, id)| format!("mrk-{id}").parse().ok());
            return id.ok_or_else(|| arn.expected("the ARN of a multi-Region key"));
        }
        let bytes = self.stack.target.hash(&resource.id).to_be_bytes();
        Ok(match self.property(resource, "MultiRegion")? {
            Some(flag) if flag.parse("true or false")? => KeyId::multi_region(bytes),
            _ => KeyId::single_region(bytes),
        })
    }

    pub(super) fn key_arn(self, id: impl Display) -> String {
        let (account, region) = (self.stack.target.account, &self.stack.target.region);
        format!("arn:{}:kms:{region}:{account}:key/{id}", region.partition())
    }

    pub(super) fn iam_name(self, resource: &Resource) -> Result<IamName> {
        let (name_property, kind, prefix) = match resource.kind.as_str() {
            ROLE => ("RoleName", "role", "AROA"),
            USER => ("UserName", "user", "AIDA"),
            GROUP => ("GroupName", "group", "AGPA"),
            _ => ("ManagedPolicyName", "policy", "ANPA"),
        };
        let target = &self.stack.target;
        let text = |name| self.text_property(resource, name);
        let name = text(name_property)?.unwrap_or_else(|| target.generated_name(&resource.id));
        let path = text(if resource.sam_owner.is_some() { "RolePath" } else { "Path" })?;
        let path = path.unwrap_or_else(|| "/".to_owned());
        let arn = format!("arn:{}:iam::{}:{kind}{path}{name}", target.region.partition(), target.account);
        let unique_id = target.unique_id(prefix, &arn);
        Ok(IamName { name, path, arn, unique_id })
    }
}
