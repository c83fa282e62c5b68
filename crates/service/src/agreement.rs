//! Whether two Regions agree on how far they have come with each other.
//!
//! Each remembers what it has sent, what the other one has taken of that, and what it has taken itself. A Region whose
//! nodes were all put back from an older copy remembers less than the other one. What it sends then has numbers that
//! the other one has taken before, and what the other one sends begins after messages that it lacks: nothing would
//! arrive, in either direction, and no end of trying would change that. So couriers ask before they bring anything,
//! and so does whoever is to be told that something will arrive.

use std::time::Duration;

use futures_util::future::select_ok;
use keyrum_consensus::{Delivery, ReadMode, Receipt};
use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{Channel, Command, REVOCATION_LEVEL, State};
use keyrum_types::Region;
use tokio::time::{Instant, sleep, timeout_at};

use crate::courier::{PAUSE_MIN, Route};
use crate::{Service, ServiceError};

/// How long a Region may take to say that it is there. With two seconds one of 300 calls at once over
/// a line with 2 % loss was once refused.
const REACH_LIMIT: Duration = Duration::from_secs(3);

/// Why nothing is delivered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DeliveryError {
    /// It may be by the next attempt.
    #[error("{0}")]
    Undelivered(String),
    /// It never will.
    #[error(transparent)]
    Broken(#[from] Broken),
}

impl From<String> for DeliveryError {
    fn from(error: String) -> Self {
        Self::Undelivered(error)
    }
}

/// One of two Regions does not know what the other one heard from it, or told it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the Regions have diverged: the data of {older} is older than {newer} expects, for example because {older} was \
     rescued or restored from a backup. Each Region stays available, but replica keys, identities and other updates \
     no longer pass between them, and requests to replicate keys between them fail. To fix this, stop the cluster and \
     either restore the newest data of {older} or start all Regions from the same copy (`keyrum cluster copy`). If \
     that data is permanently lost, run `keyrum cluster reunite {older}` to continue with the remaining data"
)]
pub(crate) struct Broken {
    older: Region,
    newer: Region,
}

impl Service {
    /// Whether another Region has a quorum that this node can reach now. Answers before `deadline`.
    pub(crate) async fn reach(
        &self,
        region: &Region,
        deadline: Instant,
    ) -> Result<(), ServiceError> {
        let limit = deadline.min(Instant::now() + REACH_LIMIT);
        let answers = async {
            loop {
                match self.ask_any(region).await {
                    Some(agrees) => return agrees,
                    None => self.look_up_neighbours().await,
                };
                sleep(PAUSE_MIN).await;
            }
        };
        let region = region.clone();
        match timeout_at(limit, answers).await {
            Ok(Ok(())) => Ok(()),
            // Nothing that is sent would arrive.
            Ok(Err(_)) => Err(ServiceError::RegionsDisagree { region }),
            Err(_) => Err(ServiceError::RegionUnreachable { region }),
        }
    }

    /// Whether the two Regions agree, as soon as a node of the other one answers.
    async fn ask_any(&self, region: &Region) -> Option<Result<(), Broken>> {
        let group = &self.inner.group;
        let (channel, question) = self.question(region);
        let ask = |node| Box::pin(group.deliver(region, node, &question, REACH_LIMIT));
        let asked: Vec<_> = group.nodes_of(region).into_iter().map(ask).collect();
        if asked.is_empty() {
            return None;
        }
        let (receipt, _) = select_ok(asked).await.ok()?;
        self.compare(region, channel, receipt).await.ok()
    }

    /// Asks another Region whether it agrees with this one, and commits what that reveals about a log loss.
    pub(crate) async fn agree(&self, route: &mut Route) -> Result<(), DeliveryError> {
        let region = route.to.clone();
        let (channel, question) = self.question(&region);
        let receipt = self.bring(route, &question).await?;
        // A new leader may not have applied the record of a loss yet.
        let state = self.inner.group.read(ReadMode::Linearizable).await;
        let state = state.map_err(|error| error.to_string())?;
        let (is_recorded, level) = (
            state.sent_before_loss(&region).is_some(),
            state.feature_level(),
        );
        drop(state);
        let compared = self.compare(&region, channel, receipt).await?;
        let command = match &compared {
            // The other Region has received nothing that this one lost.
            Ok(()) if is_recorded => Some(Command::ReuniteRegions {
                with: region,
                heard: 0,
                told: 0,
            }),
            // New messages would soon reach the other Region's count, and hide the loss.
            Err(broken) if broken.newer == region && !is_recorded && level >= REVOCATION_LEVEL => {
                Some(Command::Recover {
                    step: RecoveryStep::RecordLogLoss([region].into()),
                })
            }
            Ok(()) | Err(_) => None,
        };
        if let Some(command) = command {
            self.propose_as_region(command)
                .await
                .map_err(|error| error.to_string())?;
        }
        Ok(compared?)
    }

    /// How far this Region has come with another one, and the question that says so.
    pub(crate) fn question(&self, region: &Region) -> (Channel, Delivery) {
        let channel = self.inner.group.state().channel(region);
        let question = Delivery {
            after: channel.cursor + 1,
            messages: Vec::new(),
        };
        (channel, question)
    }

    /// Compares the answer with what this Region knows; `asked` is how far it had come before.
    pub(crate) async fn compare(
        &self,
        region: &Region,
        asked: Channel,
        answer: Receipt,
    ) -> Result<Result<(), Broken>, String> {
        let own = self.region();
        let broken = |older: &Region, newer: &Region| {
            let (older, newer) = (older.clone(), newer.clone());
            Err(Broken { older, newer })
        };
        if behind(asked, &answer) {
            return Ok(broken(region, own));
        }
        if !ahead(surviving(&self.inner.group.state(), region), &answer) {
            return Ok(Ok(()));
        }
        // This node may only lag behind its own Region.
        let newest = self.inner.group.read(ReadMode::Linearizable).await;
        let newest = newest.map_err(|error| error.to_string())?;
        Ok(match ahead(surviving(&newest, region), &answer) {
            true => broken(own, region),
            false => Ok(()),
        })
    }
}

/// Returns a channel without the messages that were queued after a log loss, none of which has been delivered.
fn surviving(state: &State, region: &Region) -> Channel {
    let channel = state.channel(region);
    let sent = state.sent_before_loss(region).unwrap_or(channel.sent);
    Channel { sent, ..channel }
}

/// Whether the other Region lacks what it had taken before it was asked.
fn behind(asked: Channel, answer: &Receipt) -> bool {
    matches!(answer, Receipt::Taken(through) if *through < asked.delivered)
}

/// Whether the other Region knows more of this one than this one does itself.
fn ahead(own: Channel, answer: &Receipt) -> bool {
    match answer {
        Receipt::Taken(through) => *through > own.sent,
        Receipt::Missing(told) => *told > own.cursor,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a Region that went back and is not noticed, on either side; and one that is suspected because messages
    /// were on their way while it was asked.
    #[test]
    fn a_region_that_went_back_is_noticed() {
        let own = Channel {
            sent: 9,
            delivered: 7,
            cursor: 5,
        };
        for through in 7..=9 {
            let answer = Receipt::Taken(through);
            assert!(!behind(own, &answer) && !ahead(own, &answer), "{through}");
        }
        assert!(behind(own, &Receipt::Taken(6)));
        assert!(ahead(own, &Receipt::Taken(10)));
        assert!(ahead(own, &Receipt::Missing(6)));
        let later = Channel { cursor: 6, ..own };
        assert!(!ahead(later, &Receipt::Missing(6)));
    }
}
