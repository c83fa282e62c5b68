//! Evaluates what a request would do, and why, without executing it.
//!
//! A dry run executes the real operation up to the point where it would change something or contact another system. The
//! authorization decisions that it makes on the way can be collected as evidence.

use std::future::poll_fn;
use std::pin::pin;

use keyrum_authz::{Evidence, collect_evidence};
use keyrum_state::{Caller, IdentityName, State};
use keyrum_types::{AccountId, UnixMillis};
use zeroize::Zeroizing;

use crate::identities::{
    IdentityManager, IdentityReads, Session, SessionPrincipal, caller_of_root, caller_of_session, caller_of_user,
    undeclared,
};

/// Awaits a future, and also returns the evidence behind the authorization decisions that it made.
pub async fn with_evidence<T>(future: impl Future<Output = T>) -> (T, Vec<Evidence>) {
    let (mut future, mut evidence) = (pin!(future), Vec::new());
    let output = poll_fn(|context| collect_evidence(&mut evidence, || future.as_mut().poll(context))).await;
    (output, evidence)
}

/// Creates the callers of requests that nobody has sent.
#[derive(Clone, Copy)]
pub struct HypotheticalCallers<'s> {
    /// The state that has the identities.
    pub state: &'s State,
    /// When their sessions are issued.
    pub now: UnixMillis,
}

impl IdentityManager {
    /// Returns the hypothetical callers of a state, whose sessions begin now.
    pub fn hypothetical<'s>(&self, state: &'s State) -> HypotheticalCallers<'s> {
        let now = self.world.clock.now();
        HypotheticalCallers { state, now }
    }
}

impl HypotheticalCallers<'_> {
    /// Returns the caller for an identity, without any details of a request. A role acts through a session of the given
    /// name.
    ///
    /// Returns `None` if the identity does not exist. An undeclared account, which no operator has created, has only
    /// its root user.
    pub fn caller_for_identity(&self, name: &IdentityName, session: &str) -> Option<Caller> {
        let state = self.state;
        match name {
            IdentityName::Account(account) if state.account_is_declared(*account) => {
                Some(caller_of_root(state.region(), *account))
            }
            IdentityName::Account(account) => Some(Caller::root(state.region(), *account)),
            IdentityName::User(account, name) => {
                state.user(*account, name).map(|user| caller_of_user(state.region(), user))
            }
            IdentityName::Role(account, name) => {
                let role = SessionPrincipal::Role {
                    name: name.clone(),
                    id: state.role(*account, name)?.id.clone(),
                    session: session.to_owned(),
                };
                caller_of_session(&mut IdentityReads::new(state, Vec::new()), &self.bare_session(*account, role))
            }
            IdentityName::SessionKey(_)
            | IdentityName::Policy(..)
            | IdentityName::Group(..)
            | IdentityName::InstanceProfile(..)
            | IdentityName::Organization
            | IdentityName::AccessKey(_) => None,
        }
    }

    /// Returns the caller of a session of a role that is not declared.
    pub fn undeclared_caller(&self, account: AccountId, role_arn: &str, session: &str) -> Option<Caller> {
        let session = self.bare_session(account, undeclared::session_principal(role_arn, session));
        undeclared::caller(&mut IdentityReads::new(self.state, Vec::new()), &session)
    }

    /// Returns a session without credentials, policies or tags.
    fn bare_session(&self, account: AccountId, principal: SessionPrincipal) -> Session {
        let now = self.now;
        Session {
            access_key: String::new(),
            secret: Zeroizing::default(),
            account,
            principal,
            issued: now,
            expires: now,
            options: Default::default(),
        }
    }
}
