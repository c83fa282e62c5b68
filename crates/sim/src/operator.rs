//! The operator's machine, on which the procedures of `keyrum-control` and `keyrum-operator` run. It reaches the nodes'
//! admin APIs over the simulated network, and no fault affects its links.
//!
//! The main loop is not asynchronous, so it cannot await a procedure such as adding a node. It passes the future to
//! `Operator::start` instead, keeps advancing time, and polls the returned channel for the result.

use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use keyrum_control::admin_client::AdminClient;
use keyrum_runtime::World;
use tokio::sync::{mpsc, oneshot};

use crate::ADMIN_PORT;
use crate::cluster::{ADMIN_TOKEN, NodeLocation};
use crate::hosts::Hosts;

/// The host name of the operator's machine.
pub(crate) const HOST: &str = "operator";

/// The operator's machine. It is added to the simulation when its first task starts.
pub(crate) struct Operator {
    /// The machine's clock, entropy and network.
    pub(crate) world: World,
    /// The queue through which the machine receives its tasks. `None` until the first task.
    tasks: Option<mpsc::UnboundedSender<Task>>,
}

type Task = LocalBoxFuture<'static, ()>;

/// Returns a client of a node's admin API.
pub(crate) fn admin(world: &World, node: NodeLocation) -> AdminClient {
    AdminClient::with_token(world, format!("{}:{ADMIN_PORT}", node.host()), ADMIN_TOKEN.to_owned())
}

impl Operator {
    pub(crate) fn new(world: World) -> Self {
        Self { world, tasks: None }
    }

    /// Starts a task, and returns the channel of its result.
    pub(crate) fn start<T: 'static>(
        &mut self,
        hosts: &mut Hosts,
        task: impl Future<Output = T> + 'static,
    ) -> oneshot::Receiver<T> {
        let tasks = self.tasks.get_or_insert_with(|| add_machine(hosts));
        let (result_sender, result) = oneshot::channel();
        // Either send fails only if its receiver is gone, and then nobody needs the task or its result.
        let _ = tasks.send(Box::pin(async move { drop(result_sender.send(task.await)) }));
        result
    }
}

/// Adds the operator's machine to the simulation, and returns its queue. The machine runs all tasks concurrently.
fn add_machine(hosts: &mut Hosts) -> mpsc::UnboundedSender<Task> {
    let (sender, mut receiver) = mpsc::unbounded_channel::<Task>();
    hosts.add_client(HOST, async move {
        let tasks = futures_util::stream::poll_fn(|cx| receiver.poll_recv(cx));
        let concurrency_limit = None;
        tasks.for_each_concurrent(concurrency_limit, |task| task).await;
    });
    sender
}
