//! Lists the types of resource that hold or copy data, and where each keeps its key and its links.
//!
//! A [`Shape`] has the paths of both Terraform and CloudFormation, because a path that a type lacks finds nothing. The
//! types of the provider `awscc` have CloudFormation's properties in snake case.
//!
//! Sources: the AWS provider's documentation, and the AWS CloudFormation Template Reference.

use keyrum_control::failover::consumer::Row;
use keyrum_types::{AccountId, Region};

use self::Field::*;
use super::property::{Property, letters};

/// What a value means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    /// The resource's own name. For a fragment, that is the name of the group that its owners form.
    Name,
    /// The name or ARN of each resource that this one configures, which makes it a *fragment*.
    Owner,
    /// Blocks that are each a fragment.
    Fragments,
    /// The cluster of a database instance, which then has no data of its own.
    Cluster,
    /// A copy of the owner's key, which would otherwise count as a mention.
    Repeated,

    DataKey,
    IsEncrypted,
    Algorithm,
    BucketKey,
    Policy,
    /// The key of an object in the owner, which the provider copies from the bucket unless it is set.
    ObjectKey,
    /// The key of a database's Performance Insights.
    MetricsKey,
    /// The key and the ARN of the secret in which RDS keeps a database's password.
    PasswordKey,
    PasswordSecret,

    /// What only the first cluster of a global one has. Its value is not kept.
    OwnLogin,

    Group,
    Original,
    OriginalRegion,
    Target,
    /// A link that Keyrum does not follow.
    Unfollowed,

    /// Blocks that are each a replica. Without this field, a resource with a `ReplicaKey` is a replica itself.
    Replicas,
    ReplicaRegion,
    ReplicaKey,
    ReplicaPolicy,

    /// Blocks that are each a replication rule.
    Rules,
    Role,
    Status,
    OptIn,
    Destination,
    DestinationAccount,
    Priority,
    Prefix,
    Tags,
}

/// The paths of some fields. A field may have several.
pub(super) type Paths = &'static [(Field, &'static str)];

/// A kind of resource that holds data.
#[derive(Clone, Copy)]
pub(super) struct Store {
    pub(super) row: Row,
    /// The service's name in `kms:ViaService`.
    pub(super) service: &'static str,
    /// The ARN between the partition and the name.
    arn: &'static str,
}

/// The layout of some types of resource.
pub(crate) struct Shape {
    types: &'static [&'static str],
    pub(super) store: Store,
    pub(super) fields: Paths,
    /// The paths within each block of `Fragments`, `Replicas` or `Rules`.
    pub(super) block_fields: Paths,
}

const BUCKET: Store = Store { row: Row::Bucket, service: "s3", arn: "s3:::" };
pub(super) const SECRET: Store =
    Store { row: Row::Secret, service: "secretsmanager", arn: "secretsmanager:REGION:ACCOUNT:secret:" };
const TABLE: Store = Store { row: Row::Table, service: "dynamodb", arn: "dynamodb:REGION:ACCOUNT:table/" };
const CLUSTER: Store = Store { row: Row::Database, service: "rds", arn: "rds:REGION:ACCOUNT:cluster:" };
const INSTANCE: Store = Store { arn: "rds:REGION:ACCOUNT:db:", ..CLUSTER };
const DOCUMENT_DB: Store = Store { row: Row::DocumentDb, ..CLUSTER };
const SNAPSHOT: Store = Store { row: Row::Snapshot, service: "ec2", arn: "ec2:REGION::snapshot/" };
const IMAGE: Store = Store { arn: "ec2:REGION::image/", ..SNAPSHOT };
const VAULT: Store = Store { row: Row::Backup, service: "backup", arn: "backup:REGION:ACCOUNT:backup-vault:" };
const DATABASE_BACKUPS: Store = Store { row: Row::Backup, service: "rds", arn: "rds:REGION:ACCOUNT:auto-backup:" };
const FILE_SYSTEM: Store =
    Store { row: Row::FileSystem, service: "elasticfilesystem", arn: "elasticfilesystem:REGION:ACCOUNT:file-system/" };
