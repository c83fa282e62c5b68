//! The arguments of `keyrum fault answer`, which injects errors, delays and broken responses into the API.

use clap::Args;
use keyrum_endpoint::api_faults::ApiFaultEffect;
use keyrum_types::Region;

use super::{CommonFaultArgs, parse_share};

/// The heading of the filters in `--help`.
const FILTERS: &str = "Filters";

#[derive(Debug, Args)]
pub(super) struct ApiFaultArgs {
    /// Response to inject: the name of an API error such as ThrottlingException, `silence` for no response, `reset`
    /// for a connection reset, `truncate` for half of the response, or `slow=DURATION` to delay the normal response
    #[arg(value_name = "ERROR|silence|reset|truncate|slow=DURATION")]
    pub(super) effect: ApiFaultEffect,
    /// Operations to affect, such as Decrypt or AssumeRole, or 'kms:*', 'sts:*', 'iam:*' or 'tagging:*' [default: all
    /// KMS operations that can return this response]
    #[arg(value_name = "OPERATION")]
    pub(super) operations: Vec<String>,
    /// Fraction of the matching requests to affect, such as 10% or 0.1
    #[arg(long, value_parser = parse_share, default_value = "100%", value_name = "SHARE", help_heading = FILTERS)]
    pub(super) share: f64,
    /// Affect only the next N matching requests
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "N", help_heading = FILTERS)]
    pub(super) times: Option<u64>,
    /// Affect only requests for this key, given by ID, ARN, alias or logical ID
    #[arg(long, help_heading = FILTERS)]
    pub(super) key: Option<String>,
    /// Affect only requests from this caller: app, role/app, 111122223333:role/app, an ARN, an account ID, a service or
    /// an access key ID
    #[arg(long, help_heading = FILTERS)]
    pub(super) caller: Option<String>,
    /// Affect only requests to this Region
    #[arg(long, help_heading = FILTERS)]
    pub(super) region: Option<Region>,
    /// Execute the request before injecting the response, so that a write takes effect although the caller receives an
    /// error or no response
    #[arg(long)]
    pub(super) after_change: bool,
    /// Seed that determines which requests --share selects [default: a random seed]
    #[arg(long, value_name = "N", help_heading = FILTERS)]
    pub(super) seed: Option<u64>,
    #[command(flatten)]
    pub(super) common: CommonFaultArgs,
}
