//! Groups the tasks of one simulated process, so that the simulator can kill them together. All simulated processes
//! share one async runtime.
//!
//! A task belongs to the group whose code spawned it. Outside a simulation there are no groups.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::lock::lock;
use crate::tasks::BoxFuture;

/// How soon a stalled task notices that the condition of its stall has ended.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    static CURRENT: RefCell<Option<TaskGroup>> = const { RefCell::new(None) };
}

/// Tasks that can be killed together. Clones are the same group.
#[derive(Clone, Default)]
pub struct TaskGroup(Arc<GroupState>);

#[derive(Default)]
struct GroupState {
    /// Each task's *killer*, the function that drops its future, by task ID. IDs increase in the order of spawning.
    killers: Mutex<BTreeMap<u64, Box<dyn FnOnce() + Send>>>,
    next_task_id: AtomicU64,
    /// Whether any code of the group has run since the last call of [`TaskGroup::take_has_run`].
    has_run: AtomicBool,
    /// The end of the group's latest stall.
    stalled_until: Mutex<Option<Instant>>,
    /// The condition of a stall that has no fixed end.
    stalled_while: Mutex<Option<Box<dyn Fn() -> bool + Send>>>,
}

/// Removes a task from its group when the task ends or is aborted.
struct Membership {
    group: TaskGroup,
    task_id: u64,
}

impl Membership {
    fn group(&self) -> &TaskGroup {
        &self.group
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let killer = lock(&self.group.0.killers).remove(&self.task_id);
        // Drop the future inside the group, because its destructors may spawn tasks.
        self.group.enter(|| killer.into_iter().for_each(|kill| kill()));
    }
}

impl TaskGroup {
    /// Runs code of the group, so that the tasks that it spawns join the group.
    pub fn enter<T>(&self, code: impl FnOnce() -> T) -> T {
        struct Restore(Option<TaskGroup>);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }
        self.0.has_run.store(true, Relaxed);
        let _restore = Restore(CURRENT.replace(Some(self.clone())));
        code()
    }

    /// Drops the futures of all its tasks before it returns, including those that their destructors spawn.
    pub fn kill(&self) {
        let next = || lock(&self.0.killers).pop_first();
        self.enter(|| std::iter::from_fn(next).for_each(|(_, kill)| kill()));
    }

    /// Returns whether any of its code has run since the last call.
    pub fn take_has_run(&self) -> bool {
        self.0.has_run.swap(false, Relaxed)
    }

    /// Keeps all tasks of the current group from running for `delay` longer, as a blocked thread would.
    pub(crate) fn stall_current(delay: Duration) {
        if let Some(group) = CURRENT.with_borrow(Clone::clone) {
            let (mut until, now) = (lock(&group.0.stalled_until), Instant::now());
            *until = Some(until.map_or(now, |until| until.max(now)) + delay);
        }
    }

    /// Keeps all tasks of the current group from running for as long as `is_stalled` returns true.
    pub(crate) fn stall_current_while(is_stalled: impl Fn() -> bool + Send + 'static) {
        if let Some(group) = CURRENT.with_borrow(Clone::clone) {
            *lock(&group.0.stalled_while) = Some(Box::new(is_stalled));
        }
    }

    /// Returns the time before which no task of the group may run.
    fn stalled_until(&self) -> Option<Instant> {
        let mut condition = lock(&self.0.stalled_while);
        condition.take_if(|is_stalled| !is_stalled());
        let next_check = condition.as_ref().map(|_| Instant::now() + STALL_CHECK_INTERVAL);
        next_check.max(*lock(&self.0.stalled_until))
    }

    /// Makes a future that is about to be spawned a member of the current group, if there is one.
    pub(crate) fn adopt<T: 'static>(future: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        let Some(group) = CURRENT.with_borrow(Clone::clone) else {
            return future;
        };
        // The task and its killer share the future. A kill empties the slot, and the task then stays pending forever.
        let slot = Arc::new(Mutex::new(Some(future)));
        let task_id = group.0.next_task_id.fetch_add(1, Relaxed);
        let killer_slot = slot.clone();
        lock(&group.0.killers).insert(task_id, Box::new(move || drop(lock(&killer_slot).take())));
        let membership = Membership { group, task_id };
        let mut stall = None;
        Box::pin(std::future::poll_fn(move |cx| {
            let stalled_until = membership.group().stalled_until();
            if let Some(until) = stalled_until.filter(|until| *until > Instant::now()) {
                ready!(stall.insert(Box::pin(sleep_until(until))).as_mut().poll(cx));
            }
            match &mut *lock(&slot) {
                Some(future) => membership.group().enter(|| future.as_mut().poll(cx)),
                None => Poll::Pending,
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spawn;

    /// Catches a task or a task's child that outlives its group, and a kill that reaches another group.
    #[tokio::test]
    async fn a_kill_drops_the_tasks_of_its_group_at_once() {
        // Each group has a token, and a child task that holds a second reference to the token while it is alive.
        let members = [TaskGroup::default(), TaskGroup::default()].map(|group| (group, Arc::new(())));
        for (group, token) in &members {
            let token = token.clone();
            let child = async move {
                let _token = token;
                std::future::pending::<()>().await;
            };
            group.enter(|| spawn(async { drop(spawn(child)) })).await.unwrap();
        }
        members[0].0.kill();
        assert_eq!(members.map(|(_, token)| Arc::strong_count(&token)), [1, 2]);
    }
}
