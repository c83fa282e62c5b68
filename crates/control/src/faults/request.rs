//! The fault model that the command line, the console and the control API share.

use keyrum_peers::NodeName;
use keyrum_peers::faults::{DELAY_MAX, Direction, Party, Rate, Shape};
use keyrum_server::answers::Answer;
use keyrum_types::{Region, UnixMillis};
use keyrum_xks::Trouble;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::error::FaultError;
use super::stores::MockStore;
use crate::leader::OrLeader;

/// The longest duration of a fault, in milliseconds: 100 years.
const FOR_MS_MAX: u64 = 36_500 * UnixMillis::DAY_MS;

/// A fault to inject.
#[derive(Debug, Clone, PartialEq)]
pub struct FaultRequest {
    /// The fault.
    pub spec: FaultSpec,
    /// Clears it after this many milliseconds. Without it, the fault lasts until it is healed.
    pub for_ms: Option<u64>,
}

/// A kind of fault and its target. `openapi.json` describes every field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "kebab-case", deny_unknown_fields)]
#[expect(missing_docs, reason = "openapi.json describes the fields")]
pub enum FaultSpec {
    /// Partitions the network.
    Cut {
        targets: Vec<OrLeader<Party>>,
        #[serde(default)]
        direction: Direction,
        #[serde(default)]
        clients: bool,
        shape: Option<Shape>,
    },
    /// Adds latency.
    Delay {
        targets: Vec<OrLeader<Party>>,
        #[serde(default)]
        direction: Direction,
        #[serde(default)]
        clients: bool,
        by_ms: u64,
        #[serde(default)]
        jitter_ms: u64,
    },
    /// Loses TCP segments.
    Lose {
        targets: Vec<OrLeader<Party>>,
        #[serde(default)]
        direction: Direction,
        #[serde(default)]
        clients: bool,
        share: f64,
    },
    /// Limits bandwidth.
    Bandwidth {
        targets: Vec<OrLeader<Party>>,
        #[serde(default)]
        direction: Direction,
        #[serde(default)]
        clients: bool,
        bits_per_second: Rate,
    },
    /// Responds to API requests with an error, late, or not at all.
    Answer {
        answer: Answer,
        #[serde(default)]
        operations: Vec<String>,
        region: Option<Region>,
        key: Option<String>,
        caller: Option<String>,
        share: Option<f64>,
        seed: Option<u64>,
        times: Option<u64>,
        #[serde(default)]
        after_change: bool,
    },
    /// Kills a node.
    Kill { node: OrLeader<NodeName> },
    /// Pauses a node.
    Pause { node: OrLeader<NodeName> },
    /// Fails a node's syncs.
    SyncFails {
        node: OrLeader<NodeName>,
        #[serde(default)]
        after: u64,
    },
    /// Fills a node's disk.
    DiskFull {
        node: OrLeader<NodeName>,
        #[serde(default)]
        after: u64,
    },
    /// Fails a node's reads.
    ReadFails {
        node: OrLeader<NodeName>,
        #[serde(default)]
        after: u64,
    },
    /// Slows a node's syncs.
    SlowDisk {
        node: OrLeader<NodeName>,
        by_ms: u64,
    },
    /// Flips a bit in a file of a killed node.
    Flip {
        node: OrLeader<NodeName>,
        file: Option<String>,
    },
    /// Removes the last bytes written to a file of a killed node.
    Tear {
        node: OrLeader<NodeName>,
        file: Option<String>,
    },
    /// Breaks the mock key stores. In JSON it has the name and the fields of `fault`.
    #[serde(skip)]
    Store {
        fault: Trouble,
        only: Option<MockStore>,
    },
}

impl FaultRequest {
    /// Parses the body of `POST /_keyrum/faults`.
    pub fn from_json(mut fields: Map<String, Value>) -> serde_json::Result<Self> {
        let for_ms = take(&mut fields, "for_ms")?;
        let name = fields.get("fault").and_then(Value::as_str);
        if !name.is_some_and(|name| name.starts_with("store-")) {
            let spec = serde_json::from_value(fields.into())?;
            return Ok(Self { spec, for_ms });
        }
        let only = take(&mut fields, "only")?;
        let fault: Trouble = serde_json::from_value(fields.clone().into())?;
        let known = json!(fault);
        if let Some(unknown) = fields.keys().find(|name| known.get(name).is_none()) {
            return Err(serde_json::Error::custom(format!(
                "unknown field `{unknown}`"
            )));
        }
        let spec = FaultSpec::Store { fault, only };
        Ok(Self { spec, for_ms })
    }

    /// Returns the body of `POST /_keyrum/faults`.
    pub fn to_json(&self) -> Value {
        let mut fields = match &self.spec {
            FaultSpec::Store { fault, only } => {
                let mut fields = json!(fault);
                fields["only"] = json!(only);
                fields
            }
            spec => json!(spec),
        };
        fields["for_ms"] = json!(self.for_ms);
        fields
    }

    /// Rejects values and combinations that the fault's target would not check.
    pub(super) fn validate(&self) -> Result<(), FaultError> {
        let problem = match &self.spec {
            _ if self
                .for_ms
                .is_some_and(|ms| !(1..=FOR_MS_MAX).contains(&ms)) =>
            {
                "the duration of a fault must be between 1 ms and 100 years"
            }
            FaultSpec::Flip { .. } | FaultSpec::Tear { .. } if self.for_ms.is_some() => {
                "file corruption is permanent; omit the duration"
            }
            FaultSpec::Cut {
                shape: Some(_),
                direction,
                clients,
                ..
            } if *clients || *direction != Direction::Both => {
                "a shape partitions nodes from each other in both directions; omit `clients` and `direction`"
            }
            FaultSpec::Store {
                fault: Trouble::StoreSlow { by_ms },
                ..
            } if !(1..=DELAY_MAX.as_millis()).contains(&u128::from(*by_ms)) => {
                "the delay must be above 0 and at most 5 minutes"
            }
            _ => return Ok(()),
        };
        Err(FaultError::Invalid(problem.to_owned()))
    }
}

/// Removes an optional field and parses it.
fn take<T: DeserializeOwned>(
    fields: &mut Map<String, Value>,
    name: &str,
) -> serde_json::Result<Option<T>> {
    let parsed = serde_json::from_value(fields.remove(name).unwrap_or_default());
    parsed.map_err(|error| serde_json::Error::custom(format!("`{name}`: {error}")))
}
