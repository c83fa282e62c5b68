//! Reads the Region's state and proposes commands, for callers and for the Region itself.
//!
//! An operation has three ways to a state: `read` returns a view, `preview` decides a command on the latest view, and
//! `propose` has the log decide it. Each fails with [`ServiceError::StaleCaller`] if the request's caller was built from
//! other identities than that state has.

mod feature_gate;

use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::{Group, ProposalResult, ReadMode};
use keyrum_runtime::{Span, World};
use keyrum_state::command::RecordStackResources;
use keyrum_state::{
    Caller, CallerDetails, Command, Enforcement, Event, Feature, Refusal, StackResource, State, decide,
};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, LogIndex, Mechanism};
use tokio::time::{Instant, timeout, timeout_at};

use crate::faults::FaultEffects;
use crate::request::call_trace::{UsedView, note_entry, note_view};
use crate::request::policy_errors::PolicyTexts;
use crate::request::retry::Retry;
use crate::secrets::Secrets;
use crate::{RequestContext, ServiceError, Settings};

/// How long to wait for a feature level (a version of the state machine rules). A new cluster needs a few seconds to
/// learn that all of its nodes support it.
const FEATURE_LEVEL_WAIT: Duration = Duration::from_secs(30);

/// Reads from and writes to the Region's Raft log.
pub struct LogClient {
    group: Group,
    pub(crate) world: World,
    pub(crate) faults: Arc<FaultEffects>,
    pub(crate) secrets: Arc<Secrets>,
    enforcement: Enforcement,
}

/// The events that a command would cause, and the view on which that was decided.
pub(crate) struct Preview {
    pub(crate) view: Arc<State>,
    pub(crate) events: Vec<Event>,
}

