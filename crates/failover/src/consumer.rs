//! Defines a *consumer*: a deployed resource that names a key, or that is one end of a copy of data.
//!
//! The loaders store each consumer as a [`Note`](crate::Note), and judge nothing, because the other end of a copy or its
//! key may be in another file. For example, Terraform describes a replicated bucket with four resources:
//!
//! | Resource | Consumer |
//! |---|---|
//! | `aws_s3_bucket` | The *owner*, with the ARN `arn:aws:s3:::orders` |
//! | `aws_s3_bucket_server_side_encryption_configuration` | A *fragment* with that ARN and a key |
//! | `aws_s3_bucket_replication_configuration` | A fragment with that ARN and a [`Link`] for each rule |
//! | `aws_s3_bucket_policy` | A fragment with that ARN and a policy |
//!
//! [`Consumer::merged`] turns them into one consumer, whichever files they are in.
//!
//! The loaders promise:
//! - Every bucket, secret, table and database is a consumer, also under a default key and without a link.
//! - Any other resource is one if it has text that looks like a key's ID, ARN or alias, refers to a key, or is an end of
//!   a copy. Keys, aliases, grants, identities, their policies, tags, descriptions, data sources and outputs never are.
//! - A value that a file does not show is [`Shown::Unknown`] or [`Key::Unknown`], never a default. The loader leaves no
//!   gap for it, because only the check can tell whether it matters.
//! - A reference to a key, role or consumer of the same plan or of any template is resolved, if necessary to the ID or
//!   name that Keyrum invents for it.
//!
//! The check must:
//! - Resolve each [`Key::Named`] and [`Mention`]. A bare ID or alias belongs to the account and Region of its own end.
//! - Follow each link to the consumer with that ARN, or to the others in its group. No file may define that end.
//! - Ignore a link whose ends are in one Region.
//!
//! Stored: the JSON names are the format.

use std::collections::BTreeMap;

use keyrum_types::{AccountId, Region};
use serde::{Deserialize, Serialize};

use crate::notes::{GapCause, Source};

/// One consumer. A resource can have several with one address, such as a database and the secret with its password.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Consumer {
    /// The logical ID or Terraform address, which `--accept-gap` takes.
    pub address: String,
    /// The stack of a template's resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The resource's type, such as `aws_sqs_queue` or `AWS::SQS::Queue`.
    pub resource_type: String,
    /// The place in a file.
    pub source: Option<Source>,
    /// The rules that apply to it.
    pub row: Row,
    /// The service's name in `kms:ViaService`, such as `sqs`. For [`Row::Other`], it is a guess from the type's name.
    pub service: String,
    /// The account of its ARN, or else of its provider or stack.
    pub account: AccountId,
    /// The Region, or `None` if the file does not show it. It is never inferred from a key.
    pub region: Option<Region>,
    /// The ARN by which links and fragments name it. It is `None` for [`Row::Regional`] and [`Row::Other`], and for a
    /// fragment whose owner the file does not show.
    pub arn: Option<String>,
    /// How much of the ARN Keyrum has invented.
    pub invented: Invented,
    /// Whether it only configures the consumer with its ARN. After [`Consumer::merged`], no file defines that owner.
    #[serde(rename = "is_part")]
    pub is_fragment: bool,
    /// The key of its data. For a bucket, that is the default key of new objects.
    pub key: Key,
    /// Whether a bucket has an S3 Bucket Key. `Known(false)` for other rows.
    pub bucket_key: Shown<bool>,
    /// Whether a bucket's algorithm is `aws:kms:dsse`, instead of `aws:kms`.
    pub is_dual_layer: bool,
    /// The resource policy, as JSON. A secret's replicas share it, and a table's have their own.
    pub policy: Option<Shown<String>>,
    /// Its connections to the other ends of copies.
    pub links: Vec<Link>,
    /// The keys that it may name. Only [`Row::Regional`] and [`Row::Other`] have any.
    pub mentions: Vec<Mention>,
}

/// The kind of a consumer, which selects the rules that the check applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Row {
    /// An S3 bucket. Its links are [`Peer::Destination`].
    Bucket,
    /// A secret of Secrets Manager. Its links are [`Peer::Replica`].
    Secret,
    /// A DynamoDB table. Its links are [`Peer::Replica`].
    Table,
    /// An RDS instance or an Aurora cluster. Its links are [`Peer::Group`] and [`Peer::Original`].
    Database,
    /// A DocumentDB cluster. Its links are [`Peer::Group`].
    DocumentDb,
    /// An EBS snapshot or an AMI. A copy has the link [`Peer::Original`].
    Snapshot,
    /// A vault of AWS Backup, whose links are [`Peer::Target`], or RDS's replicated backups, with [`Peer::Original`].
    Backup,
    /// An EFS file system. Its links are [`Peer::Replica`].
    FileSystem,
    /// An ElastiCache replication group. Its links are [`Peer::Group`].
    Cache,
    /// Logs, metrics, a queue, a topic or a stream, whose data nobody expects in another Region.
    Regional,
    /// Anything else, such as a function with a key's ARN in an environment variable.
    Other,
}

