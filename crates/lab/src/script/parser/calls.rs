//! Parses KMS calls and `wrap` lines, and checks them against the service model.

use keyrum_consensus::ReadMode;
use keyrum_server::protocol::model::Model;
use keyrum_types::WrappingAlgorithm;

use super::{Parser, parse_count, parse_setting};
use crate::script::callers::NamedCaller;
use crate::script::expectation::OutcomePattern;
use crate::script::values::{MemberPath, Template, unknown_name_error};
use crate::script::{Action, Call};
use crate::workload::api::SDK_ATTEMPTS;

/// The highest value of a call's `attempts` setting.
const ATTEMPTS_MAX: u64 = 100;

/// The parameters for which KMS generates the values, so that the name of a variable is never a valid one.
const GENERATED_PARAMETERS: [&str; 7] =
    ["KeyId", "TargetKeyId", "SourceKeyId", "DestinationKeyId", "GrantId", "CiphertextBlob", "ImportToken"];

impl Parser<'_> {
    /// Parses a line of the form `TARGET OPERATION name=value... [=> EXPECTED]`. Each `name=value` is a request
    /// parameter or one of the client settings `reads`, `attempts` and `as`, and may also precede the operation.
    /// Without `=>`, the call must succeed.
    pub(super) fn parse_call(&mut self, words: &[String]) -> Result<Call, String> {
        let target = self.parse_target(&words[0])?;
        let arrow_index = words.iter().position(|word| word == "=>").unwrap_or(words.len());
        let request = &words[1..arrow_index];
        let expected = words.get(arrow_index + 1..);
        let operation_index = request.iter().position(|word| !word.contains('='));
        let operation_index =
            operation_index.ok_or_else(|| format!("an operation is missing, as in `{} CreateKey`", words[0]))?;
        let model = Model::get();
        let names = || model.operations().iter().map(|operation| operation.name);
        let operation = model
            .operation(&request[operation_index])
            .ok_or_else(|| unknown_name_error("KMS operation", &request[operation_index], names()))?;
        self.uses_key_stores |= operation.name == "CreateCustomKeyStore";
        // Parse the acceptable outcomes, which are separated by `or`.
        let patterns = match expected {
            None => vec![OutcomePattern::Success(Vec::new())],
            Some(words) => words
                .split(|word| word == "or")
                .map(|words| OutcomePattern::parse(words, operation.name, &self.scope))
                .collect::<Result<_, _>>()?,
        };
        // A line that expects a ValidationException may omit required parameters and use invalid enumeration values.
        let must_be_valid = !patterns
            .iter()
            .any(|pattern| matches!(pattern, OutcomePattern::Error(name, _) if name == "ValidationException"));
        let must_succeed = patterns.iter().all(|pattern| matches!(pattern, OutcomePattern::Success(_)));
        let mut call = Call {
            target,
            operation: operation.name,
            parameters: Vec::new(),
            reads: None,
            caller: NamedCaller::default(),
            attempts: SDK_ATTEMPTS,
            patterns,
            expected_text: expected.map_or("ok".to_owned(), |words| words.join(" ")),
        };
        // Every word of the request except the operation is a client setting or a request parameter.
        for word in request[..operation_index].iter().chain(&request[operation_index + 1..]) {
            match parse_setting(word)? {
                ("reads", mode) => call.reads = Some(parse_read_mode(mode)?),
                ("attempts", count) => call.attempts = parse_count(count, ATTEMPTS_MAX)? as u32,
                ("as", caller) => call.caller = NamedCaller::parse(caller)?,
                (path, value) => {
                    if must_succeed {
                        self.check_missing_dollar(path, value)?;
                    }
                    let is_response = false;
                    let member = MemberPath::of(operation.input, path, is_response)
                        .map_err(|message| format!("{}: {message}", operation.name))?;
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
        // Check that no required parameter is missing.
        let is_set = |name: &str| call.parameters.iter().any(|(path, _)| path[0] == name);
        match model
            .members(operation.input)
            .iter()
            .find(|member| must_be_valid && member.required && !is_set(member.name))
        {
            Some(missing) => Err(format!("{} requires the parameter {}", operation.name, missing.name)),
            None => Ok(call),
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
        let algorithm = WrappingAlgorithm::from_name(algorithm).filter(|_| algorithm.starts_with("RSA"));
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

fn parse_read_mode(name: &str) -> Result<ReadMode, String> {
    let modes = [ReadMode::Linearizable, ReadMode::Lease, ReadMode::Local, ReadMode::Eventual];
    let mode = modes.into_iter().find(|mode| mode.name() == name);
    mode.ok_or_else(|| unknown_name_error("read mode", name, modes.map(ReadMode::name)))
}
