//! The arguments of `keyrum failover`.

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use keyrum_node::deployment::{Deployment, SeedSource};
use keyrum_node::project::parse_standby;
use keyrum_types::Region;

use super::ClusterSelector;

#[derive(Debug, Subcommand)]
pub(crate) enum Failover {
    /// Show which uses of keys stop working if a Region is lost, and how to fix each cause
    ///
    /// Every cryptographic request or CreateGrant that works in the lost Region must work in a surviving one, by key ID
    /// and by each alias. So must DescribeKey for a key's users, and one Region must serve each user. Data that S3, Secrets
    /// Manager, DynamoDB or RDS copies to another Region must arrive, and its users must be able to use it there.
    ///
    /// The command checks the given files, or else the selected cluster or that of this directory, or else the project
    /// file, and changes nothing. The flags that select keys, principals and operations may be repeated, and accept the
    /// wildcard *.
    ///
    /// The failover table of keyrum.toml holds these settings too, with a reason for each exception. A flag adds
    /// to its exceptions, and replaces any other setting.
    ///
    /// The exit status is 0 if every use of a key survives the loss of the Region, 1 if one breaks, 2 for invalid input
    /// or no keys, and 3 if nothing is known to break but some uses could not be checked.
    #[command(after_help = "Examples:
  # Check a CDK app, without a running cluster
  keyrum failover check cdk.out

  # Check a pull request's Terraform plan
  terraform show -json plan | keyrum failover check - --defer-unknown

  # Check the project's files, and keep a dated report
  keyrum failover check --output failover.html --junit failover.xml

  # Check one failover of the running cluster, whose standby Region has its own role
  keyrum failover check --lose us-east-1 --to eu-west-1 --standby role/app=role/app-standby")]
    Check(Box<FailoverCheck>),
    /// Write only what Keyrum reads of a Terraform state or plan, so that it can be committed
    ///
    /// The result loads wherever its original does, and gives the same verdicts. It has the keys, identities, policies,
    /// tags, descriptions, resource addresses and account IDs, and the settings of buckets, secrets, tables and databases
    /// that concern their keys and copies. Of any other value, it has only the names of roles, and the SHA-256 of text
    /// that looks like a key's ID or alias. It shows whether key material and commands are present, but not what they
    /// are. Its order is stable. If a later Keyrum reads more, the file is a gap until it is written again.
    #[command(after_help = "Examples:
  # Let the tests run without access to the state
  terraform state pull | keyrum failover reduce - --output prod.keyrum.json
  keyrum failover check prod.keyrum.json
  keyrum dev --seed-file prod.keyrum.json -- pytest")]
    Reduce(FailoverReduce),
}

#[derive(Debug, Args)]
pub(crate) struct FailoverReduce {
    /// A Terraform state, or the output of `terraform show -json` for a state or plan. Use - for standard input
    #[arg(value_name = "FILE")]
    pub(crate) file: std::path::PathBuf,
    /// Write the result to this file [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub(crate) output: Option<std::path::PathBuf>,
}

/// The heading of the flags that let a check pass, in `--help`.
const EXCEPTIONS: &str = "Exceptions";

#[derive(Debug, Args)]
pub(crate) struct FailoverCheck {
    /// Templates, cdk.out directories, Terraform states or plans, exports or seed files, as for --seed-file. Use - for
    /// standard input
    #[arg(value_name = "FILE", value_parser = OsStringValueParser::new().try_map(SeedSource::parse))]
    pub(crate) files: Vec<SeedSource>,
    /// Region to lose [default: each Region in turn]
    #[arg(long, value_name = "REGION")]
    pub(crate) lose: Option<Region>,
    /// Region in which every use must work [default: any one surviving Region for each user]
    #[arg(long, value_name = "REGION")]
    pub(crate) to: Option<Region>,
    /// Check only this key and its replicas, given by ID, ARN, alias, logical ID or Terraform address
    #[arg(long, value_name = "KEY")]
    pub(crate) key: Vec<String>,
    /// Check only this principal: app, role/app, user/ada, an ARN, an account ID, a logical ID, or a service such as
    /// sns.amazonaws.com
    #[arg(long, value_name = "NAME")]
    pub(crate) principal: Vec<String>,
    /// Check only this operation, such as Decrypt for a standby that only reads. * selects all but CreateGrant and
    /// DescribeKey
    #[arg(long, value_name = "NAME")]
    pub(crate) operation: Vec<String>,
    /// Accept that this key breaks, for example because it is regional on purpose
    #[arg(long, value_name = "KEY", help_heading = EXCEPTIONS)]
    pub(crate) accept_key: Vec<String>,
    /// Accept that this alias does not fail over, because each Region has its own. Its key is still checked
    #[arg(long, value_name = "ALIAS", help_heading = EXCEPTIONS)]
    pub(crate) accept_alias: Vec<String>,
    /// Accept that this principal's uses break, or cannot be checked
    #[arg(long, value_name = "NAME", help_heading = EXCEPTIONS)]
    pub(crate) accept_principal: Vec<String>,
    /// Let the check pass although Keyrum cannot evaluate this resource or policy, such as a custom resource. Copy NAME
    /// from the report. Failures that the resource might repair, such as a missing replica, are accepted too, and listed.
    /// Only this flag accepts a broken copy of data, by its exact name
    #[arg(long, value_name = "NAME", help_heading = EXCEPTIONS)]
    pub(crate) accept_gap: Vec<String>,
    /// Let a Terraform plan pass although some values are known only after the apply. A break that does not depend on
    /// them still fails. After the apply, check a fresh plan without this flag
    #[arg(long, help_heading = EXCEPTIONS)]
    pub(crate) defer_unknown: bool,
    /// Make a role's requests as another role after the failover. May be repeated
    #[arg(long, value_name = "ROLE=STANDBY", value_parser = parse_standby)]
    pub(crate) standby: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) reports: super::outputs::ReportFlags,
    #[command(flatten)]
    pub(crate) choice: super::ProjectChoice,
    #[command(flatten)]
    pub(crate) deployment: Deployment,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}
