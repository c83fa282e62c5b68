//! Builds a complete KMS request from a what-if question, which asks whether a principal may perform an operation.
//!
//! Each member (request parameter) that the question omits gets a value that lets the operation reach its authorization
//! check.

use keyrum_service::Service;
use keyrum_state::{Caller, Key, State, UNDECLARED_ROLE};
use keyrum_types::{AliasName, Operation, key_arn};
use serde_json::{Map, Value, json};

use super::{Question, SESSION_POLICIES};
use crate::protocol::model::{Model, OperationModel, ShapeId, ShapeKind};

/// The condition keys whose values come from a request member, each with the name of that member.
const MEMBER_CONDITION_KEYS: [(&str, &str); 21] = [
    ("kms:bypasspolicylockoutsafetycheck", "BypassPolicyLockoutSafetyCheck"),
    ("kms:datakeypairspec", "KeyPairSpec"),
    ("kms:encapsulationalgorithm", "EncapsulationAlgorithm"),
    ("kms:encryptionalgorithm", "EncryptionAlgorithm"),
    ("kms:expirationmodel", "ExpirationModel"),
    ("kms:granteeprincipal", "GranteePrincipal"),
    ("kms:granteeserviceprincipal", "GranteeServicePrincipal"),
    ("kms:grantoperations", "Operations"),
    ("kms:keyagreementalgorithm", "KeyAgreementAlgorithm"),
    ("kms:macalgorithm", "MacAlgorithm"),
    ("kms:messagetype", "MessageType"),
    ("kms:policyname", "PolicyName"),
    ("kms:primaryregion", "PrimaryRegion"),
    ("kms:replicaregion", "ReplicaRegion"),
    ("kms:retiringprincipal", "RetiringPrincipal"),
    ("kms:retiringserviceprincipal", "RetiringServicePrincipal"),
    ("kms:rotationperiodindays", "RotationPeriodInDays"),
    ("kms:schedulekeydeletionpendingwindowindays", "PendingWindowInDays"),
    ("kms:signingalgorithm", "SigningAlgorithm"),
    ("kms:wrappingalgorithm", "WrappingAlgorithm"),
    ("kms:wrappingkeyspec", "WrappingKeySpec"),
];

/// The condition keys that come from a request member only for CreateKey. For other operations, they describe the
/// existing key.
const CREATE_KEY_CONDITION_KEYS: [(&str, &str); 4] = [
    ("kms:keyorigin", "Origin"),
    ("kms:keyspec", "KeySpec"),
    ("kms:keyusage", "KeyUsage"),
    ("kms:multiregion", "MultiRegion"),
];

/// The global condition keys that Keyrum derives from the principal and the resource, so a question cannot set them.
const DERIVED_CONDITION_KEYS: [&str; 10] = [
    "aws:principalaccount",
    "aws:principalarn",
    "aws:principalisawsservice",
    "aws:principalservicename",
    "aws:principaltype",
    "aws:requestedregion",
    "aws:resourceaccount",
    "aws:resourcetag/",
    "aws:userid",
    "aws:username",
];

/// Members that name a key.
const KEY_MEMBERS: [&str; 4] = ["KeyId", "SourceKeyId", "DestinationKeyId", "TargetKeyId"];

/// Pairs of members of which a request has only one. The first is assumed unless the question has the second.
const ALTERNATIVES: [(&str, &str); 2] = [("GranteePrincipal", "GranteeServicePrincipal"), ("NumberOfBytes", "KeySpec")];

/// The placeholder for a string whose value does not matter.
pub(super) const PLACEHOLDER: &str = "what-if";

/// Builds the request for one operation.
pub(super) struct RequestBuilder<'a> {
    pub(super) service: &'a Service,
    pub(super) state: &'a State,
    pub(super) operation: &'static OperationModel,
}

