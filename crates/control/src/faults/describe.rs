//! Formats the messages that describe faults and their effects to the user.
//!
//! A fault is injected into nodes, into the API endpoint or into the mock key stores. A fault on several nodes has one
//! *part* for each node, and all parts share the fault's number.

use std::time::Duration;

use keyrum_endpoint::api_faults::{ActiveApiFault, ApiFaultEffect};
use keyrum_peers::NodeName;
use keyrum_peers::faults::{ActiveNodeFault, Effects};
use keyrum_xks::KeyStoreFault;

use super::key_stores::StoreFault;

pub(super) fn duration(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}

/// Describes the parts of one fault on one line. Each part is a holder, such as a node, and its description. Holders
/// with the same description are listed together, and a Region's name stands for all of its `nodes`.
pub(super) fn parts(parts: impl Iterator<Item = (String, String)>, nodes: &[NodeName]) -> String {
    let mut groups: Vec<(Vec<String>, String)> = Vec::new();
    for (holder, description) in parts {
        match groups.iter_mut().find(|(_, other)| *other == description) {
            Some((holders, _)) => holders.push(holder),
            None => groups.push((vec![holder], description)),
        }
    }

    let describe_group = |(holders, description): &(Vec<String>, String)| {
        let mut names = Vec::from_iter(holders.iter().map(|holder| {
            let Some(NodeName { region, .. }) = nodes.iter().find(|node| node.to_string() == *holder) else {
                return holder.as_str();
            };
            let in_region = Vec::from_iter(nodes.iter().filter(|node| node.region == *region));
            if in_region.len() > 1 && in_region.iter().all(|node| holders.contains(&node.to_string())) {
                region.as_str()
            } else {
                holder.as_str()
            }
        }));
        names.dedup();
        format!("{}: {description}", names.join(", "))
    };
    Vec::from_iter(groups.iter().map(describe_group)).join("; ")
}

/// Describes an outage, given the description of its API fault.
pub(super) fn outage(api_fault: &str) -> String {
    format!("{api_fault}, which is cut from the other Regions")
}

/// Returns the message for an injected fault, which ends with when or how the fault is cleared.
pub(super) fn injected(number: u64, description: &str, for_ms: Option<u64>) -> String {
    match for_ms {
        None => format!("fault {number}: {description} (until `keyrum fault heal {number}`)"),
        Some(ms) => format!("fault {number}: {description} (for {})", duration(ms)),
    }
}

/// Describes the effect counters of a network or disk fault.
pub(super) fn node_effects(effects: &Effects) -> String {
    let counters = [
        (effects.connects_held, "connections held"),
        (effects.bytes_held, "bytes held"),
        (effects.bytes_delayed, "bytes delayed"),
        (effects.segments_lost, "segments lost"),
        (effects.disk_operations, "disk operations affected"),
        (effects.operations_delayed, "operations delayed"),
    ];
    let counters: Vec<_> =
        counters.iter().filter(|(count, _)| *count > 0).map(|(count, label)| format!("{count} {label}")).collect();
    if counters.is_empty() { "no effect yet".to_owned() } else { counters.join(", ") }
}

pub(super) fn cleared_on_nodes(number: u64, parts: &[(NodeName, ActiveNodeFault)]) -> String {
    let sum = sum_effects(parts.iter().map(|(_, fault)| &fault.effects));
    let nodes: Vec<_> = parts.iter().map(|(node, _)| node.to_string()).collect();
    let effects = sum.took_effect().then(|| node_effects(&sum));
    cleared(number, &format!("on {}", nodes.join(", ")), effects)
}

pub(super) fn cleared_rule(number: u64) -> String {
    format!("cleared fault {number}, whose nodes were not running")
}

pub(super) fn cleared_in_api(fault: &ActiveApiFault) -> String {
    let effects = (fault.met > 0).then(|| api_effects(fault));
    cleared(fault.number, "on API responses", effects)
}

/// Describes the effects of an outage: on the requests to its Region, and on its traffic with other Regions. `at_endpoint`
/// is the description of the former, if there were any.
pub(super) fn outage_effects(at_endpoint: Option<String>, on_nodes: &Effects) -> Option<String> {
    let between_regions = on_nodes.took_effect().then(|| format!("{} between Regions", node_effects(on_nodes)));
    at_endpoint.into_iter().chain(between_regions).reduce(|first, second| format!("{first}, {second}"))
}

/// Returns the message for a cleared outage, given its part at the endpoint and its parts on nodes.
pub(super) fn cleared_outage(fault: &ActiveApiFault, parts: &[(NodeName, ActiveNodeFault)]) -> String {
    let on_nodes = sum_effects(parts.iter().map(|(_, part)| &part.effects));
    let effects = outage_effects((fault.answered > 0).then(|| api_effects(fault)), &on_nodes);
    let region = fault.fault.region.as_ref().map_or_default(ToString::to_string);
    cleared(fault.number, &format!("(outage {region})"), effects)
}

