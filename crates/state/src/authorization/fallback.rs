//! Decides when a name that no identity has may act with a root user's permissions.
//!
//! Drop-in use depends on this *fallback*: `test`/`test` is the root user, and Terraform assumes a role that nobody has
//! created. A permission test must never pass because of it, so it has one rule, [`State::fallback`]:
//!
//! **Fall back to root only for a name that Keyrum has never seen, in an account that nobody asked it to enforce.**
//!
//! An account is *enforced* if it is declared, or if the node runs with `--enforce-iam`. That switch is a setting of the
//! node and not part of the state, so a reset, a restore or a new Region cannot lose it. Each command carries it in its
//! caller: see [`Caller::enforce_iam`].
//!
//! A role's session needs more: see [`State::session_fallback`].

use keyrum_types::{AccountId, ArnParts};

use crate::Feature;
use crate::data::caller::Caller;
use crate::data::identity::IdentityName;
use crate::state::State;

/// The prefixes of the access key IDs that AWS issues, and of those that LocalStack issues in their place.
const ISSUED_PREFIXES: [&str; 4] = ["AKIA", "ASIA", "LKIA", "LSIA"];

/// The access key ID in AWS's documentation, which many setups use as a placeholder.
const EXAMPLE_ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";

/// The name of the policy that denies KMS to a principal whose change in the upstream's IAM could not be copied. It is
/// also the `Sid` in the trust policy of a role that was created only to hold that policy.
pub const NOT_APPLIED: &str = "KeyrumNotApplied";

/// Returns whether an access key ID has the form of one that AWS or another emulator has issued.
pub fn looks_issued(id: &str, has_token: bool) -> bool {
    // With a token, the example key is a session that another emulator has issued.
    (has_token || id != EXAMPLE_ACCESS_KEY) && ISSUED_PREFIXES.iter().any(|prefix| id.starts_with(prefix))
}

/// The accounts in which only existing users and roles count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Enforcement {
    /// The accounts that an identity file has declared.
    #[default]
    DeclaredAccounts,
    /// Every account, as with `--enforce-iam`.
    AllAccounts,
    /// The declared accounts, and any principal counts as existing in the others. Seed keys are created before the IAM
    /// API can create the roles that they name, and a seed file must not stop a cluster from starting later.
    SeedFile,
}

/// A name that a request uses for its caller or for a principal.
#[derive(Debug, Clone, Copy)]
pub enum ClaimedName<'a> {
    /// An access key.
    AccessKey {
        /// The access key ID.
        id: &'a str,
        /// Whether the request has a session token.
        has_token: bool,
        /// Whether the ID or the token has a form that only Keyrum generates.
        is_issued: bool,
    },
    /// A user, by account and name without the path.
    User(AccountId, &'a str),
    /// A role, by account and name without the path.
    Role(AccountId, &'a str),
}

/// The reason why a name does not fall back to a root user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoFallback {
    /// An identity has the name, perhaps with another path or in another case.
    Exists,
    /// An identity had the name.
    Deleted,
    /// An identity file has declared the account.
    AccountDeclared,
    /// `--enforce-iam` is on.
    AllAccountsEnforced,
    /// Seed files define roles in the account, and none of them mentions this one.
    NotInSeedFiles,
    /// The name is a [misspelling](State::misspelled_role). Only a new session is rejected for this.
    Misspelled,
    /// The upstream has the role, and Keyrum only a placeholder.
    NotCopied,
}

impl State {
    /// Checks whether the sessions of a role that does not exist have a root user's permissions.
    ///
    /// Unlike [`fallback`](Self::fallback), this heeds the seed files. A policy may still name any role, because a
    /// template that names an administrator's role must load. No logged command depends on the result.
    pub fn session_fallback(&self, account: AccountId, name: &str, enforcement: Enforcement) -> Result<(), NoFallback> {
        if self.role(account, name).is_some_and(|role| role.trust.text().contains(NOT_APPLIED)) {
            return Err(NoFallback::NotCopied);
        }
        self.fallback(ClaimedName::Role(account, name), enforcement)?;
        if self.stacks().omits_role(account, name) { Err(NoFallback::NotInSeedFiles) } else { Ok(()) }
    }