impl RequestBuilder<'_> {
    /// Returns the complete request. Condition keys that do not correspond to a request member are set on `caller`.
    pub(super) async fn build(&self, question: &Question, caller: &mut Caller) -> Result<Map<String, Value>, String> {
        let mut request = question.request.clone();
        let name = self.operation.name;

        // Put the question's key into every member that names a key or an alias.
        let resolved = question.key.as_deref().map(|text| self.resolve_key(text, caller));
        if let Some((text, _)) = &resolved {
            let mut members = KEY_MEMBERS.iter().filter(|member| self.has_member(member)).peekable();
            if members.peek().is_none() && !self.has_member("AliasName") {
                return Err(format!("{name} does not operate on a key; omit the key"));
            }
            for member in members {
                insert_if_absent(&mut request, member, || json!(text));
            }
        }
        if let Some(alias) = question.key.as_ref().filter(|key| key.starts_with("alias/"))
            && self.has_member("AliasName")
            && self.operation.id != Operation::CreateAlias
        {
            insert_if_absent(&mut request, "AliasName", || json!(alias));
        }

        // Apply the question's condition keys and encryption context.
        for (key, values) in &question.conditions {
            self.set_condition_key(key, values.as_slice(), &mut request, caller)?;
        }
        for (key, value) in &question.encryption_context {
            self.set_encryption_context(key, value, &mut request)?;
        }
        // Add defaults for the members that are still absent.
        let key = resolved.and_then(|(_, key)| key);
        for (member, value) in self.default_members(key, caller).await {
            let is_excluded = ALTERNATIVES
                .iter()
                .any(|(assumed, alternative)| *assumed == member && request.contains_key(*alternative));
            if self.has_member(member) && !is_excluded {
                insert_if_absent(&mut request, member, || value);
            }
        }
        // A dry run can do without a ciphertext.
        if self.has_member("DryRunModifiers") && !request.contains_key("CiphertextBlob") {
            insert_if_absent(&mut request, "DryRunModifiers", || json!(["IGNORE_CIPHERTEXT"]));
        }
        self.fill_required_members(&mut request)?;
        Ok(request)
    }

    /// Fills the absent required members with placeholders. Fails for a key or an alias, which cannot be made up.
    fn fill_required_members(&self, request: &mut Map<String, Value>) -> Result<(), String> {
        let name = self.operation.name;
        let model = Model::get();
        for member in model.members(self.operation.input) {
            if !member.required || request.contains_key(member.name) {
                continue;
            }
            if KEY_MEMBERS.contains(&member.name) {
                return Err(format!("{name} requires a key; specify a key ID, key ARN or alias"));
            }
            if member.name == "AliasName" {
                return Err(format!("{name} operates on an alias; specify the key as alias/NAME"));
            }
            request.insert(member.name.to_owned(), placeholder_value(member.shape));
        }
        Ok(())
    }

    fn has_member(&self, name: &str) -> bool {
        self.member_shape(name).is_some()
    }

    fn member_shape(&self, name: &str) -> Option<ShapeId> {
        let members = Model::get().members(self.operation.input);
        let member = members.iter().find(|member| member.name == name);
        member.map(|member| member.shape)
    }

    /// Returns a key identifier in a form that the operation accepts, and the key itself if it exists.
    fn resolve_key(&self, text: &str, caller: &Caller) -> (String, Option<&Key>) {
        let resolved_key = keyrum_service::named_key(self.state, caller.account, text);
        let resolved_key = resolved_key.and_then(|name| self.state.key(name));
        // A user who gives a bare key id means that key, whichever account owns it.
        let resolved_key = resolved_key.or_else(|| {
            let id = text.parse().ok()?;
            self.state.all_keys().find(|key| key.id == id)
        });
        // The operations that take grant tokens also accept an alias, except CreateGrant.
        let accepts_alias = self.has_member("GrantTokens") && self.operation.id != Operation::CreateGrant;
        let is_alias = text.contains("alias/");
        match resolved_key {
            Some(key) if !is_alias || !accepts_alias => {
                let arn = key_arn(self.state.region(), key.account, key.id);
                (arn, Some(key))
            }
            resolved_key => (text.to_owned(), resolved_key.map(|key| &**key)),
        }
    }

    /// Returns plausible values for the members that the question may have omitted.
    async fn default_members(&self, key: Option<&Key>, caller: &Caller) -> Vec<(&'static str, Value)> {
        let own_region = self.state.region();
        let mut defaults = match self.operation.id {
            Operation::CreateAlias => vec![("AliasName", json!(format!("alias/{PLACEHOLDER}")))],
            Operation::CreateGrant => {
                vec![("GranteePrincipal", json!(caller.arn)), ("Operations", json!(["DescribeKey"]))]
            }
            Operation::GenerateDataKey | Operation::GenerateDataKeyWithoutPlaintext => {
                vec![("NumberOfBytes", json!(32))]
            }
            Operation::GenerateDataKeyPair | Operation::GenerateDataKeyPairWithoutPlaintext => {
                vec![("KeyPairSpec", json!("ECC_NIST_P256"))]
            }
            Operation::GetParametersForImport => {
                vec![("WrappingAlgorithm", json!("RSAES_OAEP_SHA_256"))]
            }
            Operation::ListRetirableGrants => vec![("RetiringPrincipal", json!(caller.arn))],
            Operation::PutKeyPolicy => {
                let account = key.map_or(caller.account, |key| key.account);
                vec![("Policy", json!(keyrum_authz::default_policy(own_region, account)))]
            }
            Operation::ReplicateKey | Operation::UpdatePrimaryRegion => {
                let regions = self.service.replication().look_up_remote_regions().await;
                // Prefer a Region in which the operation can succeed.
                let family = key.and_then(|key| self.state.family(key.reference()));
                let needs_replica = self.operation.id == Operation::UpdatePrimaryRegion;
                let other = regions
                    .iter()
                    .filter(|region| *region != own_region)
                    .min_by_key(|region| {
                        family.is_some_and(|family| family.roster.contains_key(*region)) != needs_replica
                    })
                    .unwrap_or(own_region);
                let other = json!(other.as_str());
                vec![("ReplicaRegion", other.clone()), ("PrimaryRegion", other)]
            }
            _ => Vec::new(),
        };

        if let Some(key) = key {
            defaults.extend(self.default_members_for_key(key));
        }
        defaults
    }

    /// Returns the defaults that depend on the key: the first algorithm of each kind that it supports, an alias and a
    /// grant.
    fn default_members_for_key(&self, key: &Key) -> Vec<(&'static str, Value)> {
        let mut defaults = Vec::new();
        let (spec, reference) = (key.spec, key.reference());
        let member_entry = |algorithm: Option<&'static str>, member| algorithm.map(|name| (member, json!(name)));
        defaults.extend(member_entry(spec.signing_algorithms().first().map(|item| item.name()), "SigningAlgorithm"));
        defaults.extend(member_entry(spec.mac_algorithms().first().map(|item| item.name()), "MacAlgorithm"));
        if key.usage == keyrum_types::KeyUsage::EncryptDecrypt {
            let algorithm = spec.encryption_algorithms().first().map(|item| item.name());
            for member in ["EncryptionAlgorithm", "SourceEncryptionAlgorithm", "DestinationEncryptionAlgorithm"] {
                defaults.extend(member_entry(algorithm, member));
            }
        }
        let alias = self.state.aliases_of(reference, None).next();
        defaults.extend(alias.map(|(name, _)| ("AliasName", json!(AliasName::as_str(name)))));
        if matches!(self.operation.id, Operation::RetireGrant | Operation::RevokeGrant) {
            let grant = self.state.grants_on(reference, None).next();
            defaults.extend(grant.map(|grant| ("GrantId", json!(grant.id.to_string()))));
        }
        defaults
    }

    /// Adds a pair to each encryption context that the operation accepts.
    fn set_encryption_context(&self, key: &str, value: &str, request: &mut Map<String, Value>) -> Result<(), String> {
        let members = ["EncryptionContext", "SourceEncryptionContext", "DestinationEncryptionContext"];
        let mut members = members.into_iter().filter(|member| self.has_member(member)).peekable();
        if members.peek().is_none() {
            return Err(format!(
                "{} does not accept an encryption context; omit the encryption context",
                self.operation.name
            ));
        }
        for member in members {
            let context = request.entry(member).or_insert_with(|| json!({}));
            let context = context
                .as_object_mut()
                .ok_or_else(|| format!("the request parameter {member} must be a JSON object"))?;
            context.insert(key.to_owned(), json!(value));
        }
        Ok(())
    }

    /// Sets a condition key: in the request if a member determines it, otherwise on the caller.
    fn set_condition_key(
        &self,
        key: &str,
        values: &[String],
        request: &mut Map<String, Value>,
        caller: &mut Caller,
    ) -> Result<(), String> {
        let lower = key.to_ascii_lowercase();
        let first = first_value(key, values)?;

        // These two condition keys end with a name: that of an encryption context entry, or that of a tag.
        let context_prefix = "kms:encryptioncontext:";
        if lower.starts_with(context_prefix) {
            return self.set_encryption_context(&key[context_prefix.len()..], first, request);
        }
        let tag_prefix = "aws:requesttag/";
        if lower.starts_with(tag_prefix) && self.has_member("Tags") {
            let tag = json!({ "TagKey": key[tag_prefix.len()..], "TagValue": first });
            let tags = request.entry("Tags").or_insert_with(|| json!([]));
            tags.as_array_mut().ok_or("the request parameter Tags must be a JSON array")?.push(tag);
            return Ok(());
        }

        // A condition key that mirrors a request member sets that member.
        let operation_keys = match self.operation.id {
            Operation::CreateKey => &CREATE_KEY_CONDITION_KEYS[..],
            _ => &[],
        };
        let tag_keys = [("aws:tagkeys", "TagKeys")];
        let mut members = MEMBER_CONDITION_KEYS.iter().chain(operation_keys).chain(&tag_keys);
        if let Some((_, member)) = members.find(|(known, member)| *known == lower && self.has_member(member)) {
            let shape = self.member_shape(member).expect("the search above found this member in the operation");
            let value = parse_as_shape(shape, values).ok_or_else(|| {
                format!(
                    "{first:?} is not a valid value for the condition key {key}; use a value of \
                     the key's type"
                )
            })?;
            request.insert((*member).to_owned(), value);
            return Ok(());
        }

        set_caller_condition_key(self.operation.name, key, values, caller)
    }
}

