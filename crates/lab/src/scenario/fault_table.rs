//! Deserializes and validates the fields of a `[[fault]]` table.
//!
//! A table has either `inject`, whose words `fault_words` parses, or a `kind` and its *settings*. These two tables
//! describe the same fault:
//!
//! ```toml
//! [[fault]]
//! inject = "delay 50ms us-east-1/leader"
//! at = "5s"
//! for = "2s"
//!
//! [[fault]]
//! kind = "slow"
//! node = "us-east-1/leader"
//! latency = "50ms"
//! at = "5s"
//! for = "2s"
//! ```
//!
//! A kind with settings is also how a script writes the faults that only the lab has, and how the planner draws random
//! faults, so both fill in a [`FaultTable`] too. `fault_names` resolves a table's kind and nodes, and `convert` turns
//! the table into a [`FaultPlan`](super::FaultPlan).

mod convert;

use std::fmt;
use std::time::Duration;

use keyrum_peers::faults::PartitionShape;
use keyrum_types::UnixMillis;
use serde::de::{self, Deserializer};
use serde::{Deserialize, Serialize};

use super::effect::StoreFiles;
use super::{Direction, Event, FaultKind, NodeChoice, Origin, Rate, Setting, fault_names, some_time, time};
use crate::formatting::compact_duration;
use crate::node_choice::NodeSetting;

