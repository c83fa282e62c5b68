//! A TCP relay that delays its traffic, for a baseline that cannot inject that fault itself.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Passes each connection of `listener` on to `target`, and delays both directions by the current value of `delay`.
pub(crate) async fn serve(listener: TcpListener, target: SocketAddr, delay: watch::Receiver<Duration>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        // A failure closes the connection, which its client handles.
        connections.spawn(relay(client, target, delay.clone()));
    }
}

async fn relay(mut client: TcpStream, target: SocketAddr, delay: watch::Receiver<Duration>) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::try_join!(copy(from_client, to_server, &delay), copy(from_server, to_client, &delay)).map(drop)
}

/// Copies one direction. It keeps reading while data waits, so the delay does not limit the throughput.
async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, delay: &watch::Receiver<Duration>) -> io::Result<()> {
    let (sender, mut waiting) = mpsc::unbounded_channel();
    let read = async move {
        loop {
            let mut chunk = Vec::with_capacity(16 << 10);
            if from.read_buf(&mut chunk).await? == 0 {
                return Ok(());
            }
            let due = Instant::now() + *delay.borrow();
            sender.send((due, chunk)).map_err(io::Error::other)?;
        }
    };
    let write = async {
        while let Some((due, chunk)) = waiting.recv().await {
            sleep_until(due).await;
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
