//! Reports damage to the event history, which the store turns into gaps, and has the `backfill` module fill them.

use keyrum_store::Store;

use crate::group::Inner;

impl Inner {
    /// Runs a read of the history as blocking work, and repeats it if damage has left a new gap meanwhile.
    pub(crate) async fn read_history<T: Send + 'static>(&self, read: impl Fn(&Store) -> T + Send + 'static) -> T {
        let store = self.store.clone();
        let result = self.world.blocking.run(move || store.with_stable_history(|| read(&store))).await;
        self.report_history_damage();
        result
    }

    /// Logs the damage that has not been reported yet, with the resulting gaps, and wakes the task that fills them.
    pub(crate) fn report_history_damage(&self) {
        let damage = self.store.history_damage();
        self.shared.history_damage_reported.send_if_modified(|reported| {
            if damage.len() <= *reported {
                return false;
            }

            let missing = self.store.history_missing();
            let gaps = Vec::from_iter(missing.as_slice().iter().map(|(from, through)| format!("{from} to {through}")));
            let effect = if gaps.is_empty() {
                "no event is lost".to_owned()
            } else {
                format!("it lacks the events of log entries {}, unless another node has them", gaps.join(", "))
            };
            tracing::warn!(region = %self.config.region, node = self.config.node,
                "the event history is damaged: {}. The keys are not affected, and {effect}. Check the disk",
                damage[*reported..].join("; "));

            *reported = damage.len();
            true
        });
    }
}
