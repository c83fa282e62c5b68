//! Supplies the values of policy condition keys, from the request, the caller, the KMS key and the Region's clock.
//!
//! For a write, the request's values come from the [`Command`] in the log. For a read, the `service` crate supplies
//! them. Only the node that received a request knows its time, source address, user agent and session policies, so that
//! node adds them to the proposal as [`CallerDetails`](crate::CallerDetails).
//!
//! Condition keys are looked up by their lowercase names. Source: AWS KMS Developer Guide, "Condition keys for AWS
//! KMS"; IAM User Guide, "AWS global condition context keys".

use std::borrow::Cow;
use std::collections::BTreeMap;

use keyrum_authz::{ConditionContext, ConditionValues, VIA_SERVICE};
use keyrum_types::{
    AccountId, ExpirationModel, KeySpec, KeyUsage, MultiRegionRole, Origin, Region, RotationDays, UnixMillis,
};

use crate::data::caller::SOURCE_ACCOUNT;
use crate::data::stored_policy::POLICY_NAME;
use crate::{Caller, Command, Feature, Grant, GrantPrincipal, GrantTerms, ImportTerms, Key, State, command};

/// The values of the condition keys that depend on a request's parameters. [`Command`] implements this trait for
/// writes, and each read supplies its own implementation.
pub trait RequestConditions {
    /// Returns the values of a condition key, given its lowercase name, or `None` if the request does not have it.
    fn values(&self, key: &str) -> Option<ConditionValues<'_>>;

    /// Returns the encryption context that grant constraints are checked against, or `None` if the operation has none.
    fn encryption_context(&self) -> Option<&BTreeMap<String, String>> {
        None
    }
}

/// A request whose parameters set no condition keys.
#[derive(Debug, Clone, Copy)]
pub struct NoConditions;

impl RequestConditions for NoConditions {
    fn values(&self, _: &str) -> Option<ConditionValues<'_>> {
        None
    }
}

/// All sources of condition values for one authorization. The request comes first, then the KMS key, and then the
/// caller.
pub(crate) struct ConditionSources<'a> {
    pub(crate) state: &'a State,
    pub(crate) caller: &'a Caller,
    pub(crate) request: &'a dyn RequestConditions,
    pub(crate) key: Option<&'a Key>,
    pub(crate) action: &'static str,
}

impl ConditionContext for ConditionSources<'_> {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        let from_request = self.request.values(name);
        from_request
            .or_else(|| self.key.and_then(|key| self.key_values(key, name)))
            .or_else(|| self.caller_values(name))
    }
}

impl ConditionSources<'_> {
    /// Returns the values of a condition key that describes the KMS key.
    fn key_values<'a>(&'a self, key: &'a Key, name: &str) -> Option<ConditionValues<'a>> {
        if let Some(tag) = name.strip_prefix("aws:resourcetag/") {
            return resource_tag_value(&key.tags, tag);
        }
        let name = name.strip_prefix("kms:")?;
        if name == "resourcealiases" {
            let aliases = self.state.aliases_of(key.reference(), None);
            return Some(text_list(aliases.map(|(name, _)| name.as_str())));
        }
        if name == "trailingdayswithoutkeyusage" {
            return self.days_unused(key).map(|days| owned_text(days.to_string()));
        }
        let role = key.multi_region;
        key_type_values(name, key.spec, key.usage, key.origin, role)
    }

    /// Returns the number of whole days since the key's last use, or since its creation if it was never used. Only
    /// ScheduleKeyDeletion and DisableKey have this condition key.
    fn days_unused(&self, key: &Key) -> Option<u64> {
        if !matches!(self.action, "ScheduleKeyDeletion" | "DisableKey") {
            return None;
        }
        let last = self.state.last_use(key.reference());
        let since = last.map_or(key.created, |last| last.at);
        let now = self.state.region_time(self.caller.details.at?);
        Some(now.0.saturating_sub(since.0) / UnixMillis::DAY_MS)
    }

    /// Returns the values of a condition key that describes the caller.
    fn caller_values(&self, name: &str) -> Option<ConditionValues<'_>> {
        match (name, self.action) {
            ("kms:grantisforawsresource", "CreateGrant" | "ListGrants" | "RevokeGrant") => {
                Some(boolean(self.caller.conditions.contains_key(VIA_SERVICE)))
            }
            _ => {
                let owner = self.key.map_or(self.caller.account, |key| key.account);
                global_condition_values(self.state, self.caller, owner, name)
            }
        }
    }
}

