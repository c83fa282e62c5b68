//! The arguments of `keyrum policy explain`.

use clap::{Args, Subcommand};
use keyrum_node::project::ProjectSettings;
use keyrum_types::Region;
use serde_json::{Map, Value};

use super::ClusterSelector;

#[derive(Debug, Subcommand)]
pub(crate) enum Policy {
    /// Show whether a principal may call an operation, and which policy statements or grants decide that
    ///
    /// The command runs the operation's real authorization check against the policies, identities and grants of a
    /// running cluster, or else of the project file, without executing the operation. Parameters that you omit take the
    /// values of the smallest valid request.
    #[command(after_help = "Examples:
  # Check whether a user may decrypt with a key, given an encryption context
  keyrum policy explain 111122223333:user/ada Decrypt alias/app --region us-east-1 \\
    --encryption-context tenant=a

  # Fail a script unless a role may encrypt with a key
  keyrum policy explain role/app Encrypt alias/app --region us-east-1 --check")]
    Explain(Box<Explain>),
}

#[derive(Debug, Args)]
#[command(mut_arg("require_waits", |flag| flag.hide(true)))]
pub(crate) struct Explain {
    /// Caller to check: app, role/app, user/ada, 111122223333:role/app, an ARN, a logical ID, an account ID, or a
    /// service such as sns.amazonaws.com
    pub(crate) principal: String,
    /// Operation of KMS, STS, IAM or the tagging API to check, such as Encrypt or sts:AssumeRole
    pub(crate) operation: String,
    /// Key to check, given by ID, ARN, alias or logical ID. For STS and IAM, the name or ARN of the role or other resource
    pub(crate) key: Option<String>,
    /// Region to check in [default: the Region of the key ARN, or $AWS_REGION, or the cluster's only Region]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<Region>,
    /// AWS service that makes the call on the caller's behalf, such as s3
    #[arg(long, value_name = "SERVICE")]
    pub(crate) via_service: Option<String>,
    /// Resource for which an AWS service makes the call. Sets aws:SourceArn and aws:SourceAccount
    #[arg(long, value_name = "ARN")]
    pub(crate) source_arn: Option<String>,
    /// Key-value pair of the encryption context. May be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) encryption_context: Vec<(String, String)>,
    /// Value of a condition key, such as aws:SourceIp=192.0.2.1. Repeat the flag to give a key several values
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) condition: Vec<(String, String)>,
    /// Additional request parameters as a JSON object, such as '{"GrantTokens": ["..."]}'
    #[arg(long, value_name = "JSON", value_parser = parse_json_object)]
    pub(crate) request: Option<Map<String, Value>>,
    /// Exit with status 1 if the request is denied or cannot be decided
    #[arg(long)]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) choice: super::ProjectChoice,
    #[command(flatten)]
    pub(crate) settings: ProjectSettings,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    match key {
        "" => Err("expected KEY=VALUE, but the key is empty".to_owned()),
        key => Ok((key.to_owned(), value.to_owned())),
    }
}

fn parse_json_object(text: &str) -> Result<Map<String, Value>, String> {
    match serde_json::from_str(text) {
        Ok(Value::Object(members)) => Ok(members),
        Ok(_) => Err("expected a JSON object, such as {\"KeySpec\": \"AES_256\"}".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