    /// Checks whether a name falls back to a root user.
    pub fn fallback(&self, claimed: ClaimedName<'_>, enforcement: Enforcement) -> Result<(), NoFallback> {
        let enforces_all = enforcement == Enforcement::AllAccounts;
        let (exists, is_deleted, is_declared, is_enforced) = match claimed {
            // A made-up access key names no user, so it stays the root user of an enforced account.
            ClaimedName::AccessKey { id, has_token, is_issued } => (
                self.access_key(id).is_some(),
                is_issued || self.access_key_deletion(id).is_some(),
                has_token && self.accounts().next().is_some(),
                enforces_all && looks_issued(id, has_token),
            ),
            ClaimedName::User(account, name) | ClaimedName::Role(account, name) => {
                let name = match claimed {
                    ClaimedName::User(..) => IdentityName::User(account, name.to_owned()),
                    _ => IdentityName::Role(account, name.to_owned()),
                };
                (
                    self.identity(&name).is_some(),
                    self.deletion_revision(&name).is_some(),
                    self.account_is_declared(account),
                    enforces_all,
                )
            }
        };

        let reasons = [
            (exists, NoFallback::Exists),
            (is_deleted, NoFallback::Deleted),
            (is_declared, NoFallback::AccountDeclared),
            (is_enforced, NoFallback::AllAccountsEnforced),
        ];
        let reason = reasons.into_iter().find(|(applies, _)| *applies);
        reason.map_or(Ok(()), |(_, reason)| Err(reason))
    }

    /// Returns the enforcement that applies to a caller's command.
    pub(crate) fn enforcement_for(&self, caller: &Caller) -> Enforcement {
        if caller.acts_for_seed_file() {
            Enforcement::SeedFile
        } else if self.has(Feature::Enforcement) && caller.is_iam_enforced() {
            Enforcement::AllAccounts
        } else {
            Enforcement::DeclaredAccounts
        }
    }

    /// Returns whether the rules of enforced accounts apply to the account of a command's caller.
    pub(crate) fn enforces_account_of(&self, caller: &Caller) -> bool {
        self.enforcement_for(caller) == Enforcement::AllAccounts
            || self.has(Feature::Enforcement) && self.account_is_declared(caller.account)
    }

    /// Returns whether a policy or a grant may name `principal`. A principal is an account ID, a unique ID, or the ARN
    /// of an account root, a user, a role, a role session or a federated user.
    ///
    /// A user or role must exist, unless its name falls back. A role's session can have any name.
    pub fn principal_exists(&self, principal: &str, enforcement: Enforcement) -> bool {
        if principal.parse::<AccountId>().is_ok() {
            return true;
        }
        if !principal.starts_with("arn:") {
            // A role's unique ID may be followed by a colon and a session name.
            let id = principal.split(':').next().unwrap_or_default();
            return self.identity_with_id(id).is_some();
        }

        let Some(ArnParts { partition, service, account, resource, .. }) = ArnParts::parse(principal) else {
            return false;
        };
        let Ok(account) = account.parse::<AccountId>() else {
            return false;
        };
        if !self.allows_partition(partition) {
            return false;
        }

        let is_lenient = !self.has(Feature::Enforcement) || enforcement == Enforcement::SeedFile;
        if is_lenient && !self.account_is_declared(account) {
            return true;
        }

        let falls_back = |claimed| self.fallback(claimed, enforcement).is_ok();
        match (service, &resource.split('/').collect::<Vec<_>>()[..]) {
            ("iam", ["root"]) | ("sts", ["federated-user", _, ..]) => true,
            ("iam", ["user", .., name]) => {
                let user = self.user(account, name);
                user.is_some_and(|user| user.has_arn(partition, principal))
                    || falls_back(ClaimedName::User(account, name))
            }
            ("iam", ["role", .., name]) => {
                let role = self.role(account, name);
                role.is_some_and(|role| role.arn(partition) == principal)
                    || falls_back(ClaimedName::Role(account, name))
            }
            ("sts", ["assumed-role", name, ..]) => {
                self.role(account, name).is_some() || falls_back(ClaimedName::Role(account, name))
            }
            // No caller has such an ARN, so only an enforced account rejects it.
            _ => enforcement == Enforcement::DeclaredAccounts && !self.account_is_declared(account),
        }
    }
}