/// Returns the values of a global condition key that every request has, including AssumeRole. `owner` is the account
/// that owns the resource.
///
/// `keyrum-authz` derives the condition keys that follow from the principal, and the principal's tags are in
/// [`Caller::conditions`]. `crates/failover/src/condition_keys.tsv` lists all condition keys, and explains why some never
/// have a value.
pub fn global_condition_values<'a>(
    state: &'a State,
    caller: &'a Caller,
    owner: AccountId,
    name: &str,
) -> Option<ConditionValues<'a>> {
    if name == "aws:requestedregion" {
        return Some(text(state.region().as_str()));
    }

    // For a caller from another Region, the request details are in the conditions too.
    match caller.conditions.get(name).map(Vec::as_slice) {
        Some([value]) => return Some(text(value)),
        Some(values) => return Some(text_list(values.iter().map(String::as_str))),
        None => {}
    }

    let details = &caller.details;
    match name {
        "aws:sourceip" => details.source_ip.map(|ip| owned_text(ip.to_string())),
        "aws:useragent" => details.user_agent.as_deref().map(text),
        // `details.at` is the time of the request. Without it, the transport is unknown too.
        "aws:securetransport" => details.at.map(|_| boolean(details.secure)),
        "aws:currenttime" | "aws:epochtime" => {
            let seconds = state.region_time(details.at?).0 / 1000;
            Some(owned_text(seconds.to_string()))
        }
        "aws:principalorgid" | "aws:principalorgpaths" if caller.is_service() => None,
        "aws:sourceorgid" => organization_id(state, source_account(state, caller)?),
        "aws:sourceorgpaths" => organization_paths(state, source_account(state, caller)?),
        "aws:principalorgid" => organization_id(state, caller.account),
        "aws:principalorgpaths" => organization_paths(state, caller.account),
        "aws:resourceorgid" => organization_id(state, owner),
        "aws:resourceorgpaths" => organization_paths(state, owner),
        // The condition keys below exist only from feature level 6 on, so that older logs replay unchanged.
        _ if !state.has(Feature::ServiceConditionKeys) => None,
        "aws:viaawsservice" => Some(boolean(caller.conditions.contains_key(VIA_SERVICE))),
        "aws:viaawsmcpservice" | "aws:ismcpserviceaction" => Some(boolean(false)),
        "aws:calledviafirst" | "aws:calledvialast" => called_via(caller).map(owned_text),
        "aws:calledvia" => called_via(caller).map(|service| ConditionValues::Many(vec![service.into()])),
        _ => None,
    }
}

/// Returns the account of the resource for which an AWS service makes the request.
fn source_account(state: &State, caller: &Caller) -> Option<AccountId> {
    if !state.has(Feature::ServiceCallers) {
        return None;
    }
    caller.conditions.get(SOURCE_ACCOUNT)?.first()?.parse().ok()
}

/// Returns the `organization` of a declared account, which takes precedence over the organization's own definition.
fn declared_organization(state: &State, account: AccountId) -> Option<&str> {
    state.account(account)?.organization.as_deref()
}

/// Returns the ID of the account's organization, which is the first segment of the account's organization path.
fn organization_id(state: &State, account: AccountId) -> Option<ConditionValues<'_>> {
    if let Some(path) = declared_organization(state, account) {
        return path.split('/').next().map(text);
    }
    let organization = state.organization()?;
    organization.members.contains_key(&account).then(|| text(&organization.id))
}

