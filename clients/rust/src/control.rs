//! The control API's operations on propagation, the call log, snapshots, nodes and the clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::http::{Request, Response, encode};
use crate::{Cluster, Decision, Error, POLL_INTERVAL, START_TIMEOUT, warn};

/// A recorded KMS request. It contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Call {
    /// The request's sequence number.
    pub number: u64,
    /// The operation, such as `Decrypt`.
    pub operation: String,
    /// The Region that the request addressed. Empty if the cluster does not have that Region.
    #[serde(deserialize_with = "empty_if_null")]
    pub region: String,
    /// The key ID, ARN or alias, as the request names it.
    pub key: Option<String>,
    /// The request's encryption context.
    pub encryption_context: Option<BTreeMap<String, String>>,
    /// The caller's access key ID.
    pub access_key: Option<String>,
    /// The HTTP status code. `None` while the request is in flight, or if no response was sent.
    pub status: Option<u16>,
    /// The error name, such as `NotFoundException`.
    pub error: Option<String>,
    /// The error's message.
    pub message: Option<String>,
    /// The number of the injected fault that affected the request.
    pub fault: Option<u64>,
    /// The ARN of the caller's role if that role does not exist, in which case the call had the rights of the
    /// root user.
    pub undeclared_role: Option<String>,
    /// What the node used. `None` if no node has authenticated the call and responded.
    pub decision: Option<Decision>,
}

fn empty_if_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// The response to `GET /_keyrum/calls`.
#[derive(Debug, Deserialize)]
struct CallLog {
    calls: Vec<Call>,
    /// The number of older calls that no longer fit in the log.
    dropped: usize,
}

impl CallLog {
    /// Returns the calls, or an error if the list is incomplete.
    fn complete(self) -> Result<Vec<Call>, Error> {
        match self.dropped {
            0 => Ok(self.calls),
            dropped => Err(Error(format!(
                "the call log is full and has dropped {dropped} older calls: reset the cluster sooner"
            ))),
        }
    }
}

/// The result of [`Cluster::step`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Step {
    /// The delivered message, or `None` if no message was waiting.
    pub delivered: Option<Message>,
    /// The number of messages that are still waiting.
    pub waiting: u64,
}

/// A message between two Regions.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Message {
    /// The sending Region.
    pub from: String,
    /// The receiving Region.
    pub to: String,
    /// The kind of message.
    #[serde(rename = "message")]
    pub kind: String,
    /// The ID of the key that the message is about.
    pub key: Option<String>,
}

/// An opaque handle to a state that [`Cluster::snapshot`] has saved.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Snapshot(String);

impl Cluster {
    pub(crate) fn send(&self, request: Request<'_>) -> Result<Response, Error> {
        request.send(&self.facts().endpoint)
    }

    /// Advances every Region's clock by a duration, rounded up to whole milliseconds, and waits for due rotations and
    /// deletions.
    pub fn advance_by(&self, by: Duration) -> Result<(), Error> {
        let by_ms = u64::try_from(by.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let request = Request::new("POST", "clock/advance").json(&json!({ "by_ms": by_ms }));
        let report: Value = self.send(request)?.json()?;
        if let Some(warning) = report["warning"].as_str() {
            warn(warning);
        }
        Ok(())
    }

    /// Kills a Region's current leader, and returns the node's name, such as `us-east-1/2`.
    pub fn kill_leader(&self, region: &str) -> Result<String, Error> {
        #[derive(Deserialize)]
        struct Killed {
            node: String,
        }
        let body = json!({ "do": "kill", "node": format!("{region}/leader") });
        let response = self.send(Request::new("POST", "nodes").json(&body))?;
        Ok(response.json::<Killed>()?.node)
    }

    /// Delivers one of the messages between Regions that [`hold`](Self::hold) has delayed. Fails without a hold.
    pub fn step(&self) -> Result<Step, Error> {
        self.send(Request::new("POST", "step"))?.json()
    }

    /// Returns the ARN of a template's key, alias, role, user or managed policy, given as `Key` or `STACK.Key`. `region`
    /// is `None`, or the Region to prefer if keys or aliases of several Regions have the logical ID.
    pub fn arn<'a>(&self, logical_id: &str, region: impl Into<Option<&'a str>>) -> Result<String, Error> {
        let body = json!({ "name": logical_id, "region": region.into() });
        let found: Value = self.send(Request::new("POST", "resolve").json(&body))?.json()?;
        let arn = found["arn"].as_str().map(str::to_owned);
        arn.ok_or_else(|| Error(format!("the cluster returned no ARN for {logical_id}")))
    }

