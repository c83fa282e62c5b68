//! Implements the `lag` fault: requests see the Region as it was when the fault was injected.
//!
//! Each node keeps an immutable copy of its state from that moment, and serves reads from it. A write is first decided
//! against that copy, and is rejected without being proposed if it fails there. A write that passes goes through the
//! log as usual, so stale state never authorizes a write and never enters the state machine.
//!
//! A propagation delay hides a new user or role from writes just as a lag does. It hides everything else from them only
//! with `propagation_affects_writes`, because programs may rely on writing to a key that they have just created.

use std::sync::Arc;
use std::time::Duration;

use keyrum_authz::{MalformedPolicy, NamedPrincipal, Policy, PolicyKind};
use keyrum_consensus::ReadMode;
use keyrum_peers::faults::{Capture, CapturedFault, Fault};
use keyrum_state::{Caller, Command, Event, GrantPrincipal, Refusal, State, command, decide};
use tokio::time::timeout;

use crate::faults::FaultEffects;
use crate::faults::hold::HoldCapture;
use crate::request::call_trace::{UsedView, note_view};
use crate::request::policy_errors::PolicyTexts;
use crate::{RequestContext, ServiceError};

/// How long to wait for the Region's latest state. A node without a quorum then uses its own.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(1);

impl FaultEffects {
    /// Returns the Region's latest state, or this node's own if there is no quorum. A `lag` or `hold` fault captures
    /// it.
    pub async fn newest_state(&self) -> Arc<State> {
        let group = &self.group;
        let latest = timeout(CAPTURE_TIMEOUT, group.read(ReadMode::Linearizable)).await;
        let state = latest.ok().and_then(Result::ok);
        state.unwrap_or_else(|| group.state())
    }

    /// Captures the `saved` state, or else the current one, for a `lag` or `hold` fault that is being injected. Returns
    /// `None` for other faults.
    pub async fn capture_for(&self, fault: &Fault, saved: Option<Arc<State>>) -> Option<Capture> {
        if !fault.captures_state() {
            return None;
        }
        let state = match saved {
            Some(state) => state,
            None => self.newest_state().await,
        };
        Self::capture(fault, state)
    }

    /// Returns what a fault keeps of the Region's state at its injection, if anything.
    pub fn capture(fault: &Fault, state: Arc<State>) -> Option<Capture> {
        Some(match fault {
            _ if !fault.captures_state() => return None,
            Fault::Hold { key, pending_rotations } => {
                Arc::new(HoldCapture::new(state, key.clone(), *pending_rotations))
            }
            _ => state,
        })
    }

    /// Returns whether a `lag` fault is active on this node. It affects the requests whose read mode is `eventual`.
    pub fn is_lagging(&self) -> bool {
        self.oldest_lag().is_some()
    }

    fn oldest_lag(&self) -> Option<CapturedFault> {
        let faults = self.injected.as_ref()?;
        let lags = faults.captured_faults(|fault| *fault == Fault::Lag);
        lags.into_iter().next()
    }

    /// Returns the old state, if a read in this mode lags.
    pub(crate) fn lagging_state(&self, mode: ReadMode) -> Option<Arc<State>> {
        if mode != ReadMode::Eventual {
            return None;
        }
        let lag = self.oldest_lag()?;
        note_view(UsedView::Lag);
        lag.capture.downcast().ok()
    }

    /// Returns the state that a read in this mode sees, if a lag or a propagation delay makes it stale on purpose.
    pub(crate) fn stale_state(&self, mode: ReadMode) -> Option<Arc<State>> {
        if mode != ReadMode::Eventual {
            return None;
        }
        match self.oldest_lag() {
            Some(lag) => lag.capture.downcast().ok(),
            None => self.group.delayed_state(),
        }
    }

    /// Counts a committed command as an effect of every active lag, unless its events change nothing for clients. A
    /// lag without such a write shows the latest state, however many requests read it.
    pub(crate) fn count_hidden_write(&self, events: &[Event]) {
        let Some(faults) = &self.injected else { return };
        if !events.iter().all(is_bookkeeping) {
            faults.captured_faults(|fault| *fault == Fault::Lag).iter().for_each(CapturedFault::count_effect);
        }
    }

