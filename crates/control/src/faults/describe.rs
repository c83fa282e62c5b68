//! Describes faults and their effects for people.

use std::time::Duration;

use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Effects, Fault, InForce, With};
use keyrum_server::answers::{Answer, AnswerFault, AnswerInForce};
use keyrum_xks::Trouble;

use super::stores::{MockStore, StoreFault};

fn with(with: &With) -> String {
    match with {
        With::Nodes => "every other node".to_owned(),
        With::OtherRegions => "all other Regions".to_owned(),
        With::Clients => "its clients".to_owned(),
        With::These(parties) => {
            let parties: Vec<_> = parties.iter().map(ToString::to_string).collect();
            parties.join(", ")
        }
    }
}

fn way(direction: Direction) -> &'static str {
    match direction {
        Direction::Both => "",
        Direction::In => ", inward only",
        Direction::Out => ", outward only",
    }
}

pub(super) fn duration(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}

fn after(after: u64, what: &str) -> String {
    match after {
        0 => String::new(),
        _ => format!(" after {after} more {what}"),
    }
}

/// What a fault is, as of its node.
pub(super) fn node_fault(fault: &Fault) -> String {
    match fault {
        Fault::Cut {
            with: other,
            direction,
        } => format!("cut from {}{}", with(other), way(*direction)),
        Fault::Delay {
            with: other,
            direction,
            by_ms,
            jitter_ms,
        } => {
            let jitter = match jitter_ms {
                0 => String::new(),
                jitter => format!(" and up to {} more", duration(*jitter)),
            };
            let (by, way) = (duration(*by_ms), way(*direction));
            format!("{by}{jitter} later with {}{way}", with(other))
        }
        Fault::Lose {
            with: other,
            direction,
            share,
        } => format!(
            "loses {}% of segments with {}{}",
            share * 100.0,
            with(other),
            way(*direction)
        ),
        Fault::Bandwidth {
            with: other,
            direction,
            bits_per_second,
        } => format!(
            "limited to {bits_per_second} with {}{}",
            with(other),
            way(*direction)
        ),
        Fault::SyncFails { after: n } => format!("syncs fail{}", after(*n, "syncs")),
        Fault::DiskFull { after: n } => format!("the disk is full{}", after(*n, "writes")),
        Fault::SlowDisk { by_ms } => format!("each sync takes {} longer", duration(*by_ms)),
        Fault::ReadFails { after: n } => format!("reads fail{}", after(*n, "reads")),
    }
}

/// What it means, and what it does not.
fn consequence(fault: &Fault) -> &'static str {
    match fault {
        Fault::Cut { .. } => {
            "nothing is lost: what is sent waits, calls that need the other side end as timeouts, and a majority that is left goes on"
        }
        Fault::Delay { .. } | Fault::Lose { .. } | Fault::Bandwidth { .. } => {
            "nothing is lost: it comes later, and whoever is too late is taken for gone"
        }
        Fault::DiskFull { .. } => {
            "the node stops by itself once it meets it; nothing acknowledged is lost, and it goes on by itself once the fault is lifted"
        }
        Fault::SyncFails { .. } | Fault::ReadFails { .. } => {
            "the node stops by itself once it meets it; nothing acknowledged is lost, and `keyrum fault heal` starts it again"
        }
        Fault::SlowDisk { .. } => "nothing is lost: what is acknowledged is acknowledged later",
    }
}

pub(super) fn injected_on_nodes(number: u64, parts: &[(NodeName, Fault)]) -> String {
    let part = |(node, fault): &(NodeName, Fault)| {
        format!("fault {number}: {node}: {}", node_fault(fault))
    };
    let mut lines: Vec<_> = parts.iter().map(part).collect();
    lines.extend(
        parts
            .first()
            .map(|(_, fault)| consequence(fault).to_owned()),
    );
    lines.join("\n")
}

pub(super) fn injected_in_api(active: &AnswerInForce) -> String {
    let (number, consequence) = (active.number, api_consequence(&active.fault));
    format!("fault {number}: {}\n{consequence}", api_fault(active))
}

pub(super) fn injected_in_stores(number: u64, stores: &[MockStore], fault: &Trouble) -> String {
    let part =
        |store: &MockStore| format!("fault {number}: {}: {}\n", store.name(), store_fault(fault));
    let parts: String = stores.iter().map(part).collect();
    parts
        + "nothing is lost: calls that need it are refused, and what was encrypted decrypts when it is lifted"
}

pub(super) fn how_to_heal(number: u64, for_ms: Option<u64>) -> String {
    let heal = format!("`keyrum fault heal {number}` lifts it");
    match for_ms {
        None => heal,
        Some(ms) => format!("it lifts itself in {}; {heal} before", duration(ms)),
    }
}

/// What a fault has done.
pub(super) fn node_effects(effects: &Effects) -> String {
    let parts = [
        (effects.connects_held, "connections held"),
        (effects.bytes_held, "bytes held"),
        (effects.bytes_delayed, "bytes delayed"),
        (effects.segments_lost, "segments lost"),
        (effects.disk_operations, "operations of the disk met it"),
    ];
    let parts: Vec<_> = parts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    match parts.is_empty() {
        true => "nothing yet".to_owned(),
        false => parts.join(", "),
    }
}

