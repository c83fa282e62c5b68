//! Region names and the partition each belongs to.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The Regions of all AWS partitions. Source: botocore's `partitions.json`; `make model-drift` compares the two.
const AWS_REGIONS: &[&str] = &[
    "af-south-1",
    "ap-east-1",
    "ap-east-2",
    "ap-northeast-1",
    "ap-northeast-2",
    "ap-northeast-3",
    "ap-south-1",
    "ap-south-2",
    "ap-southeast-1",
    "ap-southeast-2",
    "ap-southeast-3",
    "ap-southeast-4",
    "ap-southeast-5",
    "ap-southeast-6",
    "ap-southeast-7",
    "ca-central-1",
    "ca-west-1",
    "cn-north-1",
    "cn-northwest-1",
    "eu-central-1",
    "eu-central-2",
    "eu-isoe-west-1",
    "eu-north-1",
    "eu-south-1",
    "eu-south-2",
    "eu-west-1",
    "eu-west-2",
    "eu-west-3",
    "eusc-de-east-1",
    "il-central-1",
    "me-central-1",
    "me-south-1",
    "me-west-1",
    "mx-central-1",
    "sa-east-1",
    "sa-west-1",
    "us-east-1",
    "us-east-2",
    "us-gov-east-1",
    "us-gov-west-1",
    "us-iso-east-1",
    "us-iso-west-1",
    "us-isob-east-1",
    "us-isob-west-1",
    "us-isof-east-1",
    "us-isof-south-1",
    "us-west-1",
    "us-west-2",
];

/// The maximum length of a Region's name.
pub const REGION_NAME_CHARS_MAX: usize = 32;

/// A Region's name, such as `us-east-1`: lower-case words joined by hyphens, then a number.
///
/// Any name of that form is accepted, so that tests can use Regions that AWS does not have.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Region(Arc<str>);

/// The text is not a Region's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a Region name such as us-east-1")]
pub struct InvalidRegion {
    /// The invalid text.
    pub text: String,
}

impl Region {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the AWS Region with this name, or `None` if AWS has no such Region.
    pub fn from_aws_name(name: &str) -> Option<Self> {
        AWS_REGIONS.contains(&name).then(|| Self(name.into()))
    }

    /// Returns the Regions of all AWS partitions, sorted by name.
    pub fn all_of_aws() -> impl Iterator<Item = Self> {
        AWS_REGIONS.iter().map(|&name| Self(name.into()))
    }

    /// Returns the partition in this Region's ARNs, such as `aws` or `aws-cn`.
    pub fn partition(&self) -> &'static str {
        self.partition_entry().partition
    }

    /// Returns the Region that serves IAM for this Region's partition.
    pub fn iam_region(&self) -> Self {
        let name = self.partition_entry().iam_region;
        name.parse().expect("the table has valid Region names")
    }

    /// Returns whether AWS has a partition of this name.
    pub fn is_partition(name: &str) -> bool {
        name == COMMERCIAL.partition || PARTITIONS.iter().any(|known| known.partition == name)
    }

    fn partition_entry(&self) -> &'static Partition {
        let mut known = PARTITIONS.iter();
        let found = known.find(|entry| self.0.starts_with(entry.region_prefix));
        found.unwrap_or(&COMMERCIAL)
    }
}

/// A group of Regions with its own IAM. Source: botocore's `partitions.json` and `endpoints.json`.
struct Partition {
    region_prefix: &'static str,
    partition: &'static str,
    iam_region: &'static str,
}

const fn partition(region_prefix: &'static str, partition: &'static str, iam_region: &'static str) -> Partition {
    Partition { region_prefix, partition, iam_region }
}

/// The partition of every Region that [`PARTITIONS`] does not match.
const COMMERCIAL: Partition = partition("", "aws", "us-east-1");

const PARTITIONS: [Partition; 7] = [
    partition("cn-", "aws-cn", "cn-north-1"),
    partition("us-gov-", "aws-us-gov", "us-gov-west-1"),
    partition("us-isob-", "aws-iso-b", "us-isob-east-1"),
    partition("us-iso-", "aws-iso", "us-iso-east-1"),
    partition("eu-isoe-", "aws-iso-e", "eu-isoe-west-1"),
    partition("us-isof-", "aws-iso-f", "us-isof-south-1"),
    partition("eusc-", "aws-eusc", "eusc-de-east-1"),
];

impl FromStr for Region {
    type Err = InvalidRegion;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || InvalidRegion { text: text.to_owned() };
        let (words, number) = text.rsplit_once('-').ok_or_else(invalid)?;
        let number_ok = (1..=2).contains(&number.len()) && number.bytes().all(|b| b.is_ascii_digit());
        let words_ok = words.contains('-')
            && words
                .split('-')
                .all(|w| !w.is_empty() && w.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit()));
        if text.len() > REGION_NAME_CHARS_MAX || !number_ok || !words_ok {
            return Err(invalid());
        }
        Ok(Self(text.into()))
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a wrong partition, which would make ARNs differ from those of AWS KMS, and an invalid Region name that
    /// is accepted.
    #[test]
    fn partitions_follow_the_name() {
        for (name, partition) in [
            ("us-east-1", "aws"),
            ("us-gov-west-1", "aws-us-gov"),
            ("cn-north-1", "aws-cn"),
            ("us-iso-east-1", "aws-iso"),
            ("us-isob-east-1", "aws-iso-b"),
            ("eu-isoe-west-1", "aws-iso-e"),
            ("us-isof-east-1", "aws-iso-f"),
            ("eusc-de-east-1", "aws-eusc"),
        ] {
            let region: Region = name.parse().unwrap();
            assert_eq!(region.partition(), partition);
            assert_eq!(region.iam_region().partition(), partition);
        }
        for bad in ["", "useast1", "us-east-", "US-EAST-1", "us--1", "us-east-1/../x"] {
            assert!(bad.parse::<Region>().is_err(), "{bad}");
        }
    }
}
