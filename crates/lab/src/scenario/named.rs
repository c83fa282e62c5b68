//! Faults that come only where a scenario names them: no seed's plan has changed because of them.

use std::time::Duration;

use keyrum_server::answers::{Answer, AnswerFault};

use super::{FaultPlan, Setting, Stage};

/// A fault that is never drawn at random, and so requires a `[[fault]]` table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NamedFault {
    /// A percentage of KMS requests receives an error, a late response or no response. Requires a `[[fault]]` table.
    Answer,
    /// The node's clock gradually drifts ahead until it is off by `by`, and the next node's clock drifts behind. Needs
    /// 2 nodes. Simulation only. Requires a `[[fault]]` table.
    ClockDrift,
    /// The node's existing connections to other nodes stay open but no longer carry data. Needs 2 nodes. Simulation
    /// only. Requires a `[[fault]]` table.
    HalfOpen,
    /// A second process is started on the running node's data directory. Simulation only. Requires a `[[fault]]` table.
    SecondStart,
    /// The Region is partitioned from all other Regions while every Region's clock advances by `days`. Needs 2 Regions.
    /// Simulation only. Requires a `[[fault]]` table.
    Away,
    /// The TLS certificates of all nodes in the Region expire, and are renewed when the fault ends. Needs 2 nodes.
    /// Simulation only. Requires a `[[fault]]` table.
    CertificatesEnd,
}

impl NamedFault {
    /// The settings that it takes beside `kind`, `at` and `region`.
    pub(super) const fn settings(self) -> &'static [Setting] {
        use Setting as S;
        match self {
            Self::Answer => &[S::For, S::Answer, S::Operations, S::AfterChange, S::Percent],
            Self::ClockDrift => &[S::For, S::Node, S::By],
            Self::HalfOpen | Self::SecondStart => &[S::Node],
            Self::Away => &[S::For, S::Days],
            Self::CertificatesEnd => &[S::For],
        }
    }

    pub(super) fn component(self) -> &'static str {
        match self {
            Self::Answer => "API",
            Self::ClockDrift => "clock",
            Self::HalfOpen | Self::CertificatesEnd => "consensus",
            Self::SecondStart => "store",
            Self::Away => "courier",
        }
    }

    /// Why it cannot be where processes are played.
    pub(super) fn refused(self, stage: Stage) -> &'static str {
        match (stage, self) {
            (Stage::Simulation, _) | (_, Self::Answer) => "",
            (_, Self::ClockDrift) => {
                "real processes use the system clock, which the lab cannot change; use `keyrum \
                 lab sim`"
            }
            (_, Self::HalfOpen) => {
                "between real processes, TCP retransmits the data that a partition drops; use \
                 `keyrum lab sim`, which injects this fault below TCP"
            }
            (_, Self::SecondStart) => {
                "the lab cannot start a second node on the data directory of a real process; use \
                 `keyrum lab sim`"
            }
            (_, Self::Away) => {
                "only `keyrum lab sim` supports this fault; with real processes, combine the \
                 faults `sever` and `time-passes` instead"
            }
            (_, Self::CertificatesEnd) => {
                "the certificates of real processes are valid for days; use `keyrum lab sim`, \
                 whose certificates can expire during a run"
            }
        }
    }

    /// How many nodes of a Region it takes.
    pub(super) fn needs_nodes(self) -> u64 {
        match self {
            Self::Answer | Self::SecondStart | Self::Away => 1,
            Self::ClockDrift | Self::HalfOpen | Self::CertificatesEnd => 2,
        }
    }
}

impl FaultPlan {
    /// What an `answer` does to calls of a Region, fixed by a seed.
    pub fn answers(&self, region: &str, seed: u64) -> Result<AnswerFault, String> {
        let answer = self
            .answer
            .as_deref()
            .ok_or("this fault requires `answer`")?;
        let slow = answer.strip_prefix("slow=").map(humantime::parse_duration);
        let answer = match slow {
            Some(Ok(by)) => Answer::SlowMs(millis(by)),
            Some(Err(error)) => {
                return Err(format!("invalid duration in `answer` {answer:?}: {error}"));
            }
            None if answer == "silence" => Answer::Silence,
            None => Answer::Error(answer.to_owned()),
        };
        let fault = AnswerFault {
            answer,
            after_change: self.after_change.unwrap_or(false),
            operations: self.operations.clone().unwrap_or_default(),
            region: Some(
                region
                    .parse()
                    .map_err(|_| "`region` is not a valid Region name")?,
            ),
            key: None,
            caller: None,
            share: self.percent.unwrap_or(100) as f64 / 100.0,
            seed,
        };
        fault.check().map_err(|unfit| unfit.to_string())?;
        Ok(fault)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
