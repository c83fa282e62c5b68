//! Resolves a request's key identifier (a key ID, key ARN, alias name or alias ARN) to a key.
//!
//! The checks run in the same order as in AWS KMS: syntax, alias, Region and existence. Existence is revealed only to a
//! caller who may know it, so an account learns nothing about another account's keys and aliases.

use std::borrow::Cow;
use std::sync::Arc;

use keyrum_authz::{ConditionValues, Denied, DeniedReason, DeniedResource};
use keyrum_crypto::{EncryptionContext, Pcrs, VerifiedAttestation};
use keyrum_state::{
    Caller, Key, KeyRef, Refusal, RequestConditions, State, cross_account_denial, encryption_context_values, permit_key,
};
use keyrum_types::{ALIAS_NAME_CHARS_MAX, AccountId, AliasName, Arn, ArnParts, KeyId, Region, Resource, hex};

use crate::ServiceError;

/// Whether an operation accepts the keys of other accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccountScope {
    /// Only keys of the caller's account.
    Own,
    /// Keys of any account, subject to authorization.
    Any,
}

/// A parsed key identifier that refers to this Region.
#[derive(Debug, Clone, PartialEq, Eq)]
enum KeyIdentifier {
    Key(KeyRef),
    Alias(AccountId, String),
}

/// Parses a key identifier, as far as that is possible without the state.
fn parse(region: &Region, caller: AccountId, text: &str) -> Result<KeyIdentifier, ServiceError> {
    if text.starts_with("alias/") && text.len() <= ALIAS_NAME_CHARS_MAX {
        return Ok(KeyIdentifier::Alias(caller, text.to_owned()));
    }
    if !text.starts_with("arn:") {
        let invalid = || ServiceError::InvalidKeyId { text: text.to_owned() };
        return Ok(KeyIdentifier::Key(parse_key_id(region, caller, text, invalid)?));
    }

    let malformed = |field: &str| ServiceError::MalformedArn { text: field.to_owned() };
    if let Some(ArnParts { service, .. }) = ArnParts::parse(text)
        && service != "kms"
    {
        return Err(malformed(service));
    }
    let arn = Arn::parse(text).filter(|arn| !has_colon(arn)).ok_or_else(|| malformed(text))?;
    if arn.region != region.as_str() {
        return Err(ServiceError::OtherRegion { region: arn.region.to_owned() });
    }
    if arn.partition != region.partition() {
        return Err(malformed(arn.partition));
    }
    let account: AccountId = arn.account.parse().map_err(|_| ServiceError::NoSuchAccount)?;

    match arn.resource {
        Resource::Alias(name) => Ok(KeyIdentifier::Alias(account, name.to_owned())),
        Resource::Key(id) => {
            let invalid = || ServiceError::InvalidKeyIdInArn { text: id.to_owned() };
            Ok(KeyIdentifier::Key(parse_key_id(region, account, id, invalid)?))
        }
    }
}

/// Returns whether an ARN's resource contains a colon, which no key ID or alias name does.
fn has_colon(arn: &Arn<'_>) -> bool {
    let (Resource::Key(name) | Resource::Alias(name)) = arn.resource;
    name.contains(':')
}

/// Parses a key ID of an account. `invalid` builds the error for a malformed ID.
fn parse_key_id(
    region: &Region,
    account: AccountId,
    id: &str,
    invalid: impl FnOnce() -> ServiceError,
) -> Result<KeyRef, ServiceError> {
    match id.parse() {
        Ok(id) => Ok(KeyRef { account, id }),
        // The ID is well-formed, but key IDs are lower-case, so no key has it.
        Err(_) if KeyId::is_well_formed(id) => {
            let partition = region.partition();
            let arn = format!("arn:{partition}:kms:{region}:{account}:key/{id}");
            Err(ServiceError::KeyNotFound { arn })
        }
        Err(_) => Err(invalid()),
    }
}

/// Resolves an identifier for an operation that accepts only a key ID or key ARN. Whether the key exists is checked
/// later, by `permit_key` or the state machine.
pub(crate) fn key_id_or_arn(
    region: &Region,
    caller: AccountId,
    text: &str,
    scope: AccountScope,
) -> Result<KeyRef, ServiceError> {
    // Aliases are rejected whichever Region they name.
    let alias =
        text.starts_with("alias/") || Arn::parse(text).is_some_and(|arn| matches!(arn.resource, Resource::Alias(_)));
    if alias {
        return Err(ServiceError::AliasNotSupported);
    }
    match parse(region, caller, text)? {
        KeyIdentifier::Key(key) if scope == AccountScope::Own && key.account != caller => {
            Err(ServiceError::CrossAccount)
        }
        KeyIdentifier::Key(key) => Ok(key),
        KeyIdentifier::Alias(..) => Err(ServiceError::AliasNotSupported),
    }
}