/// Returns the account's organization path with a final slash, or `None` if only the organization's ID is known.
fn organization_paths(state: &State, account: AccountId) -> Option<ConditionValues<'_>> {
    let path = match declared_organization(state, account).map(|path| path.trim_end_matches('/')) {
        Some(path) if path.contains('/') => format!("{path}/"),
        _ => state.organization()?.path_of(account)?,
    };
    Some(ConditionValues::Many(vec![path.into()]))
}

/// The AWS services that set `aws:CalledVia` in the requests that they make for a caller. Source: IAM User Guide, "AWS
/// global condition context keys", `aws:CalledVia`.
const CALLED_VIA_SERVICES: [&str; 18] = [
    "aoss",
    "athena",
    "backup",
    "cloud9",
    "cloudformation",
    "databrew",
    "dataexchange",
    "dynamodb",
    "imagebuilder",
    "kms",
    "mgn",
    "nimble",
    "omics",
    "ram",
    "robomaker",
    "servicecatalog-appregistry",
    "sqlworkbench",
    "ssm-guiconnect",
];

/// The values of `aws:CalledVia` for services that the IAM User Guide does not list. Source: the recordings of AWS at
/// github.com/faiscadev/fakecloud, in crates/fakecloud-kms/tests/fixtures/forwarded-kms-condition-keys.
///
/// Deviation: the value for SSM is an account of AWS, which was recorded only in us-east-1. It is used in every Region.
pub const RECORDED_CALLED_VIA: [(&str, &str); 4] = [
    ("s3", "fas.s3.amazonaws.com"),
    ("sns", "sns.amazonaws.com"),
    ("sqs", "sqs.amazonaws.com"),
    ("ssm", "556613725826"),
];

impl Caller {
    /// Marks the request as one that an AWS service makes on the caller's behalf. `via` is the value of
    /// `kms:ViaService`, such as `s3.us-east-1.amazonaws.com`.
    ///
    /// A recorded value of `aws:CalledVia` travels with the caller, and is not derived when a command is applied. Old
    /// logs therefore replay unchanged, and nodes of all versions decide alike, without a feature level.
    pub fn call_through(&mut self, via: String) {
        let service = via.split('.').next();
        if let Some((_, value)) = RECORDED_CALLED_VIA.iter().find(|(name, _)| Some(*name) == service) {
            for key in ["aws:calledvia", "aws:calledviafirst", "aws:calledvialast"] {
                self.conditions.entry(key.to_owned()).or_insert_with(|| vec![(*value).to_owned()]);
            }
        }
        self.conditions.insert(VIA_SERVICE.to_owned(), vec![via]);
    }
}

/// Returns the service principal that a request came through, if that service sets `aws:CalledVia`.
fn called_via(caller: &Caller) -> Option<String> {
    let via = caller.conditions.get(VIA_SERVICE)?.first()?;
    let (service, _) = via.split_once('.')?;
    (CALLED_VIA_SERVICES.contains(&service)).then(|| format!("{service}.amazonaws.com"))
}

/// Returns the values of a condition key that describes the type of a KMS key. `name` has no `kms:` prefix.
fn key_type_values(
    name: &str,
    spec: KeySpec,
    usage: KeyUsage,
    origin: Origin,
    role: Option<MultiRegionRole>,
) -> Option<ConditionValues<'static>> {
    match name {
        "keyspec" | "customermasterkeyspec" => Some(text(spec.name())),
        "keyusage" | "customermasterkeyusage" => Some(text(usage.name())),
        "keyorigin" => Some(text(origin.name())),
        "multiregion" => Some(boolean(role.is_some())),
        "multiregionkeytype" => role.map(|role| {
            text(match role {
                MultiRegionRole::Primary => "PRIMARY",
                MultiRegionRole::Replica => "REPLICA",
            })
        }),
        _ => None,
    }
}