/// A fault that is injected at a fixed time or on an event. A run is inconclusive unless each of these faults had an
/// effect. Write `inject` and `at`, and optionally `for`, `when`, `when_in`, `when_after`, `heals` and
/// `random`. The other fields are a second way to write `inject`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a [[fault]] table")]
pub(super) struct FaultTable {
    /// The fault, as the words after `keyrum fault`, such as `"delay 50ms us-east-1/leader"`.
    #[serde(default)]
    pub(super) inject: Option<String>,
    /// How the fault was written.
    #[serde(skip)]
    pub(super) syntax: Syntax,
    /// Without `inject`, the name of a kind, or `"kill"`, `"cut"` or `"flip"`.
    #[serde(default, rename = "kind", deserialize_with = "fault_names::known_name")]
    pub(super) name: String,
    /// The kind, resolved from `name` and the settings.
    #[serde(skip)]
    pub(super) kind: FaultKind,
    /// For `cut`: partitions the Region's nodes from each other, as `keyrum fault cut --shape` does.
    #[serde(default)]
    pub(super) shape: Option<PartitionShape>,
    /// When the fault begins, measured from the start of the clients. In a simulation, the nodes start at that moment
    /// too, and elect their first leader shortly after it.
    #[serde(deserialize_with = "time")]
    pub(super) at: Duration,
    /// How long the fault lasts. The fault must end before the scenario's `minutes` are over. With `inject`, a fault
    /// without a duration lasts until then.
    #[serde(default, rename = "for", deserialize_with = "some_time")]
    pub(super) lasts: Option<Duration>,
    /// An event, such as `"vote-won"`. From the time `at` on, the fault waits for this event, and `region` and `node`
    /// default to the event's Region and node. Only simulations support events, and `certificates-end` does not.
    #[serde(default)]
    pub(super) when: Option<Event>,
    /// The Region in which the event of `when` must occur, or `"any"`. Default: the Region that the fault names.
    #[serde(default)]
    pub(super) when_in: Option<String>,
    /// How long after the event of `when` the fault begins. Default: at once.
    #[serde(default, deserialize_with = "some_time")]
    pub(super) when_after: Option<Duration>,
    /// If `true`, all active faults end when this one begins. Only simulations support it.
    #[serde(default)]
    pub(super) heals: bool,
    /// If `true`, the fault counts as a random one: it may have no effect, and a simulated partition drops its traffic
    /// instead of holding it.
    #[serde(default)]
    pub(super) random: bool,
    /// The name of the target Region. Default: the first Region.
    #[serde(default)]
    pub(super) region: Option<String>,
    /// The target node, resolved from `node_setting`. `None` means the leader.
    #[serde(skip)]
    pub(super) node: Option<NodeChoice>,
    /// The target node: `"leader"`, `"follower"`, `"follower2"` for the next follower, a node id, or a name that
    /// includes the Region, such as `"us-east-1/2"` or `"us-east-1/leader"`. Default: `"leader"`.
    #[serde(default, rename = "node")]
    pub(super) node_setting: Option<NodeSetting>,
    /// The Region at the other end of the affected links, or another node of the same Region, such as `"us-east-1/3"`.
    /// `cut-courier` requires this field. Default: all others.
    #[serde(default)]
    pub(super) to: Option<String>,
    /// The node that `to` names.
    #[serde(skip)]
    pub(super) peer: Option<NodeChoice>,
    /// Where the fault comes from.
    #[serde(skip)]
    pub(super) origin: Origin,
    /// The direction of the traffic that is blocked. `one-way` requires `"in"` or `"out"`. Default: `"both"`.
    #[serde(default)]
    pub(super) direction: Option<Direction>,
    /// If `true`, the partition also separates the nodes from the endpoint and from all clients. Default: `false`.
    #[serde(default)]
    pub(super) clients: Option<bool>,
    /// The one simulated client host that is cut off, from 1 to 3. With `keyrum lab run`, the fault affects all
    /// clients. Default: all hosts.
    #[serde(default)]
    pub(super) client: Option<usize>,
    /// The fate of the node's disk writes that were not yet synced. With `keyrum lab run`, `"lost"` and `"torn"`
    /// require `--power-loss`. Default: `"kept"`.
    #[serde(default)]
    pub(super) unsynced: Option<Unsynced>,
    /// The number of disk syncs that still succeed before the fault takes effect. Default: `0`.
    #[serde(default)]
    pub(super) after_syncs: Option<u64>,
    /// The latency that the fault adds to messages, disk operations or key store responses.
    #[serde(default, deserialize_with = "some_time")]
    pub(super) latency: Option<Duration>,
    /// The clock offset, such as `"20s"`. A negative value, such as `"-5s"`, sets the clock back.
    #[serde(default)]
    pub(super) by: Option<Offset>,
    /// The percentage of TCP segments or requests that the fault affects, from 1 to 100.
    #[serde(default)]
    pub(super) percent: Option<u64>,
    /// The bandwidth limit, from `"1kbit"` to `"100Gbit"` per second. The units are `kbit`, `Mbit` and `Gbit`.
    #[serde(default, deserialize_with = "some_rate")]
    pub(super) rate: Option<Rate>,
    /// The number of days by which the fault advances the Region's clock.
    #[serde(default)]
    pub(super) days: Option<u64>,
    /// The injected response: the name of a KMS error such as `"ThrottlingException"`, `"silence"` for no response, or
    /// a delay such as `"slow=300ms"`.
    #[serde(default)]
    pub(super) answer: Option<String>,
    /// The KMS operations that receive the injected response, such as `["Decrypt"]`. Default: all operations.
    #[serde(default)]
    pub(super) operations: Option<Vec<String>>,
    /// If `true`, the request is executed before the injected response replaces the real one. Default: `false`.
    #[serde(default)]
    pub(super) after_change: Option<bool>,
    /// If `true`, the fault affects the links between Regions instead of a node's links within its Region. It cannot be
    /// combined with `node`. Default: `false`.
    #[serde(default)]
    pub(super) between_regions: Option<bool>,
    /// The number of requests that receive the injected response. Default: no limit.
    #[serde(default)]
    pub(super) times: Option<u64>,
    /// The rate of a monotonic clock, from 0.05 to 20. For example, `0.5` is half as fast as true time.
    #[serde(default)]
    pub(super) speed: Option<f64>,
    /// The files that are damaged. Default: the seed chooses.
    #[serde(default)]
    pub(super) file: Option<StoreFiles>,
}

