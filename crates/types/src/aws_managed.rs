//! The AWS services that have an AWS managed key in every account and Region.

use std::sync::LazyLock;

use crate::{AliasName, Region};

/// The prefix that precedes the service's name in the alias of its key.
const PREFIX: &str = "alias/aws/";

/// An AWS service with a managed key.
#[derive(Debug, PartialEq, Eq)]
pub struct ManagedService {
    /// The service's name in the alias, such as `ebs`.
    pub name: &'static str,
    /// The service's name in the text of the key policy.
    pub title: &'static str,
    /// The resources that the key protects, as worded in the key's description.
    protects: &'static str,
}

/// All services with a managed key, sorted by name. Source: the policies of all AWS managed keys of an account in
/// us-east-1, as published at github.com/FogSecurity/aws-managed-kms-keys.
///
/// Deviation: every Region has the same services. Where no published description was found, the wording of the
/// protected resources is our own.
static SERVICES: [ManagedService; 39] = [
    service("acm", "ACM", "ACM private keys"),
    service("appflow", "Amazon AppFlow", "Amazon AppFlow data"),
    service("backup", "AWS Backup", "Backup data"),
    service("cloud9", "Cloud9", "Cloud9 data"),
    service("codeartifact", "CodeArtifact", "CodeArtifact data"),
    service("codecommit", "CodeCommit", "CodeCommit repositories"),
    service("connect", "Amazon Connect", "Connect data"),
    service("dax", "DAX", "DAX data"),
    service("dms", "DMS", "DMS replication instance volumes"),
    service("dynamodb", "Amazon DynamoDB", "DynamoDB data"),
    service("ebs", "EBS", "EBS volumes"),
    service("ecr", "ECR", "ECR data"),
    service("eks", "EKS", "EKS data"),
    service("elasticache", "ElastiCache", "Elasticache data"),
    service("elasticfilesystem", "EFS", "EFS filesystems"),
    service(
        "es",
        "Elasticsearch Service",
        "Amazon OpenSearch Service (successor to Amazon Elasticsearch Service) data",
    ),
    service("fsx", "FSx", "FSx resources"),
    service("glue", "Glue", "Glue data"),
    service("imagebuilder", "Image Builder", "Image Builder data"),
    service("kafka", "MSK", "Kafka data"),
    service("kendra", "Kendra", "Kendra data"),
    service("kinesis", "Amazon Kinesis", "Kinesis data"),
    service("kinesisvideo", "Kinesis Video Streams", "Kinesis Video Streams data"),
    service("lambda", "AWS Lambda", "Lambda functions"),
    service("lex", "Lex", "Lex data"),
    service("lightsail", "Lightsail", "Lightsail signing keys"),
    service("mq", "Amazon MQ", "Amazon MQ data"),
    service("rds", "RDS", "RDS database volumes"),
    service("redshift", "Redshift", "Redshift clusters"),
    service("s3", "S3", "S3 objects"),
    service("secretsmanager", "AWS Secrets Manager", "Secrets Manager data"),
    service("ses", "SES", "SES emails"),
    service("sns", "SNS", "SNS data"),
    service("sqs", "Simple Queue Service (SQS)", "SQS messages"),
    service("ssm", "SSM", "SSM parameters"),
    service("timestream", "Timestream", "Timestream data"),
    service("translate", "Translate", "Translate data"),
    service("workspaces", "WorkSpaces", "WorkSpaces volumes"),
    service("xray", "X-Ray", "X-Ray data"),
];

/// The services whose aliases exist in every account before any service has used KMS there. Source: the aliases that
/// AWS KMS lists for a new account.
const PREDEFINED: [&str; 11] =
    ["dynamodb", "ebs", "elasticfilesystem", "es", "glue", "kinesisvideo", "rds", "redshift", "s3", "ssm", "xray"];

static ALIASES: LazyLock<Vec<AliasName>> = LazyLock::new(|| {
    let alias = |service: &ManagedService| AliasName::new(&format!("{PREFIX}{}", service.name));
    let aliases = SERVICES.iter().map(alias);
    aliases.map(|alias| alias.expect("the names are lower-case letters and digits")).collect()
});

const fn service(name: &'static str, title: &'static str, protects: &'static str) -> ManagedService {
    ManagedService { name, title, protects }
}

impl ManagedService {
    /// Returns the aliases of all managed keys, sorted by name.
    pub fn aliases() -> &'static [AliasName] {
        &ALIASES
    }

    /// Returns the aliases that exist in an account before their keys do, sorted by name.
    pub fn predefined_aliases() -> impl Iterator<Item = &'static AliasName> {
        let predefined = |alias: &&AliasName| {
            let name = alias.as_str().strip_prefix(PREFIX);
            name.is_some_and(|name| PREDEFINED.contains(&name))
        };
        ALIASES.iter().filter(predefined)
    }

    /// Returns the service whose key has this alias, or `None` for any other alias.
    pub fn from_alias(alias: &AliasName) -> Option<&'static Self> {
        let name = alias.as_str().strip_prefix(PREFIX)?;
        SERVICES.iter().find(|service| service.name == name)
    }

    /// Returns the description of the service's key.
    pub fn description(&self) -> String {
        let protects = self.protects;
        format!("Default key that protects my {protects} when no other key is defined")
    }
}

/// Returns the value of the condition key `kms:ViaService` in requests from the service that owns this managed alias.
/// For example, it is `ec2.us-east-1.amazonaws.com` for `alias/aws/ebs`.
pub fn via_service(alias: &AliasName, region: &Region) -> String {
    let name = alias.as_str().strip_prefix(PREFIX).unwrap_or_default();
    // EBS is part of EC2.
    let name = if name == "ebs" { "ec2" } else { name };
    format!("{name}.{region}.amazonaws.com")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches unsorted aliases, which could not be merged into a sorted listing, and an alias that does not map back
    /// to its service.
    #[test]
    fn every_service_has_its_alias() {
        let aliases = ManagedService::aliases();
        assert!(aliases.is_sorted());
        for (alias, service) in aliases.iter().zip(&SERVICES) {
            assert!(alias.is_aws_reserved());
            assert_eq!(ManagedService::from_alias(alias), Some(service));
        }
        assert_eq!(ManagedService::predefined_aliases().count(), PREDEFINED.len());
        for other in ["alias/aws/none", "alias/sqs", "alias/aws/s3/x"] {
            assert_eq!(ManagedService::from_alias(&AliasName::new(other).unwrap()), None);
        }
    }

    /// Catches a key description or `kms:ViaService` value that differs from the one recorded from AWS KMS.
    #[test]
    fn descriptions_and_via_service_match_aws() {
        let alias_name = |name: &str| AliasName::new(name).unwrap();
        let sqs = ManagedService::from_alias(&alias_name("alias/aws/sqs")).unwrap();
        assert_eq!(sqs.description(), "Default key that protects my SQS messages when no other key is defined");
        let region = "eu-west-1".parse().unwrap();
        for (alias, value) in
            [("alias/aws/s3", "s3.eu-west-1.amazonaws.com"), ("alias/aws/ebs", "ec2.eu-west-1.amazonaws.com")]
        {
            assert_eq!(via_service(&alias_name(alias), &region), value);
        }
    }
}
