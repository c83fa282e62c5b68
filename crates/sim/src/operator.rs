//! The operator's machine, on which the procedures of `keyrum-control` and `keyrum-operator` run. It reaches the nodes'
//! admin APIs over the simulated network, and no fault affects its links.

use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use keyrum_control::admin_client::AdminClient;
use keyrum_runtime::World;
use tokio::sync::{mpsc, oneshot};

use crate::ADMIN_PORT;
use crate::cluster::{CLUSTER, NodeLocation};
use crate::hosts::Hosts;

pub(crate) const HOST: &str = "operator";

/// The operator's machine. It is added to the simulation when its first task starts.
pub(crate) struct Operator {
    pub(crate) world: World,
    /// The queue through which the machine receives its tasks. `None` until the first task.
    tasks: Option<mpsc::UnboundedSender<LocalBoxFuture<'static, ()>>>,
}

/// Returns a client of a node's admin API.
pub(crate) fn admin(world: &World, node: NodeLocation) -> AdminClient {
    AdminClient::with_token(world, format!("{}:{ADMIN_PORT}", node.host()), CLUSTER.to_owned())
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
        let tasks = self.tasks.get_or_insert_with(|| {
            let (tasks, mut received) = mpsc::unbounded_channel();
            hosts.add_client(HOST, async move {
                let received = futures_util::stream::poll_fn(|cx| received.poll_recv(cx));
                received.for_each_concurrent(None, |task| task).await;
            });
            tasks
        });
        let (result_sender, result) = oneshot::channel();
        let _ = tasks.send(Box::pin(async move { drop(result_sender.send(task.await)) }));
        result
    }
}