    /// Returns the error of a call that the stale state has rejected, and notes that for the call log.
    pub(crate) fn stale_rejection(&self, refusal: Refusal) -> ServiceError {
        note_view(if self.is_lagging() { UsedView::Lag } else { UsedView::Read(ReadMode::Eventual) });
        refusal.into()
    }

    /// Fails if a command depends on a write that the `stale` state lacks.
    pub(crate) async fn check_visible(
        &self,
        stale: &State,
        caller: &Caller,
        command: &Command,
    ) -> Result<(), ServiceError> {
        if self.is_lagging() || self.propagation_affects_writes {
            match decide(stale, Some(caller), self.world.clock.now(), command) {
                // Ignore these refusals. They come from an outdated domain key version or feature level in the old
                // state, and not from a write that the caller made.
                Ok(_) | Err(Refusal::DomainKeyRetired { .. } | Refusal::FeatureLevelTooLow { .. }) => {}
                Err(refusal) => return Err(self.stale_rejection(refusal)),
            }
        }

        // In the stale state, a hidden user or role looks like a name that was never seen, which would be accepted.
        let named = principals_of(command);
        if named.is_empty() {
            return Ok(());
        }
        let newest = self.newest_state().await;
        let is_hidden =
            |arn: &String| newest.principal_id(arn).is_some_and(|id| !stale.principal_exists(&id, self.enforcement));
        match (named.into_iter().find(is_hidden), command) {
            (None, _) => Ok(()),
            (Some(arn), Command::CreateGrant(_)) => Err(self.stale_rejection(Refusal::NoSuchPrincipal { arn })),
            (Some(_), _) => Err(self.stale_rejection(Refusal::MalformedPolicy(MalformedPolicy::InvalidPrincipals))),
        }
    }
}

/// Returns whether an event changes nothing that a client can read, so that a lag hides no write with it.
fn is_bookkeeping(event: &Event) -> bool {
    matches!(
        event,
        Event::KeyUsesRecorded { .. }
            | Event::ClockAdvanced { .. }
            | Event::ClockConfirmed { .. }
            | Event::DomainKeyAnnounced { .. }
            | Event::DomainKeyConfirmed { .. }
            | Event::DomainKeyActivated { .. }
            | Event::DomainKeyAbandoned { .. }
            | Event::DomainKeyWithdrawn { .. }
            | Event::DomainKeyDestroyed { .. }
            | Event::SecretsResealed { .. }
            | Event::BackingKeyCleanupFinished { .. }
            | Event::FeatureLevelRaised { .. }
            | Event::UpgradeCompleted
            | Event::JoinCompleted
            | Event::MessagesSent { .. }
            | Event::MessageApplied { .. }
            | Event::MessagesDelivered { .. }
            | Event::ChannelResumed { .. }
            | Event::IdentitiesShared { .. }
            | Event::IdentitiesAwaited { .. }
    )
}

/// Returns the ARNs of the principals that a command's key policy or grant names.
fn principals_of(command: &Command) -> Vec<String> {
    let mut arns = Vec::new();
    if let Command::CreateGrant(command::CreateGrant { terms, .. }) = command {
        for principal in [&terms.grantee].into_iter().chain(&terms.retiring) {
            if let GrantPrincipal::Aws(arn) = principal {
                arns.push(arn.clone());
            }
        }
    }
    let texts = PolicyTexts::of(command);
    for policy in texts.iter().flat_map(|text| Policy::parse(text, PolicyKind::Key)) {
        for principal in policy.named_principals() {
            if let NamedPrincipal::Arn(arn) = principal {
                arns.push(arn.clone());
            }
        }
    }
    arns
}

impl RequestContext {
    /// Returns the context for a request that may bring a grant token, which exempts it from any lag.
    #[must_use]
    pub fn with_token(&self, has_token: bool) -> Self {
        Self { mode: if has_token { ReadMode::Linearizable } else { self.mode }, ..self.clone() }
    }
}