fn first_value<'v>(key: &str, values: &'v [String]) -> Result<&'v String, String> {
    values.first().ok_or_else(|| format!("the condition key {key} has no value; specify at least one"))
}

/// Sets a condition key that describes the caller: its session policies, `kms:ViaService`, or a global key that Keyrum
/// does not derive. Fails for any other key.
pub(super) fn set_caller_condition_key(
    operation: &str,
    key: &str,
    values: &[String],
    caller: &mut Caller,
) -> Result<(), String> {
    let lower = key.to_ascii_lowercase();
    first_value(key, values)?;

    if lower == SESSION_POLICIES {
        caller.details.session_policies = values.to_vec();
        return Ok(());
    }
    // The first key has already been used to resolve the principal, and the second only passes tags to a new session.
    if key == UNDECLARED_ROLE || key == keyrum_state::TRANSITIVE_TAGS {
        return Ok(());
    }

    let is_settable_global =
        lower.starts_with("aws:") && !DERIVED_CONDITION_KEYS.iter().any(|item| lower.starts_with(item));
    if let (keyrum_authz::VIA_SERVICE, [via]) = (lower.as_str(), values) {
        caller.call_through(via.clone());
        return Ok(());
    }
    if is_settable_global || lower == keyrum_authz::VIA_SERVICE {
        caller.conditions.insert(lower, values.to_vec());
        return Ok(());
    }

    Err(match lower.split_once(':') {
        Some(("aws" | "kms", _)) => format!(
            "the condition key {key} cannot be set for {operation}: either Keyrum derives it from the principal, the \
             KMS key and the request, or {operation} does not support it; omit this condition key"
        ),
        Some(("iam" | "sts", _)) => {
            format!("the condition key {key} cannot be set; set the request parameter from which it comes")
        }
        _ => format!("{key} is not a condition key; condition keys start with aws: or kms:"),
    })
}

