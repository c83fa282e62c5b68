//! Two Regions go on with each other after one of them has lost a part of its log, at an operator's word.
//!
//! First both agree on message numbers that neither has used. Then recovery steps reconcile their families. Below
//! feature level 10, the Region that knows more only resends its records.

use keyrum_consensus::{Delivery, ReadMode, Receipt};
use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{Command, KeyRef, RECOVERY_LEVEL, REUNION_LEVEL, Refusal, TOLD_AGAIN_MAX};
use keyrum_types::Region;

use crate::courier::Route;
use crate::{Service, ServiceError};

impl Service {
    /// Has this Region go on with another one from where the two are now.
    pub async fn reunite(&self, with: &Region) -> Result<(), ServiceError> {
        let state = self.inner.group.read(ReadMode::Linearizable).await?;
        let (level, cursor) = (state.feature_level(), state.channel(with).cursor);
        drop(state);
        if level < REUNION_LEVEL {
            let needed = REUNION_LEVEL;
            return Err(Refusal::FeatureLevelTooLow { needed }.into());
        }
        let heard = match self.ask_how_far(with, 0).await? {
            Receipt::Taken(through) | Receipt::Missing(through) => through,
        };
        let told = match self.ask_how_far(with, cursor + 1).await? {
            Receipt::Missing(through) => through,
            Receipt::Taken(_) => cursor,
        };
        let with = with.clone();
        let reunite = Command::ReuniteRegions { with, heard, told };
        self.propose_as_region(reunite).await.map(drop)
    }

    /// Commits one step of an operator's recovery procedure.
    pub async fn recover(&self, step: RecoveryStep) -> Result<(), ServiceError> {
        // A member with an older binary could not decode the command.
        if self.inner.group.state().feature_level() < RECOVERY_LEVEL {
            return Err(Refusal::FeatureLevelTooLow {
                needed: RECOVERY_LEVEL,
            }
            .into());
        }
        self.propose_as_region(Command::Recover { step })
            .await
            .map(drop)
    }

    async fn ask_how_far(&self, region: &Region, after: u64) -> Result<Receipt, ServiceError> {
        let question = Delivery {
            after,
            messages: Vec::new(),
        };
        let answer = self.bring(&mut Route::new(region.clone()), &question).await;
        answer.map_err(|_| ServiceError::RegionUnreachable {
            region: region.clone(),
        })
    }

    /// Tells another Region again of all keys that both have. Gives how many.
    pub async fn tell_again(&self, to: &Region) -> Result<usize, ServiceError> {
        let state = self.inner.group.read(ReadMode::Linearizable).await?;
        let keys: Vec<KeyRef> = state.shared_with(to).collect();
        drop(state);
        for keys in keys.chunks(TOLD_AGAIN_MAX) {
            let (to, keys) = (to.clone(), keys.to_vec());
            self.propose_as_region(Command::TellAgain { to, keys })
                .await?;
        }
        Ok(keys.len())
    }
}
