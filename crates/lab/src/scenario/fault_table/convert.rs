//! Converts a kind with its settings into a [`FaultPlan`].
//!
//! For example, `kind = "one-way"`, `node = 2`, `direction = "in"` has node 2 as its near end, the action of cutting
//! the traffic that it receives from other nodes, and the description `one-way 2 direction=in`.
//!
//! The conversion cannot fail, because a scenario's faults are checked against each other after all are converted. A
//! missing or invalid value gets a placeholder, and `fault_checks` then rejects the table.

use std::time::Duration;

use keyrum_control::faults::OutageMode;
use keyrum_control::supervisor::protocol::Corruption;
use keyrum_endpoint::api_faults::ApiFaultEffect;
use keyrum_peers::faults::PartitionShape;

use super::{FaultTable, Syntax, Unsynced};
use crate::formatting::{compact_duration, millis};
use crate::scenario::effect::{ClockChange, DiskChange, FileDamage, LinkChange, NodeChange, RegionChange, StopMode};
use crate::scenario::fault_names::CUT;
use crate::scenario::fault_plan::{Action, Answer, NodeOrder, Traffic, Word};
use crate::scenario::fault_targets::{End, FarEnd, Targets};
use crate::scenario::{FaultKind, FaultPlan, Rate, Setting};

impl FaultTable {
    /// Returns the plan of a table whose names are resolved.
    pub(in crate::scenario) fn to_plan(&self) -> FaultPlan {
        FaultPlan {
            kind: self.kind,
            origin: self.origin,
            at: self.at,
            lasts: self.lasts,
            when: self.when,
            when_in: self.when_in.clone(),
            when_after: self.when_after.unwrap_or_default(),
            heals: self.heals,
            targets: self.targets(),
            is_rule: false,
            action: self.action(),
            text: self.text(),
        }
    }

    fn targets(&self) -> Targets {
        // A `peer` is in the fault's own Region.
        let far_region = if self.peer.is_some() { &self.region } else { &self.to };
        Targets {
            region: self.region.clone(),
            node: self.node,
            far_end: far_region.clone().map(|region| FarEnd { region, node: self.peer }),
            has_node: self.kind.settings().contains(&Setting::Node) && self.between_regions != Some(true),
            is_everywhere: false,
            is_exact: false,
        }
    }

    fn action(&self) -> Action {
        use FaultKind as Kind;

        let direction = self.direction.unwrap_or_default();
        let cuts_clients = self.clients == Some(true);
        let traffic = if cuts_clients { Traffic::NodesAndClients } else { Traffic::Nodes };
        let links = |change| Action::Links { change, direction, traffic };
        let partition = |shape, order| Action::Partition { shape, order, cuts_clients };

        let percent = self.percent.unwrap_or(100);
        let share = percent as f64 / 100.0;
        let after_syncs = self.after_syncs.unwrap_or(0);
        let latency_ms = self.latency.map_or(1, millis).max(1);
        let offset_ms = self.by.map_or(0, |by| by.0);

        match self.kind {
            Kind::Isolate | Kind::OneWay | Kind::CutPair | Kind::CutCourier | Kind::Sever => links(LinkChange::Cut),
            Kind::Halves => partition(PartitionShape::Halves, NodeOrder::ById),
            Kind::Ring => partition(PartitionShape::Ring, NodeOrder::ById),
            Kind::Minority => partition(PartitionShape::Minority, NodeOrder::Rotated),
            Kind::Bridge => partition(PartitionShape::Bridge, NodeOrder::Rotated),
            Kind::Delay => links(LinkChange::Hold),
            Kind::Slow | Kind::Distant => links(LinkChange::Delay { by_ms: latency_ms, jitter_ms: 0 }),
            Kind::Lose => links(LinkChange::Lose(share)),
            Kind::Repeat => links(LinkChange::Duplicate(percent)),
            Kind::Reorder => links(LinkChange::Reorder(percent)),
            Kind::Bandwidth => links(LinkChange::Limit(self.rate.unwrap_or(Rate::TYPICAL[0]))),
            Kind::CutClient => {
                Action::Links { change: LinkChange::Cut, direction, traffic: Traffic::Clients(self.client) }
            }
            Kind::Stall => Action::Stall,
            Kind::HalfOpen => Action::Node(NodeChange::HalfOpen),
            Kind::CertificatesEnd => Action::Region(RegionChange::ExpireCertificates),
            Kind::Away => Action::Away(self.advance_ms()),
            Kind::Outage => Action::Outage { mode: OutageMode::Unavailable, kms_only: false },
            Kind::Answer => Action::Answer(Answer {
                answer: self.parse_answer().unwrap_or(ApiFaultEffect::Silence),
                operations: self.operations.clone().unwrap_or_default(),
                key: None,
                caller: None,
                share: Some(share),
                seed: None,
                times: self.times,
                after_change: self.after_change.unwrap_or(false),
            }),
            Kind::Lag => Action::Lag,
            Kind::Hold => Action::Hold { key: None, pending_rotations: false },
            Kind::Store(fault) => Action::KeyStore(fault.to_key_store_fault(Duration::from_millis(latency_ms)), None),
            Kind::Crash => Action::Stop(self.stop_mode()),
            Kind::Blackout => Action::StopRegion(self.stop_mode()),
            Kind::Pause => Action::Stop(StopMode::Pause),
            Kind::LostWrites => Action::Stop(StopMode::PowerLoss { is_torn: false, after_syncs: Some(after_syncs) }),
            Kind::TornWrites => Action::Stop(StopMode::PowerLoss { is_torn: true, after_syncs: Some(after_syncs) }),
            Kind::SyncFails => Action::Node(NodeChange::Disk(DiskChange::SyncFails(after_syncs))),
            Kind::DiskFull => Action::Node(NodeChange::Disk(DiskChange::Full(0))),
            Kind::ReadFails => Action::Node(NodeChange::Disk(DiskChange::ReadFails(0))),
            Kind::SlowDisk => Action::Node(NodeChange::Disk(DiskChange::Slow(latency_ms))),
            Kind::HungDisk => Action::Node(NodeChange::Disk(DiskChange::Hung)),
            Kind::BitFlip => Action::Node(NodeChange::Corrupt(Corruption::Flip, None)),
            Kind::Tear => Action::Node(NodeChange::Corrupt(Corruption::Tear, None)),
            Kind::FilesDeleted => Action::Node(NodeChange::DamageFiles(FileDamage::Delete, self.file)),
            Kind::BitRot => Action::Node(NodeChange::DamageFiles(FileDamage::FlipBit, self.file)),
            Kind::OldDisk => Action::Node(NodeChange::RestoreDisk),
            Kind::LostDisk => Action::Node(NodeChange::EraseDisk),
            Kind::ClockOff => Action::Node(NodeChange::Clock(ClockChange::Offset(offset_ms))),
            Kind::ClockJump => Action::Node(NodeChange::Clock(ClockChange::Jump(offset_ms))),
            Kind::ClockDrift => Action::Node(NodeChange::Clock(ClockChange::Drift(offset_ms))),
            Kind::ClockRate => Action::Node(NodeChange::Clock(ClockChange::Rate(self.speed.unwrap_or(1.0)))),
            Kind::TimePasses => Action::Region(RegionChange::AdvanceClock(self.advance_ms())),
            Kind::MemberAdded => Action::Region(RegionChange::AddMember),
            Kind::MemberRemoved => Action::Node(NodeChange::RemoveMember),
            Kind::SnapshotNow => Action::Node(NodeChange::Snapshot),
            Kind::PurgeNow => Action::Node(NodeChange::Purge),
            Kind::SecondStart => Action::Node(NodeChange::SecondStart),
            Kind::DomainKeyTurns => Action::Region(RegionChange::RotateDomainKey),
        }
    }

