//! One `[[fault]]` table of a scenario file.

use std::time::Duration;

use keyrum_peers::faults::Shape;
use keyrum_types::NodeId;
use serde::Deserialize;
use serde::de::{self, Deserializer};

use super::names::Named;
use super::{Direction, Event, FaultKind, Rate, spelling, time};

/// A fault that is injected at a fixed time or on an event. Every fault accepts `kind`, `at`, `when` and `region`. The
/// other fields depend on the kind. A run is inconclusive unless each of these faults had an effect.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultPlan {
    /// The kind of fault: a name that `keyrum fault` has, such as `"kill"` or `"cut"`, or one from the table of kinds.
    /// `"cut"`, and `"delay"` with `latency`, affect one node if `node` is set, and otherwise the links between Regions.
    #[serde(rename = "kind", deserialize_with = "spelling::known_name")]
    pub(super) name: String,
    /// The kind, resolved from `name` and the settings.
    #[serde(skip)]
    pub kind: FaultKind,
    /// For `cut`: partitions the Region's nodes from each other, as `keyrum fault cut --shape` does.
    #[serde(default)]
    pub(super) shape: Option<Shape>,
    /// When the fault begins, measured from the start of the clients. In a simulation, the nodes start at that moment
    /// too, and elect their first leader shortly after it.
    #[serde(deserialize_with = "time")]
    pub at: Duration,
    /// How long the fault lasts. The fault must end before the scenario's `minutes` are over.
    #[serde(default, rename = "for", deserialize_with = "some_time")]
    pub lasts: Option<Duration>,
    /// An event, such as `"vote-won"`. From the time `at` on, the fault waits for this event, and `region` and `node`
    /// default to the event's Region and node. Only simulations support events, and `certificates-end` does not.
    #[serde(default)]
    pub when: Option<Event>,
    /// The name of the target Region. Default: the first Region.
    #[serde(default)]
    pub region: Option<String>,
    /// The target node, resolved from `named`. `None` means the leader.
    #[serde(skip)]
    pub node: Option<NodeChoice>,
    /// The target node: `"leader"`, `"follower"`, a node id, or a name that includes the Region, such as
    /// `"us-east-1/2"` or `"us-east-1/leader"`. Default: `"leader"`.
    #[serde(default, rename = "node")]
    pub(super) named: Option<Named>,
    /// The Region at the other end of the partitioned links. `cut-courier` requires this field. Default: all other
    /// Regions.
    #[serde(default)]
    pub to: Option<String>,
    /// The direction of the traffic that is blocked. `one-way` requires `"in"` or `"out"`. Default: `"both"`.
    #[serde(default)]
    pub direction: Option<Direction>,
    /// If `true`, the partition also affects clients. In a simulation, it cuts off half of the clients. With
    /// `keyrum lab run`, it cuts off all clients of the partitioned nodes. Default: `false`.
    #[serde(default)]
    pub clients: Option<bool>,
    /// The simulated client host that is cut off, from 1 to 3. With `keyrum lab run`, the fault affects all clients.
    /// Default: `1`.
    #[serde(default)]
    pub client: Option<usize>,
    /// The fate of the node's disk writes that were not yet synced. With `keyrum lab run`, `"lost"` and `"torn"`
    /// require `--power-loss`. Default: `"kept"`.
    #[serde(default)]
    pub unsynced: Option<Unsynced>,
    /// The number of disk syncs that still succeed before the fault takes effect. Default: `0`.
    #[serde(default)]
    pub after_syncs: Option<u64>,
    /// The latency that the fault adds to messages, disk operations or key store responses.
    #[serde(default, deserialize_with = "some_time")]
    pub latency: Option<Duration>,
    /// The clock offset, such as `"20s"`. A negative value, such as `"-5s"`, sets the clock back.
    #[serde(default)]
    pub by: Option<Offset>,
    /// The percentage of TCP segments or requests that the fault affects, from 1 to 100.
    #[serde(default)]
    pub percent: Option<u64>,
    /// The bandwidth limit, from `"1kbit"` to `"100Gbit"` per second. The units are `kbit`, `Mbit` and `Gbit`.
    #[serde(default, deserialize_with = "some_rate")]
    pub rate: Option<Rate>,
    /// The number of days by which the fault advances the Region's clock.
    #[serde(default)]
    pub days: Option<u64>,
    /// The injected response: the name of a KMS error such as `"ThrottlingException"`, `"silence"` for no response, or
    /// a delay such as `"slow=300ms"`.
    #[serde(default)]
    pub answer: Option<String>,
    /// The KMS operations that receive the injected response, such as `["Decrypt"]`. Default: all operations.
    #[serde(default)]
    pub operations: Option<Vec<String>>,
    /// If `true`, the request is executed before the injected response replaces the real one. Default: `false`.
    #[serde(default)]
    pub after_change: Option<bool>,
    /// If `true`, the fault affects the links between Regions instead of a node's links within its Region. It cannot be
    /// combined with `node`. Default: `false`.
    #[serde(default)]
    pub between_regions: Option<bool>,
}

impl FaultPlan {
    /// A fault with nothing but its time.
    pub fn new(kind: FaultKind, at: Duration) -> Self {
        Self {
            name: kind.name().to_owned(),
            kind,
            shape: None,
            at,
            lasts: None,
            when: None,
            region: None,
            node: None,
            named: None,
            to: None,
            direction: None,
            clients: None,
            client: None,
            unsynced: None,
            after_syncs: None,
            latency: None,
            by: None,
            percent: None,
            rate: None,
            days: None,
            answer: None,
            operations: None,
            after_change: None,
            between_regions: None,
        }
    }
}

/// A node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeChoice {
    /// The leader at that time.
    Leader,
    /// The next one after the leader.
    Follower,
    /// This one.
    Number(NodeId),
}

/// The `unsynced` setting determines what a crash does to disk writes that were not yet synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Unsynced {
    /// The writes survive, because only the process is killed.
    Kept,
    /// The writes are lost, as in a power failure.
    Lost,
    /// Each write independently survives, is lost, is partly written or is corrupted, as in a power failure.
    Torn,
}

/// How far off a clock is, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offset(pub i64);

impl<'de> Deserialize<'de> for Offset {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let ahead = text.trim_start_matches('-');
        let by = humantime::parse_duration(ahead).ok();
        let ms = by.and_then(|by| i64::try_from(by.as_millis()).ok());
        match ms.filter(|ms| *ms > 0) {
            Some(ms) if text.starts_with('-') => Ok(Self(-ms)),
            Some(ms) => Ok(Self(ms)),
            None => Err(de::Error::custom(format!(
                "{text:?} is not a valid clock offset; use a value such as 500ms or 1h, or -5s \
                 for a clock that is behind"
            ))),
        }
    }
}

pub(super) fn some_time<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    time(from).map(Some)
}

fn some_rate<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Rate>, D::Error> {
    String::deserialize(from)?
        .parse()
        .map(Some)
        .map_err(de::Error::custom)
}
