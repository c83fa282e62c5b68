//! Accepts connections from other nodes, and serves each connection in its own task.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_peers::{Links, Purpose};
use keyrum_runtime::{Listener, Tasks, lock, spawn};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::rpc::handler::NodeHandler;

/// Returns whether an error means that the peer disconnected or is unreachable, as opposed to failing a handshake
/// check.
fn is_disconnect(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NetworkUnreachable, UnexpectedEof};
    // An injected network partition is reported as `NetworkUnreachable`.
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | NetworkUnreachable | UnexpectedEof)
}

/// How long a repeated rejection is kept out of the log. A rejected peer retries several times per second.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The time at which each recent rejection was logged, keyed by the peer's host and the error.
#[derive(Default)]
struct RejectionLog(Mutex<BTreeMap<String, Instant>>);

impl RejectionLog {
    /// Logs a rejected connection, unless the same host was recently logged with the same error.
    fn log(&self, from: &str, error: &std::io::Error) {
        let host = from.rsplit_once(':').map_or(from, |(host, _)| host);
        let rejection = format!("{host}: {error}");

        let mut logged = lock(&self.0);
        logged.retain(|_, at| at.elapsed() < REJECTION_LOG_INTERVAL);
        if logged.contains_key(&rejection) {
            return;
        }
        logged.insert(rejection, Instant::now());
        tracing::warn!(%from, %error, "rejected a connection from a peer");
    }
}

/// Returns a future that completes at the first change of the node's certificates after this call.
fn watch_credentials(links: &Links) -> impl Future<Output = ()> + use<> {
    let changes = links.credentials().map(|credentials| credentials.changes());
    async move {
        if let Some(mut changes) = changes
            && changes.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

/// Accepts and serves peer connections until the node closes.
pub(crate) async fn accept_peers(
    listener: &mut dyn Listener,
    links: Links,
    handler: Arc<NodeHandler>,
    tasks: Tasks,
    mut closing: watch::Receiver<bool>,
) {
    let rejections = Arc::<RejectionLog>::default();
    loop {
        let accepted = tokio::select! {
            _ = closing.wait_for(|closing| *closing) => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // The process has probably run out of file descriptors, so wait for some to be closed.
                tracing::warn!(%error, "cannot accept a peer's connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };

        let links = links.clone();
        let handler = handler.clone();
        let mut closing = closing.clone();
        let tasks = tasks.clone();
        let rejections = rejections.clone();
        // A certificate change ends the connection. Subscribe before the handshake, so that no change is missed.
        let credentials_changed = watch_credentials(&links);
        spawn(async move {
            let serve = async {
                let (stream, peer, purpose) = match links.accept(stream).await {
                    Ok(connection) => connection,
                    // A disconnect during the handshake is normal and needs no warning.
                    Err(error) if is_disconnect(&error) => {
                        tracing::debug!(%from, %error, "a peer disconnected");
                        return;
                    }
                    Err(error) => return rejections.log(&from, &error),
                };

                // A courier connection comes from another Region, and gets a handler that only accepts deliveries.
                let handler = match purpose {
                    Purpose::Courier => Arc::new(handler.for_courier(peer.region)),
                    _ => handler,
                };
                let in_order = matches!(purpose, Purpose::Replication | Purpose::Snapshot);
                let serve_rpcs = keyrum_peers::serve(stream, in_order, handler.clone(), credentials_changed);
                // Clients wait for forwarded requests, so only those run on the request threads.
                match purpose {
                    Purpose::Requests => serve_rpcs.await,
                    _ => tasks.in_background(serve_rpcs).await,
                }

                // The connection has closed, which may mean that the leader has crashed.
                if matches!(purpose, Purpose::Heartbeat | Purpose::Replication) {
                    handler.leader_disconnected(peer.id);
                }
            };

            tokio::select! {
                _ = closing.wait_for(|closing| *closing) => {}
                () = serve => {}
            }
        });
    }
}
