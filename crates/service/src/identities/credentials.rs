//! Resolves an access key ID to its secret and its caller, so that a request can be authenticated.
//!
//! A *declared* identity is an account, user or role that an operator has created. Its secrets are stored sealed
//! (encrypted under the Region's domain key).

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_crypto::{SessionTokenKey, session_key_version};
use keyrum_state::{
    AccessKey, AccessKeyOwner, AuditDetails, Caller, CallerDetails, ClaimedName, Identity, IdentityName, NoFallback,
    SOURCE_IDENTITY, SessionKey, StoredPolicy, User, access_key_secret_name, session_key_secret_name,
};
use keyrum_types::{AccountId, Region, UnixMillis};
use zeroize::Zeroizing;

use super::ids::is_generated_access_key_id;
use super::reads::IdentityReads;
use super::session::{Session, SessionPrincipal};
use super::{unseal_failed, unusable_secret};
use crate::ServiceError;
use crate::identities::IdentityManager;

/// The session policy that takes the place of a deleted managed policy.
const ALLOW_NOTHING: &str = r#"{"Statement":{"Sid":"DeletedPolicy","Effect":"Allow","NotAction":"*","Resource":"*"}}"#;

/// A secret access key. Clones share the bytes, which are zeroed when the last clone is dropped.
pub type Secret = Arc<Zeroizing<Vec<u8>>>;

/// The result of a successful access key lookup.
pub struct Credentials {
    /// The secret access key, with which the request's signature must be verified.
    pub secret: Secret,
    /// The identity that owns the access key. It contains no details of the request yet.
    pub caller: Caller,
}

/// The reason why an access key lookup failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// The access key does not exist, the session token belongs to another access key, or the session's identity was
    /// deleted.
    #[error("the access key does not exist")]
    Unknown,
    /// No identity has ever had the access key, so an endpoint that accepts any credentials treats it as a root user's.
    #[error("the access key is made up")]
    MadeUp,
    /// The access key looks made up on this node's own state, but may have just been declared.
    #[error("only the latest state can tell whether the access key exists")]
    Unconfirmed,
    /// The access key would be [`Self::MadeUp`], but it has the form of AWS's keys, which `--enforce-iam` rejects.
    #[error("the access key does not exist, and IAM is enforced")]
    NotIssuedHere,
    /// The access key is deactivated.
    #[error("the access key is inactive")]
    Inactive,
    /// The temporary credentials have expired.
    #[error("the credentials have expired")]
    Expired,
    /// The lookup itself failed, so the access key's validity is unknown.
    #[error(transparent)]
    Service(#[from] ServiceError),
}

/// An unsealed secret access key, with the account and ID that it belongs to.
pub(crate) struct UnsealedAccessKey {
    account: AccountId,
    id: Box<str>,
    secret: Secret,
}

impl IdentityManager {
    /// Looks up a permanent access key, or a temporary one with its session token.
    pub(crate) fn credentials(
        &self,
        reads: &mut IdentityReads<'_>,
        access_key: &str,
        token: Option<&str>,
    ) -> Result<Credentials, CredentialError> {
        let found = match token {
            Some(token) => self.temporary_credentials(reads, access_key, token),
            None => self.permanent_credentials(reads, access_key),
        };
        if !matches!(found, Err(CredentialError::Unknown)) {
            return found;
        }

        let claimed = ClaimedName::AccessKey {
            id: access_key,
            has_token: token.is_some(),
            is_issued: is_generated_access_key_id(access_key) || token.is_some_and(is_issued_token),
        };
        Err(match reads.fallback(claimed, self.enforcement()) {
            Ok(()) => CredentialError::MadeUp,
            Err(NoFallback::AllAccountsEnforced) => CredentialError::NotIssuedHere,
            Err(_) => CredentialError::Unknown,
        })
    }

