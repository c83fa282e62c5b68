//! Tells the cluster why a test fails. A panic carries no error, so the test hands its errors over itself.

use std::cell::Cell;
use std::fmt::Debug;
use std::panic::{self, AssertUnwindSafe, Location};

use serde_json::json;

use crate::Cluster;

/// The variants of the AWS SDK's `SdkError` for a request without a complete response.
const UNANSWERED_ERRORS: [&str; 3] = ["DispatchFailure(", "TimeoutError(", "ResponseError("];

thread_local! {
    /// Whether this thread is inside [`Cluster::may_fail`].
    static MAY_FAIL: Cell<bool> = const { Cell::new(false) };
}

impl Cluster {
    /// Returns the value of a result, or fails the test with its error, as `unwrap` does.
    ///
    /// The report then explains the KMS call that has caused the error, and `keyrum lab explore` can tell that the failure
    /// is safe. Both need the AWS SDK's error to appear in the error's `Debug` text, as it does if it is the source.
    #[track_caller]
    pub fn must<T, E: Debug>(&self, result: Result<T, E>) -> T {
        let error = match result {
            Ok(value) => return value,
            Err(error) => error,
        };

        let message = format!("{error:?}");
        if let Some(test) = &self.test
            && !MAY_FAIL.get()
        {
            // Some libraries, such as anyhow, show the fields of a source only in this form.
            let fields = format!("{error:#?}");
            test.report_error(json!({
                "kind": "failure",
                "request_ids": request_ids(&fields),
                "unanswered": UNANSWERED_ERRORS.iter().any(|variant| fields.contains(variant)),
                "message": message,
                "location": file_and_line(Location::caller()),
            }));
        }
        panic!("{message}")
    }

    /// Runs code whose panic `keyrum lab explore` accepts under a lasting fault, such as an assertion that only expects
    /// success. The panic still fails the test.
    #[track_caller]
    pub fn may_fail<T>(&self, code: impl FnOnce() -> T) -> T {
        let was_inside = MAY_FAIL.replace(true);
        let outcome = panic::catch_unwind(AssertUnwindSafe(code));
        MAY_FAIL.set(was_inside);
        let payload = match outcome {
            Ok(value) => return value,
            Err(payload) => payload,
        };

        if let Some(test) = &self.test {
            let message =
                payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied());
            test.report_error(
                json!({ "kind": "may_fail", "message": message, "location": file_and_line(Location::caller()) }),
            );
        }
        panic::resume_unwind(payload)
    }
}

fn file_and_line(location: &Location<'_>) -> String {
    format!("{}:{}", location.file(), location.line())
}

/// Returns the words of a text that have the form of a request ID. The cluster ignores those that are key IDs.
fn request_ids(text: &str) -> Vec<&str> {
    let is_uuid = |word: &&str| word.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').filter(is_uuid).collect()
}
