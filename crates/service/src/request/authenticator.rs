//! Builds a request's caller from one state, without waiting, and records the identities that this took.
//!
//! The state is normally the node's own, so the result is only a guess. `LogClient` checks their revisions against the
//! state that decides the request, and the endpoint repeats a rejection on the latest state before it reports it.

use std::cell::RefCell;
use std::sync::Arc;

use keyrum_state::{Caller, IdentityName, State};
use keyrum_types::planted::{self, Bug};

use crate::identities::{CredentialError, Credentials, IdentityManager, IdentityReads, undeclared};
use crate::operations::sts::lasting::{self, SelectedRole};

/// Authenticates one attempt of a request.
pub struct Authenticator<'m> {
    manager: &'m IdentityManager,
    state: Arc<State>,
    /// Whether `state` comes from a linearizable read that this request has made.
    is_latest: bool,
    revisions: RefCell<Vec<(IdentityName, u64)>>,
}

impl<'m> Authenticator<'m> {
    pub(crate) fn new(manager: &'m IdentityManager, state: Arc<State>, is_latest: bool) -> Self {
        Self { manager, state, is_latest, revisions: RefCell::default() }
    }

    /// Looks up a permanent access key, or a temporary one with its session token. The request's signature must still be
    /// verified with the secret.
    pub fn credentials(&self, access_key: &str, token: Option<&str>) -> Result<Credentials, CredentialError> {
        match self.with_reads(|reads| self.manager.credentials(reads, access_key, token)) {
            Err(CredentialError::MadeUp) if !self.is_latest && self.may_be_newly_declared(access_key) => {
                Err(CredentialError::Unconfirmed)
            }
            found => found,
        }
    }

    /// Returns the caller behind a token for which [`is_unverified_token`](crate::is_unverified_token) holds. `client`
    /// has the access key and the connection of the request.
    pub fn unverified_session(&self, client: &Caller, token: &str) -> Result<Caller, CredentialError> {
        let now = self.manager.world.clock.now();
        self.with_reads(|reads| {
            if undeclared::is_undeclared_token(token) {
                undeclared::caller_of_token(reads, &client.details.access_key, token, now)
            } else {
                lasting::caller_of_token(reads, client, token, now)
            }
        })
    }

    /// Returns the session of a selected role that takes the place of `client` for one request.
    pub fn selected_session(&self, client: &Caller, role: &SelectedRole) -> Result<Caller, CredentialError> {
        let now = self.manager.world.clock.now();
        // The test packages request their sessions there, so the trust policy gives the same result for both.
        let issued_in = self.manager.identity_home();
        self.with_reads(|reads| role.caller(reads, client, issued_in, now)).ok_or(CredentialError::Unknown)
    }

    /// Returns the revisions on which the request's final `caller` is based.
    pub fn finish(&self, caller: &Caller) -> Result<Vec<(IdentityName, u64)>, CredentialError> {
        // An unverified token can claim a revoked access key. Every view would reject it, however often it is retried.
        if self.is_latest && !self.state.credentials_are_valid(caller) {
            return Err(CredentialError::Unknown);
        }
        if planted::is(Bug::StaleCallerTrusted) {
            return Ok(Vec::new());
        }
        Ok(self.revisions.take())
    }

    fn with_reads<T>(&self, build: impl FnOnce(&mut IdentityReads<'_>) -> T) -> T {
        let mut reads = IdentityReads::new(&self.state, self.revisions.take());
        let built = build(&mut reads);
        self.revisions.replace(reads.into_revisions());
        built
    }

    /// Returns whether an unknown ID has the form that AWS generates, in a cluster where an identity file could have just
    /// declared it. Other IDs must keep working without a quorum.
    fn may_be_newly_declared(&self, access_key: &str) -> bool {
        access_key.len() == 20 && access_key.starts_with("AKIA") && self.state.accounts().next().is_some()
    }
}