fn insert_if_absent(request: &mut Map<String, Value>, member: &str, value: impl FnOnce() -> Value) {
    request.entry(member).or_insert_with(value);
}

/// Converts strings to a JSON value of the shape's type. Returns `None` if they cannot be parsed.
fn parse_as_shape(shape: ShapeId, values: &[String]) -> Option<Value> {
    let first = values.first()?;
    Some(match &Model::get().shape(shape).kind {
        ShapeKind::List(_) => json!(values),
        ShapeKind::Integer | ShapeKind::Timestamp => json!(first.parse::<i64>().ok()?),
        ShapeKind::Boolean => json!(first.parse::<bool>().ok()?),
        _ => json!(first),
    })
}

/// Returns a placeholder value for a shape, which is a type in the service model. A string is repeated until it has the
/// shape's minimum length.
fn placeholder_value(id: ShapeId) -> Value {
    let model = Model::get();
    let shape = model.shape(id);
    match &shape.kind {
        ShapeKind::Text => match shape.values.as_ref().and_then(|values| values.first()) {
            Some(first) => json!(first),
            None => {
                json!(PLACEHOLDER.repeat(1 + usize::try_from(shape.min.unwrap_or(0)).unwrap_or(0) / PLACEHOLDER.len()))
            }
        },
        ShapeKind::Blob => json!("AAAA"),
        ShapeKind::Boolean => json!(false),
        ShapeKind::Integer | ShapeKind::Timestamp => json!(shape.min.unwrap_or(1)),
        ShapeKind::List(entry) => json!([placeholder_value(*entry)]),
        ShapeKind::Map(_) => json!({}),
        ShapeKind::Structure(members) => {
            let required = members.iter().filter(|member| member.required);
            let members = required.map(|member| (member.name.to_owned(), placeholder_value(member.shape)));
            Value::Object(members.collect())
        }
    }
}