impl RequestConditions for Command {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        match self {
            Self::ReplicateKey(command::ReplicateKey { region, bypass_lockout_check, tags, .. }) => match name {
                "kms:replicaregion" => Some(text(region.as_str())),
                name => request_tag_values(name, tags).or_else(|| bypass_value(name, *bypass_lockout_check)),
            },
            Self::UpdatePrimaryRegion(command::UpdatePrimaryRegion { to, .. }) => {
                (name == "kms:primaryregion").then(|| text(to.as_str()))
            }
            Self::PutKeyPolicy(command::PutKeyPolicy { bypass_lockout_check, .. }) => match name {
                "kms:policyname" => Some(text(POLICY_NAME)),
                name => bypass_value(name, *bypass_lockout_check),
            },
            Self::EnableKeyRotation(command::EnableKeyRotation { period, .. }) => (name == "kms:rotationperiodindays")
                .then(|| owned_text(period.unwrap_or(RotationDays::DEFAULT).days().to_string())),
            Self::ScheduleKeyDeletion(command::ScheduleKeyDeletion { wait, .. }) => {
                let is_window = name == "kms:schedulekeydeletionpendingwindowindays";
                is_window.then(|| owned_text(wait.days().to_string()))
            }
            Self::TagResource(command::TagResource { tags, .. }) => request_tag_values(name, tags),
            Self::UntagResource(command::UntagResource { tag_keys, .. }) => {
                (name == "aws:tagkeys").then(|| text_list(tag_keys.iter().map(String::as_str)))
            }
            Self::ImportKeyMaterial(command::ImportKeyMaterial { terms, .. }) => terms.values(name),
            Self::CreateGrant(command::CreateGrant { terms, .. }) => grant_values(name, terms),
            // `NewKey` has the values for these.
            Self::CreateKey(_) | Self::CreateKeyInStore(_) => None,
            Self::EnableKey(_)
            | Self::DisableKey(_)
            | Self::CancelKeyDeletion(_)
            | Self::UpdateKeyDescription(_)
            | Self::CreateAlias(_)
            | Self::UpdateAlias(_)
            | Self::DeleteAlias(_)
            | Self::Tick(_)
            | Self::AdvanceClock(_)
            | Self::ConfirmClock(_)
            | Self::RaiseFeatureLevel(_)
            | Self::DisableKeyRotation(_)
            | Self::RotateKeyOnDemand(_)
            | Self::RotateKeys(_)
            | Self::StartHeldRotation(_)
            | Self::CompleteRotations(_)
            | Self::RecordStackResources(_)
            | Self::Deliver(_)
            | Self::DeliverWithBacklog(_)
            | Self::Delivered(_)
            | Self::RecordKeyUses(_)
            | Self::DeleteImportedKeyMaterial(_)
            | Self::CreateManagedKey(_)
            | Self::SeedKey(_)
            | Self::SeedKeySettings(_)
            | Self::SeedIdentities(_)
            | Self::RetireGrant(_)
            | Self::RevokeGrant(_)
            | Self::PutIdentity(_)
            | Self::DeleteIdentity(_)
            | Self::ShareIdentities(_)
            | Self::AnnounceDomainKey(_)
            | Self::ConfirmDomainKey(_)
            | Self::ActivateDomainKey(_)
            | Self::AbandonDomainKey(_)
            | Self::ResealSecrets(_)
            | Self::WithdrawDomainKey(_)
            | Self::DestroyDomainKey(_)
            | Self::CreateCustomKeyStore(_)
            | Self::UpdateCustomKeyStore(_)
            | Self::UpdateVpcService(_)
            | Self::DeleteCustomKeyStore(_)
            | Self::ConnectCustomKeyStore(_)
            | Self::DisconnectCustomKeyStore(_)
            | Self::FinishKeyStoreAttempt(_)
            | Self::FinishBackingKeyCleanup(_)
            | Self::ResumeChannel(_)
            | Self::ResendKeys(_)
            | Self::Recover(_)
            | Self::DeferMessages(_)
            | Self::ChangeIdentities(_) => None,
        }
    }
}

