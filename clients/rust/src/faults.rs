//! Faults that last as long as a guard, and the list of active faults.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::http::Request;
use crate::{Answer, Cluster, Error, warn};

/// How a Region fails in an [outage](Cluster::outage).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OutageMode {
    /// Requests fail with HTTP status 503.
    #[default]
    Unavailable,
    /// The connection of each request is reset.
    Refused,
    /// Requests get no response.
    Hanging,
}

/// An active fault on one node, endpoint or mock key store.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ActiveFault {
    /// The fault's number, which all entries of one fault share.
    pub number: u64,
    /// The kind of fault, such as `outage`.
    #[serde(rename = "fault")]
    pub kind: String,
    /// The node, endpoint or mock key store on which the fault is active.
    pub holder: String,
    /// A description of the fault.
    pub description: String,
    /// A summary of the fault's effects so far.
    pub effects: String,
    /// How many requests, connections, bytes or disk operations the fault has affected.
    pub effect_count: u64,
}

/// The response to `GET /_keyrum/faults`.
#[derive(Debug, Deserialize)]
pub(crate) struct FaultStatus {
    pub(crate) faults: Vec<ActiveFault>,
    pub(crate) nodes: Vec<NodeStatus>,
}

/// The state of a node's process.
#[derive(Debug, Deserialize)]
pub(crate) struct NodeStatus {
    pub(crate) node: String,
    pub(crate) process: String,
    pub(crate) running: bool,
}

/// The response to the injection of a fault.
#[derive(Debug, Deserialize)]
struct Injected {
    number: u64,
    warning: Option<String>,
}

/// Counts the guards of each fault number. Once an `answer` or a `cut` has ended, the cluster gives its number to the
/// next fault, which an earlier guard must not clear.
#[derive(Debug, Default)]
pub(crate) struct LatestGuards(Mutex<BTreeMap<u64, u64>>);

impl LatestGuards {
    fn counts(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The cluster's warnings about active faults, by fault number. Each waits until its fault ends, because the test may
/// still create the key or alias that the fault names.
#[derive(Debug, Default)]
pub(crate) struct PendingWarnings(Mutex<BTreeMap<u64, String>>);

impl PendingWarnings {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How a guard recognizes its fault.
#[derive(Debug)]
enum Target {
    /// A fault whose number is never reused.
    Reserved,
    /// A fault of this kind. With `must_match`, it causes a warning if it has had no effect when the guard ends.
    Reusable { kind: String, must_match: bool },
    /// A killed or paused node.
    Stopped(String),
}

/// Keeps one fault active. Dropping the guard clears that fault, and prints any error to standard error.
#[derive(Debug)]
#[must_use = "the fault is cleared when the guard is dropped: bind it with `let _guard = ...`"]
pub struct FaultGuard<'a> {
    cluster: &'a Cluster,
    number: u64,
    /// This guard's position among the guards with this number.
    position: u64,
    /// The fault, until the guard has ended.
    target: Option<Target>,
}

impl FaultGuard<'_> {
    /// Returns the number that identifies the fault in [`Cluster::calls`] and [`Cluster::faults`].
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Clears the fault. Succeeds also if a heal, a reset or a restore has already cleared it.
    pub fn clear(mut self) -> Result<(), Error> {
        self.end()
    }

    /// Ends the guard, but leaves the fault active.
    pub(crate) fn keep(mut self) {
        self.target = None;
    }

    fn end(&mut self) -> Result<(), Error> {
        let is_latest = self.cluster.latest_guards.counts().get(&self.number) == Some(&self.position);
        let Some(target) = self.target.take().filter(|target| is_latest || matches!(target, Target::Stopped(_))) else {
            return Ok(());
        };
        match target {
            Target::Reserved => {}
            Target::Stopped(node) => return self.cluster.bring_back(&node),
            Target::Reusable { kind, must_match } => {
                let is_own = |fault: &ActiveFault| fault.number == self.number && fault.kind == kind;
                if !self.cluster.faults()?.iter().any(is_own) {
                    return Ok(());
                }
                if must_match {
                    let mut pending = self.cluster.pending_warnings.lock();
                    pending.entry(self.number).or_insert_with(|| "check its filters".to_owned());
                }
            }
        }

        self.cluster.warn_about_unmatched(Some(self.number));
        let path = format!("faults/{}", self.number);
        let response = self.cluster.send(Request::new("DELETE", &path))?;
        let was_already_cleared = response.status == 404;
        if !was_already_cleared {
            response.check()?;
            if std::thread::panicking() {
                self.cluster.interrupted_faults.numbers().push(self.number);
            }
        }
        Ok(())
    }
}

impl Drop for FaultGuard<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("failed to clear fault {}: {error}", self.number);
        }
    }
}

