//! Carries out the fault that [`RunObservations`](crate::observations::RunObservations) has chosen for a call, and
//! undoes it.
//!
//! The interceptor produces most faults itself, such as errors and delays. Two need the cluster's help: its `lag` fault
//! hides new writes to produce a *stale read*, and its `hold` fault keeps a resource in a state such as `Creating` to
//! produce a *slow transition*. In an outage, the cluster also partitions the Region from the others.

use std::sync::Arc;

use hyper::header;
use hyper::http::request::Parts;
use keyrum_control::faults::{FaultRequest, FaultSpec, OutageMode};
use keyrum_endpoint::api_faults::{ApiFault, ApiFaultEffect, ApiFaultInjection, ApiFaults, NO_RESPONSE};
use keyrum_endpoint::call_log::OtherFailure;
use keyrum_runtime::lock;
use keyrum_server::ApiService;
use keyrum_server::decision::DECISION_HEADER;
use keyrum_server::http::{RequestUid, cancellable};
use keyrum_types::{Operation, account_of};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::messages::{json_body, request_error};
use super::{ApiCall, FAULT_NUMBER, HttpResponse, Interceptor, SETUP_AGENT};
use crate::fault::Fault;
use crate::identity::ObservedCall;
use crate::observations::SLOW_DELAY;
use crate::operator::{Change, Operator};
use crate::page;
use crate::properties::{Work, properties};

impl Interceptor {
    /// Returns the response to a call that gets a fault.
    pub(super) async fn execute_with_fault(&self, call: &ApiCall<'_>, fault: Fault) -> HttpResponse {
        let is_sts = call.request.service == ApiService::Sts;
        let error = |of_kms: &str, of_sts: &str| ApiFaultEffect::Error(if is_sts { of_sts } else { of_kms }.to_owned());
        let internal_error = error("KMSInternalException", "InternalFailure");

        // The first arms yield the error that the client receives, and the response that it replaces if the call was
        // executed. The arms after `Silence` return a response themselves.
        let (effect, replaced) = match fault {
            Fault::Throttle | Fault::Burst => (error("ThrottlingException", "Throttling"), None),
            Fault::ErrorBefore => (internal_error, None),
            Fault::SessionExpired => (error("ExpiredTokenException", "ExpiredToken"), None),
            Fault::ErrorAfter => (internal_error, Some(self.execute(call).await)),
            Fault::Reset => (ApiFaultEffect::Reset, Some(self.execute(call).await)),
            Fault::Outage | Fault::OutageRefused => {
                // Cut the Region off from the others too, so that replication stops as in a real outage.
                if let Some(partition) = self.region_partition_fault(&call.observed) {
                    self.inject(partition).await;
                }
                let mode = if fault == Fault::Outage { OutageMode::Unavailable } else { OutageMode::Refused };
                self.fail_forwarded(&call.observed, mode);
                (mode.api_effect(), None)
            }
            Fault::Silence => {
                // Withhold the response until the client gives up or the program ends.
                self.log_sts_failure(call, NO_RESPONSE);
                cancellable(self.program_end()).await;
                (ApiFaultEffect::Reset, None)
            }
            Fault::Slow => {
                // Delay the response by `SLOW_DELAY`, or less if the client gives up or the program ends first.
                let response = self.execute(call).await;
                let _ = cancellable(timeout(SLOW_DELAY, self.program_end())).await;
                return response;
            }
            // The lag has been active since the `HideWrite` call, so nothing remains to inject.
            Fault::StaleRead => return self.execute(call).await,
            Fault::SlowTransition => {
                // Hold the transitions of all keys. `pending_rotations` also keeps a key without replicas on its old
                // material.
                let pending_rotations = call.observed.summary.operation == Operation::RotateKeyOnDemand;
                self.inject(FaultSpec::Hold { key: None, pending_rotations }).await;
                return self.execute(call).await;
            }
            Fault::ShortPage => {
                return self.execute_with_short_page(call).await;
            }
            Fault::AliasMoved | Fault::KeyRotated | Fault::PrimaryMoved | Fault::KeyDisabled => {
                return self.execute_with_change(call, fault).await;
            }
        };

        // The response to a rejected write can be lost too, but then the write's outcome is known.
        let took_effect = replaced.as_ref().is_some_and(|response| response.status().is_success());
        let injected = effect.injected_error(FAULT_NUMBER, call.observed.summary.operation.name(), took_effect);
        match (injected, replaced) {
            (Some(injected), replaced) => {
                self.log_sts_failure(call, injected.error.code);
                injected.respond(call.request, replaced)
            }
            // The operation cannot return this error, so the client gets the real response. Execute the call only once.
            (None, Some(response)) => response,
            (None, None) => self.execute(call).await,
        }
    }