/// Deviation: `kms:ExpirationModel` has a value even if the request omits the parameter. It is the model that takes
/// effect.
impl RequestConditions for ImportTerms {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        match name {
            "kms:expirationmodel" => Some(text(match self.expires {
                Some(_) => ExpirationModel::Expires.name(),
                None => ExpirationModel::DoesNotExpire.name(),
            })),
            "kms:validto" => self.expires.map(|at| owned_text((at.0 / 1000).to_string())),
            _ => None,
        }
    }
}

/// The condition keys of UpdatePrimaryRegion, as the new primary Region evaluates them.
pub(crate) struct NewPrimaryConditions<'a>(pub(crate) &'a Region);

impl RequestConditions for NewPrimaryConditions<'_> {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        (name == "kms:primaryregion").then(|| text(self.0.as_str()))
    }
}

/// The key that CreateKey or ReplicateKey is about to create, as the checks of CreateKey, TagResource and the policy
/// lockout see it.
pub(crate) struct NewKey<'a> {
    pub(crate) region: &'a Region,
    pub(crate) spec: KeySpec,
    pub(crate) usage: KeyUsage,
    pub(crate) origin: Origin,
    pub(crate) role: Option<MultiRegionRole>,
    pub(crate) tags: &'a [(String, String)],
    pub(crate) bypass_lockout_check: bool,
}

impl RequestConditions for NewKey<'_> {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        if name == "aws:requestedregion" {
            return Some(text(self.region.as_str()));
        }
        request_tag_values(name, self.tags)
            .or_else(|| bypass_value(name, self.bypass_lockout_check))
            .or_else(|| key_type_values(name.strip_prefix("kms:")?, self.spec, self.usage, self.origin, self.role))
    }
}

/// A new replica as a later PutKeyPolicy would see it, which includes its tags. AWS's sources conflict on whether the
/// other checks of a new key have `aws:ResourceTag`, so they do not.
pub(crate) struct CreatedReplica<'a>(pub(crate) &'a NewKey<'a>);

impl RequestConditions for CreatedReplica<'_> {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        match name.strip_prefix("aws:resourcetag/") {
            Some(tag_key) => request_tag_value(self.0.tags, tag_key),
            None => self.0.values(name),
        }
    }
}

/// The condition keys of RetireGrant, which come from the constraints of the grant.
pub(crate) struct RetireGrantConditions<'a>(pub(crate) &'a Grant);

impl RequestConditions for RetireGrantConditions<'_> {
    fn values(&self, name: &str) -> Option<ConditionValues<'_>> {
        let terms = &self.0.terms;
        match name {
            "kms:grantconstrainttype" => grant_values(name, terms),
            _ if name.starts_with("kms:encryptioncontext") => grant_values(name, terms),
            _ => None,
        }
    }
}

/// Returns the values of a condition key that describes a grant's principals, operations or constraints.
fn grant_values<'a>(name: &str, terms: &'a GrantTerms) -> Option<ConditionValues<'a>> {
    let constraints = &terms.constraints;
    let contexts = [&constraints.context_equals, &constraints.context_subset];
    if let Some(context) = contexts.into_iter().flatten().next()
        && let Some(values) = encryption_context_values(name, context)
    {
        return Some(values);
    }

    let aws = |value: &'a GrantPrincipal| match value {
        GrantPrincipal::Aws(arn) => Some(text(arn)),
        GrantPrincipal::Service(_) => None,
    };
    let service = |value: &'a GrantPrincipal| match value {
        GrantPrincipal::Aws(_) => None,
        GrantPrincipal::Service(service) => Some(text(service)),
    };

    match name {
        "kms:granteeprincipal" => aws(&terms.grantee),
        "kms:granteeserviceprincipal" => service(&terms.grantee),
        "kms:retiringprincipal" => terms.retiring.as_ref().and_then(aws),
        "kms:retiringserviceprincipal" => terms.retiring.as_ref().and_then(service),
        "kms:grantoperations" => Some(text_list(terms.operations.iter().map(|value| value.name()))),
        "kms:grantconstraintsourcearn" => constraints.source_arn.as_deref().map(text),
        "kms:grantconstrainttype" => {
            if constraints.context_equals.is_some() {
                Some(text("EncryptionContextEquals"))
            } else if constraints.context_subset.is_some() {
                Some(text("EncryptionContextSubset"))
            } else {
                constraints.source_arn.as_ref().map(|_| text("SourceArn"))
            }
        }
        _ => None,
    }
}

