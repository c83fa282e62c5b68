//! A scenario's `[random]` table.

use serde::Deserialize;
use toml::Spanned;

use super::fault_kinds::RandomUse;
use super::{Event, ExecutionMode, FaultKind, Topology, ValidationError};

/// The maximum rate of random faults, per minute and Region.
const PER_MINUTE_MAX: f64 = 600.0;

/// Faults whose kinds, targets and times are drawn from the run's random seed.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Random {
    /// The fault kinds to draw from. `"all"` selects every kind that the topology and the command support, except
    /// `old-disk`, `lost-disk`, the `store-*` kinds and the kinds that `[random]` never draws.
    kinds: Spanned<RandomKinds>,
    /// The mean number of faults per minute in each Region. It must be above 0 and at most 600.
    per_minute: Spanned<f64>,
    /// The events that trigger additional random faults. The lab also injects the crashes, partitions and membership
    /// changes that cause Raft events. `keyrum lab run` ignores `"all"` and rejects a list. `"all"` omits
    /// `vote-cast`, `node-restarted`, `work-due` and `leader-gives-way`.
    #[serde(default)]
    events: Option<Spanned<RandomEvents>>,
    /// The mean number of event-triggered faults per minute in each Region, above 0 and at most 600. This field
    /// requires `events`. Default: the value of `per_minute`.
    #[serde(default)]
    events_per_minute: Option<Spanned<f64>>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged, expecting = "`events` must be \"all\" or a list of events, such as [\"vote-won\"]")]
enum RandomEvents {
    All(AllKinds),
    Some(Vec<Event>),
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged, expecting = "`kinds` must be \"all\" or a list of fault kinds")]
enum RandomKinds {
    All(AllKinds),
    Some(Vec<FaultKind>),
}

/// The literal string `"all"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum AllKinds {
    All,
}

impl Random {
    /// Returns the kinds to draw random faults from, with `"all"` expanded for this execution mode and topology.
    pub fn kinds(&self, execution_mode: ExecutionMode, topology: &Topology) -> Vec<FaultKind> {
        match self.kinds.get_ref() {
            RandomKinds::All(AllKinds::All) => {
                let is_included = |kind: &FaultKind| {
                    kind.random_use() == RandomUse::Always && kind.check(execution_mode, topology).is_ok()
                };
                FaultKind::ALL.into_iter().filter(is_included).collect()
            }
            RandomKinds::Some(kinds) => kinds.clone(),
        }
    }

    /// Returns the kinds that the table lists by name.
    pub(super) fn named_kinds(&self) -> &[FaultKind] {
        match self.kinds.get_ref() {
            RandomKinds::All(AllKinds::All) => &[],
            RandomKinds::Some(kinds) => kinds,
        }
    }

    /// Returns the mean number of random faults per minute and Region.
    pub fn per_minute(&self) -> f64 {
        *self.per_minute.get_ref()
    }

    /// Returns the events that trigger random faults in a simulation of this topology.
    pub fn events(&self, topology: &Topology) -> Vec<Event> {
        match self.events.as_ref().map(Spanned::get_ref) {
            None => Vec::new(),
            Some(RandomEvents::Some(events)) => events.clone(),
            Some(RandomEvents::All(AllKinds::All)) => Event::all()
                .filter(|event| {
                    !matches!(event, Event::VoteCast | Event::NodeRestarted | Event::WorkDue | Event::LeaderGivesWay)
                })
                .filter(|event| event.check(ExecutionMode::Simulation, topology).is_ok())
                .collect(),
        }
    }

    /// Returns the mean number of event-triggered faults per minute and Region.
    pub fn events_per_minute(&self) -> f64 {
        *self.events_per_minute.as_ref().unwrap_or(&self.per_minute).get_ref()
    }

    /// Validates `events` and `events_per_minute`.
    fn check_events(&self, execution_mode: ExecutionMode, topology: &Topology) -> Result<(), ValidationError> {
        let Some(events) = &self.events else {
            return match &self.events_per_minute {
                Some(rate) => Err((rate.span().start, "`events_per_minute` requires `events`".to_owned())),
                None => Ok(()),
            };
        };

        let offset = events.span().start;
        if let RandomEvents::Some(events) = events.get_ref() {
            if events.is_empty() {
                return Err((offset, "`events` must list at least one event".to_owned()));
            }
            for event in events {
                event.check(execution_mode, topology).map_err(|message| (offset, message))?;
            }
        }

        if !self.kinds(execution_mode, topology).into_iter().any(FaultKind::has_duration) {
            let message = "`events` can trigger only faults that have a duration, and `kinds` lists no \
                 such fault";
            return Err((offset, message.to_owned()));
        }
        Ok(())
    }

    /// Validates the whole table.
    pub(super) fn check(&self, execution_mode: ExecutionMode, topology: &Topology) -> Result<(), ValidationError> {
        let offset = self.kinds.span().start;
        if let RandomKinds::Some(kinds) = self.kinds.get_ref() {
            if kinds.is_empty() {
                let message = "`kinds` must list at least one fault kind; to disable random faults, remove \
                     [random]";
                return Err((offset, message.to_owned()));
            }
            for kind in kinds {
                if kind.random_use() == RandomUse::Never {
                    let message = format!(
                        "fault {kind}: this fault cannot be injected at random; schedule it in a \
                         [[fault]] table"
                    );
                    return Err((offset, message));
                }
                kind.check(execution_mode, topology).map_err(|message| (offset, format!("fault {kind}: {message}")))?;
            }
        }

        for (name, rate) in
            [("per_minute", Some(&self.per_minute)), ("events_per_minute", self.events_per_minute.as_ref())]
        {
            if let Some(rate) = rate
                && !(*rate.get_ref() > 0.0 && *rate.get_ref() <= PER_MINUTE_MAX)
            {
                let message = format!("`{name}` must be greater than 0 and at most {PER_MINUTE_MAX}");
                return Err((rate.span().start, message));
            }
        }

        self.check_events(execution_mode, topology)
    }
}
