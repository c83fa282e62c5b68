//! The subcommands of `keyrum identity`.

use std::path::PathBuf;

use clap::Subcommand;
use keyrum_types::AccountId;

use super::{ClusterSelector, CreateSession};

/// A NAME is 111122223333, 111122223333:user/ada, 111122223333:role/ops, or an ARN.
#[derive(Debug, Subcommand)]
pub(crate) enum Identity {
    /// List accounts, users, roles and their access key IDs
    List {
        /// List only this account
        #[arg(long, value_name = "12 DIGITS")]
        account: Option<AccountId>,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Print an account, user, role or organization as JSON, including its policies
    Show {
        /// Account, user or role, such as 111122223333, ada, user/ada, 111122223333:user/ada or an ARN, or the
        /// organization's ID
        name: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Create or replace the identities in a TOML file; identities not in the file are kept
    Apply {
        /// Identities file, in the same format as for `keyrum dev --identities`
        file: PathBuf,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Delete a user, a role, an account that has no users or roles, or the organization by its ID
    ///
    /// The identity's access keys and sessions stop working. An identity that you create later with the same name is a
    /// different principal, so policies and grants that named the deleted identity do not apply to it.
    Delete {
        /// Account, user or role, such as 111122223333, ada, user/ada, 111122223333:user/ada or an ARN
        name: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Create an access key for a user or an account's root user, and print its secret once
    CreateAccessKey {
        /// Account or user, such as 111122223333, ada, user/ada, 111122223333:user/ada or an ARN
        name: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Create a session of a role, as the AWS service that the role trusts would, and print its credentials
    ///
    /// Use this command to test as a role, such as a Lambda function's, without editing its trust policy. That policy
    /// must allow an AWS service or the role's own account, and its conditions apply. The cluster must accept any
    /// credentials, as `keyrum dev` does by default.
    CreateSession(CreateSession),
    /// Enable a disabled access key
    EnableAccessKey {
        /// Access key ID, such as AKIA...
        id: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Disable an access key, so that requests signed with it are rejected
    DisableAccessKey {
        /// Access key ID, such as AKIA...
        id: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Delete an access key
    DeleteAccessKey {
        /// Access key ID, such as AKIA...
        id: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// End all sessions of declared users and roles, by replacing the key that encrypts session tokens
    RotateSessionKey(ClusterSelector),
    /// Attach a policy to a user or role, replacing any policy with the same name
    PutPolicy {
        /// User or role, such as ops, role/ops, 111122223333:role/ops or an ARN
        name: String,
        /// Name of the policy
        policy: String,
        /// File that contains the policy document in JSON
        file: PathBuf,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
    /// Remove a policy from a user or role
    DeletePolicy {
        /// User or role, such as ops, role/ops, 111122223333:role/ops or an ARN
        name: String,
        /// Name of the policy
        policy: String,
        #[command(flatten)]
        cluster: ClusterSelector,
    },
}
