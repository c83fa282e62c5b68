//! Parses calls and `wrap` lines, and checks them against the service model.

use keyrum_consensus::ReadMode;
use keyrum_server::protocol::model::{Model, ShapeId};
use keyrum_types::WrappingAlgorithm;

use super::{Parser, parse_count, parse_script_duration, parse_setting};
use crate::experiment::is_write;
use crate::script::callers::NamedCaller;
use crate::script::expectation::OutcomePattern;
use crate::script::identity_calls::IdentityOperation;
use crate::script::values::{MemberPath, Template, VariableType, unknown_name_error};
use crate::script::{Action, Call};
use crate::workload::api::SDK_ATTEMPTS;
use crate::workload::client_policy;

/// The highest value of a call's `attempts` setting.
const ATTEMPTS_MAX: u64 = 100;

/// The parameters for which KMS generates the values, so that the name of a variable is never a valid one.
const GENERATED_PARAMETERS: [&str; 7] =
    ["KeyId", "TargetKeyId", "SourceKeyId", "DestinationKeyId", "GrantId", "CiphertextBlob", "ImportToken"];

impl Parser<'_> {
    /// Parses a line of the form `TARGET OPERATION name=value... [=> EXPECTED]`. Each `name=value` is a request
    /// parameter or a client setting such as `reads` or `attempts`, and may also precede the operation.
    /// Without `=>`, the call must succeed.
    pub(super) fn parse_call(&mut self, words: &[String]) -> Result<Call, String> {
        let target = self.parse_target(&words[0])?;
        let arrow_index = words.iter().position(|word| word == "=>").unwrap_or(words.len());
        let request = &words[1..arrow_index];
        let expected = words.get(arrow_index + 1..);
        let operation_index = request.iter().position(|word| !word.contains('='));
        let operation_index =
            operation_index.ok_or_else(|| format!("an operation is missing, as in `{} CreateKey`", words[0]))?;
        let operation = parse_operation(&request[operation_index])?;
        let identity_operation = IdentityOperation::named(operation);
        self.uses_key_stores |= operation == "CreateCustomKeyStore";
        self.has_identity_calls |= identity_operation.is_some();
        // Parse the acceptable outcomes, which are separated by `or`.
        let patterns = match expected {
            None => vec![OutcomePattern::Success(Vec::new())],
            Some(words) => words
                .split(|word| word == "or")
                .map(|words| OutcomePattern::parse(words, operation, &self.scope))
                .collect::<Result<_, _>>()?,
        };
        // A line that expects a ValidationException may omit required parameters and use invalid enumeration values.
        let must_be_valid = !patterns
            .iter()
            .any(|pattern| matches!(pattern, OutcomePattern::Error(name, _) if name.starts_with("Validation")));
        let must_succeed = patterns.iter().all(|pattern| matches!(pattern, OutcomePattern::Success(_)));
        let mut call = Call {
            target,
            operation,
            identity_operation,
            parameters: Vec::new(),
            reads: None,
            caller: NamedCaller::default(),
            attempts: SDK_ATTEMPTS,
            timeout: client_policy::timeout(None)?,
            fallback: None,
            patterns,
            expected_text: expected.map_or("ok".to_owned(), |words| words.join(" ")),
        };
        // Every word of the request except the operation is a client setting or a request parameter.
        for word in request[..operation_index].iter().chain(&request[operation_index + 1..]) {
            match parse_setting(word)? {
                (setting @ ("reads" | "fallback"), _) if identity_operation.is_some() => {
                    return Err(format!("`{setting}` applies only to KMS calls; remove it"));
                }
                ("reads", mode) => call.reads = Some(parse_read_mode(mode)?),
                ("attempts", count) => call.attempts = parse_count(count, ATTEMPTS_MAX)? as u32,
                ("timeout", limit) => call.timeout = client_policy::timeout(Some(parse_script_duration(limit)?))?,
                ("fallback", _) if is_write(operation) => {
                    return Err(format!("{operation} changes only the Region that executes it; remove `fallback`"));
                }
                ("fallback", name) => call.fallback = client_policy::fallback(name, call.target.region, &self.regions)?,
                ("as", caller) => call.caller = self.parse_caller(caller)?,
                (path, value) => {
                    if must_succeed {
                        self.check_missing_dollar(path, value)?;
                    }
                    let member = request_member(&call, path)?;
                    let value =
                        Template::parse(value, &member, &self.scope).map_err(|message| format!("{path}: {message}"))?;
                    if must_be_valid {
                        value.check_enumeration().map_err(|message| format!("{path}: {message}"))?;
                    }
                    // Paths also conflict if one is inside the other, as `Tags.0` is inside `Tags`.
                    if call
                        .parameters
                        .iter()
                        .any(|(other, _)| other.starts_with(&member.path) || member.path.starts_with(other))
                    {
                        return Err(format!("{path} is set twice"));
                    }
                    call.parameters.push((member.path, value));
                }
            }
        }
        if must_be_valid {
            check_required_parameters(&call)?;
        }
        if operation == "CreateRole" {
            let names = call.parameters.iter().filter(|(path, _)| path[0] == "RoleName");
            self.created_roles.extend(names.filter_map(|(_, name)| name.literal()));
        }
        Ok(call)
    }

    /// Parses the value of `as`.
    fn parse_caller(&self, word: &str) -> Result<NamedCaller, String> {
        let Some(name) = word.strip_prefix('$') else {
            return NamedCaller::parse(word);
        };
        match self.variable_type(word) {
            Some(VariableType::Response(operation))
                if IdentityOperation::named(operation).is_some_and(IdentityOperation::issues_credentials) =>
            {
                Ok(NamedCaller::Saved(name.to_owned()))
            }
            None if !name.contains('.') => {
                Err(unknown_name_error("variable", name, self.scope.keys().map(String::as_str)))
            }
            _ => Err(format!(
                "as={word} needs credentials; name a whole saved response of AssumeRole or CreateAccessKey"
            )),
        }
    }

    /// Rejects a variable without its `$`, such as `KeyId=key`, where the literal text would fail the call.
    fn check_missing_dollar(&self, parameter: &str, value: &str) -> Result<(), String> {
        let name = value.split('.').next().unwrap_or_default();
        if GENERATED_PARAMETERS.contains(&parameter) && self.scope.contains_key(name) {
            return Err(format!("{parameter}: a variable needs a $; write {parameter}=${value}"));
        }
        Ok(())
    }

    /// Parses a `wrap` line, which encrypts key material for import. `parameters` is the variable with a saved
    /// GetParametersForImport response.
    pub(super) fn parse_wrap(&self, parameters: &str, material: &str) -> Result<Action, String> {
        let algorithm = parameters.strip_prefix('$').and_then(|name| self.wrapping_algorithms.get(name));
        let algorithm =
            algorithm.ok_or_else(|| format!("{parameters} must be a saved GetParametersForImport response"))?;
        let algorithm = if algorithm.starts_with("RSA") { WrappingAlgorithm::from_name(algorithm) } else { None };
        // A value is parsed as a *member*, a typed field of a request or response. The material has no member of its
        // own, so it is parsed as a `Plaintext` with the public key's type, a blob.
        let public_key = MemberPath::of_response("GetParametersForImport", "PublicKey")?;
        let plaintext = MemberPath { path: vec!["Plaintext".to_owned()], shape: public_key.shape };
        Ok(Action::Wrap {
            public_key: Template::parse(parameters, &public_key, &self.scope)?,
            material: Template::parse(material, &plaintext, &self.scope)?,
            algorithm: algorithm.ok_or("`wrap` supports only the RSA wrapping algorithms")?,
        })
    }
}