/// How much of an ARN Keyrum has invented, because AWS chooses it during the deployment.
///
/// A template's references give the same invented text, so its policies match. A plan's policy that needs it is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Invented {
    /// The ARN is the one in AWS.
    Nothing,
    /// The six characters after a secret's name.
    Suffix,
    /// The resource's name.
    Name,
}

/// A value that a file may not show.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shown<T> {
    /// The value.
    Known(T),
    /// The cause is [`GapCause::KnownAfterApply`] in a plan, and otherwise [`GapCause::NotLoaded`], as for a template's
    /// parameter without a value.
    Unknown(GapCause),
}

impl<T> Shown<T> {
    /// Returns the value, if it is known.
    pub fn known(&self) -> Option<&T> {
        match self {
            Self::Known(value) => Some(value),
            Self::Unknown(_) => None,
        }
    }
}

/// The key under which one end keeps its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Key {
    /// The resource does not decide it. That is so for most fragments, and for a consumer that has only mentions.
    Unstated,
    /// No key in the account: the data is unencrypted, or under SSE-S3 or an AWS owned key.
    None,
    /// The service's AWS managed key, by default or as `alias/aws/...`.
    AwsManaged,
    /// An ID, alias or ARN, as the file has it. A state names an AWS managed key by an ARN that no file defines.
    Named(String),
    /// The file does not show it. For [`Row::Other`], a value that looks like a key's setting is unknown.
    Unknown(GapCause),
}

/// A connection from a consumer to the other end of a copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Link {
    /// The logical ID or Terraform address of the resource that declares it, which may be a fragment.
    pub address: String,
    /// The place in a file.
    pub source: Option<Source>,
    /// The other end.
    pub peer: Peer,
}

/// The other end of a [`Link`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Peer {
    /// A bucket, to which a replication rule copies this one. A disabled rule has no link.
    Destination(ReplicationRule),
    /// A replication rule that is disabled, and so is no copy.
    Disabled {
        /// The ARN of the destination bucket, if the file shows it.
        bucket: Option<String>,
        /// The ARN of the role that S3 would assume.
        role: Shown<String>,
    },
    /// A replica, which is no consumer of its own. Its ARN is this consumer's with the replica's Region.
    Replica(Replica),
    /// The consumer with this ARN, of which this one is a copy.
    Original(String),
    /// The consumer with this ARN, to which this one is copied, or for an object, its bucket.
    Target(String),
    /// All consumers of the same row and account that have this global cluster or global datastore.
    Group(String),
    /// The configuration has a link, or may have one, but the file does not show where it leads.
    Unknown(GapCause),
}

/// A replication rule of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationRule {
    /// The ARN of the destination bucket.
    pub bucket: String,
    /// The destination's account, if the rule names it.
    pub account: Option<AccountId>,
    /// The ARN of the role that S3 assumes.
    pub role: Shown<String>,
    /// Whether the rule opts in to objects under SSE-KMS.
    pub opts_in: Shown<bool>,
    /// The key of the copies: [`Key::Named`], [`Key::AwsManaged`], [`Key::Unknown`], or [`Key::Unstated`] if it has none.
    pub key: Key,
    /// The objects that it copies.
    pub filter: Shown<Filter>,
    /// Of the rules for one destination that match an object, the highest number wins. 0 if the rule has none.
    pub priority: Shown<i64>,
}

/// The objects that a replication rule copies. The default is all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The start of the objects' names.
    pub prefix: String,
    /// Whether the objects must also have some tags.
    pub has_tags: bool,
}

/// A replica of a secret, a table or a file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The replica's Region.
    pub region: Region,
    /// The replica's key. A table's replica that names none has [`Key::Unstated`]: it has the same type of key as its
    /// table, which is an error in AWS if that is a customer's.
    pub key: Key,
    /// Whether a state has the status `Failed` for it.
    pub has_failed: bool,
    /// The resource policy of a table's replica, if the table's own resource has it. See [`Consumer::merged`].
    pub policy: Option<Shown<String>>,
}

/// Text that looks like a key's ID, alias or ARN.
///
/// Notes are replicated and backed up, and a key's ID looks like many API tokens. Only a digest is therefore kept, and
/// most mentions match no key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mention {
    /// [`Mention::digest_of`] the ID, or the alias with its `alias/`.
    pub digest: String,
    /// The Region and the account, if the text is an ARN, or a reference to a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<(Region, AccountId)>,
}

impl Mention {
    /// Returns the SHA-256 of a key's ID or an alias, in lowercase hexadecimal.
    pub fn digest_of(name: &str) -> String {
        keyrum_types::hex(&keyrum_sigv4::sha256(name.as_bytes()))
    }
}