    /// Logs an injected error for the report of a failed test, unless the call is in the list of KMS calls.
    fn log_sts_failure(&self, call: &ApiCall<'_>, error: &str) {
        let summary = &call.observed.summary;
        if call.request.service == ApiService::Sts
            && let Ok(region) = summary.region.parse()
        {
            self.effects.log.add_other_failure(OtherFailure {
                region,
                service: ApiService::Sts.name().to_owned(),
                operation: summary.operation.name().to_owned(),
                error: error.to_owned(),
                fault: FAULT_NUMBER,
            });
        }
    }

    /// Executes a listing, but returns a *short page*: an empty first page whose marker leads to the real response.
    async fn execute_with_short_page(&self, call: &ApiCall<'_>) -> HttpResponse {
        let mut response = self.execute(call).await;
        let complete = json_body(&response);

        // Keep the authorization decision that `execute` has asked for.
        let decision = response.headers_mut().remove(&DECISION_HEADER);
        let mut short = call.request.response(page::shorten(&complete).to_string().into_bytes());
        short.headers_mut().extend(decision.map(|value| (DECISION_HEADER.clone(), value)));

        *lock(&self.effects.complete_page) = Some(complete);
        lock(&self.observations).has_unread_page = true;
        short
    }

    /// Executes a call, and has an [`Operator`] change its key or alias just before or after it, with real KMS calls.
    async fn execute_with_change(&self, call: &ApiCall<'_>, fault: Fault) -> HttpResponse {
        let summary = &call.observed.summary;

        // Execute the call first to learn its key, which a request may omit or name by an alias. That is harmless for a
        // read. Only `primary-moved` applies to writes, so it takes the key from the request instead.
        let (response, body) = match fault {
            Fault::PrimaryMoved => (None, Value::Null),
            _ => {
                let response = self.execute(call).await;
                let body = json_body(&response);
                (Some(response), body)
            }
        };
        let names = [&body["KeyId"], &body["KeyMetadata"]["Arn"], &call.input["KeyId"]];
        let key = names.into_iter().find_map(Value::as_str).unwrap_or_default();

        // Find the key's account: the one in its ARN, or else the caller's account.
        let account = account_of(key).or(self.accounts.get(&summary.access_key).map(String::as_str));
        let target = match (fault, &summary.alias) {
            (Fault::AliasMoved, Some(alias)) => alias.as_str(),
            _ => key,
        };
        // Make the change as that account's root user, whose access key is the account ID.
        let operator = Operator {
            world: self.world.clone(),
            cluster: self.cluster.clone(),
            access_key: account.unwrap_or(&summary.access_key).to_owned(),
            region: summary.region.clone(),
            key: target.to_owned(),
        };
        let has_cluster_fault = self.effects.cluster_fault.lock().await.is_some();
        let is_degraded = has_cluster_fault || !lock(&self.effects.disabled_keys).is_empty();
        match operator.change(fault, is_degraded).await {
            Ok(Change::Made) => {}
            Ok(Change::Inapplicable(reason)) => lock(&self.observations).inapplicable = Some(reason),
            Err(error) => lock(&self.observations).injection_error = Some(error.to_string()),
        }
        if fault == Fault::KeyDisabled {
            lock(&self.effects.disabled_keys).push(operator);
        }

        // Execute the call (again) if the change is meant to precede it. That holds for a disabled key, for a call that
        // has not run yet, and for `Work::Reverses`: an operation such as Decrypt, whose input predates the change.
        let is_change_first = fault == Fault::KeyDisabled || properties(summary.operation).work == Work::Reverses;
        match response {
            Some(response) if !is_change_first => response,
            _ => self.execute(call).await,
        }
    }

