//! Acts on keys that are Creating or Updating, which the `hold` fault keeps in those states.

use keyrum_types::KeyState::{self, *};

use super::indexes::KeyIndex;
use super::{LagRequest, Model, Step, Topic};

const STEPS_PER_KEY: usize = 4;

const TOPICS: [Topic; 7] =
    [Topic::Lifecycle, Topic::Lifecycle, Topic::Lifecycle, Topic::Uses, Topic::Aliases, Topic::Grants, Topic::Replicas];

impl Model {
    pub(super) async fn hold_messages(&mut self) {
        self.release_follower();
        self.lag_control.complete(LagRequest::HoldMessages).await;
    }

    /// Makes random requests about keys whose held messages would end their transient state, and releases those.
    pub(super) async fn act_until_released(&mut self, keys: &[KeyIndex], transient_state: KeyState) -> Step {
        // No member is the primary during a move.
        let settled = Vec::from_iter(keys.iter().map(|key| (*key, self.keys[*key].state, self.keys[*key].is_replica)));
        for key in keys {
            self.keys[*key].state = Some(transient_state);
            self.keys[*key].is_replica = true;
        }

        for key in keys {
            self.held_key = Some(*key);
            self.check_metadata(*key).await?;
            for _ in 0..STEPS_PER_KEY {
                let topic = self.rng.pick(&TOPICS);
                Box::pin(self.step_in(topic)).await?;
                self.check_follower().await?;
            }
        }
        self.held_key = None;
        self.lag_control.complete(LagRequest::ReleaseAndDeliver).await;

        // A replica whose deletion was scheduled meanwhile keeps the state that it has.
        for (key, state, is_replica) in settled {
            let key = &mut self.keys[key];
            key.is_replica = is_replica;
            if matches!(key.state, Some(Creating | Updating)) {
                key.state = state;
            }
        }
        Ok(())
    }
}