/// Up to two condition keys with their values. An unused slot holds [`NO_CONDITION`].
pub(crate) type Conditions = [(&'static str, &'static str); 2];

/// The value of an unused slot in [`Conditions`].
pub(crate) const NO_CONDITION: (&str, &str) = ("", "");

/// A request's access to one key: the action, the key identifier, and the facts that policy conditions can test.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyAccessRequest<'a> {
    /// The action, without the `kms:` prefix.
    pub(crate) action: &'static str,
    /// A key ID, key ARN, alias name or alias ARN.
    pub(crate) key_id: &'a str,
    /// The encryption context, if the operation has one.
    pub(crate) context: Option<&'a EncryptionContext>,
    /// Additional condition keys in lower case, each with a single value.
    pub(crate) conditions: Conditions,
    /// The attested recipient of the response, if any.
    pub(crate) recipient: Option<&'a VerifiedAttestation>,
}

impl<'a> KeyAccessRequest<'a> {
    /// Creates an access without an encryption context, conditions or recipient.
    pub(crate) fn new(action: &'static str, key_id: &'a str) -> Self {
        Self { action, key_id, ..Self::default() }
    }

    /// Resolves the identifier, which may be an alias, without authorizing the access.
    pub(crate) fn resolve(&self, state: &State, caller: &Caller) -> Result<KeyRef, ServiceError> {
        resolve_key_or_alias(state, caller, self).map_err(|error| match error {
            // An ARN with an invalid account is denied like another account's key. The error names this action,
            // because the operation may consist of several.
            ServiceError::NoSuchAccount => invisible_resource(caller, self.action, DeniedResource::OtherAccount),
            error => error,
        })
    }

    /// Resolves the identifier and authorizes the access.
    pub(crate) fn look_up<'s>(&self, state: &'s State, caller: &Caller) -> Result<&'s Arc<Key>, ServiceError> {
        let key = self.resolve(state, caller)?;
        Ok(permit_key(state, caller, key, self.action, self)?.key())
    }
}

/// Returns the access-denied error for a resource that is absent or that the caller may not see. The two cases look the
/// same.
pub(crate) fn invisible_resource(caller: &Caller, action: &'static str, resource: DeniedResource) -> ServiceError {
    ServiceError::Refused(Refusal::NotAuthorized(Denied {
        principal: caller.arn.clone(),
        action: action.to_owned(),
        resource,
        reason: DeniedReason::NoResourceBasedPolicy,
    }))
}

impl RequestConditions for KeyAccessRequest<'_> {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        if let Some((_, value)) = self.conditions.iter().find(|(key, _)| *key == name) {
            return Some(ConditionValues::One(Cow::Borrowed(value)));
        }
        if name == "kms:requestalias" {
            return alias_in(self.key_id).map(|alias| ConditionValues::One(Cow::Borrowed(alias)));
        }
        if name == "kms:recipientattestationdocumentageinseconds" {
            return Some(ConditionValues::One(Cow::Owned(self.recipient?.age_seconds.to_string())));
        }
        if let Some(measured) = name.strip_prefix("kms:recipientattestation:") {
            return measurement(self.recipient?, measured);
        }
        encryption_context_values(name, self.context?)
    }

    fn encryption_context(&self) -> Option<&EncryptionContext> {
        self.context
    }
}

/// Returns a measurement from a recipient's attestation document. Source: AWS KMS Developer Guide, "Condition keys for
/// attested platforms".
fn measurement<'a>(recipient: &VerifiedAttestation, name: &str) -> Option<ConditionValues<'a>> {
    let digest = match (&recipient.pcrs, name) {
        // The image digest is PCR 0.
        (Pcrs::Enclave(pcrs), "imagesha384") => pcrs.get(&0),
        (Pcrs::Enclave(pcrs), name) => pcrs.get(&name.strip_prefix("pcr")?.parse().ok()?),
        (Pcrs::NitroTpm(pcrs), name) => pcrs.get(&name.strip_prefix("nitrotpmpcr")?.parse().ok()?),
    };
    Some(ConditionValues::One(Cow::Owned(hex(digest?))))
}

/// Returns the alias name in a key identifier, if the identifier is an alias name or alias ARN.
fn alias_in(text: &str) -> Option<&str> {
    if text.starts_with("alias/") {
        return Some(text);
    }
    match Arn::parse(text)?.resource {
        Resource::Alias(name) => Some(name),
        Resource::Key(_) => None,
    }
}

