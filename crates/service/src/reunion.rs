//! Two Regions go on with each other after one of them has lost a part of its log, at an operator's word.
//!
//! First both agree on message numbers that neither has used. Then recovery steps reconcile their families. Below
//! feature level 10, the Region that knows more only resends its records.

use std::sync::Arc;

use keyrum_consensus::{Delivery, ReadMode, Receipt};
use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{
    Command, Event, IdentityName, KeyRef, Message, REUNION_LEVEL, Refusal, TOLD_AGAIN_MAX,
};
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

    /// Commits one step of a recovery procedure, and returns its events.
    pub async fn recover(&self, step: RecoveryStep) -> Result<Vec<Event>, ServiceError> {
        // A member with an older binary could not decode the command.
        let needed = step.level();
        if self.inner.group.state().feature_level() < needed {
            return Err(Refusal::FeatureLevelTooLow { needed }.into());
        }
        self.propose_as_region(Command::Recover { step }).await
    }

    /// Returns this Region's versions of some identities, with their secrets wrapped for the Region `to`.
    pub async fn export_identities(
        &self,
        to: &Region,
        names: &[IdentityName],
    ) -> Result<Vec<(u64, Message)>, String> {
        self.knows(to).await;
        let state = self.identities().await.map_err(|error| error.to_string())?;
        let versions = names.iter().filter_map(|name| state.identity_news(name));
        let messages: Vec<_> = versions
            .map(|news| (0, Arc::new(Message::Identity(news.into()))))
            .collect();
        let (inner, to) = (self.inner.clone(), to.clone());
        self.inner
            .world
            .blocking
            .run(move || inner.wrap(&to, &messages))
            .await
    }

    /// Merges the identities that the Region `from` has exported, and returns the names of those that were stored.
    pub async fn merge_identities(
        &self,
        from: Region,
        exported: Vec<(u64, Message)>,
    ) -> Result<Vec<IdentityName>, String> {
        let (inner, sender) = (self.inner.clone(), from.clone());
        let messages = self
            .inner
            .world
            .blocking
            .run(move || inner.unwrap(&sender, &exported))
            .await?;
        let versions = messages
            .into_iter()
            .filter_map(|(_, message)| match message {
                Message::Identity(news) => Some(Arc::unwrap_or_clone(news)),
                _ => None,
            });
        let versions = versions.collect();
        let events = self
            .recover(RecoveryStep::MergeIdentities { from, versions })
            .await;
        let events = events.map_err(|error| error.to_string())?;
        let names = events.into_iter().filter_map(|event| match event {
            Event::IdentityMerged { news, .. } => Some(news.name.clone()),
            _ => None,
        });
        Ok(names.collect())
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