/// Returns the values of `kms:EncryptionContext:NAME` or `kms:EncryptionContextKeys`. `NAME` is compared without regard
/// to case.
pub fn encryption_context_values<'a>(name: &str, context: &'a BTreeMap<String, String>) -> Option<ConditionValues<'a>> {
    match name.strip_prefix("kms:encryptioncontext")? {
        "keys" if context.is_empty() => None,
        "keys" => Some(text_list(context.keys().map(String::as_str))),
        rest => {
            let context_key = rest.strip_prefix(':')?;
            let pairs = context.iter();
            let mut found = pairs.filter(|(key, _)| key.eq_ignore_ascii_case(context_key));
            let (_, first) = found.next()?;
            // If several context keys differ only in case, all of their values count.
            match found.next() {
                None => Some(text(first)),
                Some((_, second)) => {
                    let all = [first, second].into_iter().chain(found.map(|(_, value)| value));
                    Some(text_list(all.map(String::as_str)))
                }
            }
        }
    }
}

/// Returns the values of `aws:TagKeys` or `aws:RequestTag/NAME`. `NAME` is compared without regard to case.
fn request_tag_values<'a>(name: &str, tags: &'a [(String, String)]) -> Option<ConditionValues<'a>> {
    if name == "aws:tagkeys" {
        return (!tags.is_empty()).then(|| text_list(tags.iter().map(|(key, _)| key.as_str())));
    }
    request_tag_value(tags, name.strip_prefix("aws:requesttag/")?)
}

fn request_tag_value<'a>(tags: &'a [(String, String)], tag_key: &str) -> Option<ConditionValues<'a>> {
    let found = tags.iter().find(|(key, _)| key.eq_ignore_ascii_case(tag_key));
    found.map(|(_, value)| text(value))
}

/// Returns the value of a resource tag, ignoring the case of its name.
fn resource_tag_value<'a>(tags: &'a BTreeMap<String, String>, tag_key: &str) -> Option<ConditionValues<'a>> {
    let found = tags.iter().find(|(key, _)| key.eq_ignore_ascii_case(tag_key));
    found.map(|(_, value)| text(value))
}

/// Returns `kms:BypassPolicyLockoutSafetyCheck`, which has a value only if the request sets the parameter to true.
fn bypass_value(name: &str, is_set: bool) -> Option<ConditionValues<'static>> {
    (is_set && name == "kms:bypasspolicylockoutsafetycheck").then(|| boolean(true))
}

fn text(value: &str) -> ConditionValues<'_> {
    ConditionValues::One(Cow::Borrowed(value))
}

fn owned_text(value: String) -> ConditionValues<'static> {
    ConditionValues::One(Cow::Owned(value))
}

fn boolean(value: bool) -> ConditionValues<'static> {
    text(if value { "true" } else { "false" })
}