/// Resolves a key identifier to a key, following an alias if it is one. This does not authorize the access.
fn resolve_key_or_alias(state: &State, caller: &Caller, access: &KeyAccessRequest<'_>) -> Result<KeyRef, ServiceError> {
    match parse(state.region(), caller.account, access.key_id)? {
        KeyIdentifier::Key(key) => Ok(key),
        KeyIdentifier::Alias(account, name) => {
            let region = state.region();
            // An invalid alias name is reported as not found.
            let valid_name = AliasName::new(&name).ok();
            let found = valid_name.as_ref().and_then(|name| state.alias(account, name));
            match found {
                Some(alias) => Ok(alias.target),
                // A caller learns nothing about another account's aliases.
                None if account != caller.account => {
                    Err(cross_account_denial(state, caller, account, access.action, access).into())
                }
                None => Err(ServiceError::AliasNotFound {
                    arn: format!(
                        "arn:{}:kms:{region}:{account}:{}",
                        region.partition(),
                        valid_name.as_ref().map_or(name.as_str(), AliasName::as_str)
                    ),
                }),
            }
        }
    }
}

/// Returns the account and the name of the alias that an identifier names in this Region, if it names one.
pub(crate) fn parse_alias(region: &Region, caller: AccountId, text: &str) -> Option<(AccountId, String)> {
    match parse(region, caller, text) {
        Ok(KeyIdentifier::Alias(account, name)) => Some((account, name)),
        Ok(KeyIdentifier::Key(_)) | Err(_) => None,
    }
}

/// Returns the key that an identifier names in this Region, without authorization. For another account's key, the result
/// reveals only what the identifier itself says, so an alias is resolved only in the caller's account.
pub fn named_key(state: &State, caller: AccountId, text: &str) -> Option<KeyRef> {
    match parse(state.region(), caller, text).ok()? {
        KeyIdentifier::Key(key) => (key.account != caller || state.key(key).is_some()).then_some(key),
        KeyIdentifier::Alias(account, name) if account == caller => {
            let name = AliasName::new(&name).ok()?;
            state.alias(account, &name).map(|alias| alias.target)
        }
        KeyIdentifier::Alias(..) => None,
    }
}

