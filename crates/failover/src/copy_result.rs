//! The part of a [`Report`](crate::Report) that is about copies of data. These types are also its JSON.

use keyrum_types::Region;
use serde::{Deserialize, Serialize};

use crate::principal_set::PrincipalSet;
use crate::report::Status;

/// What one outage does to a copy that has an end in the lost Region.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CopyResult {
    /// The logical ID or Terraform address that declares the copy, which `--accept-gap` takes.
    pub name: String,
    /// The service that makes the copy, such as `S3` or `Secrets Manager`.
    pub service: String,
    /// The original.
    pub source: CopyEnd,
    /// The copy.
    pub target: CopyEnd,
    /// The worst verdict on the arrival of the data, and on its use at the surviving end.
    pub status: Status,
    /// The verdict in a few words.
    pub summary: String,
    /// Indexes into [`Outage::findings`](crate::Outage::findings).
    pub findings: Vec<usize>,
    /// The users of the data, and the role that copies it.
    #[serde(skip)]
    pub(crate) principals: PrincipalSet,
}

/// One end of a copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CopyEnd {
    /// The logical ID or Terraform address, or else the name by which the other end refers to it.
    pub name: String,
    /// The Region, if a file shows it.
    pub region: Option<Region>,
    /// The key for a reader, such as `alias/orders`, `aws/s3`, `no KMS key` or `unknown`.
    pub key_name: String,
    /// The key's ARN, if it is a customer's key that Keyrum has.
    pub key_arn: Option<String>,
}

impl CopyResult {
    /// Returns the end that is not in the lost Region.
    pub fn surviving_end(&self, lost: &Region) -> &CopyEnd {
        if self.target.region.as_ref() == Some(lost) { &self.source } else { &self.target }
    }
}
