//! Serves the test protocol for one cluster, over its [review](crate::review) and its [diagnosis](crate::diagnosis).

use std::sync::OnceLock;

use tokio::sync::Mutex;

use super::open_tests::{OpenTests, PROGRAM};
use super::{
    BeginRequest, BeginResponse, EndRequest, EndResponse, ErrorRequest, ErrorResponse, Outcome, PhaseRequest,
    StartState,
};
use crate::ControlError;
use crate::controller::{Controller, LocalCluster};
use crate::diagnosis::{DiagnosisRequest, diagnose, has_failed_call};
use crate::discovery::run_file::{NotRunning, RunFile};
use crate::http::HttpError;
use crate::review::{self, ReviewRequest};
use crate::supervisor::protocol::{ApiFaultRequest, Reply, Request};

const STRICT_VARIABLE: &str = "KEYRUM_STRICT";

/// Returns whether a notice fails a test that has no setting of its own, which it does unless the environment says otherwise.
pub fn is_strict_by_default() -> Result<bool, String> {
    let value = std::env::var_os(STRICT_VARIABLE).unwrap_or_default();
    match value.to_string_lossy().trim().to_ascii_lowercase().as_str() {
        "" | "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err(format!("{STRICT_VARIABLE} is {}: set it to 1 or 0", value.display())),
    }
}

/// The tests of one cluster.
pub struct TestServer {
    cluster: LocalCluster,
    /// The URL for the tests' clients, if it is not the supervisor's.
    endpoint: OnceLock<String>,
    /// Locked throughout a `begin` and an `end`, so that no test opens during another's reset or review.
    tests: Mutex<OpenTests>,
}

impl TestServer {
    pub(crate) fn new(cluster: LocalCluster) -> Self {
        Self { cluster, endpoint: OnceLock::new(), tests: Mutex::default() }
    }

    /// Sends the tests' clients to `url` instead of the supervisor's endpoint.
    pub fn set_endpoint(&self, url: &str) {
        self.endpoint.get_or_init(|| url.to_owned());
    }

    pub(crate) async fn begin(&self, request: BeginRequest) -> Result<BeginResponse, HttpError> {
        let mut tests = self.tests.lock().await;
        let run = RunFile::find(&self.cluster.directory).map_err(|error| match error {
            NotRunning::NoRunFile { .. } => ControlError::conflict(
                "tests need a running `keyrum dev` or `keyrum cluster up`; this cluster is starting, or has only standalone nodes",
            ),
            other => other.into(),
        })?;

        let controller = Controller::Local(self.cluster.clone());
        let alone = tests.check_can_reset();
        let is_alone = alone.is_ok();
        let mut previous_call = None;
        match &request.from {
            StartState::Current => previous_call = self.cluster.last_call().await?,
            StartState::Initial => {
                alone?;
                controller.reset_for_test(None).await?;
            }
            StartState::Snapshot(handle) => {
                alone?;
                controller.reset_for_test(Some(handle)).await?;
            }
        }
        if is_alone {
            tests.carry(review::take_kept(&self.cluster).await?);
        }

        let url = self.endpoint.get().unwrap_or(&run.endpoint);
        let regions = run.regions.iter().map(|(name, _)| name.clone()).collect();
        let response = BeginResponse::new(tests.next_number(), url, regions, request.session()).await?;
        tests.open(&request.name);
        tests.get(response.test)?.previous_call = previous_call;
        Ok(response)
    }

    /// Only checks that the test is open, because a phase matters only to the explorer.
    pub(crate) async fn phase(&self, request: &PhaseRequest) -> Result<(), HttpError> {
        self.tests.lock().await.get(request.test).map(drop)
    }

    pub(crate) async fn error(&self, request: &ErrorRequest) -> Result<ErrorResponse, HttpError> {
        let diagnosis = request.diagnosis();
        let previous_call = {
            let mut tests = self.tests.lock().await;
            let test = tests.get(request.test)?;
            test.has_report |= diagnosis.is_some();
            test.previous_call.clone()
        };

        Ok(match diagnosis {
            Some(diagnosis) => diagnose(&self.cluster, DiagnosisRequest { previous_call, ..diagnosis }).await?.into(),
            None => ErrorResponse::default(),
        })
    }

    pub(crate) async fn end(&self, request: &EndRequest) -> Result<EndResponse, HttpError> {
        let mut tests = self.tests.lock().await;
        let has_report = tests.get(request.test)?.has_report;
        let needs_report = request.outcome == Some(Outcome::Failed) && !has_report;
        let mut response = self.close(&mut tests, request, needs_report).await?;

        // These fail no test. The cluster also logs them, but a test package hides its output.
        let take = Request::ApiFaults { request: ApiFaultRequest::TakeUnjudged };
        if let Ok(Reply::Notices(unjudged)) = self.cluster.request(take).await {
            response.report.extend(unjudged.iter().map(|notice| format!("keyrum: {notice}\n")));
            response.notices.extend(unjudged);
        }
        Ok(response)
    }

    /// Opens the test that `keyrum dev -- COMMAND` is, until the program begins a test of its own.
    pub async fn begin_program(&self) {
        self.tests.lock().await.open_program();
    }

    /// Ends the program's test. Returns `None` if the program has begun and ended tests of its own instead.
    pub async fn end_program(&self, outcome: Outcome) -> Result<Option<EndResponse>, String> {
        let mut tests = self.tests.lock().await;
        if tests.count() == 0 {
            return Ok(None);
        }
        // The program answers for the tests that it has left open.
        tests.open_program();

        // Most programs fail for a reason that has nothing to do with KMS.
        let needs_report = outcome == Outcome::Failed && has_failed_call(&self.cluster).await.unwrap_or_default();
        let request = EndRequest { test: PROGRAM, outcome: Some(outcome), ..EndRequest::default() };
        let response = self.close(&mut tests, &request, needs_report).await;
        response.map(Some).map_err(|HttpError(_, message)| message)
    }

    /// Closes a test. An error closes it too, so that it cannot keep the next one from beginning.
    async fn close(
        &self,
        tests: &mut OpenTests,
        request: &EndRequest,
        needs_report: bool,
    ) -> Result<EndResponse, HttpError> {
        let previous_call = tests.get(request.test)?.previous_call.take();
        let is_strict = request.strict.map_or_else(is_strict_by_default, Ok);
        let notices = if tests.count() == 1 { self.take_notices(request.keeps_faults).await } else { Ok(Vec::new()) };
        let mut response =
            tests.close(request, is_strict != Ok(false), notices.as_ref().cloned().unwrap_or_default())?;
        is_strict.map_err(ControlError::Conflict)?;
        notices?;

        if needs_report {
            let diagnosis =
                diagnose(&self.cluster, DiagnosisRequest { previous_call, ..DiagnosisRequest::default() }).await?;
            response.report.insert_str(0, &diagnosis.report);
        }
        Ok(response)
    }

    /// Returns the notices that resets have taken, and those of a review.
    async fn take_notices(&self, ended_only: bool) -> Result<Vec<String>, ControlError> {
        let mut notices = review::take_kept(&self.cluster).await?;
        notices.extend(review::review(&self.cluster, ReviewRequest { ended_only }).await?);
        Ok(notices)
    }
}