/// Validates the alias name in a request for an alias operation.
pub(crate) fn alias_name(text: &str) -> Result<AliasName, ServiceError> {
    AliasName::new(text).map_err(|error| match error {
        keyrum_types::InvalidAliasName::Prefix => ServiceError::AliasPrefix,
        keyrum_types::InvalidAliasName::Characters => ServiceError::AliasCharacters { alias: text.to_owned() },
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::testing::{OTHER, OWN, TestRegion, root_of};

    const UUID: &str = "1234abcd-12ab-34cd-56ef-1234567890ab";

    fn resolve_id(text: &str, scope: AccountScope) -> Result<String, ServiceError> {
        let region = "us-east-1".parse().unwrap();
        let key = key_id_or_arn(&region, OWN.parse().unwrap(), text, scope)?;
        Ok(format!("{}/{}", key.account, key.id))
    }

    fn resolve_own(text: &str) -> Result<String, ServiceError> {
        resolve_id(text, AccountScope::Own)
    }

    /// Catches one form of key identifier that is mistaken for another. The cases and their results are those of AWS
    /// KMS.
    #[test]
    fn key_identifiers_are_parsed_by_form() {
        let found = Ok(format!("{OWN}/{UUID}"));
        assert_eq!(resolve_own(UUID), found);
        assert_eq!(resolve_own(&format!("arn:aws:kms:us-east-1:{OWN}:key/{UUID}")), found);
        let multi_region_id = "mrk-1234abcd12ab34cd56ef1234567890ab";
        assert_eq!(resolve_own(multi_region_id), Ok(format!("{OWN}/{multi_region_id}")));

        for text in ["nosuchkey", "mrk-xyz", "1234abcd12ab34cd56ef1234567890ab", "key/x", " "] {
            let invalid = ServiceError::InvalidKeyId { text: text.to_owned() };
            assert_eq!(resolve_own(text), Err(invalid));
        }
        let in_arn = ServiceError::InvalidKeyIdInArn { text: "foo".to_owned() };
        assert_eq!(resolve_own(&format!("arn:aws:kms:us-east-1:{OWN}:key/foo")), Err(in_arn));

        // An upper-case ID is well-formed, but no key has it.
        let upper = UUID.to_uppercase();
        let arn = format!("arn:aws:kms:us-east-1:{OWN}:key/{upper}");
        let not_found = Err(ServiceError::KeyNotFound { arn: arn.clone() });
        assert_eq!(resolve_own(&upper), not_found);
        assert_eq!(resolve_own(&arn), not_found);

        // The Region is checked before the account and the key ID.
        for text in
            [format!("arn:aws:kms:eu-west-1:{OWN}:key/{UUID}"), format!("arn:aws:kms:eu-west-1:{OTHER}:key/foo")]
        {
            let other = ServiceError::OtherRegion { region: "eu-west-1".to_owned() };
            assert_eq!(resolve_own(&text), Err(other), "{text}");
        }
        for account in ["", "1111", "alias"] {
            let text = format!("arn:aws:kms:us-east-1:{account}:key/{UUID}");
            assert_eq!(resolve_own(&text), Err(ServiceError::NoSuchAccount), "{text}");
        }
        for text in [
            "arn:",
            "arn:aws:kms:us-east-1:111122223333",
            "arn:aws:kms:us-east-1:111122223333:grant/x",
            "arn:aws:kms:us-east-1:111122223333:key/foo:x",
            "arn:aws:kms:us-east-1:111122223333:key:foo",
            "arn:aws:kms::us-east-1:111122223333:key/foo",
        ] {
            let malformed = ServiceError::MalformedArn { text: text.to_owned() };
            assert_eq!(resolve_own(text), Err(malformed));
        }
    }

    /// Catches an alias that is accepted where only a key is, whichever Region it names and whether or not it exists.
    #[test]
    fn aliases_are_rejected_where_keys_are_required() {
        for text in [
            "alias/x".to_owned(),
            "alias/".to_owned(),
            format!("arn:aws:kms:us-east-1:{OWN}:alias/x"),
            format!("arn:aws:kms:eu-west-1:{OTHER}:alias/x"),
        ] {
            assert_eq!(resolve_own(&text), Err(ServiceError::AliasNotSupported), "{text}");
        }
    }

    /// Catches another account's key that is accepted by a same-account operation, or rejected by a cross-account one.
    #[test]
    fn only_some_operations_accept_other_accounts() {
        let text = format!("arn:aws:kms:us-east-1:{OTHER}:key/{UUID}");
        assert_eq!(resolve_own(&text), Err(ServiceError::CrossAccount));
        assert_eq!(resolve_id(&text, AccountScope::Any), Ok(format!("{OTHER}/{UUID}")));
    }

    /// Catches an alias that is not found by name or ARN, an absent alias that is found, and an error that reveals
    /// whether another account's alias exists.
    #[test]
    fn aliases_resolve_to_keys() {
        let mut region = TestRegion::new();
        let key = region.key(1);
        region.alias("alias/a/b", key);
        let resolve = |account: &str, text: &str| {
            let access = KeyAccessRequest::new("DescribeKey", text);
            let found = access.look_up(&region.state, &root_of(account));
            found.map(|key| key.reference())
        };
        assert_eq!(resolve(OWN, "alias/a/b"), Ok(key));
        assert_eq!(resolve(OWN, &format!("arn:aws:kms:us-east-1:{OWN}:alias/a/b")), Ok(key));
        assert_eq!(resolve(OWN, &key.id.to_string()), Ok(key));
        for absent in ["alias/a", "alias/", "alias/é", "alias/aws/sqs"] {
            let arn = format!("arn:aws:kms:us-east-1:{OWN}:{absent}");
            let not_found = Err(ServiceError::AliasNotFound { arn: arn.clone() });
            assert_eq!(resolve(OWN, absent), not_found);
            assert_eq!(resolve(OWN, &arn), not_found);
        }
        let elsewhere = format!("arn:aws:kms:eu-west-1:{OWN}:alias/a/b");
        let other_region = ServiceError::OtherRegion { region: "eu-west-1".to_owned() };
        assert_eq!(resolve(OWN, &elsewhere), Err(other_region));
        for name in ["alias/a/b", "alias/none"] {
            let result = resolve(OTHER, &format!("arn:aws:kms:us-east-1:{OWN}:{name}"));
            assert_matches!(result, Err(ServiceError::Refused(Refusal::NotAuthorized(_))));
        }
    }

    /// Catches a malformed alias name that is reported as not found.
    #[test]
    fn alias_names_are_validated() {
        assert!(alias_name("alias/a-b_c/1").is_ok());
        assert_eq!(alias_name("a"), Err(ServiceError::AliasPrefix));
        for text in ["alias/a:b", "alias/"] {
            let characters = ServiceError::AliasCharacters { alias: text.to_owned() };
            assert_eq!(alias_name(text), Err(characters));
        }
    }
}
