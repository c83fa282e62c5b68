//! The `identities` workload: each client creates and deletes its own users and roles through the IAM API, gives them a
//! permission and takes it away, and calls KMS as them. It also keeps trying the credentials that it has revoked.
//!
//! A history has only KMS calls, so the clients check the decisions themselves. An acknowledged write must apply at once
//! in every Region, unless it has waited 3 seconds for one. It must then apply at once in the first Region, which serves
//! IAM, and in the others by the final reads. A write with an unknown outcome can be applied at any later time, so its
//! client continues with a new principal.

mod principal;

use std::time::Duration;

use keyrum_types::Operation;
use keyrum_types::error_text::LEVEL_UNCONFIRMED;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::experiment::Outcome;
use crate::state_checks::Finding;
use crate::workload::client::WorkloadClient;
use crate::workload::session::Session;
use crate::workload::worker::Worker;
use principal::Principal;

const CHECK: &str = "role-policies";
/// The index of the Region that serves IAM.
const HOME_REGION: usize = 0;
/// How long IAM waits for the other Regions, before it acknowledges a write that one of them lacks.
const REPLICATION_WAIT: Duration = Duration::from_secs(3);
/// How long a client's final reads wait for its last changes to reach the other Regions.
const DELIVERY_WAIT: Duration = Duration::from_secs(5);
/// How long a final read is repeated while it is neither allowed nor denied.
const DECISION_WAIT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The chance that a new principal is a user instead of a role.
const USER_PERCENT: u64 = 50;
/// The chance that a step changes its principal before it calls KMS.
const WRITE_PERCENT: u64 = 80;
/// The chance that a step tries the latest revoked credentials again, instead of calling as its principal.
const RETRY_REVOKED_PERCENT: u64 = 25;

/// The errors with which KMS denies a caller, or rejects its credentials.
const DENIALS: [&str; 3] = ["AccessDeniedException", "ExpiredTokenException", "UnrecognizedClientException"];

/// The errors with which IAM may reject a valid write.
const TRANSIENT_ERRORS: [&str; 2] = ["ConcurrentModification", "Throttling"];

/// A caller, and the decision that the acknowledged writes require for it.
struct Expectation {
    /// The caller, for messages.
    description: String,
    /// The role to assume, unless there are `credentials`.
    role: Option<String>,
    credentials: Option<Session>,
    is_allowed: bool,
}

impl Expectation {
    /// Returns `None` if there is no way to call as the principal.
    fn of(principal: &Principal) -> Option<Self> {
        let name = &principal.name;
        let is_allowed = principal.is_allowed();
        if principal.is_user {
            let credentials = Some(principal.credentials.clone()?);
            return Some(Self { description: format!("the user {name}"), role: None, credentials, is_allowed });
        }
        let role = Some(name.clone());
        (principal.exists() || principal.is_deleted_role).then(|| Self {
            description: format!("the role {name}"),
            role,
            credentials: None,
            is_allowed,
        })
    }

    fn of_revoked(principal: &Principal, credentials: Session) -> Self {
        let description = format!("revoked credentials of {}", principal.name);
        Self { description, role: None, credentials: Some(credentials), is_allowed: false }
    }
}

/// What a client knows of its write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Written {
    /// The write and all before it apply in every Region.
    Everywhere,
    /// The write was rejected, or is certain only in the first Region.
    Locally,
    /// The principal's state is no longer known.
    Unknown,
}

/// The result of one call to KMS.
struct Probe {
    decision: Decision,
    /// The session that the call has assumed, if its caller is a role.
    session: Option<Session>,
}

/// How KMS decided a call, compared with its [`Expectation`].
enum Decision {
    Expected,
    Wrong(Finding),
    /// KMS neither allowed nor denied the call, for this reason.
    Missing(String),
}

/// The state of one client of this workload.
struct IdentityClient<'w> {
    worker: &'w Worker,
    client: WorkloadClient,
    principals: Vec<Principal>,
    /// The number of principals so far, which makes their names unique.
    drawn: usize,
    /// The deleted access keys, and the sessions of deleted roles. They stay invalid even if the name is used again.
    revoked: Vec<Expectation>,
    /// Whether the client keeps to a single role, because KMS has not yet decided one of its calls. A role can call after
    /// one write, but a user may wait the whole run for its access key.
    awaits_decision: bool,
}