/// How a fault was written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Syntax {
    /// The fields of a table.
    #[default]
    Fields,
    /// A kind with its settings as options, as in `clock-off us-east-1/2 --by 5s`.
    Options,
    /// The words of `keyrum fault`. The table has only the options that the lab adds to them, such as `--when`.
    Command,
}

impl FaultTable {
    /// Returns a table of this kind without any settings.
    pub(super) fn of_kind(kind: FaultKind) -> Self {
        Self { name: kind.name().to_owned(), kind, ..Self::default() }
    }

    /// Returns the settings that are specified, with their values as text.
    fn specified_settings(&self) -> Vec<(Setting, String)> {
        fn text(value: Option<impl ToString>) -> Option<String> {
            value.map(|value| value.to_string())
        }
        fn serde_name(value: Option<impl Serialize>) -> Option<String> {
            serde_json::json!(value).as_str().map(str::to_owned)
        }
        let time = |value: Option<Duration>| value.map(compact_duration);

        let all = [
            (Setting::Node, text(self.node)),
            (Setting::To, self.to.clone().or(text(self.peer))),
            (Setting::Rate, text(self.rate).map(|rate| rate.replace(' ', ""))),
            (Setting::Direction, serde_name(self.direction)),
            (Setting::Clients, text(self.clients)),
            (Setting::Client, text(self.client)),
            (Setting::Unsynced, serde_name(self.unsynced)),
            (Setting::AfterSyncs, text(self.after_syncs)),
            (Setting::Latency, time(self.latency)),
            (Setting::By, text(self.by)),
            (Setting::Percent, text(self.percent)),
            (Setting::Days, text(self.days)),
            (Setting::Answer, self.answer.clone()),
            (Setting::Operations, self.operations.as_ref().map(|all| all.join(","))),
            (Setting::AfterChange, text(self.after_change)),
            (Setting::BetweenRegions, text(self.between_regions)),
            (Setting::Times, text(self.times)),
            (Setting::Speed, text(self.speed)),
            (Setting::File, serde_name(self.file)),
            (Setting::For, time(self.lasts)),
        ];
        all.into_iter().filter_map(|(setting, value)| Some((setting, value?))).collect()
    }

    /// Returns a table that the planner has drawn, as the text of a scenario file.
    pub(super) fn to_toml(&self) -> String {
        let quoted = |text: &str| format!("{text:?}");
        let mut fields =
            vec![("kind".to_owned(), quoted(&self.name)), ("at".to_owned(), quoted(&compact_duration(self.at)))];
        fields.extend(self.region.as_deref().map(|region| ("region".to_owned(), quoted(region))));
        fields.extend(self.when.map(|event| ("when".to_owned(), quoted(event.name()))));
        for (setting, value) in self.specified_settings() {
            let is_text = value.parse::<f64>().is_err() && value.parse::<bool>().is_err();
            fields.push((setting.to_string(), if is_text { quoted(&value) } else { value }));
        }

        let lines = String::from_iter(fields.iter().map(|(name, value)| format!("{name} = {value}\n")));
        format!("\n[[fault]]\n{lines}random = true\n")
    }

    /// Checks that the fault has all settings that its kind requires, no others than it accepts, and valid values.
    pub(super) fn check_settings(&self) -> Result<(), String> {
        let kind = self.kind;
        let accepted = kind.settings();
        let is_table = self.syntax == Syntax::Fields;
        let specified: Vec<Setting> = self.specified_settings().into_iter().map(|(setting, _)| setting).collect();

        // Reject a setting that the kind does not accept.
        if let Some(unsupported) = specified.iter().find(|setting| !accepted.contains(setting)) {
            let common = if is_table { "kind, at, region, " } else { "" };
            let names: String = accepted.iter().map(|setting| format!("{setting}, ")).collect();
            return Err(format!("this fault does not accept `{unsupported}`; its settings are {common}{names}when"));
        }

        // Require the accepted settings that have no default.
        let is_required = |setting: &&Setting| match (setting, kind) {
            // A script can clear its faults with `heal`, so it needs `for` only if the effect depends on the duration.
            (Setting::For, _) => is_table || matches!(kind, FaultKind::ClockDrift | FaultKind::Away),
            (Setting::Percent, FaultKind::Answer) | (Setting::By | Setting::Days, FaultKind::TimePasses) => false,
            _ => [
                Setting::Latency,
                Setting::Rate,
                Setting::By,
                Setting::Percent,
                Setting::Days,
                Setting::Answer,
                Setting::Speed,
            ]
            .contains(setting),
        };
        if let Some(missing) = accepted.iter().filter(is_required).find(|setting| !specified.contains(setting)) {
            return Err(format!("this fault requires `{missing}`"));
        }

        self.check_values()
    }