/// Returns the message for a cleared fault of the mock key stores, given its part in each store.
pub(super) fn cleared_in_stores(parts: &[StoreFault]) -> String {
    let calls: u64 = parts.iter().map(StoreFault::calls).sum();
    let stores = Vec::from_iter(parts.iter().map(|part| part.store.name()));
    let effects = (calls > 0).then(|| store_effects(calls));
    cleared(parts[0].number(), &format!("on {}", stores.join(", ")), effects)
}

/// Returns the message for a cleared fault. `location` is a phrase such as `on API responses`, and `effects` is `None`
/// if the fault affected nothing.
fn cleared(number: u64, location: &str, effects: Option<String>) -> String {
    let effects = effects.as_deref().unwrap_or("it was active, but had nothing to affect");
    format!("cleared fault {number} {location}: {effects}")
}

/// Adds up the effect counters of a fault's parts on several nodes.
pub(super) fn sum_effects<'a>(effects: impl Iterator<Item = &'a Effects>) -> Effects {
    effects.fold(Effects::default(), |sum, part| Effects {
        connects_held: sum.connects_held + part.connects_held,
        bytes_held: sum.bytes_held + part.bytes_held,
        bytes_delayed: sum.bytes_delayed + part.bytes_delayed,
        segments_lost: sum.segments_lost + part.segments_lost,
        disk_operations: sum.disk_operations + part.disk_operations,
        operations_delayed: sum.operations_delayed + part.operations_delayed,
    })
}

/// Describes an API fault: its effect, the requests that it matches, and how many requests remain.
pub(super) fn api_fault(active: &ActiveApiFault) -> String {
    let fault = &active.fault;
    let mut text = match &fault.answer {
        ApiFaultEffect::Error(name) => name.clone(),
        ApiFaultEffect::Silence => "no response".to_owned(),
        ApiFaultEffect::SlowMs(by_ms) => format!("a response delayed by {}", duration(*by_ms)),
        ApiFaultEffect::Reset => "a connection reset".to_owned(),
        ApiFaultEffect::Truncate => "a truncated response".to_owned(),
    };

    text += &match fault.operations.join(", ") {
        _ if fault.all_services && active.has_upstream => " for KMS and all forwarded services".to_owned(),
        names if names.is_empty() => " for all operations".to_owned(),
        names if names == "*" => " for all operations of KMS, STS, IAM and the tagging API".to_owned(),
        names => format!(" for {names}"),
    };
    for (prefix, filter) in [
        (" on the key ", &fault.key),
        (" from ", &fault.caller),
        (" in ", &fault.region.as_ref().map(ToString::to_string)),
    ] {
        if let Some(filter) = filter {
            text += prefix;
            text += filter;
        }
    }

    if fault.after_change {
        text += ", after executing the request";
    }
    if fault.share < 1.0 {
        // Rounding hides the error of the multiplication, which makes 7.000000000000001 of 0.07.
        let percent = (fault.share * 1e12).round() / 1e10;
        let seed = fault.seed;
        text += &format!(", {percent}% of requests (seed {seed})");
    }
    match active.times_left {
        None => {}
        Some(0) => text += ", no requests left",
        Some(1) => text += ", the next request",
        Some(left) => text += &format!(", the next {left} requests"),
    }
    text
}

/// Describes how many requests an API fault has affected.
pub(super) fn api_effects(active: &ActiveApiFault) -> String {
    let (affected, matched) = (active.answered, active.met);
    match (affected, matched) {
        (0, 0) => "no effect yet".to_owned(),
        (1, 1) => "1 request affected".to_owned(),
        _ if affected == matched => format!("{affected} requests affected"),
        _ => format!("{affected} of {matched} requests affected"),
    }
}

pub(super) fn store_fault(fault: &KeyStoreFault) -> String {
    let keys = |key: &Option<String>| match key {
        Some(key) => key.clone(),
        None => "all keys".to_owned(),
    };

    match fault {
        KeyStoreFault::StoreSlow { by_ms } => {
            let by = duration(*by_ms);
            format!("responses are delayed by {by}")
        }
        KeyStoreFault::StoreRefuses { error: None } => "rejects every request".to_owned(),
        KeyStoreFault::StoreRefuses { error: Some(error) } => {
            format!("rejects every request with {}", error.0)
        }
        KeyStoreFault::StoreGarbage => "returns malformed responses".to_owned(),
        KeyStoreFault::StoreWrongIntegrity => "corrupts ciphertexts in transit".to_owned(),
        KeyStoreFault::StoreForgets { key } => format!("reports {} as not found", keys(key)),
        KeyStoreFault::StoreRotates { key } => {
            format!("replaces the material of {}, so older ciphertexts cannot be decrypted", keys(key))
        }
        KeyStoreFault::StoreLocksOut => "the crypto user cannot log in".to_owned(),
        KeyStoreFault::StoreDies => "crashes in the middle of every request".to_owned(),
    }
}

pub(super) fn store_effects(calls: u64) -> String {
    match calls {
        0 => "no effect yet".to_owned(),
        1 => "1 request affected".to_owned(),
        calls => format!("{calls} requests affected"),
    }
}
