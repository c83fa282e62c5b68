//! Reports what may have let a test pass without testing anything, such as a fault that affected nothing. The cluster
//! decides what that is, and words each case as a *notice*.

use std::io::{self, Write as _};

use serde::Deserialize;

use crate::http::Request;
use crate::{Cluster, Error, QUERY_TIMEOUT};

const STRICT_VARIABLE: &str = "KEYRUM_STRICT";

const STRICT_FAILURE: &str =
    "Keyrum is strict, so this is a failure. Correct the test, or use `.strict(false)` or KEYRUM_STRICT=0.";

/// The response to a review, a reset or a restore.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Review {
    #[serde(default)]
    notices: Vec<String>,
}

/// Returns whether notices are failures, which they are unless the environment turns that off.
pub(crate) fn is_strict_by_default() -> Result<bool, Error> {
    let value = std::env::var_os(STRICT_VARIABLE).unwrap_or_default();
    match value.to_string_lossy().trim().to_ascii_lowercase().as_str() {
        "" | "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err(Error(format!("{STRICT_VARIABLE} is {value:?}: set it to 1 or 0"))),
    }
}

impl Cluster {
    /// Returns the notices since the last reset. There are none if the cluster has stopped.
    pub(crate) fn review(&self) -> Review {
        if self.is_explored() {
            return Review::default();
        }
        let response = self.send(Request::new("POST", "review").timeout(QUERY_TIMEOUT));
        response.and_then(|response| response.json()).unwrap_or_default()
    }

    /// Prints the notices, or returns them as an error if the cluster is strict and the test has not failed yet.
    pub(crate) fn deliver(&self, Review { notices }: Review) -> Result<(), Error> {
        if notices.is_empty() || self.is_explored() {
            return Ok(());
        }
        if self.is_strict && !std::thread::panicking() {
            return Err(Error(format!("{}\n{STRICT_FAILURE}", notices.join("\n"))));
        }

        // libtest names each thread after its test. It discards what a passing test prints with `eprintln!`.
        let thread = std::thread::current();
        let test = thread.name().filter(|name| *name != "main").map_or_default(|name| format!("{name}: "));
        for notice in notices {
            let _ = writeln!(io::stderr(), "keyrum: {test}{notice}");
        }
        Ok(())
    }
}
