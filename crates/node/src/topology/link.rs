//! Parses and validates the simulated latency and packet loss between the Regions of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_peers::SimulatedLink;
use keyrum_types::Region;
use serde::Deserialize;
use serde::de::{self, Deserializer};
use toml::Spanned;

/// The maximum round-trip time including jitter, in milliseconds. The first RPC takes four round trips (TCP, TLS, the
/// handshake and the RPC itself), and a Region must respond within 2 seconds to count as reachable.
const ROUND_TRIP_MS_MAX: u32 = 400;

/// The maximum probability of packet loss. Above it, hardly any data gets through.
const LOSS_MAX: f64 = 0.5;

/// The simulated network between two Regions, which applies in both directions. Regions without a link have no added
/// latency.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkPlan {
    /// The names of the two Regions. Each pair of Regions may have one link.
    #[serde(deserialize_with = "two_regions")]
    pub between: [Region; 2],
    /// The minimum round-trip time, in milliseconds. The sum of this and `jitter_ms` must be at most 400.
    pub round_trip_ms: u32,
    /// The maximum random time that is added to a round trip, in milliseconds.
    #[serde(default)]
    pub jitter_ms: u32,
    /// The probability that a TCP segment is lost, from 0 to 0.5. Later data waits for the retransmission.
    #[serde(default)]
    pub loss: f64,
}

/// Validates the links between the given Regions. An error has the byte offset of the invalid link and a description.
pub fn check(links: &[Spanned<LinkPlan>], regions: &BTreeSet<&Region>) -> Result<(), (usize, String)> {
    let mut pairs = BTreeSet::new();
    for link in links {
        let LinkPlan { between: [one, other], round_trip_ms, jitter_ms, loss } = link.get_ref();
        let invalid = |problem: String| Err((link.span().start, problem));

        for region in [one, other] {
            if !regions.contains(region) {
                return invalid(format!("the cluster has no Region {region}"));
            }
        }
        if one == other {
            return invalid(format!("a link must connect two different Regions, not {one} and {one}"));
        }
        if !pairs.insert([one.min(other), one.max(other)]) {
            return invalid(format!("the link between {one} and {other} is given twice"));
        }

        if round_trip_ms.saturating_add(*jitter_ms) > ROUND_TRIP_MS_MAX {
            return invalid(format!(
                "the round-trip time of a link between Regions must be at most {ROUND_TRIP_MS_MAX} ms, including \
                 jitter"
            ));
        }
        if !(0.0..=LOSS_MAX).contains(loss) {
            return invalid(format!("the `loss` of a link between Regions must be 0 to {LOSS_MAX}, not {loss}"));
        }
    }
    Ok(())
}

/// Deserializes a round-trip time in milliseconds, and rejects a value above the maximum.
pub fn round_trip_ms<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    match u32::deserialize(from)? {
        ms @ ..=ROUND_TRIP_MS_MAX => Ok(ms),
        _ => Err(de::Error::custom(format!("a round-trip time must be at most {ROUND_TRIP_MS_MAX} ms"))),
    }
}

/// Returns the simulated link from a node of the Region `from` to the nodes of each Region. Regions without added
/// latency are omitted.
pub fn simulated_links(
    links: &[Spanned<LinkPlan>],
    node_round_trip_ms: u32,
    from: &Region,
) -> BTreeMap<Region, SimulatedLink> {
    // A link can name `from` as either of its two ends.
    let to_other_regions = links.iter().filter_map(|link| {
        let link = link.get_ref();
        let to = match &link.between {
            [one, to] | [to, one] if one == from => to.clone(),
            _ => return None,
        };
        let simulated = SimulatedLink {
            round_trip: Duration::from_millis(link.round_trip_ms.into()),
            jitter: Duration::from_millis(link.jitter_ms.into()),
            loss: link.loss,
        };
        Some((to, simulated))
    });

    let within_region = SimulatedLink {
        round_trip: Duration::from_millis(node_round_trip_ms.into()),
        jitter: Duration::ZERO,
        loss: 0.0,
    };
    to_other_regions.chain((node_round_trip_ms > 0).then(|| (from.clone(), within_region))).collect()
}