const CACHE: Store =
    Store { row: Row::Cache, service: "elasticache", arn: "elasticache:REGION:ACCOUNT:replicationgroup:" };

/// A replication rule. `aws_s3_bucket` has the deprecated forms, such as `enabled` and `destination.account_id`.
const RULE: Paths = &[
    (Status, "status"),
    (OptIn, "source_selection_criteria.sse_kms_encrypted_objects.status"),
    (OptIn, "source_selection_criteria.sse_kms_encrypted_objects.enabled"),
    (Destination, "destination.bucket"),
    (DestinationAccount, "destination.account"),
    (DestinationAccount, "destination.account_id"),
    (ReplicaKey, "destination.encryption_configuration.replica_kms_key_id"),
    (ReplicaKey, "destination.replica_kms_key_id"),
    (Priority, "priority"),
    (Prefix, "prefix"),
    (Prefix, "filter.prefix"),
    (Prefix, "filter.and.prefix"),
    (Tags, "filter.tag"),
    (Tags, "filter.tags"),
    (Tags, "filter.and.tags"),
    (Tags, "Filter.TagFilter"),
    (Tags, "Filter.And.TagFilters"),
];

const REPLICA: Paths = &[
    (ReplicaRegion, "region"),
    (ReplicaRegion, "region_name"),
    (ReplicaKey, "kms_key_id"),
    (ReplicaKey, "kms_key_arn"),
    (ReplicaKey, "SSESpecification.KMSMasterKeyId"),
    (ReplicaPolicy, "ResourcePolicy.PolicyDocument"),
    (Status, "status"),
];

const CLUSTER_FIELDS: Paths = &[
    (Name, "cluster_identifier"),
    (Name, "DBClusterIdentifier"),
    (DataKey, "kms_key_id"),
    (IsEncrypted, "storage_encrypted"),
    (Group, "global_cluster_identifier"),
    (Original, "replication_source_identifier"),
    (OwnLogin, "master_username"),
    (OwnLogin, "snapshot_identifier"),
    (MetricsKey, "performance_insights_kms_key_id"),
    (PasswordKey, "master_user_secret_kms_key_id"),
    (PasswordKey, "master_user_secret.kms_key_id"),
    (PasswordSecret, "master_user_secret.secret_arn"),
];

const GLOBAL_CLUSTER_FIELDS: Paths = &[
    (Name, "global_cluster_identifier"),
    (Owner, "global_cluster_members.db_cluster_arn"),
    (Owner, "source_db_cluster_identifier"),
];

const fn shape(store: Store, types: &'static [&'static str], fields: Paths) -> Shape {
    Shape { types, store, fields, block_fields: &[] }
}

