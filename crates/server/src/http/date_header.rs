//! Generates the `Date` header from the injected clock. Clients use this header to correct their own clock skew.

use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use hyper::header::HeaderValue;
use keyrum_runtime::lock;
use keyrum_sigv4::date::LAST_SECOND;
use keyrum_types::Clock;

/// Formats the `Date` header, and caches the value for the current second.
pub(super) struct DateCache {
    clock: Arc<dyn Clock>,
    /// The last second that was formatted, counted from 1970, and its header value.
    latest: Mutex<(u64, HeaderValue)>,
}

impl DateCache {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, latest: Mutex::new((0, format_date(0))) }
    }

    pub(super) fn header(&self) -> HeaderValue {
        let second = self.clock.now().0 / 1000;
        // A panic in another thread cannot leave a partly written value behind.
        let mut latest = lock(&self.latest);
        if latest.0 != second {
            *latest = (second, format_date(second));
        }
        latest.1.clone()
    }
}

/// Formats seconds since 1970 in the fixed format of RFC 9110, section 5.6.7.
fn format_date(seconds: u64) -> HeaderValue {
    let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds.min(LAST_SECOND)));
    HeaderValue::from_maybe_shared(hyper::body::Bytes::from(text)).expect("an HTTP date is a valid header value")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a date that is a day off around leap days and turns of the year.
    #[test]
    fn dates_are_formatted_correctly() {
        for (seconds, date) in [
            (0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (784_111_777, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (951_782_399, "Mon, 28 Feb 2000 23:59:59 GMT"),
            (951_782_400, "Tue, 29 Feb 2000 00:00:00 GMT"),
            (1_798_761_599, "Thu, 31 Dec 2026 23:59:59 GMT"),
            (4_107_542_400, "Mon, 01 Mar 2100 00:00:00 GMT"),
        ] {
            assert_eq!(format_date(seconds), date);
        }
    }
}