/// Runs one client from its first call to its final reads.
pub(crate) async fn run(worker: &Worker, client: WorkloadClient) {
    let mut identities = IdentityClient {
        worker,
        client,
        principals: Vec::new(),
        drawn: 0,
        revoked: Vec::new(),
        awaits_decision: worker.index == 0,
    };
    while identities.client.is_working() {
        identities.step().await;
        worker.pause(&mut identities.client).await;
    }

    worker.wait_for_final_reads(&mut identities.client).await;
    let finding = identities.final_reads().await;
    worker.progress.findings.borrow_mut().extend(finding);
}

impl IdentityClient<'_> {
    /// Usually changes a principal. Then calls as that principal, or with revoked credentials.
    async fn step(&mut self) {
        self.add_missing_principals();
        let mut principal = self.principals.swap_remove(self.client.rng.index(self.principals.len()));

        let revoked_before = self.revoked.len();
        let written =
            if self.client.rng.percent(WRITE_PERCENT) { self.change(&mut principal).await } else { Written::Locally };
        if written == Written::Unknown {
            // Drop the principal. The next step draws a new one.
            return;
        }

        // Credentials that the write has just revoked are always tried.
        let is_everywhere = written == Written::Everywhere;
        let region = if is_everywhere { self.client.random_region() } else { self.client.home };
        let has_revoked = self.revoked.len() > revoked_before;
        let decision = match self.revoked.last() {
            Some(revoked) if has_revoked || self.client.rng.percent(RETRY_REVOKED_PERCENT) => {
                Some(call_as(self.worker, &mut self.client, revoked, region).await.decision)
            }
            _ => self.call_as_principal(&mut principal, region).await,
        };
        self.principals.push(principal);

        let must_be_current = (is_everywhere || region == HOME_REGION) && self.client.has_strong_reads();
        if must_be_current && let Some(Decision::Wrong(finding)) = decision {
            self.worker.progress.findings.borrow_mut().push(finding);
        }
    }

    /// Draws new principals until the client has as many as it needs.
    fn add_missing_principals(&mut self) {
        let count = if self.awaits_decision { 1 } else { self.worker.workload.key_count };
        while self.principals.len() < count {
            let name = format!("{}-{}-{}", self.worker.name, self.worker.index, self.drawn);
            let is_user = self.client.rng.percent(USER_PERCENT) && !self.awaits_decision;
            self.principals.push(Principal::draw(&mut self.client.rng, self.client.api.cluster(), name, is_user));
            self.drawn += 1;
        }
    }

    /// Calls KMS as a principal. Returns `None` if there is no way to call as it yet.
    async fn call_as_principal(&mut self, principal: &mut Principal, region: usize) -> Option<Decision> {
        let expectation = Expectation::of(principal)?;
        let Probe { decision, session } = call_as(self.worker, &mut self.client, &expectation, region).await;

        if !matches!(decision, Decision::Missing(_)) {
            self.awaits_decision = false;
        }
        // Keep a role's latest session, which the role's deletion must revoke.
        if session.is_some() {
            principal.credentials = session;
        }
        Some(decision)
    }

    /// Sends a principal's next write.
    async fn change(&mut self, principal: &mut Principal) -> Written {
        let progress = &self.worker.progress;
        let write = principal.next_write(&mut self.client.rng);
        let parameters = Vec::from_iter(write.parameters.iter().map(|(name, value)| (*name, &**value)));

        let through_endpoint = None;
        let sent = Instant::now();
        let outcome = self.client.api.call_iam(through_endpoint, &write.action, &parameters).await;
        tracing::info!("{} for {} {outcome}", write.action, principal.name);

        match outcome {
            Outcome::Done(response) => {
                progress.identity_writes.set(progress.identity_writes.get() + 1);
                let revoked = principal.record(&write, response.as_str().unwrap_or_default());
                self.revoked.extend(revoked.map(|credentials| Expectation::of_revoked(principal, credentials)));
                let may_have_given_up = sent.elapsed() >= REPLICATION_WAIT || self.worker.context.has_fast_clocks;
                if may_have_given_up { Written::Locally } else { Written::Everywhere }
            }
            Outcome::Refused { message, .. }
                if self.worker.context.is_upgrade && message.contains(LEVEL_UNCONFIRMED) =>
            {
                Written::Locally
            }
            Outcome::Refused { error, message } if !TRANSIENT_ERRORS.contains(&&*error) => {
                let action = &write.action;
                let name = &principal.name;
                let message = format!(
                    "{action} for {name} was rejected, which no acknowledged write explains: {error}: {message}"
                );
                progress.findings.borrow_mut().push(Finding::new(CHECK, message));
                Written::Unknown
            }
            Outcome::Refused { .. } | Outcome::NotDone(_) => Written::Locally,
            Outcome::Unknown(_) => Written::Unknown,
        }
    }

    /// Calls as every principal and with all revoked credentials in every Region, and returns the first finding.
    async fn final_reads(mut self) -> Option<Finding> {
        let mut expectations = self.revoked;
        // A deleted role has no session, so KMS makes no decision about it.
        let existing = self.principals.iter().filter(|principal| principal.exists());
        expectations.extend(existing.filter_map(Expectation::of));

        let deadline = Instant::now() + DELIVERY_WAIT;
        for region in 0..self.client.region_count() {
            for expectation in &expectations {
                while let Some(finding) = final_call_as(self.worker, &mut self.client, expectation, region).await {
                    if region == HOME_REGION || Instant::now() >= deadline {
                        return Some(finding);
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
        None
    }
}

/// Like [`call_as`], but a Region that never decides the call, as when it lacks the role, is a finding too.
async fn final_call_as(
    worker: &Worker,
    client: &mut WorkloadClient,
    expectation: &Expectation,
    region: usize,
) -> Option<Finding> {
    let deadline = Instant::now() + DECISION_WAIT;
    loop {
        match call_as(worker, client, expectation, region).await.decision {
            Decision::Expected => return None,
            Decision::Wrong(finding) => return Some(finding),
            Decision::Missing(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            Decision::Missing(cause) => {
                let region = client.region_name(region);
                let caller = &expectation.description;
                let message = format!("{region} has recovered, but neither allows nor denies {caller}: {cause}");
                return Some(Finding::new(CHECK, message));
            }
        }
    }
}

/// Calls KMS as the caller of `expectation`.
async fn call_as(worker: &Worker, client: &mut WorkloadClient, expectation: &Expectation, region: usize) -> Probe {
    client.api.caller.role.clone_from(&expectation.role);
    client.api.credentials.clone_from(&expectation.credentials);
    let outcome = client.call_in(region, Operation::ListAliases, json!({ "Limit": 1 })).await;
    Probe { decision: judge(worker, client, expectation, region, outcome), session: client.api.assumed_session() }
}

/// Compares the outcome of the client's most recent call with the expected decision.
fn judge(
    worker: &Worker,
    client: &WorkloadClient,
    expectation: &Expectation,
    region: usize,
    outcome: Outcome,
) -> Decision {
    // A new session has expired only if two nodes' clocks differ. They agree again before the final reads.
    let may_expire = expectation.role.is_some() && worker.context.has_wrong_wall_clocks;
    if may_expire && outcome.error() == Some("ExpiredTokenException") {
        return Decision::Missing("a new session has expired".to_owned());
    }

    let (observed, required) = match (is_allowed(outcome), expectation.is_allowed) {
        (Ok(false), true) => ("denied", "allow"),
        (Ok(true), false) => ("allowed", "do not allow"),
        (Ok(_), _) => return Decision::Expected,
        (Err(cause), _) => return Decision::Missing(cause),
    };
    let message = format!(
        "{} {observed} call #{} with {}, although the acknowledged IAM writes {required} ListAliases",
        client.region_name(region),
        client.api.last_call,
        expectation.description
    );
    Decision::Wrong(Finding::new(CHECK, message))
}

/// Returns whether a call was allowed, or the reason why its outcome does not tell.
fn is_allowed(outcome: Outcome) -> Result<bool, String> {
    match outcome {
        Outcome::Done(_) => Ok(true),
        Outcome::Refused { error, .. } if DENIALS.contains(&&*error) => Ok(false),
        Outcome::Refused { message, .. } => Err(message),
        Outcome::NotDone(cause) | Outcome::Unknown(cause) => Err(cause.to_string()),
    }
}
