//! Support for a process that runs under `keyrum lab explore`, which provides the cluster.

use std::ffi::OsString;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::json;

use crate::cluster::Server;
use crate::http::Request;
use crate::{Cluster, Error, control};

/// This process's use of the explorer's cluster, which all threads share.
#[derive(Debug)]
struct Usage {
    attachments: usize,
    setup_guards: usize,
}

fn usage() -> MutexGuard<'static, Usage> {
    static USAGE: Mutex<Usage> = Mutex::new(Usage { attachments: 0, setup_guards: 0 });
    USAGE.lock().unwrap_or_else(PoisonError::into_inner)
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
    /// Resets the cluster, because a test expects a new one, unless another test of this process is still using it.
    pub(crate) fn new(endpoint: &str) -> Result<Self, Error> {
        let mut usage = usage();
        if usage.attachments == 0 {
            control::reset(endpoint)?;
        }
        usage.attachments += 1;
        Ok(Self(()))
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        usage().attachments -= 1;
    }
}

/// Marks all KMS calls as set-up calls. Dropping the guard ends the scope, and prints any error to standard error.
#[derive(Debug)]
#[must_use = "the set-up scope ends when the guard is dropped: bind it with `let _guard = ...`"]
pub struct SetupGuard<'a> {
    /// The explorer's endpoint, until the guard has ended.
    endpoint: Option<&'a str>,
}

impl SetupGuard<'_> {
    /// Ends the set-up scope.
    pub fn clear(mut self) -> Result<(), Error> {
        self.end()
    }

    fn end(&mut self) -> Result<(), Error> {
        let Some(endpoint) = self.endpoint.take() else {
            return Ok(());
        };
        let mut usage = usage();
        usage.setup_guards -= 1;
        match usage.setup_guards {
            0 => mark_setup(endpoint, false),
            _ => Ok(()),
        }
    }
}

impl Drop for SetupGuard<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("failed to end the set-up scope: {error}");
        }
    }
}

fn mark_setup(endpoint: &str, active: bool) -> Result<(), Error> {
    let request = Request::new("POST", "explore/setup").json(&json!({ "active": active }));
    request.send(endpoint)?.check()
}

impl Cluster {
    /// Marks all KMS calls as set-up calls until the guard is dropped. `keyrum lab explore` injects no faults into
    /// set-up calls. Outside the explorer, the guard has no effect. Guards may be nested.
    pub fn setup(&self) -> Result<SetupGuard<'_>, Error> {
        if let Server::Own(_) = self.server {
            return Ok(SetupGuard { endpoint: None });
        }
        let mut usage = usage();
        mark_setup(self.endpoint(), true)?;
        usage.setup_guards += 1;
        Ok(SetupGuard { endpoint: Some(self.endpoint()) })
    }
}
