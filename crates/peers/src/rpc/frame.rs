//! The framing of RPC requests and responses on a connection.
//!
//! A frame consists of its length (u32), the request's number (u64), a kind (u8) and a body. A response carries the
//! number of its request, so responses may arrive in any order.
//!
//! One length-prefixed frame per message is the simplest protocol that supports multiplexing, and unlike HTTP or gRPC
//! it keeps the HTTP stack out of replication. Trade-off: standard tools cannot speak the peer protocol.

use std::io;

use keyrum_runtime::BoxStream;
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, WriteHalf};
use tokio::sync::mpsc;

use crate::codec;

/// The largest frame that is accepted, in bytes. It is well above a snapshot chunk or a full batch of entries.
pub(crate) const FRAME_BYTES_MAX: usize = 64 << 20;

/// The initial capacity for a frame, so that most frames need no second allocation.
pub(crate) const FRAME_BYTES_COMMON: usize = 1024;

/// Queued frames are combined into one write until it reaches this size.
const BATCH_BYTES: usize = 1 << 20;
/// The size of the length field. The length counts only the bytes that follow this field.
const LENGTH_BYTES: usize = 4;
/// The position of the kind in the header, after the length and the 8-byte request number.
const KIND_OFFSET: usize = LENGTH_BYTES + 8;
/// The size of the length, the number and the kind.
pub(crate) const HEADER_BYTES: usize = KIND_OFFSET + 1;

/// How many frames may be queued on one connection before callers have to wait.
pub(crate) const QUEUE_FRAMES: usize = 1024;

/// The kind of a frame that carries a successful response.
pub(crate) const RESPONSE: u8 = 0;
/// The kind of a frame that carries an error message as UTF-8 text.
pub(crate) const FAILURE: u8 = 255;

/// The kind of a frame that asks the client to reconnect. Pending requests on the old connection still get their
/// responses.
pub(crate) const RECONNECT: u8 = 254;

/// The number of a [`RECONNECT`] frame, and of a keepalive and its response. No call has this number, so a client that
/// does not know `RECONNECT` ignores that frame.
pub(crate) const NO_CALL: u64 = u64::MAX;

/// Writes queued frames in batches, until the queue or the connection closes.
pub(crate) async fn write_frames(mut writer: WriteHalf<BoxStream>, mut frames: mpsc::Receiver<Vec<u8>>) {
    while let Some(mut batch) = frames.recv().await {
        while batch.len() < BATCH_BYTES
            && let Ok(more) = frames.try_recv()
        {
            batch.extend_from_slice(&more);
        }
        if writer.write_all(&batch).await.is_err() || writer.flush().await.is_err() {
            return;
        }
    }
    let _ = writer.shutdown().await;
}

/// Encodes a body as a complete frame.
pub(crate) fn frame<T: Serialize>(number: u64, kind: u8, body: &T) -> Vec<u8> {
    finish_frame(codec::encode_frame(frame_header(number, kind), body))
}

/// Returns the header of a new frame. After appending the body, call [`finish_frame`] to fill in the length.
pub(crate) fn frame_header(number: u64, kind: u8) -> Vec<u8> {
    let mut header = Vec::with_capacity(FRAME_BYTES_COMMON);
    header.extend_from_slice(&[0; LENGTH_BYTES]);
    header.extend_from_slice(&number.to_be_bytes());
    header.push(kind);
    header
}

/// Fills in the length of a frame whose body is complete.
pub(crate) fn finish_frame(mut frame: Vec<u8>) -> Vec<u8> {
    let length = u32::try_from(frame.len() - LENGTH_BYTES).expect("frames are far smaller than 4 GiB");
    frame[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    frame
}

/// Reads one frame, and returns its number, kind and body.
pub(crate) async fn read_frame<R: AsyncRead + Unpin>(reader: &mut R) -> io::Result<(u64, u8, Vec<u8>)> {
    let mut header = [0; HEADER_BYTES];
    reader.read_exact(&mut header).await?;
    let length =
        u32::from_be_bytes(header[..LENGTH_BYTES].try_into().expect("the slice has the 4 bytes of a u32")) as usize;
    if !(HEADER_BYTES - LENGTH_BYTES..=FRAME_BYTES_MAX).contains(&length) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a peer sent a frame with an invalid size"));
    }
    let body_length = length - (HEADER_BYTES - LENGTH_BYTES);
    let number =
        u64::from_be_bytes(header[LENGTH_BYTES..KIND_OFFSET].try_into().expect("the slice has the 8 bytes of a u64"));
    let mut body = vec![0; body_length];
    reader.read_exact(&mut body).await?;
    Ok((number, header[KIND_OFFSET], body))
}