pub(super) fn cleared_on_nodes(number: u64, parts: &[(NodeName, InForce)]) -> String {
    let sum = together(parts.iter().map(|(_, fault)| &fault.effects));
    let nodes: Vec<_> = parts.iter().map(|(node, _)| node.to_string()).collect();
    let effects = sum.took_effect().then(|| node_effects(&sum));
    cleared(number, &format!("on {}", nodes.join(", ")), effects)
}

pub(super) fn cleared_in_api(fault: &AnswerInForce) -> String {
    let effects = (fault.answered > 0).then(|| api_effects(fault));
    cleared(fault.number, "of answers", effects)
}

pub(super) fn cleared_in_store(fault: &StoreFault) -> String {
    let effects = (fault.calls() > 0).then(|| store_effects(fault.calls()));
    cleared(
        fault.number(),
        &format!("on {}", fault.store.name()),
        effects,
    )
}

fn cleared(number: u64, holder: &str, effects: Option<String>) -> String {
    let effects = effects.as_deref().unwrap_or("it never took effect");
    format!("fault {number} {holder} is lifted: {effects}")
}

/// What several nodes' parts of a fault have done together.
fn together<'a>(effects: impl Iterator<Item = &'a Effects>) -> Effects {
    effects.fold(Effects::default(), |sum, part| Effects {
        connects_held: sum.connects_held + part.connects_held,
        bytes_held: sum.bytes_held + part.bytes_held,
        bytes_delayed: sum.bytes_delayed + part.bytes_delayed,
        segments_lost: sum.segments_lost + part.segments_lost,
        disk_operations: sum.disk_operations + part.disk_operations,
    })
}

pub(super) fn api_fault(active: &AnswerInForce) -> String {
    let fault = &active.fault;
    let mut text = match &fault.answer {
        Answer::Error(name) => name.clone(),
        Answer::Silence => "no answer".to_owned(),
        Answer::SlowMs(by_ms) => format!("{} later", duration(*by_ms)),
    };
    text += match fault.operations.is_empty() {
        true => " to all operations",
        false => " to ",
    };
    text += &fault.operations.join(", ");
    for (before, about) in [
        (" of ", &fault.key),
        (" by ", &fault.caller),
        (" in ", &fault.region.as_ref().map(ToString::to_string)),
    ] {
        if let Some(about) = about {
            text += before;
            text += about;
        }
    }
    if fault.after_change {
        text += ", once it is done";
    }
    if fault.share < 1.0 {
        let (share, seed) = (fault.share * 100.0, fault.seed);
        text += &format!(", {share}% of calls by seed {seed}");
    }
    match active.times_left {
        None => {}
        Some(0) => text += ", no call left",
        Some(1) => text += ", the next call",
        Some(left) => text += &format!(", the next {left} calls"),
    }
    text
}

fn api_consequence(fault: &AnswerFault) -> &'static str {
    match (&fault.answer, fault.after_change) {
        (Answer::Error(_), false) => "such a call is not carried out",
        (Answer::Error(_), true) => "such a call is carried out, and its caller active otherwise",
        (Answer::Silence, false) => {
            "such a call is not carried out; who still waits when the fault is lifted is active ServiceUnavailable"
        }
        (Answer::Silence, true) => "such a call is carried out, and its caller not active",
        (Answer::SlowMs(_), _) => "nothing is lost: answers come later",
    }
}

/// What it has done.
pub(super) fn api_effects(active: &AnswerInForce) -> String {
    match (active.answered, active.met) {
        (0, 0) => "nothing yet".to_owned(),
        (answered, met) if answered == met => format!("{answered} calls"),
        (answered, met) => format!("{answered} of {met} calls"),
    }
}

pub(super) fn store_fault(fault: &Trouble) -> String {
    let keys = |key: &Option<String>| match key {
        Some(key) => key.clone(),
        None => "all keys".to_owned(),
    };
    match fault {
        Trouble::StoreSlow { by_ms } => {
            let by = duration(*by_ms);
            format!("answers come {by} later")
        }
        Trouble::StoreRefuses { error: None } => "refuses each call".to_owned(),
        Trouble::StoreRefuses { error: Some(error) } => {
            format!("refuses each call with {}", error.0)
        }
        Trouble::StoreGarbage => "answers garbage".to_owned(),
        Trouble::StoreWrongIntegrity => "ciphertexts are damaged on their way".to_owned(),
        Trouble::StoreForgets { key } => format!("does not find {}", keys(key)),
        Trouble::StoreRotates { key } => {
            format!("new material of {}, which opens nothing older", keys(key))
        }
        Trouble::StoreLocksOut => "the crypto user cannot log in".to_owned(),
        Trouble::StoreDies => "dies in the middle of each call".to_owned(),
    }
}

pub(super) fn store_effects(calls: u64) -> String {
    match calls {
        0 => "nothing yet".to_owned(),
        1 => "1 call met it".to_owned(),
        calls => format!("{calls} calls met it"),
    }
}