    /// Waits until the program has ended.
    async fn program_end(&self) {
        // This cannot fail, because the interceptor owns the sender.
        let _ = self.effects.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    /// Makes KMS healthy again before the user's `--check` program or a test's invariants are evaluated. A moved alias,
    /// a rotation and a new primary stay.
    pub(crate) async fn heal(&self) {
        self.clear_fault().await;
        self.effects.forwarded_faults.clear(None);
        let disabled_keys = std::mem::take(&mut *lock(&self.effects.disabled_keys));
        for operator in disabled_keys {
            // Ignore an error, because the program may have scheduled the key for deletion.
            let _ = operator.call_on_key("EnableKey").await;
        }
    }

    /// Begins the outage of the forwarded services in a call's Region, unless it has begun.
    fn fail_forwarded(&self, observed: &ObservedCall, mode: OutageMode) {
        let faults = &self.effects.forwarded_faults;
        let region = observed.summary.region.parse().ok();
        if faults.active().iter().all(|active| active.fault.region != region) {
            let fault = ApiFault { all_services: true, ..ApiFault::for_region(mode.api_effect(), region) };
            let injection = ApiFaultInjection { number: FAULT_NUMBER, fault, times: None, for_ms: None };
            faults.inject(injection).expect("an outage is a valid fault");
        }
    }

    /// Returns the faults that apply to a request for a forwarded service, or `None` if it is a set-up call.
    pub(crate) fn forwarded_faults(&self, request: &Parts) -> Option<Arc<ApiFaults>> {
        let agent = request.headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        let is_setup = agent.is_some_and(|agent| agent.contains(SETUP_AGENT))
            || *self.effects.has_ended.borrow()
            || lock(&self.observations).is_in_setup();
        (!is_setup).then(|| self.effects.forwarded_faults.clone())
    }

    /// Records the response with which an outage has failed a request for a forwarded service.
    pub(crate) fn record_forwarded_failure(&self, response: &HttpResponse, id: RequestUid) {
        if let Some(error) = request_error(response, id) {
            lock(&self.observations).fail_forwarded_request(error);
        }
    }

    /// Returns the fault that partitions a call's Region from the other Regions, or `None` if there is only one Region.
    fn region_partition_fault(&self, observed: &ObservedCall) -> Option<FaultSpec> {
        if self.cluster.regions().ok()?.len() <= 1 {
            return None;
        }
        serde_json::from_value(json!({ "fault": "cut", "targets": [observed.summary.region] })).ok()
    }

    /// Injects a fault into the cluster, and stores its number or the error. Does nothing if the explorer already has
    /// a fault there, as at the second call of an outage.
    pub(super) async fn inject(&self, spec: FaultSpec) {
        let mut cluster_fault = self.effects.cluster_fault.lock().await;
        if cluster_fault.is_some() {
            return;
        }
        match self.cluster.controller().inject(FaultRequest { spec, for_ms: None }).await {
            Ok(fault) => *cluster_fault = fault.number,
            Err(error) => lock(&self.observations).injection_error = Some(error.to_string()),
        }
    }

    /// Clears the explorer's fault in the cluster, and waits for the delivery of the messages that it held back.
    pub(super) async fn clear_fault(&self) {
        let mut cluster_fault = self.effects.cluster_fault.lock().await;
        if let Some(number) = cluster_fault.take() {
            lock(&self.observations).clear_transient();
            // Ignore an error, because the program may have cleared all faults itself.
            let _ = self.cluster.controller().heal(Some(number)).await;
            self.deliver_messages().await;
        }
    }
}
