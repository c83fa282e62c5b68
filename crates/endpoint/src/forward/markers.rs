//! Records that a part of the deployment exists only in the upstream, so that `keyrum failover check` does not pass it
//! unseen. That takes a *marker*, an empty file in the data directory.
//!
//! A marker describes the upstream and not the cluster, so it is no part of the replicated state. It outlasts a reset of
//! Keyrum alone and the restore of a test snapshot, and goes only when the upstream is emptied. Backups include it.
//!
//! A marker is written while the request streams by, before the upstream can respond. A request that the upstream then
//! rejects leaves one too, which only makes the check more cautious.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use hyper::http::request::Parts;
use keyrum_runtime::Blocking;
use regex::bytes::Regex;

use super::marker_file;
use super::patterns::{IAM_WRITE, POLICY_WRITE, TEMPLATE_IDENTITIES, TEMPLATE_KEYS_OR_UNSEEN};
use crate::route::{TARGET_HEADER, is_form};

/// The file in the data directory that lists, by alias ARN, the AWS managed keys that forwarded requests have created.
/// It lasts as long as a marker. The failover check leaves these keys out, because a correct replica secret has one too.
pub const MANAGED_KEYS_FILE: &str = "forwarded-managed-keys";

/// What the upstream has and Keyrum lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    /// Users, roles or policies.
    Identities,
    /// A CloudFormation stack that has keys or aliases, or parts that its request does not show.
    Stacks,
}

impl Marker {
    /// All markers.
    pub const ALL: [Self; 2] = [Self::Identities, Self::Stacks];

    /// Returns the name of its file, which is also the name of its gap in the failover check.
    pub fn name(self) -> &'static str {
        match self {
            Self::Identities => "forwarded-iam",
            Self::Stacks => "forwarded-stacks",
        }
    }
}

/// A marker, with the pattern of the text that calls for it.
pub(super) type Sign = (Marker, &'static LazyLock<Regex>);

/// The markers of one data directory. Several processes may share them, so nothing is cached.
pub(super) struct Markers {
    directory: PathBuf,
}

impl Markers {
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    pub(super) fn set(&self, marker: Marker) {
        let file = self.directory.join(marker.name());
        if let Err(error) = Blocking::Threads.in_place(|| marker_file::create(&file)) {
            tracing::warn!(
                "cannot write {} ({error}), so `keyrum failover check` will overlook what went to the upstream",
                file.display()
            );
        }
    }

    /// Adds an alias to the [`MANAGED_KEYS_FILE`].
    pub(super) fn add_managed_key(&self, alias_arn: &str) {
        let file = self.directory.join(MANAGED_KEYS_FILE);
        if let Err(error) = Blocking::Threads.in_place(|| marker_file::add_line(&file, alias_arn)) {
            tracing::warn!(
                "cannot write {} ({error}), so `keyrum failover check` will report {alias_arn}",
                file.display()
            );
        }
    }

    /// Removes all markers, because the upstream is empty.
    pub(super) fn clear(&self) {
        for name in Marker::ALL.map(Marker::name).into_iter().chain([MANAGED_KEYS_FILE]) {
            // A marker that stays only makes the failover check more cautious.
            let _ = Blocking::Threads.in_place(|| marker_file::remove(&self.directory.join(name)));
        }
    }

    /// Sets the markers that the head of a request to `service` calls for, and returns the signs to search its body for.
    pub(super) fn inspect(&self, parts: &Parts, service: Option<&str>) -> Vec<Sign> {
        let of_templates: [Sign; 2] =
            [(Marker::Identities, &TEMPLATE_IDENTITIES), (Marker::Stacks, &TEMPLATE_KEYS_OR_UNSEEN)];
        let mut signs: Vec<Sign> = match service {
            Some("iam") => vec![(Marker::Identities, &IAM_WRITE)],
            Some("cloudformation" | "cloudcontrolapi" | "CloudApiService") => of_templates.into(),
            None if is_form(&parts.headers) => of_templates.into(),
            _ => Vec::new(),
        };
        self.search(&mut signs, parts.uri.query().unwrap_or_default().as_bytes());

        if parts.headers.get(TARGET_HEADER).is_some_and(|target| POLICY_WRITE.is_match(target.as_bytes())) {
            self.set(Marker::Identities);
        }
        signs
    }

    /// Sets the marker of each of the `signs` that `text` has, and removes that sign.
    pub(super) fn search(&self, signs: &mut Vec<Sign>, text: &[u8]) {
        for (marker, _) in signs.extract_if(.., |(_, pattern)| pattern.is_match(text)) {
            self.set(marker);
        }
    }
}
