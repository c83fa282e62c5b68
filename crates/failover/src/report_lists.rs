//! The entries of a [`Report`](crate::Report)'s complete lists, which `ledger` fills. These types are also their JSON.

use keyrum_types::Region;
use serde::{Deserialize, Serialize};

use crate::flag::Flag;
use crate::report::Status;

/// The verdict on one key or copy, for the loss of one Region.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Judged {
    /// Whether it is a key or a copy of data.
    pub kind: JudgedKind,
    /// What identifies it in the verdicts of all Regions.
    pub id: String,
    /// Its name in the report.
    pub name: String,
    /// The lost Region.
    pub lost: Region,
    /// The worst verdict on any use.
    pub status: Status,
    /// The verdict in a few words.
    pub summary: String,
    /// A key's primary and replicas, or a copy's source and target, in that order.
    pub members: Vec<Member>,
    /// The Regions in which all uses work.
    pub survivors: Vec<Region>,
    /// The ARNs or service names of the principals whose requests were tried.
    pub principals: Vec<String>,
    /// How many further principals there are. Only a very large report omits any.
    pub unlisted_principals: usize,
    /// Indexes into the findings of the lost Region's [`Outage`](crate::Outage).
    pub findings: Vec<usize>,
}

/// The subject of a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JudgedKind {
    /// A KMS key.
    Key,
    /// Data that a service copies to another Region.
    Copy,
}

/// A key, or one end of a copy, in one Region.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Member {
    /// Its Region.
    pub region: Region,
    /// Its name there.
    pub name: String,
    /// The name of the key that encrypts an end of a copy.
    pub key: Option<String>,
}

/// A key, an alias, a principal or a gap that would have failed the check.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Accepted {
    /// The flag or setting that accepts it.
    pub flag: Flag,
    /// Its name, or a principal's ARN.
    pub name: String,
    /// The reasons in the project file. A flag gives none.
    pub reasons: Vec<String>,
    /// The known failures that are accepted together with a gap.
    pub failures: Vec<String>,
}

/// Something that the verdicts do not cover.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NotSeen {
    /// Why it is listed.
    pub kind: NotSeenKind,
    /// The name of a gap or a resource.
    pub name: Option<String>,
    /// One or more sentences.
    pub detail: String,
}

/// The kinds of [`NotSeen`], in the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotSeenKind {
    /// A part of the deployment that Keyrum does not have, whether or not the user accepts that.
    Gap,
    /// A resource that names a key, but whose use of it is not judged.
    Consumer,
    /// A fact that the verdicts take for granted, or a limit of their scope.
    Assumption,
}

impl NotSeen {
    pub(crate) fn consumer(address: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { kind: NotSeenKind::Consumer, name: Some(address.into()), detail: detail.into() }
    }

    pub(crate) fn gap(name: &str, reason: &str) -> Self {
        let detail = format!("{}.", reason.trim_end_matches('.'));
        Self { kind: NotSeenKind::Gap, name: Some(name.to_owned()), detail }
    }
}