fn text_list<'a>(values: impl Iterator<Item = &'a str>) -> ConditionValues<'a> {
    ConditionValues::Many(values.map(Cow::Borrowed).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the values of a condition key for a caller, joined by commas.
    fn condition_value(caller: &Caller, action: &'static str, name: &str) -> Option<String> {
        let mut state = State::new("us-east-1".parse().unwrap());
        crate::feature_level::set_level(&mut state, Feature::ServiceConditionKeys.level());
        let context = ConditionSources { state: &state, caller, request: &NoConditions, key: None, action };
        context.values(name).map(|values| match values {
            ConditionValues::One(value) => value.into_owned(),
            ConditionValues::Many(values) => values.join(","),
        })
    }

    fn root() -> Caller {
        Caller::root(&"us-east-1".parse().unwrap(), "111122223333".parse().unwrap())
    }

    /// Catches a `kms:GrantIsForAWSResource` that confuses a service's request with the principal's own.
    #[test]
    fn grant_is_for_aws_resource_only_via_a_service() {
        let name = "kms:grantisforawsresource";
        let mut caller = root();
        assert_eq!(condition_value(&caller, "CreateGrant", name).as_deref(), Some("false"));
        let via = vec!["ec2.us-east-1.amazonaws.com".to_owned()];
        caller.conditions.insert(VIA_SERVICE.to_owned(), via);
        assert_eq!(condition_value(&caller, "CreateGrant", name).as_deref(), Some("true"));
        assert_eq!(condition_value(&caller, "Encrypt", name), None);
    }

    /// Catches wrong values of `aws:ViaAWSService` and `aws:CalledVia`, with which a Deny would match the wrong
    /// requests.
    #[test]
    fn requests_via_a_service_set_the_via_condition_keys() {
        let values_via = |via: Option<&str>| {
            let mut caller = root();
            if let Some(via) = via {
                caller.call_through(via.to_owned());
            }
            ["aws:viaawsservice", "aws:calledvia", "aws:calledviafirst"]
                .map(|name| condition_value(&caller, "Encrypt", name))
        };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(values_via(None), [some("false"), None, None]);
        // Not every service sets `aws:CalledVia`.
        let ec2 = values_via(Some("ec2.us-east-1.amazonaws.com"));
        assert_eq!(ec2, [some("true"), None, None]);
        let name = some("fas.s3.amazonaws.com");
        assert_eq!(values_via(Some("s3.us-east-1.amazonaws.com")), [some("true"), name.clone(), name]);
        let name = some("dynamodb.amazonaws.com");
        let dynamodb = values_via(Some("dynamodb.us-east-1.amazonaws.com"));
        assert_eq!(dynamodb, [some("true"), name.clone(), name]);
    }

    /// Catches session policies or condition values that are lost when a message carries the caller to another Region.
    #[test]
    fn caller_details_survive_a_message_to_another_region() {
        let mut caller = root();
        caller.details.unique_id = "AROAEXAMPLE:s".to_owned();
        caller.details.session_policies = vec!["{}".to_owned(), "[]".to_owned()];
        caller.details.source_ip = Some("192.0.2.1".parse().unwrap());
        caller.details.user_agent = Some("walker".to_owned());
        caller.details.at = Some(UnixMillis(1_700_000_000_500));
        caller.details.secure = true;
        let state = State::new("us-east-1".parse().unwrap());
        let remote_caller = caller.to_message_form(&state);
        assert_eq!(remote_caller.details, Default::default(), "the message form still has caller details");
        let remote_caller = remote_caller.to_local_form(&state, UnixMillis(0));
        assert_eq!(remote_caller.details.unique_id, caller.details.unique_id);
        let policies = &remote_caller.details.session_policies;
        assert_eq!(*policies, caller.details.session_policies);
        for name in ["aws:sourceip", "aws:useragent", "aws:securetransport", "aws:epochtime", "aws:currenttime"] {
            let remote_value = condition_value(&remote_caller, "UpdatePrimaryRegion", name);
            assert!(remote_value.is_some(), "{name}");
            assert_eq!(remote_value, condition_value(&caller, "UpdatePrimaryRegion", name), "{name}");
        }
    }
}
