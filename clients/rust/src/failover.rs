//! The assertion that a cluster's keys survive the loss of a Region.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::Cluster;
use crate::http::Request;

/// Selects what [`Cluster::assert_failover`] checks. The default is every key and principal, and each Region in turn.
#[derive(Debug, Clone, Default, Serialize)]
#[must_use = "pass this value to `Cluster::assert_failover`"]
pub struct Failover {
    lose: Option<String>,
    to: Option<String>,
    keys: Vec<String>,
    principals: Vec<String>,
    operations: Vec<String>,
    accept_keys: Vec<String>,
    accept_aliases: Vec<String>,
    accept_principals: Vec<String>,
    accept_gaps: Vec<String>,
    standby: BTreeMap<String, String>,
}

impl Failover {
    /// Checks only the loss of this Region.
    pub fn lose(mut self, region: &str) -> Self {
        self.lose = Some(region.to_owned());
        self
    }

    /// Requires that this Region takes over, instead of any other.
    pub fn to(mut self, region: &str) -> Self {
        self.to = Some(region.to_owned());
        self
    }

    /// Checks only this key: an ID, an ARN or an alias, which may contain `*`. May be repeated.
    pub fn key(mut self, name: &str) -> Self {
        self.keys.push(name.to_owned());
        self
    }

    /// Checks only this principal. May be repeated.
    pub fn principal(mut self, name: &str) -> Self {
        self.principals.push(name.to_owned());
        self
    }

    /// Checks only this operation, such as `Decrypt`. May be repeated.
    pub fn operation(mut self, name: &str) -> Self {
        self.operations.push(name.to_owned());
        self
    }

    /// Allows a key to break, such as one that is regional on purpose. May be repeated.
    pub fn accept_key(mut self, name: &str) -> Self {
        self.accept_keys.push(name.to_owned());
        self
    }

    /// Allows an alias to differ between Regions. Its key is still checked. May be repeated.
    pub fn accept_alias(mut self, name: &str) -> Self {
        self.accept_aliases.push(name.to_owned());
        self
    }

    /// Allows a principal to break. May be repeated.
    pub fn accept_principal(mut self, name: &str) -> Self {
        self.accept_principals.push(name.to_owned());
        self
    }

    /// Allows a part of the deployment to stay unknown, such as a custom resource. May be repeated.
    pub fn accept_gap(mut self, name: &str) -> Self {
        self.accept_gaps.push(name.to_owned());
        self
    }

    /// Names the role that takes over the work of `role`. May be repeated.
    pub fn standby(mut self, role: &str, standby: &str) -> Self {
        self.standby.insert(role.to_owned(), standby.to_owned());
        self
    }
}

#[derive(Deserialize)]
struct Report {
    result: String,
    text: String,
}

impl Cluster {
    /// Asserts that every use of a key survives the loss of a Region, as `keyrum failover check` does.
    ///
    /// # Panics
    ///
    /// Panics with the report if a use breaks or is unchecked. Also panics if the check cannot run, for example because
    /// a name matches nothing, so that an ignored result cannot pass a test.
    #[track_caller]
    pub fn assert_failover(&self, failover: Failover) {
        let request = Request::new("POST", "failover/check").json(&json!(failover));
        match self.send(request).and_then(|response| response.json()) {
            Ok(Report { result, text }) => assert!(result == "ok", "{}", text.trim_end()),
            Err(error) => panic!("cannot check the failover: {error}"),
        }
    }
}