fn two_regions<'de, D: Deserializer<'de>>(from: D) -> Result<[Region; 2], D::Error> {
    let [one, other] = <[String; 2]>::deserialize(from)?;
    let parse = |text: String| text.parse().map_err(de::Error::custom);
    Ok([parse(one)?, parse(other)?])
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::topology::Topology;

    /// Catches a link that applies in only one direction or to the wrong Regions, an invalid link that is accepted, and
    /// an error with a wrong line number.
    #[test]
    fn links_are_between_two_regions() {
        let parse_error = |text: &str| {
            let parsed = Topology::parse(Path::new("x.toml"), text);
            parsed.unwrap_err().to_string()
        };
        let regions: String = ["us-east-1", "eu-west-1", "us-west-2"]
            .map(|name| format!("[[region]]\nname = \"{name}\"\nnodes = [{{ id = 1 }}]\n"))
            .concat();
        // `file` builds a topology with two valid links, and with an optional third link on line 5.
        let head = "credentials = \"any\"\nlink = [\n";
        let near = r#"{ between = ["us-east-1", "eu-west-1"], round_trip_ms = 80, loss = 0.001 },"#;
        let far = r#"{ between = ["us-west-2", "eu-west-1"], round_trip_ms = 390, jitter_ms = 10 },"#;
        let file = |third_link: &str| format!("{head}{near}\n{far}\n{third_link}\n]\n{regions}");
        let topology = Topology::parse(Path::new("x.toml"), &file("")).unwrap();
        let links_from = |name: &str| topology.simulated_links(&name.parse().unwrap());
        let round_trip_and_jitter = |name: &str, to: &str| {
            let links = links_from(name);
            let link = links.get(&to.parse::<Region>().unwrap());
            link.map(|link| (link.round_trip.as_millis(), link.jitter.as_millis()))
        };
        // A link applies in both directions. Columns: two Regions, and their round-trip time and jitter in ms.
        for (one, other, expected) in [
            ("us-east-1", "eu-west-1", Some((80, 0))),
            ("us-west-2", "eu-west-1", Some((390, 10))),
            ("us-east-1", "us-west-2", None),
        ] {
            assert_eq!(round_trip_and_jitter(one, other), expected);
            assert_eq!(round_trip_and_jitter(other, one), expected);
        }
        // An invalid third link is reported with its line. `rest` is the round-trip time, followed by any other fields.
        let link = |one: &str, other: &str, rest: &str| {
            format!(r#"{{ between = ["{one}", "{other}"], round_trip_ms = {rest} }}"#)
        };
        for (third_link, expected_message) in [
            (link("us-east-1", "us-east-1", "1"), "a link must connect two"),
            (link("us-east-1", "eu-west-2", "1"), "the cluster has no Region eu-west-2"),
            (link("eu-west-1", "us-east-1", "1"), "the link between eu-west-1 and us-east-1 is"),
            (link("us-east-1", "nowhere", "1"), "\"nowhere\" is not a Region"),
            (
                link("us-east-1", "us-west-2", "401"),
                "the round-trip time of a link between Regions must be at most 400",
            ),
            (
                link("us-east-1", "us-west-2", "400, jitter_ms = 1"),
                "the round-trip time of a link between Regions must be at most 400",
            ),
            (
                link("us-east-1", "us-west-2", "1, loss = 0.6"),
                "the `loss` of a link between Regions must be 0 to 0.5, not 0.6",
            ),
            (link("us-east-1", "us-west-2", "1, loss = -0.1"), "the `loss` of a link between Regions must be 0 to 0.5"),
            (link("us-east-1", "us-west-2", "1, loss = nan"), "the `loss` of a link between Regions must be 0 to 0.5"),
            (link("us-east-1", "us-west-2", "-1"), "invalid value"),
        ] {
            let text = parse_error(&file(&third_link));
            assert!(text.starts_with(&format!("x.toml, line 5: {expected_message}")), "{third_link}: {text}");
        }
        // TOML's other syntax for a list of tables.
        let table = "[[link]]\nbetween = [\"us-east-1\", \"us-west-2\"]\nround_trip_ms = 401\n";
        let text = parse_error(&format!("credentials = \"any\"\n{regions}{table}"));
        assert!(text.starts_with("x.toml, line 11: the round-trip time"), "{text}");
    }
}