    fn permanent_credentials(&self, reads: &mut IdentityReads<'_>, id: &str) -> Result<Credentials, CredentialError> {
        let (key, owner) = reads.access_key(id).ok_or(CredentialError::Unknown)?;
        if !key.active {
            return Err(CredentialError::Inactive);
        }
        let (account, mut caller) = match owner {
            AccessKeyOwner::Root(root) => (root.account, caller_of_root(reads.region(), root.account)),
            AccessKeyOwner::User(user) => (user.account, caller_of_user(reads.region(), user)),
        };
        caller.details.access_key = id.to_owned();
        let secret = self.access_key_secret(account, key)?;
        Ok(Credentials { secret, caller })
    }

    fn access_key_secret(&self, account: AccountId, key: &AccessKey) -> Result<Secret, ServiceError> {
        let unsealed = self.access_keys.get(
            &key.secret,
            |cached| cached.account == account && *cached.id == *key.id,
            || {
                let name = access_key_secret_name(account, &key.id);
                let secret = self.secrets.keyring().unseal_identity(&name, &key.secret);
                Ok::<_, ServiceError>(UnsealedAccessKey {
                    account,
                    id: key.id.as_str().into(),
                    secret: Arc::new(secret.map_err(|error| unseal_failed(&name, error))?),
                })
            },
        )?;
        Ok(unsealed.secret.clone())
    }

    /// Decrypts a session token and returns its credentials, if the token belongs to `access_key`, has not expired, and
    /// its identity still exists.
    fn temporary_credentials(
        &self,
        reads: &mut IdentityReads<'_>,
        access_key: &str,
        token: &str,
    ) -> Result<Credentials, CredentialError> {
        let version = session_key_version(token).ok_or(CredentialError::Unknown)?;
        let Some(Identity::SessionKey(key)) = reads.get(IdentityName::SessionKey(version)) else {
            return Err(CredentialError::Unknown);
        };

        let unsealed = self.session_key(key)?.open(token);
        let session = unsealed.and_then(|unsealed| Session::from_bytes(&unsealed));
        let session = session.filter(|session| {
            session.access_key == access_key && session.options.is_supported_at(reads.feature_level())
        });
        let session = session.ok_or(CredentialError::Unknown)?;
        if self.world.clock.now() >= session.expires {
            return Err(CredentialError::Expired);
        }
        let caller = caller_of_session(reads, &session).ok_or(CredentialError::Unknown)?;
        let secret = Arc::new(Zeroizing::new(session.secret.as_bytes().to_vec()));
        Ok(Credentials { secret, caller })
    }

    /// Unseals a version of the key that encrypts session tokens.
    pub(crate) fn session_key(&self, key: &SessionKey) -> Result<Arc<SessionTokenKey>, ServiceError> {
        let version = key.version;
        self.session_keys.get(
            &key.secret,
            |cached| cached.version() == version,
            || {
                let name = session_key_secret_name(version);
                let secret = self.secrets.keyring().unseal_identity(&name, &key.secret);
                let secret = secret.map_err(|error| unseal_failed(&name, error))?;
                let key = SessionTokenKey::new(version, &secret);
                key.ok_or_else(|| {
                    unusable_secret(&name, &"the stored key for encrypting STS session tokens has the wrong length")
                })
            },
        )
    }
}

/// Returns whether this or another Keyrum cluster has encrypted a session token. The token in AWS's documentation,
/// which emulators return, starts with the same format byte, but its next bytes are no plausible version.
pub fn is_issued_token(token: &str) -> bool {
    session_key_version(token).is_some_and(|version| version <= u32::from(u16::MAX))
}

/// Returns the `aws:PrincipalTag` condition keys for a caller's tags.
fn tag_conditions<'t>(tags: impl Iterator<Item = (&'t String, &'t String)>) -> BTreeMap<String, Vec<String>> {
    let key = |name: &str| format!("aws:principaltag/{}", name.to_ascii_lowercase());
    tags.map(|(name, value)| (key(name), vec![value.clone()])).collect()
}

fn caller(account: AccountId, arn: String, unique_id: String) -> Caller {
    Caller {
        account,
        arn,
        conditions: BTreeMap::new(),
        grant_tokens: Vec::new(),
        details: CallerDetails { unique_id, ..CallerDetails::default() },
    }
}

