//! Frames: how calls and answers travel over a link.
//!
//! A frame is its length (u32), the call's number (u64), a kind (u8) and a record. Answers carry the number of their
//! call and come in any order.

use std::io;

use keyrum_runtime::BoxStream;
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, WriteHalf};
use tokio::sync::mpsc;

use crate::codec;

/// Longest frame taken, in bytes: a snapshot's chunk or a full batch of entries fits well.
pub(crate) const FRAME_BYTES_MAX: usize = 64 << 20;

/// Room for a common frame, so that most need no second allocation.
pub(crate) const FRAME_BYTES_COMMON: usize = 1024;

/// Length, number and kind.
pub(crate) const HEADER_BYTES: usize = 4 + 8 + 1;

/// Frames waiting to be written on one connection before callers wait.
pub(crate) const QUEUE_FRAMES: usize = 1024;

/// The kind of a frame that answers a call, and of one that says why there is no answer.
pub(crate) const ANSWER: u8 = 0;
pub(crate) const FAILURE: u8 = 255;

/// The kind of a frame that answers no call: the node that sends it wants the connection made anew.
/// What was asked on this one is still answered.
pub(crate) const LEAVE: u8 = 254;

/// The number of such a frame, which no call gets: whoever does not know the kind passes it over.
pub(crate) const NO_CALL: u64 = u64::MAX;

/// Writes what is queued, as much as there is at a time, until the queue or the link closes.
pub(crate) async fn write_frames(
    mut writer: WriteHalf<BoxStream>,
    mut frames: mpsc::Receiver<Vec<u8>>,
) {
    while let Some(mut batch) = frames.recv().await {
        while batch.len() < FRAME_BYTES_MAX / 64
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

pub(crate) fn frame<T: Serialize>(number: u64, kind: u8, record: &T) -> Vec<u8> {
    seal_frame(codec::encode_frame(frame_header(number, kind), record))
}

pub(crate) fn frame_header(number: u64, kind: u8) -> Vec<u8> {
    let mut header = Vec::with_capacity(FRAME_BYTES_COMMON);
    header.extend_from_slice(&[0; 4]);
    header.extend_from_slice(&number.to_be_bytes());
    header.push(kind);
    header
}

pub(crate) fn seal_frame(mut frame: Vec<u8>) -> Vec<u8> {
    let length = u32::try_from(frame.len() - 4).expect("records are far smaller than 4 GiB");
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}

pub(crate) async fn read_frame<R: AsyncRead + Unpin>(
    reader: &mut R,
) -> io::Result<(u64, u8, Vec<u8>)> {
    let mut header = [0; HEADER_BYTES];
    reader.read_exact(&mut header).await?;
    let length = u32::from_be_bytes(header[..4].try_into().expect("4 bytes")) as usize;
    let body_length = length
        .checked_sub(HEADER_BYTES - 4)
        .filter(|_| length <= FRAME_BYTES_MAX)
        .ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "a peer sent a frame with an invalid size",
            )
        })?;
    let number = u64::from_be_bytes(header[4..12].try_into().expect("8 bytes"));
    let mut body = vec![0; body_length];
    reader.read_exact(&mut body).await?;
    Ok((number, header[12], body))
}