    /// Checks the ranges and the combinations of the settings' values.
    fn check_values(&self) -> Result<(), String> {
        let is_out_of_range = |value: Option<u64>, max| value.is_some_and(|value| !(1..=max).contains(&value));
        let problem = match self.kind {
            _ if is_out_of_range(self.percent, 100) => "`percent` must be from 1 to 100",
            _ if is_out_of_range(self.times, u64::MAX) => "`times` must be at least 1",
            _ if is_out_of_range(self.client.map(|client| client as u64), 3) => {
                "`client` must be from 1 to 3, the number of a client host"
            }
            _ if self.speed.is_some_and(|speed| !(0.05..=20.0).contains(&speed) || speed == 1.0) => {
                "`speed` must be from 0.05 to 20, and not 1"
            }
            _ if self.between_regions == Some(true) && self.node.is_some() => {
                "`node` selects a node's links inside its Region, and `between_regions` selects the links between Regions; set only one of them"
            }
            _ if self.peer.is_some() && self.peer == self.node => {
                "both ends of the link are the same node; name two nodes"
            }
            FaultKind::OneWay if self.direction.unwrap_or_default() == Direction::Both => {
                "this fault requires `direction` to be \"in\" or \"out\""
            }
            FaultKind::CutPair if self.to.is_some() => {
                "`to` must name a node of the same Region, such as \"us-east-1/3\""
            }
            FaultKind::Sever | FaultKind::Distant | FaultKind::CutCourier if self.peer.is_some() => {
                "`to` must name a Region"
            }
            FaultKind::TimePasses if self.days.is_some() == self.by.is_some() => {
                "this fault requires exactly one of `by` and `days`"
            }
            FaultKind::TimePasses if self.by.is_some_and(|by| by.0 < 0) => "a Region's clock cannot go back",
            FaultKind::TimePasses | FaultKind::Away if self.advance_ms() > 36_500 * UnixMillis::DAY_MS => {
                "a clock can advance by at most 100 years"
            }
            _ => return Ok(()),
        };
        Err(problem.to_owned())
    }

    /// Returns how far the fault advances a Region's clock.
    fn advance_ms(&self) -> u64 {
        let days_ms = self.days.unwrap_or(0).saturating_mul(UnixMillis::DAY_MS);
        self.by.map_or(days_ms, |by| by.0.unsigned_abs())
    }
}

/// The `unsynced` setting determines what a crash does to disk writes that were not yet synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Unsynced {
    /// The writes survive, because only the process is killed.
    Kept,
    /// The writes are lost, as in a power failure.
    Lost,
    /// Each write independently survives, is lost, is partly written or is corrupted, as in a power failure.
    Torn,
}

/// A clock offset in milliseconds. A negative offset means that the clock is behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Offset(pub(super) i64);

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        write!(f, "{sign}{}", compact_duration(Duration::from_millis(self.0.unsigned_abs())))
    }
}

impl<'de> Deserialize<'de> for Offset {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let magnitude = text.trim_start_matches('-');
        let by = humantime::parse_duration(magnitude).ok();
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

/// Deserializes a bandwidth for an optional field.
fn some_rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Rate>, D::Error> {
    String::deserialize(deserializer)?.parse().map(Some).map_err(de::Error::custom)
}
