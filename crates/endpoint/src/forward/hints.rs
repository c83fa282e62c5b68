//! Explains the errors whose cause is in the upstream's IAM, which the messages of AWS cannot name.
//!
//! One cause is a write that Keyrum could not copy. The other is an upstream with another default account: moto creates
//! a user in 123456789012, where that user finds none of the keys that the test has created in 000000000000.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_runtime::lock;
use keyrum_server::ApiError;
use keyrum_types::{AccountId, ArnParts};

use super::Upstream;

/// The errors that an identity in the wrong account, or with too few permissions, can cause.
const EXPLAINED_ERRORS: [&str; 3] = ["AccessDenied", "AccessDeniedException", "NotFoundException"];

/// What the forwarded writes since the start have shown.
#[derive(Default)]
pub(super) struct Hints {
    /// Why KMS denies a user or role, by its name.
    denials: BTreeMap<String, String>,
    mismatch: Option<Mismatch>,
}

/// The two accounts of one caller.
struct Mismatch {
    upstream: AccountId,
    cluster: AccountId,
    /// The roles that are therefore in the upstream's account.
    roles: BTreeSet<String>,
}

impl Mismatch {
    fn sentence(&self) -> String {
        let Self { upstream, cluster, .. } = self;
        format!(
            "The upstream (--forward) creates users and roles in the account {upstream}, but the cluster's account is \
             {cluster}. Start Keyrum with --account {upstream}, or moto with MOTO_ACCOUNT_ID={cluster}."
        )
    }
}

impl Hints {
    /// Records that KMS denies a principal, because Keyrum could not apply `action`. The first cause is the one to fix.
    pub(super) fn add_denial(&mut self, principal: String, action: &str, cause: &ApiError) {
        self.denials.entry(principal).or_insert_with_key(|principal| {
            format!(
                "KMS denies {principal}, because Keyrum could not copy the upstream's {action} ({}: {}). Correct \
                 that, and create {principal} again.",
                cause.code, cause.message
            )
        });
    }

    pub(super) fn remove_denial(&mut self, principal: &str) {
        self.denials.remove(principal);
    }

    /// Records that the upstream has executed a write, perhaps to a `role`, in another account than the cluster would.
    pub(super) fn add_mismatch(&mut self, upstream: AccountId, cluster: AccountId, role: Option<String>) {
        let mismatch = self.mismatch.get_or_insert_with(|| Mismatch { upstream, cluster, roles: BTreeSet::new() });
        mismatch.roles.extend(role);
    }
}

impl Upstream {
    /// Returns an error of KMS or STS, with the causes in the upstream's IAM that its message points to.
    pub(crate) fn explain(&self, mut error: ApiError) -> ApiError {
        if !EXPLAINED_ERRORS.contains(&error.code) {
            return error;
        }

        let hints = lock(&self.iam.hints);
        let caller = error.message.strip_prefix("User: ").and_then(|rest| rest.split(' ').next()).unwrap_or_default();
        let denial = caller.split('/').skip(1).find_map(|name| hints.denials.get(name).cloned());
        let mismatch = hints.mismatch.as_ref().filter(|both| error.message.contains(&format!(":{}:", both.upstream)));
        for sentence in denial.into_iter().chain(mismatch.map(Mismatch::sentence)) {
            error.message = format!("{}. {sentence}", error.message.trim_end_matches('.')).into();
        }
        error
    }

    /// Fails if a role that Keyrum does not have is one that the upstream has put into its own account. Its session
    /// would have a root user's permissions instead of the role's.
    pub(crate) fn check_undeclared_role(&self, arn: &str) -> Result<(), ApiError> {
        let hints = lock(&self.iam.hints);
        let (Some(mismatch), Some(role)) = (&hints.mismatch, ArnParts::parse(arn)) else { return Ok(()) };
        let name = role.resource.rsplit('/').next().unwrap_or_default();
        if role.account.parse().ok() != Some(mismatch.cluster) || !mismatch.roles.contains(name) {
            return Ok(());
        }
        let message = format!("The role {arn} does not exist. {}", mismatch.sentence());
        Err(ApiError { status: 403, ..ApiError::client("AccessDenied", message) })
    }
}