/// Returns the shape of a service's logs, metrics, queues, topics or streams.
const fn regional(service: &'static str, types: &'static [&'static str]) -> Shape {
    shape(Store { row: Row::Regional, service, arn: "" }, types, &[])
}

#[rustfmt::skip]
const SHAPES: &[Shape] = &[
    // S3
    shape(BUCKET, &["AWS::S3::Bucket", "awscc_s3_bucket"], &[
        (Name, "BucketName"),
        (Algorithm, "BucketEncryption.ServerSideEncryptionConfiguration.ServerSideEncryptionByDefault.SSEAlgorithm"),
        (DataKey, "BucketEncryption.ServerSideEncryptionConfiguration.ServerSideEncryptionByDefault.KMSMasterKeyID"),
        (BucketKey, "BucketEncryption.ServerSideEncryptionConfiguration.BucketKeyEnabled"),
        (Role, "ReplicationConfiguration.Role"),
        (Rules, "ReplicationConfiguration.Rules"),
    ]).with_blocks(RULE),
    shape(BUCKET, &["aws_s3_bucket"], &[
        (Name, "bucket"),
        (Algorithm, "server_side_encryption_configuration.rule.apply_server_side_encryption_by_default.sse_algorithm"),
        (DataKey, "server_side_encryption_configuration.rule.apply_server_side_encryption_by_default.kms_master_key_id"),
        (BucketKey, "server_side_encryption_configuration.rule.bucket_key_enabled"),
        (Policy, "policy"),
        (Role, "replication_configuration.role"),
        (Rules, "replication_configuration.rules"),
    ]).with_blocks(RULE),
    shape(BUCKET, &["aws_s3_bucket_server_side_encryption_configuration"], &[
        (Owner, "bucket"),
        (Algorithm, "rule.apply_server_side_encryption_by_default.sse_algorithm"),
        (DataKey, "rule.apply_server_side_encryption_by_default.kms_master_key_id"),
        (BucketKey, "rule.bucket_key_enabled"),
    ]),
    shape(BUCKET, &["aws_s3_bucket_replication_configuration"], &[(Owner, "bucket"), (Role, "role"), (Rules, "rule")])
        .with_blocks(RULE),
    shape(BUCKET, &["AWS::S3::BucketPolicy", "aws_s3_bucket_policy", "awscc_s3_bucket_policy"], &[
        (Owner, "bucket"),
        (Policy, "policy"),
        (Policy, "PolicyDocument"),
    ]),
    shape(BUCKET, &["aws_s3_object", "aws_s3_bucket_object", "aws_s3_object_copy"], &[
        (Owner, "bucket"),
        (ObjectKey, "kms_key_id"),
    ]),

    // Secrets Manager
    shape(SECRET, &["AWS::SecretsManager::Secret", "aws_secretsmanager_secret", "awscc_secretsmanager_secret"], &[
        (Name, "name"),
        (DataKey, "kms_key_id"),
        (Policy, "policy"),
        (Replicas, "replica"),
        (Replicas, "ReplicaRegions"),
    ]).with_blocks(REPLICA),
    shape(SECRET, &["aws_secretsmanager_secret_policy"], &[(Owner, "secret_arn"), (Policy, "policy")]),
    shape(SECRET, &["AWS::SecretsManager::ResourcePolicy", "awscc_secretsmanager_resource_policy"], &[
        (Owner, "SecretId"),
        (Policy, "ResourcePolicy"),
    ]),

    // DynamoDB. A `GlobalTable` lists its own Region among its replicas.
    shape(TABLE, &[
        "AWS::DynamoDB::Table", "AWS::DynamoDB::GlobalTable", "AWS::Serverless::SimpleTable",
        "awscc_dynamodb_table", "awscc_dynamodb_global_table",
    ], &[
        (Name, "TableName"),
        (IsEncrypted, "SSESpecification.SSEEnabled"),
        (DataKey, "SSESpecification.KMSMasterKeyId"),
        (Policy, "ResourcePolicy.PolicyDocument"),
        (Replicas, "Replicas"),
        (Unfollowed, "GlobalTableSourceArn"),
    ]).with_blocks(REPLICA),
    shape(TABLE, &["aws_dynamodb_table"], &[
        (Name, "name"),
        (IsEncrypted, "server_side_encryption.enabled"),
        (DataKey, "server_side_encryption.kms_key_arn"),
        (Replicas, "replica"),
    ]).with_blocks(REPLICA),
    shape(TABLE, &["aws_dynamodb_table_replica"], &[(Owner, "global_table_arn"), (ReplicaKey, "kms_key_arn")]),
    shape(TABLE, &["aws_dynamodb_global_table"], &[(Owner, "name"), (Unfollowed, "replica")]),
    shape(TABLE, &["aws_dynamodb_resource_policy"], &[(Owner, "resource_arn"), (Policy, "policy")]),

    // RDS, Aurora and DocumentDB
    shape(CLUSTER, &["AWS::RDS::DBCluster", "aws_rds_cluster", "awscc_rds_db_cluster"], CLUSTER_FIELDS),
    shape(CLUSTER, &["AWS::RDS::GlobalCluster", "aws_rds_global_cluster", "awscc_rds_global_cluster"], GLOBAL_CLUSTER_FIELDS),
    shape(DOCUMENT_DB, &["AWS::DocDB::DBCluster", "aws_docdb_cluster"], CLUSTER_FIELDS),
    shape(DOCUMENT_DB, &["AWS::DocDB::GlobalCluster", "aws_docdb_global_cluster"], GLOBAL_CLUSTER_FIELDS),
    shape(INSTANCE, &["AWS::RDS::DBInstance", "aws_db_instance", "awscc_rds_db_instance"], &[
        (Name, "identifier"),
        (Name, "DBInstanceIdentifier"),
        (Cluster, "DBClusterIdentifier"),
        (DataKey, "kms_key_id"),
        (IsEncrypted, "storage_encrypted"),
        (Original, "replicate_source_db"),
        (Original, "SourceDBInstanceIdentifier"),
        (OriginalRegion, "SourceRegion"),
        (MetricsKey, "performance_insights_kms_key_id"),
        (PasswordKey, "master_user_secret_kms_key_id"),
        (PasswordKey, "master_user_secret.kms_key_id"),
        (PasswordSecret, "master_user_secret.secret_arn"),
    ]),
    // What remains of a cluster's instance is the key of its Performance Insights.
    Shape {
        fields: &[(Repeated, "kms_key_id")],
        ..regional("rds", &["aws_rds_cluster_instance", "aws_docdb_cluster_instance", "aws_neptune_cluster_instance"])
    },

    // Snapshots, backups, file systems and caches
    shape(SNAPSHOT, &["aws_ebs_snapshot", "aws_ebs_snapshot_copy"], &[
        (Name, "id"),
        (DataKey, "kms_key_id"),
        (IsEncrypted, "encrypted"),
        (Original, "source_snapshot_id"),
        (OriginalRegion, "source_region"),
    ]),
    shape(IMAGE, &["aws_ami_copy"], &[
        (Name, "id"),
        (DataKey, "kms_key_id"),
        (IsEncrypted, "encrypted"),
        (Original, "source_ami_id"),
        (OriginalRegion, "source_ami_region"),
    ]),
    shape(VAULT, &["AWS::Backup::BackupVault", "aws_backup_vault", "awscc_backup_backup_vault"], &[
        (Name, "name"),
        (Name, "BackupVaultName"),
        (DataKey, "kms_key_arn"),
        (DataKey, "EncryptionKeyArn"),
    ]),
    shape(VAULT, &["AWS::Backup::BackupPlan", "aws_backup_plan", "awscc_backup_backup_plan"], &[
        (Fragments, "rule"),
        (Fragments, "BackupPlan.BackupPlanRule"),
    ]).with_blocks(&[
        (Owner, "target_vault_name"),
        (Owner, "TargetBackupVault"),
        (Target, "copy_action.destination_vault_arn"),
        (Target, "CopyActions.DestinationBackupVaultArn"),
    ]),
    shape(DATABASE_BACKUPS, &["aws_db_instance_automated_backups_replication"], &[
        (Name, "id"),
        (DataKey, "kms_key_id"),
        (Original, "source_db_instance_arn"),
    ]),
    shape(FILE_SYSTEM, &["AWS::EFS::FileSystem", "aws_efs_file_system", "awscc_efs_file_system"], &[
        (Name, "id"),
        (DataKey, "kms_key_id"),
        (IsEncrypted, "encrypted"),
        (Replicas, "ReplicationConfiguration.Destinations"),
    ]).with_blocks(REPLICA),
    shape(FILE_SYSTEM, &["aws_efs_replication_configuration"], &[(Owner, "source_file_system_id"), (Replicas, "destination")])
        .with_blocks(REPLICA),
    shape(CACHE, &["AWS::ElastiCache::ReplicationGroup", "aws_elasticache_replication_group"], &[
        (Name, "replication_group_id"),
        (DataKey, "kms_key_id"),
        (Group, "global_replication_group_id"),
    ]),
    shape(CACHE, &["aws_elasticache_global_replication_group"], &[
        (Name, "global_replication_group_id"),
        (Owner, "primary_replication_group_id"),
    ]),

    // Logs, metrics, queues, topics and streams
    regional("logs", &[
        "AWS::Logs::LogGroup", "aws_cloudwatch_log_group", "awscc_logs_log_group",
        "AWS::Logs::LogAnomalyDetector", "aws_cloudwatch_log_anomaly_detector",
    ]),
    regional("cloudtrail", &["AWS::CloudTrail::Trail", "aws_cloudtrail"]),
    regional("xray", &["aws_xray_encryption_config"]),
    regional("aps", &["AWS::APS::Workspace", "aws_prometheus_workspace"]),
    regional("sqs", &["AWS::SQS::Queue", "aws_sqs_queue", "awscc_sqs_queue"]),
    regional("sns", &["AWS::SNS::Topic", "aws_sns_topic", "awscc_sns_topic"]),
    regional("events", &["AWS::Events::EventBus", "aws_cloudwatch_event_bus", "awscc_events_event_bus"]),
    regional("kinesis", &["AWS::Kinesis::Stream", "aws_kinesis_stream", "awscc_kinesis_stream"]),
    regional("firehose", &["AWS::KinesisFirehose::DeliveryStream", "aws_kinesis_firehose_delivery_stream"]),
    regional("rds", &["aws_rds_cluster_activity_stream"]),
];

impl Shape {
    const fn with_blocks(self, block_fields: Paths) -> Self {
        Self { block_fields, ..self }
    }

    /// Returns the shape of a resource type, if it has one.
    pub(crate) fn of(resource_type: &str) -> Option<&'static Self> {
        SHAPES.iter().find(|shape| shape.types.contains(&resource_type))
    }

    pub(super) fn has(&self, wanted: Field) -> bool {
        self.fields.iter().any(|(field, _)| *field == wanted)
    }

    /// Returns whether the values at these paths can make a resource a consumer, without any other value.
    pub(crate) fn has_data(&self, values: &Property) -> bool {
        match self.fields.iter().find(|(field, _)| *field == ObjectKey) {
            Some((_, path)) => !values.find(path).is_empty(),
            None => self.store.row != Row::Regional,
        }
    }

    /// Replaces the values of which only the presence matters.
    pub(super) fn mask(&self, values: &mut Property) {
        let Property::Map(members) = values else {
            return;
        };
        for (name, value) in members {
            if self.fields.iter().any(|(field, path)| *field == OwnLogin && letters(path).eq(letters(name)))
                && let Property::Text(text) = value
            {
                *text = "set".to_owned();
            }
        }
    }

    /// Returns whether the resource only configures others.
    pub(crate) fn is_fragment(&self) -> bool {
        self.has(Owner) || self.has(Fragments)
    }

    /// Returns the paths of all fields, from the top of the resource.
    pub(super) fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for (field, path) in self.fields {
            if matches!(field, Fragments | Replicas | Rules) {
                paths.extend(self.block_fields.iter().map(|(_, inner)| format!("{path}.{inner}")));
            } else {
                paths.push((*path).to_owned());
            }
        }
        paths
    }
}

impl Store {
    /// Returns the ARN for a name or ARN, or `None` if that needs an unknown Region.
    pub(super) fn arn(
        self,
        name: &str,
        partition: &str,
        region: Option<&Region>,
        account: AccountId,
    ) -> Option<String> {
        if name.starts_with("arn:") {
            return Some(name.to_owned());
        }

        let mut start = self.arn.replace("ACCOUNT", &account.to_string());
        if start.contains("REGION") {
            start = start.replace("REGION", region?.as_str());
        }
        Some(format!("arn:{partition}:{start}{}", self.stored_name(name)))
    }

    /// Returns a name as the service stores it.
    pub(super) fn stored_name(self, name: &str) -> String {
        if ["rds", "elasticache"].contains(&self.service) { name.to_lowercase() } else { name.to_owned() }
    }
}