/// Returns the caller for the root user of a declared account.
pub(crate) fn caller_of_root(region: &Region, account: AccountId) -> Caller {
    let mut caller = Caller::root(region, account);
    caller.details.unique_id = account.to_string();
    caller
}

pub(crate) fn caller_of_user(region: &Region, user: &User) -> Caller {
    let partition = region.partition();
    Caller {
        conditions: tag_conditions(user.tags.iter()),
        ..caller(user.account, user.arn(partition), user.id.clone())
    }
}

/// Returns the caller of a session, or `None` if the session's identity no longer exists.
pub(crate) fn caller_of_session(reads: &mut IdentityReads<'_>, session: &Session) -> Option<Caller> {
    let account = session.account;
    let caller = match &session.principal {
        SessionPrincipal::Root => {
            reads.get(IdentityName::Account(account))?;
            caller_of_root(reads.region(), account)
        }
        SessionPrincipal::User { name, id } => {
            let user = reads.user(account, name).filter(|user| user.id == *id)?;
            caller_of_user(reads.region(), user)
        }
        SessionPrincipal::Role { name, id, session: session_name } => {
            let role = reads.role(account, name).filter(|role| role.id == *id)?;
            let partition = reads.region().partition();
            let (arn, role_arn) = (role.session_arn(partition, session_name), role.arn(partition));
            let mut caller = caller_of_role(session, arn, role_arn, format!("{id}:{session_name}"));
            // A session tag overrides the role's tag of the same name.
            for (key, values) in tag_conditions(role.tags.iter()) {
                caller.conditions.entry(key).or_insert(values);
            }
            caller
        }
    };
    Some(with_session(reads, caller, session))
}

/// Returns the caller of a role's session, with the session's tags and source identity.
pub(super) fn caller_of_role(session: &Session, arn: String, role_arn: String, unique_id: String) -> Caller {
    let mut caller = caller(session.account, arn, unique_id);
    let options = &session.options;
    let tags = options.tags.iter().map(|(name, value)| (name, value));
    caller.conditions = tag_conditions(tags.clone());
    for (name, value) in tags.filter(|(name, _)| options.transitive_keys.contains(name)) {
        caller.add_transitive_tag(name, value);
    }
    if let Some(source_identity) = &options.source_identity {
        caller.conditions.insert(SOURCE_IDENTITY.to_owned(), vec![source_identity.clone()]);
    }
    caller.details.audit = Some(Box::new(AuditDetails {
        session_role: role_arn,
        session_began: Some(session.issued),
        ..AuditDetails::default()
    }));
    caller
}

/// Adds the condition keys and details that all temporary credentials give their caller.
pub(super) fn with_session(reads: &mut IdentityReads<'_>, mut caller: Caller, session: &Session) -> Caller {
    // Temporary credentials always state whether MFA was used, and Keyrum has no MFA.
    let conditions = [
        ("aws:multifactorauthpresent", vec!["false".to_owned()]),
        ("aws:tokenissuetime", vec![format_date(session.issued)]),
    ];
    let conditions = conditions.map(|(key, values)| (key.to_owned(), values));
    caller.conditions.extend(conditions);
    caller.details.access_key.clone_from(&session.access_key);
    // The state recognizes a session by this prefix, which an ID from another emulator may lack.
    if !session.access_key.starts_with("ASIA") {
        caller.details.access_key.insert_str(0, "ASIA");
    }
    // A deleted policy must still count, because a session without any policy is unrestricted.
    let managed = session.options.policy_arns.iter().map(|arn| {
        let policy = reads.policy_document(arn);
        policy.map_or(ALLOW_NOTHING, StoredPolicy::text).to_owned()
    });
    let inline = session.options.policies.iter().cloned();
    caller.details.session_policies = inline.chain(managed).collect();
    caller
}

/// Formats a time for a condition key, as seconds since 1970, which date conditions accept.
fn format_date(at: UnixMillis) -> String {
    (at.0 / 1000).to_string()
}
