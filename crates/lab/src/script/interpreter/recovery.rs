//! Executes the lines `backup`, `restore` and `reconcile`. The simulator or the runner does the work, and records what is lost.

use serde_json::Value;

use super::client::ScriptClient;
use super::{LineError, LineResult};
use crate::experiment::LineValue;
use crate::formatting::count;
use crate::script::ControlRequest;

impl ScriptClient<'_> {
    /// Takes a backup as soon as every Region has a leader, and returns its number.
    pub(super) async fn back_up(&self) -> Result<Value, LineError> {
        let attempt = async || {
            let backup = self.run.request_control(ControlRequest::Backup).await;
            backup.map_err(|reason| format!("the backup failed: {reason}"))
        };
        self.run.retry_until_wait_limit(attempt).await
    }

    /// Restores Regions from the backup in a variable, and waits until they serve. Returns the number of undone changes.
    pub(super) async fn restore(&self, backup: &str, regions: &[usize]) -> Result<(Value, LineResult), LineError> {
        let number = self.variables.get(backup).and_then(Value::as_u64).expect("the parser has checked the variable");
        let request = ControlRequest::Restore { backup: number as usize, regions: regions.to_vec() };
        let undone = self.run.request_control_without_limit(request).await.map_err(LineError::Untested)?;

        for region in regions {
            self.await_leader(*region).await?;
        }
        Ok(count_changes(undone, "undone"))
    }

    /// Reconciles a Region with the others. Returns the number of undone changes that remain lost.
    pub(super) async fn reconcile(&self, region: usize, may_fail: bool) -> Result<(Value, LineResult), LineError> {
        // The procedure limits its own waits.
        match self.run.request_control_without_limit(ControlRequest::Reconcile(region)).await {
            Ok(lost) => Ok(count_changes(lost, "lost")),
            Err(reason) if may_fail => Ok((Value::Null, format!("failed: {reason}").into())),
            Err(reason) => Err(LineError::mismatch(format!("the reconciliation failed: {reason}"))),
        }
    }
}

/// Returns the value and the result of a line that counts changes.
fn count_changes(number: Value, fate: &str) -> (Value, LineResult) {
    let changes = number.as_u64().unwrap_or_default();
    let text = format!("{} {fate}", count(changes as usize, "change", "changes"));
    (number, LineResult::new(LineValue::Number(changes as f64), text))
}
