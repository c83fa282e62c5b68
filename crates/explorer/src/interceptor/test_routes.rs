//! Serves the four routes of `docs/reference/test-protocol.md` under the explorer. A test package sends the same
//! requests as to a cluster, but here they become the evidence for a run's verdict, and yield no notices.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use keyrum_control::diagnosis::DiagnosisRequest;
use keyrum_control::http::{HttpError, JsonResult};
use keyrum_control::role_session::SessionRequest;
use keyrum_control::test_protocol::{
    BeginRequest, BeginResponse, EndRequest, EndResponse, ErrorRequest, ErrorResponse, Outcome, Phase, PhaseRequest,
    StartState, parse_request,
};
use keyrum_runtime::lock;
use serde_json::json;

use super::Interceptor;
use crate::reported_error::ReportedError;

/// What the routes need beyond the run's observations.
pub(crate) struct TestRoutes {
    /// The URL of the explorer's endpoint.
    url: String,
    /// The explorer's `--role`, for tests that name none.
    role: Option<SessionRequest>,
    /// The number of tests that all runs have begun. A process that outlives its run thus cannot name a later test.
    tests_begun: Arc<AtomicU64>,
    /// Held during a `begin`, so that no test opens while another one resets the cluster.
    beginning: tokio::sync::Mutex<()>,
}

impl TestRoutes {
    pub(crate) fn new(url: String, role: Option<SessionRequest>, tests_begun: Arc<AtomicU64>) -> Self {
        Self { url, role, tests_begun, beginning: tokio::sync::Mutex::new(()) }
    }
}

impl Interceptor {
    /// Serves `begin`.
    pub(super) async fn begin_test(&self, body: &[u8]) -> JsonResult {
        let request: BeginRequest = parse_request(body)?;
        let routes = &self.test_routes;
        let _beginning = routes.beginning.lock().await;

        if request.from != StartState::Current {
            lock(&self.observations).tests.require_none_open()?;
        }
        match &request.from {
            StartState::Initial => self.reset(None).await?,
            StartState::Snapshot(handle) => self.reset(Some(handle.clone())).await?,
            StartState::Current => {}
        }

        // The check runs after the program's end, and without its role.
        let has_ended = *self.effects.has_ended.borrow();
        let default_role = if has_ended { None } else { routes.role.clone() };
        let number = routes.tests_begun.fetch_add(1, Ordering::Relaxed) + 1;
        let session = request.session().or(default_role);
        let regions = self.cluster.regions().map_err(|error| HttpError(500, error.to_string()))?;
        let response = BeginResponse::new(number, &routes.url, regions, session).await?;

        let mut observations = lock(&self.observations);
        let call_count = observations.calls.len();
        observations.tests.begin(number, &request, call_count);
        Ok(json!(response))
    }

    /// Serves `phase`.
    pub(super) async fn enter_phase(&self, body: &[u8]) -> JsonResult {
        let request: PhaseRequest = parse_request(body)?;
        lock(&self.observations).tests.enter(&request, self.started_at.elapsed())?;
        if request.phase == Phase::Invariants {
            self.heal().await;
        }
        Ok(json!({}))
    }

    /// Serves `error`.
    pub(super) async fn report_error(&self, body: &[u8]) -> JsonResult {
        let request: ErrorRequest = parse_request(body)?;
        let diagnosis = request.diagnosis();
        self.record_error(request)?;

        let response = match diagnosis {
            Some(diagnosis) => ErrorResponse::from(self.brief_report(diagnosis).await?),
            None => ErrorResponse::default(),
        };
        Ok(json!(response))
    }

    fn record_error(&self, request: ErrorRequest) -> Result<(), HttpError> {
        let mut observations = lock(&self.observations);
        let number = request.test;
        let error = ReportedError::new(request, &observations, self.started_at.elapsed());
        observations.tests.add_error(number, error)
    }

    /// Serves `end`.
    pub(super) async fn end_test(&self, body: &[u8]) -> JsonResult {
        let request: EndRequest = parse_request(body)?;
        let has_report = {
            let mut observations = lock(&self.observations);
            let call_count = observations.calls.len();
            observations.tests.end(&request, call_count, self.started_at.elapsed())?;
            observations.tests.all().last().is_some_and(|test| test.has_explanation())
        };

        let passed = request.outcome != Some(Outcome::Failed);
        let mut report = String::new();
        if !passed && !has_report {
            report = self.brief_report(DiagnosisRequest::default()).await?.report;
        }
        Ok(json!(EndResponse { passed, report, notices: Vec::new() }))
    }
}