    /// Waits until all writes have propagated to every node. Fails under a lag, an outage or a hold of all keys.
    pub fn settle(&self) -> Result<(), Error> {
        self.send(Request::new("POST", "settle"))?.check()
    }

    /// Returns the KMS calls since the last reset or restore, oldest first. Each filter is a name or `None`, as in
    /// `cluster.calls("Decrypt", None)`. Fails if the list would be incomplete, or for an unknown operation or an
    /// invalid Region. Prints a warning for a Region that has not started.
    pub fn calls<'a>(
        &self,
        operation: impl Into<Option<&'a str>>,
        region: impl Into<Option<&'a str>>,
    ) -> Result<Vec<Call>, Error> {
        let mut path = "calls".to_owned();
        let region = region.into();
        for (name, value) in [("operation", operation.into()), ("region", region)] {
            if let Some(value) = value {
                let separator = if path.contains('?') { '&' } else { '?' };
                path = format!("{path}{separator}{name}={}", encode(value));
            }
        }
        let log: CallLog = self.send(Request::new("GET", &path))?.json()?;
        if let Some(region) = region.filter(|name| log.calls.is_empty() && !self.facts().regions.contains_key(*name)) {
            self.warn_unless_running(region)?;
        }
        log.complete()
    }

    /// Prints a warning unless the cluster has this Region, which may have started on first use.
    fn warn_unless_running(&self, region: &str) -> Result<(), Error> {
        let status: Value = self.send(Request::new("GET", "nodes"))?.json()?;
        let nodes = status["nodes"].as_array().into_iter().flatten();
        let running: BTreeSet<_> = nodes.filter_map(|node| node["node"].as_str()?.split('/').next()).collect();
        if !running.contains(region) {
            let running = Vec::from_iter(running).join(", ");
            warn(&format!("no call can match the Region {region}: use one of the cluster's, {running}"));
        }
        Ok(())
    }

    /// Saves the cluster's state. The snapshot survives [`reset`](Self::reset), and lasts until it is
    /// [discarded](Self::discard) or the cluster stops.
    pub fn snapshot(&self) -> Result<Snapshot, Error> {
        #[derive(Deserialize)]
        struct Saved {
            snapshot: String,
        }
        let saved: Saved = self.send(Request::new("POST", "snapshots"))?.json()?;
        Ok(Snapshot(saved.snapshot))
    }

    /// Returns the cluster to a snapshot, and clears all faults and calls. A snapshot can be restored repeatedly.
    pub fn restore(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let path = format!("snapshots/{}/restore", encode(&snapshot.0));
        self.send(Request::new("POST", &path))?.check()?;
        self.end_sessions();
        Ok(())
    }

    /// Deletes a snapshot.
    pub fn discard(&self, snapshot: Snapshot) -> Result<(), Error> {
        let path = format!("snapshots/{}", encode(&snapshot.0));
        self.send(Request::new("DELETE", &path))?.check()
    }

    /// Restores the cluster's initial state: deletes all keys and calls, clears all faults and starts all nodes.
    pub fn reset(&self) -> Result<(), Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        let response = loop {
            let response = self.send(Request::new("POST", "reset"))?;
            let is_another_in_progress = response.status == 409;
            if !is_another_in_progress || Instant::now() > deadline {
                break response;
            }
            sleep(POLL_INTERVAL);
        };

        response.check().map_err(|error| Error(format!("failed to reset the cluster: {error}")))?;
        self.end_sessions();
        Ok(())
    }

    /// Makes each [`Role`](crate::Role) check that it still exists, after a reset or a restore.
    fn end_sessions(&self) {
        self.commands.generation.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{Call, CallLog};

    /// Catches a short list of calls that is returned as if it were complete.
    #[test]
    fn an_incomplete_call_log_is_an_error() {
        let log: CallLog = serde_json::from_str(r#"{"calls":[],"dropped":7}"#).unwrap();
        let error = log.complete().unwrap_err().to_string();
        assert!(error.contains("dropped 7 older calls"), "{error}");
    }

    /// Catches a request to an invalid Region that makes the whole list unreadable, and a lost `undeclared_role`.
    #[test]
    fn a_call_can_lack_a_region_and_have_an_undeclared_role() {
        let call = r#"{"number":1,"operation":"ListKeys","region":null,"undeclared_role":"arn"}"#;
        let call: Call = serde_json::from_str(call).unwrap();
        assert_eq!(call.region, "");
        assert_eq!(call.undeclared_role.as_deref(), Some("arn"));
    }
}
