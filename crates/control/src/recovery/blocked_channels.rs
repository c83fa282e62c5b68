//! Finds the channels between Regions on which messages wait while every delivery fails.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_consensus::{ChannelStatus, NodeStatus};
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use crate::admin_client::AdminClient;

/// How long deliveries must keep failing. A courier retries every second, and an election takes less than this.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a message for each blocked channel. `leaders` has a client for each Region's leader.
pub(super) async fn find(leaders: &BTreeMap<Region, AdminClient>) -> Vec<String> {
    let deadline = Instant::now() + GRACE_PERIOD;
    let mut blocked = failing_channels(leaders).await;
    while !blocked.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let mut current = failing_channels(leaders).await;
        current.retain(|position, _| blocked.contains_key(position));
        blocked = current;
    }
    blocked.into_values().collect()
}

/// Describes the channels whose last delivery failed, by sender, receiver and the last delivered message.
async fn failing_channels(leaders: &BTreeMap<Region, AdminClient>) -> BTreeMap<(String, Region, u64), String> {
    // The rest of the comparison reports a leader that does not respond.
    let statuses = join_all(leaders.values().map(AdminClient::status)).await;
    let statuses: Vec<NodeStatus> = statuses.into_iter().flatten().collect();
    let mut failing = BTreeMap::new();
    for sender in &statuses {
        for channel in sender.channels.iter().filter(|channel| channel.waiting > 0) {
            let Some(error) = &channel.last_error else {
                continue;
            };
            let receiver = statuses.iter().find(|status| status.region == channel.to.as_str());
            let position = (sender.region.clone(), channel.to.clone(), channel.delivered);
            failing.insert(position, describe(sender, receiver, channel, error));
        }
    }
    failing
}

fn describe(sender: &NodeStatus, receiver: Option<&NodeStatus>, channel: &ChannelStatus, error: &str) -> String {
    let (from, to) = (&sender.region, &channel.to);
    let remedy = match (sender.feature_level, receiver.map(|status| status.feature_level)) {
        (_, None) => format!("Start the nodes of {to}, or remove that Region if it is lost"),
        (own, Some(level)) if level < own => format!(
            "{to} is at feature level {level} and {from} at {own}, so upgrade all nodes of {to}, and check the network"
        ),
        _ => "Check the network between them, and `keyrum fault status` on a test cluster".to_owned(),
    };
    format!(
        "replication from {from} to {to} is blocked, so changes to identities and multi-Region keys do not arrive \
         ({error}). {remedy}"
    )
}