impl Cluster {
    /// Injects any fault, given the words after `keyrum fault`, such as `delay 50ms us-east-1/follower`.
    ///
    /// Dropping the guard clears the fault, or brings back a killed or paused node. Those two have the number 0, as have
    /// `flip` and `tear`, which are permanent.
    pub fn fault(&self, words: &str) -> Result<FaultGuard<'_>, Error> {
        let result: Value = self.run_fault_command(words, &[])?;
        let text = |name: &str| result[name].as_str().map(str::to_owned);
        let (number, warning) = (result["number"].as_u64().unwrap_or(0), text("warning"));
        let own = self.faults()?.into_iter().find(|fault| fault.number == number);
        Ok(match own {
            Some(ActiveFault { kind, .. }) => {
                self.guard(Injected { number, warning }, Target::Reusable { kind, must_match: false })
            }
            None => FaultGuard { cluster: self, number, position: 0, target: text("node").map(Target::Stopped) },
        })
    }

    /// Resumes or restarts a node, unless it runs.
    fn bring_back(&self, node: &str) -> Result<(), Error> {
        let status: FaultStatus = self.send(Request::new("GET", "faults"))?.json()?;
        match status.nodes.iter().find(|other| other.node == node && !other.running) {
            Some(stopped) if stopped.process == "paused" => self.resume(node),
            Some(_) => self.restart(node),
            None => Ok(()),
        }
    }

    /// Fails KMS, STS, IAM and the forwarded services in a Region, and partitions it from the other Regions, until the
    /// guard is dropped.
    pub fn outage(&self, region: &str, mode: OutageMode) -> Result<FaultGuard<'_>, Error> {
        self.inject_outage(json!({}), region, mode)
    }

    /// Works like [`outage`](Self::outage), but fails only KMS.
    pub fn kms_outage(&self, region: &str, mode: OutageMode) -> Result<FaultGuard<'_>, Error> {
        self.inject_outage(json!({ "kms_only": true }), region, mode)
    }

    /// Works like [`outage`](Self::outage), but causes a notice if the cluster runs without `--forward`.
    pub fn all_services_outage(&self, region: &str, mode: OutageMode) -> Result<FaultGuard<'_>, Error> {
        self.inject_outage(json!({ "all_services": true }), region, mode)
    }

    fn inject_outage(&self, mut fault: Value, region: &str, mode: OutageMode) -> Result<FaultGuard<'_>, Error> {
        let mode = match mode {
            OutageMode::Unavailable => "unavailable",
            OutageMode::Refused => "refused",
            OutageMode::Hanging => "hanging",
        };
        for (name, value) in [("fault", "outage"), ("region", region), ("mode", mode)] {
            fault[name] = value.into();
        }
        self.inject(&fault)
    }

    /// Hides new writes from reads until the guard is dropped. `region` is a Region's name, or `None` for all Regions.
    pub fn lag<'a>(&self, region: impl Into<Option<&'a str>>) -> Result<FaultGuard<'_>, Error> {
        match region.into() {
            Some(region) => self.inject(&json!({ "fault": "lag", "region": region })),
            None => self.inject(&json!({ "fault": "lag" })),
        }
    }

    /// Holds the messages between Regions until the guard is dropped, so that transient states such as `Creating` do
    /// not finish.
    pub fn hold(&self) -> Result<FaultGuard<'_>, Error> {
        self.inject(&json!({ "fault": "hold" }))
    }

    /// Works like [`hold`](Self::hold), but only for the key with this key ID or key ARN, and for its replicas.
    pub fn hold_key(&self, key: &str) -> Result<FaultGuard<'_>, Error> {
        self.inject(&json!({ "fault": "hold", "key": key }))
    }

    /// Works like [`answer`](Self::answer), until the guard is dropped. The guard prints a warning if the fault's
    /// filters have matched no request.
    pub fn answer_guard(&self, answer: Answer) -> Result<FaultGuard<'_>, Error> {
        self.inject_by_command("answer", &answer.arguments(), answer.has_filter())
    }

    /// Works like [`cut`](Self::cut) if `other` is `None`, or else like [`cut_between`](Self::cut_between), until the
    /// guard is dropped.
    pub fn cut_guard<'a>(
        &self,
        node_or_region: &'a str,
        other: impl Into<Option<&'a str>>,
    ) -> Result<FaultGuard<'_>, Error> {
        let mut parties = vec![node_or_region];
        parties.extend(other.into());
        self.inject_by_command("cut", &parties, false)
    }

    fn inject(&self, fault: &Value) -> Result<FaultGuard<'_>, Error> {
        let response = self.send(Request::new("POST", "faults").json(fault))?;
        Ok(self.guard(response.json()?, Target::Reserved))
    }

    /// Injects a fault whose arguments the CLI parses.
    fn inject_by_command(
        &self,
        kind: &'static str,
        arguments: &[&str],
        must_match: bool,
    ) -> Result<FaultGuard<'_>, Error> {
        let injected = self.run_fault_command(kind, arguments)?;
        Ok(self.guard(injected, Target::Reusable { kind: kind.to_owned(), must_match }))
    }

    fn run_fault_command<T: DeserializeOwned>(&self, words: &str, arguments: &[&str]) -> Result<T, Error> {
        let output = self.control_output(&[&["fault", words, "--json"], arguments].concat())?;
        serde_json::from_str(&output)
            .map_err(|error| Error(format!("unexpected output of `keyrum fault {words}`: {error}")))
    }

    fn guard(&self, Injected { number, warning }: Injected, target: Target) -> FaultGuard<'_> {
        match warning {
            Some(warning) => self.pending_warnings.lock().insert(number, warning),
            None => self.pending_warnings.lock().remove(&number),
        };
        let mut counts = self.latest_guards.counts();
        let count = counts.entry(number).or_default();
        *count += 1;
        FaultGuard { cluster: self, number, position: *count, target: Some(target) }
    }

    /// Prints the pending warning of a fault that is about to end, or those of all faults, unless it has had an effect.
    pub(crate) fn warn_about_unmatched(&self, ending: Option<u64>) {
        let is_ending = |number: &u64, _: &mut String| ending.is_none_or(|ending| ending == *number);
        let warnings: Vec<_> = self.pending_warnings.lock().extract_if(.., is_ending).collect();
        for (number, warning) in warnings {
            // A cluster that does not respond fails the caller's own request.
            let mut parts = self.faults().unwrap_or_default();
            parts.retain(|part| part.number == number);
            if let Some(ActiveFault { description, .. }) = parts.first()
                && parts.iter().all(|part| part.effect_count == 0)
            {
                warn(&format!("fault {number} ({description}) has affected no request: {warning}"));
            }
        }
    }

    /// Returns the active faults, with one entry for each place where a fault is active. Killed and paused nodes are
    /// not included.
    pub fn faults(&self) -> Result<Vec<ActiveFault>, Error> {
        let status: FaultStatus = self.send(Request::new("GET", "faults"))?.json()?;
        Ok(status.faults)
    }
}
