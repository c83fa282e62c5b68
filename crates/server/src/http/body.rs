//! Reads request bodies, within a size limit for each body and a memory budget that all large bodies share.
//!
//! By default, all bodies over 16 KiB share 64 MiB. `tests/e2e/api/protocol/slow_clients.rs` measures the server's memory
//! limits.

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::{HeaderMap, StatusCode, header};
use keyrum_runtime::spawn;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::Limits;
use crate::protocol::error::ApiError;

/// The maximum size of a body that does not count against the budget, in bytes.
const SMALL_BODY_BYTES: usize = 16 << 10;

/// The number of bytes that one permit of the budget represents.
const BYTES_PER_PERMIT: usize = 1 << 10;

/// The maximum number of bodies that may exceed the budget at a time in order to finish.
const FINISHING_MAX: usize = 4;

/// The memory budget for all large bodies of a server.
///
/// A body takes memory as its data arrives, not when its length is declared, so a stalled client holds only about as
/// much as it has sent. Partly received bodies could then use up the budget and wait for each other forever. To prevent
/// this deadlock, a few bodies at a time may exceed the budget, finish, and release their share.
pub(super) struct BodyBudget {
    /// One permit for each [`BYTES_PER_PERMIT`] bytes of the budget.
    shared: Semaphore,
    /// One permit for each body that may exceed the budget.
    finishing: Semaphore,
}

impl BodyBudget {
    pub(super) fn new(limits: &Limits) -> Self {
        // The budget must fit at least one body of the maximum size.
        let bytes = limits.body_budget_bytes.max(limits.body_bytes_max);
        let units = bytes.div_ceil(BYTES_PER_PERMIT).min(Semaphore::MAX_PERMITS);
        Self { shared: Semaphore::new(units), finishing: Semaphore::new(FINISHING_MAX) }
    }
}

/// The share of the budget that one body holds until its request is complete.
#[derive(Default)]
pub(super) struct Reservation<'a> {
    shared: Option<SemaphorePermit<'a>>,
    finishing: Option<SemaphorePermit<'a>>,
}

impl<'a> Reservation<'a> {
    /// Waits until the reservation covers this many bytes, or the body may exceed the budget.
    async fn grow(&mut self, budget: &'a BodyBudget, bytes: usize) {
        if bytes <= SMALL_BODY_BYTES || self.finishing.is_some() {
            return;
        }
        let reserved = self.shared.as_ref().map_or(0, SemaphorePermit::num_permits);
        let more = bytes.div_ceil(BYTES_PER_PERMIT).saturating_sub(reserved);
        let more = u32::try_from(more).unwrap_or(u32::MAX);
        // Neither semaphore is ever closed.
        tokio::select! {
            biased;
            Ok(permit) = budget.shared.acquire_many(more) => match &mut self.shared {
                Some(reserved) => reserved.merge(permit),
                none => *none = Some(permit),
            },
            Ok(permit) = budget.finishing.acquire() => self.finishing = Some(permit),
            else => {}
        }
    }
}

/// The part of a body that has arrived. Most bodies arrive in one chunk, which is not copied.
#[derive(Default)]
struct PartialBody {
    first_chunk: Bytes,
    buffer: Vec<u8>,
}

impl PartialBody {
    fn len(&self) -> usize {
        self.first_chunk.len() + self.buffer.len()
    }

    /// Appends a chunk. If the chunks must be copied, the buffer grows to `capacity` bytes.
    fn append(&mut self, chunk: Bytes, capacity: usize) {
        if self.len() == 0 {
            self.first_chunk = chunk;
            return;
        }
        let additional = capacity.saturating_sub(self.buffer.len());
        self.buffer.reserve_exact(additional);
        self.buffer.extend_from_slice(&std::mem::take(&mut self.first_chunk));
        self.buffer.extend_from_slice(&chunk);
    }

    fn into_bytes(self) -> Bytes {
        if self.buffer.is_empty() { self.first_chunk } else { self.buffer.into() }
    }
}

/// Why a body could not be read.
pub(super) enum BodyError {
    /// The declared or received length exceeds the limit.
    TooLong,
    /// The connection failed, or the body did not arrive in time.
    Incomplete(ApiError),
}

/// Reads a whole body within the limits. The caller must keep the reservation for as long as it uses the body.
pub(super) async fn read<'a>(
    budget: &'a BodyBudget,
    limits: &Limits,
    body: &mut Incoming,
) -> Result<(Bytes, Reservation<'a>), BodyError> {
    let bytes_max = limits.body_bytes_max;
    let size = body.size_hint();
    // The lower bound is the declared length, or zero if there is none.
    if size.lower() > bytes_max as u64 {
        return Err(BodyError::TooLong);
    }
    let expected_max = size.upper().and_then(|upper| usize::try_from(upper).ok()).unwrap_or(bytes_max).min(bytes_max);

    let read_chunks = async {
        let mut partial = PartialBody::default();
        let mut reservation = Reservation::default();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                BodyError::Incomplete(ApiError::client(
                    "IncompleteBody",
                    format!("cannot read the request body: {error}"),
                ))
            })?;
            // Ignore the trailers of a chunked body.
            let Ok(chunk) = frame.into_data() else {
                continue;
            };

            let length = partial.len() + chunk.len();
            if length > bytes_max {
                return Err(BodyError::TooLong);
            }
            // Double the capacity at each step, so that a large body is copied only once or twice.
            let capacity = length.next_power_of_two().min(expected_max.max(length));
            reservation.grow(budget, capacity).await;
            partial.append(chunk, capacity);
        }
        Ok((partial.into_bytes(), reservation))
    };

    // The timer is registered only if the body has not fully arrived yet.
    timeout(limits.body_timeout, read_chunks).await.unwrap_or_else(|_| Err(BodyError::Incomplete(timed_out())))
}

fn timed_out() -> ApiError {
    ApiError {
        status: StatusCode::REQUEST_TIMEOUT.as_u16(),
        ..ApiError::client("RequestTimeoutException", "The request body did not arrive in time.")
    }
}

pub(super) fn too_long(limits: &Limits) -> ApiError {
    ApiError {
        status: StatusCode::PAYLOAD_TOO_LARGE.as_u16(),
        ..ApiError::client(
            "RequestEntityTooLargeException",
            format!("The request body must have at most {} bytes.", limits.body_bytes_max),
        )
    }
}

/// Reads and discards the rest of a rejected body in the background. Otherwise, a client that sends its whole request
/// before reading would get a connection reset instead of the error. `busy` is a guard that keeps the connection from
/// counting as idle until the body is drained.
pub(super) fn discard(mut body: Incoming, headers: &HeaderMap, limits: &Limits, busy: impl Send + 'static) {
    // A client that sent `Expect: 100-continue` does not send the body.
    if body.is_end_stream() || headers.contains_key(header::EXPECT) {
        return;
    }
    let (bytes_max, wait) = (limits.drain_bytes_max, limits.body_timeout);
    spawn(async move {
        let drain = async {
            let mut discarded = 0;
            while discarded < bytes_max {
                match body.frame().await {
                    Some(Ok(frame)) => discarded += frame.data_ref().map_or(0, |data| data.len() as u64),
                    _ => return,
                }
            }
        };
        let _ = timeout(wait, drain).await;
        drop(busy);
    });
}
