//! Reports the life of one test to its cluster, through the routes of the test protocol. The cluster judges these facts, and
//! words what is printed.

use std::io::{self, Write as _};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::http::Request;
use crate::{Error, QUERY_TIMEOUT};

/// The test that a [`Cluster`](crate::Cluster) serves, from its start until it is dropped.
#[derive(Debug, Deserialize)]
pub(crate) struct Test {
    #[serde(rename = "test")]
    number: u64,
    /// The URL for the test's AWS clients, which has the explorer's role.
    pub(crate) endpoint: String,
    #[serde(skip)]
    state: Mutex<TestState>,
}

#[derive(Debug, Default)]
pub(crate) struct TestState {
    /// The numbers of the faults whose guards a panic has dropped. A panic drops guards before their cluster.
    pub(crate) interrupted_faults: Vec<u64>,
    setup_guards: usize,
    /// The thread whose panic has been reported, and the cluster's report about it.
    reported: Option<(ThreadId, String)>,
}

/// The part of a response that is printed.
#[derive(Deserialize)]
pub(crate) struct Report {
    pub(crate) report: String,
}

#[derive(Deserialize)]
struct Ended {
    passed: bool,
    report: String,
}

impl Test {
    /// Begins a test in the state `from`, which is `initial` or `current`.
    pub(crate) fn begin(endpoint: &str, from: &str) -> Result<Self, Error> {
        // libtest names each thread after its test.
        let body = json!({ "name": thread::current().name(), "from": from, "language": "rust" });
        Request::new("POST", "test/begin").json(&body).send(endpoint)?.json()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, TestState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enters or leaves a set-up scope. Scopes may be nested.
    pub(crate) fn change_setup(&self, enters: bool) -> Result<(), Error> {
        let mut state = self.state();
        let guards = if enters { state.setup_guards + 1 } else { state.setup_guards - 1 };
        if guards == 0 || state.setup_guards == 0 {
            self.send::<IgnoredAny>("test/phase", json!({ "phase": if enters { "setup" } else { "body" } }))?;
        }
        state.setup_guards = guards;
        Ok(())
    }

    /// Reports the error with which this thread panics. `facts` has the fields of an `error` request.
    pub(crate) fn report_error(&self, mut facts: Value) {
        facts["faults"] = json!(self.state().interrupted_faults);
        let report = self.send("test/error", facts).map_or_else(unavailable, |Report { report }| report);
        self.state().reported = Some((thread::current().id(), report));
    }

    /// Returns the report about this thread's panic.
    pub(crate) fn report_of_panic(&self) -> String {
        let is_reported = self.state().reported.as_ref().is_some_and(|(id, _)| *id == thread::current().id());
        if !is_reported {
            self.report_error(
                json!({ "kind": "failure", "message": "The test panicked outside `must` and `may_fail`." }),
            );
        }
        self.state().reported.take().map_or_default(|(_, report)| report)
    }

    /// Ends the test, and prints its notices. Returns them as an error instead if they fail the test.
    pub(crate) fn end(&self, strict: Option<bool>) -> Result<(), Error> {
        // A test that does not panic can still return an error.
        let outcome = thread::panicking().then_some("failed");
        let body = json!({ "outcome": outcome, "strict": strict, "strict_option": "`.strict(false)`" });
        let Ended { passed, report } = match self.send("test/end", body) {
            Ok(ended) => ended,
            // A test may stop its cluster. Any other error may hide a notice.
            Err(_)
                if outcome.is_some()
                    || Request::new("GET", "live").timeout(QUERY_TIMEOUT).send(&self.endpoint).is_err() =>
            {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        if !passed && outcome.is_none() {
            return Err(Error(report.trim_end().to_owned()));
        }

        if !report.is_empty() {
            // libtest discards what a passing test prints with `eprintln!`.
            let _ = write!(io::stderr(), "{}:\n{report}", thread::current().name().unwrap_or("the test"));
        }
        Ok(())
    }

    fn send<T: DeserializeOwned>(&self, route: &str, mut body: Value) -> Result<T, Error> {
        body["test"] = self.number.into();
        Request::new("POST", route).json(&body).timeout(QUERY_TIMEOUT).send(&self.endpoint)?.json()
    }
}

/// Returns the text that stands for a report which the cluster has not sent.
pub(crate) fn unavailable(error: Error) -> String {
    format!("keyrum calls:\n  The calls and faults are not available: {error}\n")
}
