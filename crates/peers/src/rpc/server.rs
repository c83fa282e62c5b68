//! Serves the RPCs on an incoming connection.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use keyrum_runtime::{BoxFuture, BoxStream, spawn};
use tokio::io::ReadHalf;
use tokio::sync::mpsc;

use crate::rpc::frame::{
    FAILURE, NO_CALL, QUEUE_FRAMES, RECONNECT, RESPONSE, finish_frame, frame_header, read_frame, write_frames,
};
use crate::rpc::kind::RpcKind;

/// How long a peer may take to close a connection after it was asked to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Executes the RPCs that a node receives.
pub trait RpcHandler: Send + Sync + 'static {
    /// The state that a connection keeps between its RPCs, such as a partly received snapshot.
    type Session: Send + 'static;

    /// Returns the initial state for a new connection.
    fn open(&self) -> Self::Session;

    /// Executes one RPC, and returns the encoded response or an error message.
    fn handle(
        self: Arc<Self>,
        session: Arc<tokio::sync::Mutex<Self::Session>>,
        kind: RpcKind,
        body: Vec<u8>,
    ) -> BoxFuture<'static, Result<Vec<u8>, String>>;
}

/// Serves one incoming connection until it closes. With `in_order`, its RPCs run one after another instead of
/// concurrently. Keepalives overtake the RPC that is running.
///
/// `credentials_changed` completes when the connection's TLS credentials are outdated. The peer is then asked to
/// reconnect, and the connection is closed after 10 seconds at the latest.
pub async fn serve<H: RpcHandler>(
    stream: BoxStream,
    in_order: bool,
    handler: Arc<H>,
    credentials_changed: impl Future<Output = ()>,
) {
    let (reader, writer) = tokio::io::split(stream);
    let (frames, outgoing) = mpsc::channel::<Vec<u8>>(QUEUE_FRAMES);
    let writing = spawn(write_frames(writer, outgoing));

    let request_reconnect = async {
        credentials_changed.await;
        let reconnect_frame = finish_frame(frame_header(NO_CALL, RECONNECT));
        let _ = frames.clone().send(reconnect_frame).await;
        tokio::time::sleep(RECONNECT_TIMEOUT).await;
        tracing::warn!(
            "closing a connection that uses the old certificates, because the peer did not close it in time"
        );
    };

    tokio::select! {
        biased;
        () = serve_calls(reader, &frames, in_order, handler) => {}
        () = request_reconnect => {}
    }
    writing.abort();
}

/// Reads requests and queues their responses in `frames`, until the connection closes or a request has an unknown kind.
async fn serve_calls<H: RpcHandler>(
    mut reader: ReadHalf<BoxStream>,
    frames: &mpsc::Sender<Vec<u8>>,
    in_order: bool,
    handler: Arc<H>,
) {
    let session = Arc::new(tokio::sync::Mutex::new(handler.open()));
    let (ordered, mut next_ordered) = mpsc::channel(1);

    let read_requests = async move {
        while let Ok((number, kind, body)) = read_frame(&mut reader).await {
            let Some(kind) = RpcKind::from_byte(kind) else {
                break;
            };

            let execution = handler.clone().handle(session.clone(), kind, body);
            let respond = respond(number, execution, frames.clone());
            if in_order && kind != RpcKind::KEEPALIVE {
                let _ = ordered.send(respond).await;
            } else if kind == RpcKind::ReadIndex {
                // Each read sends this RPC, which usually completes from memory. Spawn a task only if it has to wait.
                let mut respond = Box::pin(respond);
                let is_done = poll_fn(|cx| Poll::Ready(respond.as_mut().poll(cx).is_ready())).await;
                if !is_done {
                    spawn(respond);
                }
            } else {
                spawn(respond);
            }
        }
    };
    let execute_in_order = async {
        while let Some(respond) = next_ordered.recv().await {
            respond.await;
        }
    };
    tokio::join!(biased; read_requests, execute_in_order);
}

/// Executes the request with this number, and queues its response in `frames`.
async fn respond(number: u64, execution: BoxFuture<'static, Result<Vec<u8>, String>>, frames: mpsc::Sender<Vec<u8>>) {
    let (kind, body) = match execution.await {
        Ok(response) => (RESPONSE, response),
        Err(reason) => (FAILURE, reason.into_bytes()),
    };

    let mut frame = frame_header(number, kind);
    frame.extend_from_slice(&body);
    let _ = frames.send(finish_frame(frame)).await;
}
