//! A fake node for the endpoint's tests.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use keyrum_runtime::BoxFuture;
use keyrum_server::protocol::fields::Fields;
use keyrum_server::protocol::json::Value;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::sigv4::{CredentialError, CredentialSource, ResolvedAccessKey};
use keyrum_server::sts::CallerIdentity;
use keyrum_server::{ApiError, Backend};
use keyrum_service::{AssumeRoleInput, AssumeRoleOutput, RequestContext, TemporaryCredentials};

/// A node that responds to every operation with its own name, the operation, the caller and the read mode. DescribeKey
/// for the key ID `hang` never responds.
pub(super) struct FakeBackend {
    name: &'static str,
    pub(super) is_leader: AtomicBool,
    pub(super) is_running: AtomicBool,
    pub(super) term: AtomicU64,
    /// Whether its operations never end.
    pub(super) is_stuck: AtomicBool,
}

impl FakeBackend {
    pub(super) fn new(name: &'static str) -> Arc<Self> {
        Arc::new(Self {
            name,
            is_leader: AtomicBool::new(false),
            is_running: AtomicBool::new(true),
            term: AtomicU64::new(0),
            is_stuck: AtomicBool::new(false),
        })
    }
}

/// No access keys are declared.
struct NoKeys;

impl CredentialSource for NoKeys {
    fn find(&self, _access_key: &str, _session_token: Option<&str>) -> Result<ResolvedAccessKey, CredentialError> {
        Err(CredentialError::MadeUp)
    }
}

impl Backend for FakeBackend {
    fn credentials(&self, _: Option<&keyrum_service::Retry>) -> Box<dyn CredentialSource> {
        Box::new(NoKeys)
    }

    fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Relaxed)
    }

    fn leader_rank(&self) -> (u64, keyrum_types::NodeId) {
        // The node ID is the number after the last hyphen of the name, or 1 if there is none.
        let id = self.name.rsplit('-').next().and_then(|id| id.parse().ok());
        (self.term.load(Ordering::Relaxed), id.unwrap_or(1))
    }

    fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    fn call<'a>(
        &'a self,
        operation: &'static OperationModel,
        context: &'a RequestContext,
        input: Fields<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, ApiError>> {
        let response = format!("{} {} {} {:?}", self.name, operation.name, context.caller.arn, context.mode);
        let hangs = self.is_stuck.load(Ordering::Relaxed)
            || operation.name == "DescribeKey" && matches!(input.get("KeyId"), Some(Value::Text(id)) if id == "hang");
        Box::pin(async move {
            if hangs {
                pending::<()>().await;
            }
            Ok(response.into_bytes())
        })
    }

    fn get_caller_identity<'a>(
        &'a self,
        context: &'a RequestContext,
    ) -> BoxFuture<'a, Result<CallerIdentity, ApiError>> {
        let identity = CallerIdentity {
            account: context.caller.account.to_string(),
            arn: context.caller.arn.clone(),
            user_id: context.caller.account.to_string(),
        };
        Box::pin(ready(Ok(identity)))
    }

    fn assume_role<'a>(
        &'a self,
        _: &'a RequestContext,
        _: AssumeRoleInput,
    ) -> BoxFuture<'a, Result<AssumeRoleOutput, ApiError>> {
        unreachable!("no test calls AssumeRole on a fake node")
    }

    fn get_session_token<'a>(
        &'a self,
        _: &'a RequestContext,
        _: keyrum_service::GetSessionTokenInput,
    ) -> BoxFuture<'a, Result<TemporaryCredentials, ApiError>> {
        unreachable!("no test calls GetSessionToken on a fake node")
    }
}