    /// Returns how a crash stops its nodes.
    pub(in crate::scenario) fn stop_mode(&self) -> StopMode {
        match self.unsynced {
            None | Some(Unsynced::Kept) => StopMode::Kill,
            Some(Unsynced::Lost) => StopMode::PowerLoss { is_torn: false, after_syncs: None },
            Some(Unsynced::Torn) => StopMode::PowerLoss { is_torn: true, after_syncs: None },
        }
    }

    /// Parses the setting `answer`.
    pub(in crate::scenario) fn parse_answer(&self) -> Result<ApiFaultEffect, String> {
        let text = self.answer.as_deref().unwrap_or_default();
        text.parse().map_err(|error| format!("invalid `answer` {text:?}: {error}"))
    }

    /// Returns the fault's description: its name, its targets and its settings, in the syntax in which it was written.
    fn text(&self) -> Vec<Word> {
        let is_table = self.syntax == Syntax::Fields;
        let target = |end| Word::Target { end, written: None };
        let mut words = vec![Word::Fixed(self.name.clone()), target(End::Near), target(End::Far)];

        let setting_word = |name: &str, value: &str| match value {
            _ if is_table => Word::Fixed(format!("{name}={value}")),
            "true" => Word::Fixed(format!("--{}", name.replace('_', "-"))),
            _ => Word::Fixed(format!("--{} {value}", name.replace('_', "-"))),
        };
        // `resolve_names` has removed the settings that only select the kind of a `cut`.
        match self.kind {
            _ if self.name != CUT => {}
            FaultKind::CutClient => words.push(setting_word("clients", "true")),
            FaultKind::Halves | FaultKind::Minority | FaultKind::Bridge | FaultKind::Ring => {
                words.push(setting_word("shape", self.kind.name()));
            }
            _ => {}
        }
        for (setting, value) in self.specified_settings() {
            if !matches!(setting, Setting::Node | Setting::To) && value != "false" {
                words.push(setting_word(&setting.to_string(), &value));
            }
        }
        words.extend(self.when.map(|event| setting_word("when", event.name())));
        words.extend(self.when_in.as_deref().map(|region| setting_word("when_in", region)));
        words.extend(self.when_after.map(|delay| setting_word("when_after", &compact_duration(delay))));
        if self.heals {
            words.push(setting_word("heals", "true"));
        }
        words
    }
}
