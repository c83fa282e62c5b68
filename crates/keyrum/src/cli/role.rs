//! The arguments that make a command act as a role.

use std::time::Duration;

use clap::Args;
use keyrum_control::role_session::SessionRequest;

use super::ClusterSelector;

#[derive(Debug, Args)]
pub(crate) struct RoleArgs {
    /// Give your application temporary credentials of this IAM role, as Lambda or ECS would. ROLE is a name (app,
    /// role/app or 111122223333:role/app), an ARN or a CloudFormation logical ID
    #[arg(long, value_name = "ROLE")]
    role: Option<String>,
    /// Function, task or instance that runs as the role, for a trust policy that tests aws:SourceArn
    #[arg(long, requires = "role", value_name = "ARN")]
    role_source_arn: Option<String>,
}

impl RoleArgs {
    pub(crate) fn request(&self) -> Option<SessionRequest> {
        Some(SessionRequest {
            role: self.role.clone()?,
            source_arn: self.role_source_arn.clone(),
            ..SessionRequest::default()
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct CreateSession {
    /// Role, such as app, role/app, 111122223333:role/app, an ARN or a logical ID
    pub(crate) role: String,
    /// Function, task or instance that runs as the role, for a trust policy that tests aws:SourceArn
    #[arg(long, value_name = "ARN")]
    pub(crate) source_arn: Option<String>,
    /// Name of the session [default: keyrum]
    #[arg(long, value_name = "NAME")]
    pub(crate) session_name: Option<String>,
    /// How long the session lasts, from 15m to 12h [default: 12h for a service, otherwise the role's maximum]
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    pub(crate) duration: Option<Duration>,
    /// Keep the session valid after a reset or a restore, whenever a role with the same ARN exists
    #[arg(long)]
    pub(crate) survive_reset: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterSelector,
}
