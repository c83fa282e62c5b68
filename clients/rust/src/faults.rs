//! Faults that last as long as a guard, and the list of active faults.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::Request;
use crate::{Answer, Cluster, Error};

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
    number: Option<u64>,
    /// The node that was killed or paused.
    node: Option<String>,
}

/// Keeps one fault active. Dropping the guard clears that fault, and prints any error to standard error.
#[derive(Debug)]
#[must_use = "the fault is cleared when the guard is dropped: bind it with `let _guard = ...`"]
pub struct FaultGuard<'a> {
    cluster: &'a Cluster,
    number: u64,
    /// The fault, until the guard has ended.
    target: Option<Injected>,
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
        let number = match self.target.take() {
            Some(Injected { number: Some(number), .. }) => number,
            Some(Injected { node: Some(node), .. }) => return self.cluster.bring_back(&node),
            _ => return Ok(()),
        };

        // The cluster never gives the number to another fault.
        let response = self.cluster.send(Request::new("DELETE", &format!("faults/{number}")))?;
        let was_already_cleared = response.status == 404;
        if !was_already_cleared {
            response.check()?;
            if let Some(test) = &self.cluster.test
                && std::thread::panicking()
            {
                test.state().interrupted_faults.push(number);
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
        self.inject_by_command(words, &[])
    }

    /// Resumes or restarts a node, or each node of a Region, unless it runs.
    fn bring_back(&self, target: &str) -> Result<(), Error> {
        let status: FaultStatus = self.send(Request::new("GET", "faults"))?.json()?;
        let is_target = |node: &str| node == target || node.split('/').next() == Some(target);
        for stopped in status.nodes.iter().filter(|other| is_target(&other.node) && !other.running) {
            if stopped.process == "paused" {
                self.resume(&stopped.node)?;
            } else {
                self.restart(&stopped.node)?;
            }
        }
        Ok(())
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

    /// Works like [`answer`](Self::answer), until the guard is dropped.
    pub fn answer_guard(&self, answer: Answer) -> Result<FaultGuard<'_>, Error> {
        self.inject_by_command("answer", &answer.arguments())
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
        self.inject_by_command("cut", &parties)
    }

    fn inject(&self, fault: &Value) -> Result<FaultGuard<'_>, Error> {
        let response = self.send(Request::new("POST", "faults").json(fault))?;
        Ok(self.guard(response.json()?))
    }

    /// Injects a fault whose arguments the CLI parses.
    fn inject_by_command(&self, words: &str, arguments: &[&str]) -> Result<FaultGuard<'_>, Error> {
        let output = self.control_output(&[&["fault", words, "--json"], arguments].concat())?;
        let injected = serde_json::from_str(&output);
        Ok(self
            .guard(injected.map_err(|error| Error(format!("unexpected output of `keyrum fault {words}`: {error}")))?))
    }

    fn guard(&self, injected: Injected) -> FaultGuard<'_> {
        FaultGuard { cluster: self, number: injected.number.unwrap_or(0), target: Some(injected) }
    }

    /// Returns the active faults, with one entry for each place where a fault is active. Killed and paused nodes are
    /// not included.
    pub fn faults(&self) -> Result<Vec<ActiveFault>, Error> {
        let status: FaultStatus = self.send(Request::new("GET", "faults"))?.json()?;
        Ok(status.faults)
    }
}
