//! Support for a process that runs under `keyrum lab explore`, which provides the cluster.

use std::ffi::OsString;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::http::Request;
use crate::protocol::Test;
use crate::{Cluster, Error};

/// Returns how many clusters of this process use the explorer's.
fn attachments() -> MutexGuard<'static, usize> {
    static ATTACHMENTS: Mutex<usize> = Mutex::new(0);
    ATTACHMENTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the path of the explorer's ready file, or `None` outside the explorer.
pub(crate) fn ready_file() -> Option<OsString> {
    std::env::var_os("KEYRUM_EXPLORE_READY_FILE").filter(|path| !path.is_empty())
}

/// Fails if the explorer's cluster accepts an unknown access key, which shows that it does not enforce IAM.
pub(crate) fn require_enforcement(endpoint: &str) -> Result<(), Error> {
    match Request::get_caller_identity("AKIAUNKNOWNTOKEYRUM2").send(endpoint)?.status {
        200 => Err(Error(
            "the test requires IAM enforcement, but the explorer's cluster has none: \
             pass --enforce-iam to `keyrum lab explore`"
                .to_owned(),
        )),
        _ => Ok(()),
    }
}

/// One [`Cluster`]'s use of the explorer's cluster.
#[derive(Debug)]
pub(crate) struct Attachment(());

impl Attachment {
    /// Begins a test. That resets the cluster, because a test expects a new one, unless another test of this process is
    /// still using it.
    pub(crate) fn new(endpoint: &str) -> Result<(Self, Test), Error> {
        let mut attachments = attachments();
        let test = Test::begin(endpoint, if *attachments == 0 { "initial" } else { "current" })?;
        *attachments += 1;
        Ok((Self(()), test))
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        *attachments() -= 1;
    }
}

/// Marks all KMS calls as set-up calls. Dropping the guard ends the scope, and prints any error to standard error.
#[derive(Debug)]
#[must_use = "the set-up scope ends when the guard is dropped: bind it with `let _guard = ...`"]
pub struct SetupGuard<'a> {
    /// The explored test, until the guard has ended.
    test: Option<&'a Test>,
}

impl SetupGuard<'_> {
    /// Ends the set-up scope.
    pub fn clear(mut self) -> Result<(), Error> {
        self.end()
    }

    fn end(&mut self) -> Result<(), Error> {
        self.test.take().map_or(Ok(()), |test| test.change_setup(false))
    }
}

impl Drop for SetupGuard<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("failed to end the set-up scope: {error}");
        }
    }
}

impl Cluster {
    /// Marks all KMS calls as set-up calls until the guard is dropped. `keyrum lab explore` injects no faults into
    /// set-up calls. Outside the explorer, the guard has no effect. Guards may be nested.
    pub fn setup(&self) -> Result<SetupGuard<'_>, Error> {
        if self.is_explored()
            && let Some(test) = &self.test
        {
            test.change_setup(true)?;
            return Ok(SetupGuard { test: Some(test) });
        }
        Ok(SetupGuard { test: None })
    }
}