impl LogClient {
    pub(crate) fn new(
        group: &Group,
        world: &World,
        settings: &Settings,
        faults: &Arc<FaultEffects>,
        secrets: &Arc<Secrets>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            world: world.clone(),
            faults: faults.clone(),
            secrets: secrets.clone(),
            enforcement: settings.enforcement,
        })
    }

    /// Returns a view of the state in the request's read mode.
    pub(crate) async fn read(&self, ctx: &RequestContext) -> Result<Arc<State>, ServiceError> {
        self.read_with_mode(ctx, ctx.mode).await
    }

    /// Returns the state on which a write makes the checks that precede its command. Whatever the read mode is, only
    /// the `lag` fault makes it stale.
    pub(crate) async fn read_for_write(&self, ctx: &RequestContext) -> Result<Arc<State>, ServiceError> {
        match self.faults.lagging_state(ctx.mode) {
            Some(state) => Ok(state),
            None => self.read_with_mode(ctx, ReadMode::Linearizable).await,
        }
    }

    /// Returns a view of the state that is as recent as `mode` requires.
    ///
    /// An eventual read, and thus one under the `lag` fault, does not check the caller. Its view is no newer than the
    /// caller, and `IdentityManager::check_caller` has checked that the credentials are visible.
    async fn read_with_mode(&self, ctx: &RequestContext, mode: ReadMode) -> Result<Arc<State>, ServiceError> {
        if let Some(view) = &ctx.pinned_view {
            let is_valid = view.credentials_are_valid(&ctx.caller);
            return if is_valid { Ok(view.clone()) } else { Err(Refusal::CredentialsInvalid.into()) };
        }
        if let Some(state) = self.faults.lagging_state(mode) {
            ctx.trace.record_view(&state);
            return Ok(state);
        }

        note_view(UsedView::Read(mode));
        let view = match take_retry_view(ctx) {
            Some(view) if mode != ReadMode::Eventual => view,
            _ => {
                let _span = Span::begin("read");
                self.group.read_for_client(mode).await?
            }
        };

        ctx.trace.record_view(&view);
        if mode == ReadMode::Eventual || has_same_caller(&view, ctx) {
            Ok(view)
        } else {
            Err(ServiceError::StaleCaller)
        }
    }

    /// Returns the latest state, whatever the request's read mode is.
    pub(crate) async fn read_latest(&self, ctx: &RequestContext) -> Result<Arc<State>, ServiceError> {
        self.read_with_mode(ctx, ReadMode::Linearizable).await
    }

    /// Returns what this node has applied, without a read. It may be stale, so it must decide nothing.
    pub(crate) fn applied_state(&self) -> Arc<State> {
        self.group.state()
    }

    /// Reads the view on which a request is authenticated again. Concurrent reads share a round, so a node has only one
    /// in flight, however many invalid credentials arrive.
    pub async fn read_for_retry(&self, retry: &Retry) -> Result<(), ServiceError> {
        CodeProbe::CredentialsRechecked.hit();
        retry.set_view(self.group.read_for_client(ReadMode::Linearizable).await?);
        Ok(())
    }

    /// Returns a view of the state for a request that may include grant tokens.
    ///
    /// A grant token refers to a grant that this node may not have applied yet, so any token makes the read
    /// linearizable.
    pub(crate) async fn read_with_grant_tokens(
        &self,
        ctx: &RequestContext,
        grant_tokens: &[String],
    ) -> Result<Arc<State>, ServiceError> {
        let has_token = !grant_tokens.is_empty() && !planted::is(Bug::GrantTokenIgnored);
        self.read_with_mode(ctx, if has_token { ReadMode::Linearizable } else { ctx.mode }).await
    }

    /// Decides a command on the latest state, without changing anything. This rejects a request before slow or external
    /// work, but its proposal still decides. The command's secrets are resealed if their domain key version is retired.
    pub(crate) async fn preview(&self, ctx: &RequestContext, command: &mut Command) -> Result<Preview, ServiceError> {
        let caller = self.admit(ctx, command).await?;
        let view = self.read_latest(ctx).await?;
        let now = self.world.clock.now();

        let mut outcome = decide(&view, Some(&caller), now, command);
        if let Err(Refusal::DomainKeyRetired { active_version, .. }) = outcome
            && self.secrets.reseal_command(command, Some(caller.account), active_version).await
        {
            outcome = decide(&view, Some(&caller), now, command);
        }
        Ok(Preview { events: outcome?, view })
    }

    /// Returns a command's refusal in the latest state, or [`ServiceError::DryRun`] if it would succeed.
    pub(crate) async fn dry_run(&self, ctx: &RequestContext, mut command: Command) -> ServiceError {
        let ctx = RequestContext { mode: ReadMode::Linearizable, ..ctx.clone() };
        self.preview(&ctx, &mut command).await.err().unwrap_or(ServiceError::DryRun)
    }

    /// Proposes a caller's command, and returns the events that it caused.
    ///
    /// Every write moves this future, so it and the functions below box their rare paths.
    pub(crate) async fn propose(&self, ctx: &RequestContext, command: Command) -> Result<Vec<Event>, ServiceError> {
        Ok(self.propose_with_index(ctx, command).await?.1)
    }

    /// Proposes a caller's command, and returns its log index and the events that it caused.
    pub(crate) async fn propose_with_index(
        &self,
        ctx: &RequestContext,
        command: Command,
    ) -> Result<(LogIndex, Vec<Event>), ServiceError> {
        if ctx.dry_run {
            return Err(Box::pin(self.dry_run(ctx, command)).await);
        }

        let mut caller = self.admit(ctx, &command).await?;
        if self.world.switches().is_off(Mechanism::LogAuthorization) {
            self.authorize_locally(&caller, &command)?;
        }

        // The revisions are attached at every level, because this node's level may be stale. While the log ignores them,
        // a read still catches every change that was acknowledged before the request.
        caller.require_revisions(&ctx.based_on);
        if !ctx.based_on.is_empty() && !self.group.state().has(Feature::CallerRevisions) {
            Box::pin(self.read_latest(ctx)).await?;
        }

        let has_audit_details = caller.details.audit.is_some();
        let target_key = command.target_key();
        let checks_alias_first = matches!(command, Command::CreateAlias(_) | Command::UpdateAlias(_));
        let applied = self.propose_for(Some(caller), command).await?;
        let command_key = match applied.outcome {
            Err(Refusal::CredentialsInvalid | Refusal::IdentityChanged { .. }) => {
                return Err(ServiceError::StaleCaller);
            }
            Err(Refusal::NoSuchKey { .. }) => None,
            Err(Refusal::WrongState { key, .. }) => Some(key),
            Err(_) if checks_alias_first => None,
            _ => target_key,
        };

        note_entry(&applied, command_key);
        ctx.trace.record_command_key(command_key);
        let events = applied.outcome?;
        if has_audit_details && !events.is_empty() {
            ctx.trace.record_log_index(applied.index);
        }
        Ok((applied.index, events))
    }

    /// Returns a view that includes the committed entry at `index`, to build the response from. The caller is not checked
    /// again, because the request has taken effect. For the same reason, a failure is an unknown outcome.
    pub(crate) async fn view_including(&self, index: LogIndex) -> Result<Arc<State>, ServiceError> {
        let is_applied = *self.group.applied().borrow() >= index;
        let mode = if is_applied { ReadMode::Local } else { ReadMode::Linearizable };
        self.group.read(mode).await.map_err(|_| ServiceError::OutcomeUnknown)
    }

    /// Checks that all nodes can decode a command, and that no fault hides a write on which it depends. Returns its caller.
    async fn admit(&self, ctx: &RequestContext, command: &Command) -> Result<Caller, ServiceError> {
        // Later reads must see the feature level and the entry, which that view may lack.
        drop(take_retry_view(ctx));

        if let Some(feature) = feature_gate::required_by(command) {
            Box::pin(self.require_feature(feature)).await?;
        }
        if self.enforcement == Enforcement::AllAccounts {
            Box::pin(self.require_feature(Feature::Enforcement)).await?;
        }

        let caller = self.caller_for_log(ctx);
        if let Some(stale) = self.faults.stale_state(ctx.mode) {
            Box::pin(self.faults.check_visible(&stale, &caller, command)).await?;
        }
        Ok(caller)
    }

    /// Rejects a caller who is not authorized according to this node's possibly stale state. Only a simulation without
    /// [`Mechanism::LogAuthorization`] relies on this check.
    fn authorize_locally(&self, caller: &Caller, command: &Command) -> Result<(), ServiceError> {
        let (state, now) = (self.group.state(), self.world.clock.now());
        match decide(&state, Some(caller), now, command) {
            Err(refusal @ Refusal::NotAuthorized(_)) if self.world.switches().skips(Mechanism::LogAuthorization) => {
                Err(ServiceError::Refused(refusal))
            }
            _ => Ok(()),
        }
    }

    /// Returns the caller in the form that can be written to the log at the current feature level, the version of the
    /// state machine rules that all nodes support.
    pub(crate) fn caller_for_log(&self, ctx: &RequestContext) -> Caller {
        let mut caller = ctx.caller.clone();
        if !self.group.state().has(Feature::CallerDetails) {
            // Some nodes may run an older binary that cannot decode the details.
            caller.details = CallerDetails::default();
        }
        if self.enforcement == Enforcement::AllAccounts {
            caller.enforce_iam();
        }
        caller
    }

    /// Proposes a command that has no caller, because the Region itself issues it.
    pub(crate) async fn propose_as_region(&self, command: Command) -> Result<Vec<Event>, ServiceError> {
        Ok(self.propose_for(None, command).await?.outcome?)
    }

    /// Proposes a command. If it is rejected because its secrets are sealed under a retired domain key version, reseals
    /// them and proposes it once more.
    async fn propose_for(&self, caller: Option<Caller>, command: Command) -> Result<ProposalResult, ServiceError> {
        let group = &self.group;
        let now = self.world.clock.now();

        // During a domain key rotation, a secret that was sealed a moment ago may be rejected. Keep a copy of the
        // command for a retry if it contains secrets and the domain key has ever been rotated.
        let state = group.state();
        let has_rotated = state.domain_key_versions().next().is_some();
        let may_need_resealing = has_rotated && command.sealed_secrets().next().is_some();
        // A secret would be lost if this node's copy of the domain key differs from the one that the log records.
        if may_need_resealing && let Some(version) = self.secrets.mismatched_active_version(&state) {
            let active_version = state.active_domain_key_version();
            return Err(Refusal::DomainKeyRetired { version, active_version }.into());
        }
        drop(state);
        let retry = may_need_resealing.then(|| Box::new((caller.clone(), command.clone())));
        // Keep the command's policies, so that an error can point to a position in them.
        let policies = PolicyTexts::of(&command);

        let mut applied = group.propose(caller, now, command).await?;
        if let (&Err(Refusal::DomainKeyRetired { active_version, .. }), Some(retry)) = (&applied.outcome, retry) {
            CodeProbe::CommandResealed.hit();
            let resealed = Box::pin(async move {
                let (caller, mut command) = *retry;
                let account = caller.as_ref().map(|caller| caller.account);
                if self.secrets.reseal_command(&mut command, account, active_version).await {
                    group.propose(caller, now, command).await
                } else {
                    Ok(applied)
                }
            });
            applied = resealed.await?;
        }
        if let Ok(events) = &applied.outcome {
            self.faults.count_hidden_write(events);
        }

        if let Err(Refusal::OutcomeUnknown) = applied.outcome {
            return Err(ServiceError::OutcomeUnknown);
        }
        applied.outcome = applied.outcome.map_err(|refusal| policies.locate(refusal));
        Ok(applied)
    }

    /// Returns this Region's latest state, for reading its identities.
    pub async fn latest_identities(&self) -> Result<Arc<State>, ServiceError> {
        Ok(self.group.read(ReadMode::Linearizable).await?)
    }

    /// Stores or removes entries of the stacks' inventory, each by its ARN, in as many log entries as they need.
    pub(crate) async fn record_stack_entries(
        &self,
        changes: Vec<(String, Option<StackResource>)>,
    ) -> Result<(), ServiceError> {
        /// The size from which a log entry takes no further changes.
        const ENTRY_BYTES: usize = 128 << 10;

        let mut pending = changes.into_iter().peekable();
        while pending.peek().is_some() {
            let mut changes = Vec::new();
            let mut bytes = 0;
            while let Some((arn, entry)) = pending.next_if(|_| bytes < ENTRY_BYTES) {
                bytes += 2 * arn.len() + entry.iter().flat_map(|entry| &entry.details).map(String::len).sum::<usize>();
                changes.push((arn, entry));
            }
            self.propose_as_region(RecordStackResources { changes }.into()).await?;
        }
        Ok(())
    }

    /// Returns whether the state that this node has applied has a feature.
    pub(crate) fn has_feature(&self, feature: Feature) -> bool {
        self.group.state().has(feature)
    }

    /// Waits a limited time for a feature level, which the leader raises soon after startup. If the level is still too
    /// low, the state machine rejects the commands that need it.
    pub(crate) async fn wait_for_feature(&self, feature: Feature) {
        let mut applied = self.group.applied();
        let reached = async {
            loop {
                applied.borrow_and_update();
                if self.group.state().has(feature) || applied.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = timeout_at(Instant::now() + FEATURE_LEVEL_WAIT, reached).await;
    }

    /// Waits briefly until all nodes of the Region support a feature level, which is not the case during an upgrade. A
    /// Region that has just started needs a moment to find out.
    pub(crate) async fn require_feature(&self, feature: Feature) -> Result<(), ServiceError> {
        let needed = feature.level();
        let reached = timeout(Duration::from_secs(3), self.wait_for_feature(feature));
        reached.await.map_err(|_| Refusal::FeatureLevelTooLow { needed }.into())
    }

    /// Waits until this node has applied the log up to `index`.
    pub(crate) async fn wait_until_applied(&self, index: LogIndex) -> Result<(), ServiceError> {
        let mut applied = self.group.applied();
        let reached = applied.wait_for(|applied| *applied >= index).await;
        reached.map_err(|_| ServiceError::OutcomeUnknown)?;
        Ok(())
    }
}

/// Returns whether a request's caller would be the same if it were authenticated on `view`. The revisions alone cannot
/// tell, because a reset repeats them, and a made-up access key has none.
fn has_same_caller(view: &State, ctx: &RequestContext) -> bool {
    view.credentials_are_valid(&ctx.caller)
        && ctx.based_on.iter().all(|(name, revision)| view.check_revision(name, *revision).is_ok())
}

fn take_retry_view(ctx: &RequestContext) -> Option<Arc<State>> {
    ctx.retry.as_ref()?.take_view()
}