impl Consumer {
    /// Returns an owner without a place in a file, a Region, an ARN, a key or links.
    pub fn new(address: &str, resource_type: &str, row: Row, service: &str, account: AccountId) -> Self {
        Self {
            address: address.to_owned(),
            resource_type: resource_type.to_owned(),
            stack: None,
            source: None,
            row,
            service: service.to_owned(),
            account,
            region: None,
            arn: None,
            invented: Invented::Nothing,
            is_fragment: false,
            key: Key::Unstated,
            bucket_key: Shown::Known(false),
            is_dual_layer: false,
            policy: None,
            links: Vec::new(),
            mentions: Vec::new(),
        }
    }

    /// Merges the consumers of all files, so that each row and ARN has one.
    ///
    /// A fragment's key, policy and replication rules replace the owner's, which a refresh may have left stale. A
    /// replica or group that both declare appears once. The policy of a table's replica moves to its [`Replica`].
    /// Fragments without an owner merge into the first of them, whose key is [`Key::Unstated`] unless one of them has a
    /// key.
    pub fn merged<'c>(consumers: impl IntoIterator<Item = &'c Self>) -> Vec<Self> {
        let (fragments, owners): (Vec<&Self>, Vec<&Self>) =
            consumers.into_iter().partition(|consumer| consumer.is_fragment);
        let (policies, fragments): (Vec<&Self>, Vec<&Self>) =
            fragments.into_iter().partition(|fragment| fragment.is_table_policy());

        let mut merged: Vec<Self> = Vec::new();
        let mut indexes: BTreeMap<(Row, String), usize> = BTreeMap::new();
        let mut add = |merged: &mut Vec<Self>, consumer: &Self| {
            let next = merged.len();
            let index = consumer.arn.clone().map_or(next, |arn| *indexes.entry((consumer.row, arn)).or_insert(next));
            match merged.get_mut(index) {
                Some(owner) => owner.absorb(consumer),
                None => merged.push(consumer.clone()),
            }
            // A policy may name its secret without the ARN's suffix.
            if let (Row::Secret, false, Some(arn)) = (consumer.row, consumer.is_fragment, &consumer.arn)
                && let Some((start, _)) = arn.rsplit_once('-')
            {
                indexes.entry((Row::Secret, start.to_owned())).or_insert(index);
            }
        };
        for consumer in owners.into_iter().chain(fragments) {
            add(&mut merged, consumer);
        }

        let replicas = Self::replicas_of_tables(&merged);
        for fragment in policies {
            if let Some(&(table, link)) = fragment.arn.as_ref().and_then(|arn| replicas.get(arn))
                && let Peer::Replica(replica) = &mut merged[table].links[link].peer
            {
                replica.policy.clone_from(&fragment.policy);
            } else {
                add(&mut merged, fragment);
            }
        }
        merged
    }

    /// Returns the ARN of this consumer's replica in a Region.
    pub fn arn_in(&self, region: &Region) -> Option<String> {
        let mut fields = Vec::from_iter(self.arn.as_ref()?.splitn(5, ':'));
        *fields.get_mut(3)? = region.as_str();
        Some(fields.join(":"))
    }

    fn is_table_policy(&self) -> bool {
        self.row == Row::Table && self.policy.is_some()
    }

    /// Returns the index of the table and of the link for the ARN of each table's replica.
    fn replicas_of_tables(consumers: &[Self]) -> BTreeMap<String, (usize, usize)> {
        let mut replicas = BTreeMap::new();
        for (table_index, table) in consumers.iter().enumerate().filter(|(_, it)| it.row == Row::Table) {
            for (link_index, link) in table.links.iter().enumerate() {
                if let Peer::Replica(replica) = &link.peer
                    && let Some(arn) = table.arn_in(&replica.region)
                {
                    replicas.insert(arn, (table_index, link_index));
                }
            }
        }
        replicas
    }

    /// Adds what a fragment, or another file's version of this consumer, states.
    fn absorb(&mut self, fragment: &Self) {
        if fragment.key != Key::Unstated {
            self.key = fragment.key.clone();
            self.bucket_key = fragment.bucket_key.clone();
            self.is_dual_layer = fragment.is_dual_layer;
        }
        if fragment.policy.is_some() {
            self.policy.clone_from(&fragment.policy);
        }
        if self.region.is_none() {
            self.region.clone_from(&fragment.region);
        }

        // A bucket has one replication configuration, also if all of its rules are disabled.
        if fragment.resource_type == "aws_s3_bucket_replication_configuration" {
            self.links.clear();
        }
        self.links.retain(|own| !fragment.links.iter().any(|link| link.peer.is_same_end(&own.peer)));
        self.links.extend(fragment.links.iter().cloned());
    }
}

impl Peer {
    /// Returns whether two links of one consumer lead to the same end.
    pub fn is_same_end(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Replica(own), Self::Replica(other)) => own.region == other.region,
            _ => self == other,
        }
    }
}