/// Returns the name of an operation of KMS, IAM or STS.
fn parse_operation(word: &str) -> Result<&'static str, String> {
    let kms = Model::get().operations().iter().map(|operation| operation.name);
    let names = Vec::from_iter(kms.chain(IdentityOperation::all().map(IdentityOperation::name)));
    if let Some(name) = names.iter().find(|name| **name == word) {
        return Ok(name);
    }
    if matches!(word.split(':').next(), Some("iam" | "kms" | "sts")) {
        return Err(format!("`{word}` is not an operation; name the operation without its service, such as ListRoles"));
    }
    Err(unknown_name_error("operation", word, names))
}

/// Returns the member of a call's request that a dotted path names.
fn request_member(call: &Call, path: &str) -> Result<MemberPath, String> {
    if let Some(operation) = call.identity_operation {
        let member = MemberPath::of_text(path);
        operation.check_parameter(&member.path)?;
        return Ok(member);
    }
    let is_response = false;
    MemberPath::of(kms_input(call), path, is_response).map_err(|message| format!("{}: {message}", call.operation))
}

fn kms_input(call: &Call) -> ShapeId {
    Model::get().operation(call.operation).expect("the operation is one of KMS").input
}

fn check_required_parameters(call: &Call) -> Result<(), String> {
    let required = match call.identity_operation {
        Some(operation) => operation.required_parameters(),
        None => {
            let members = Model::get().members(kms_input(call)).iter();
            members.filter(|member| member.required).map(|member| member.name).collect()
        }
    };
    match required.into_iter().find(|name| call.parameters.iter().all(|(path, _)| path[0] != *name)) {
        Some(missing) => Err(format!("{} requires the parameter {missing}", call.operation)),
        None => Ok(()),
    }
}

fn parse_read_mode(name: &str) -> Result<ReadMode, String> {
    let modes = [ReadMode::Linearizable, ReadMode::Lease, ReadMode::Local, ReadMode::Eventual];
    let mode = modes.into_iter().find(|mode| mode.name() == name);
    mode.ok_or_else(|| unknown_name_error("read mode", name, modes.map(ReadMode::name)))
}
