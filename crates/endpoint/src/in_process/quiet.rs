//! Serves the [quiet requests](crate::forward::services::protocol) of a forwarder. They meet no injected fault, and
//! appear in neither the call log, the metrics nor the audit trail.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_consensus::ReadMode;
use keyrum_server::http::IncomingRequest;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::protocol::rpc::Protocol;
use keyrum_server::protocol::validate;
use keyrum_server::{ApiAction, ApiError, ApiRequest};
use keyrum_service::{AuditTrace, RequestContext, is_issued_token};
use keyrum_state::Caller;
use keyrum_types::{AccountId, AliasName, ManagedService, Operation, Region, account_id_of, key_arn};
use serde_json::{Value, json};

use super::LocalNodes;
use crate::api_faults::ApiFaults;
use crate::forward::services::protocol::{Presence, QuietRoute, Standing, bare_name};
use crate::hooks::not_served_on_this_port;
use crate::local_regions::ChosenNode;

const SEALING: Operation = Operation::GenerateDataKeyWithoutPlaintext;

impl LocalNodes {
    /// Returns the body of the response to a quiet request.
    pub(super) async fn execute_quietly(
        &self,
        route: QuietRoute,
        http: &IncomingRequest,
        faults: &ApiFaults,
    ) -> Result<Vec<u8>, ApiError> {
        if !self.is_on_behalf(http) {
            return Err(not_served_on_this_port());
        }
        let request = ApiRequest::rpc(http, ApiAction::Kms(SEALING), Protocol::Json);
        let text = String::from_utf8_lossy(&http.body);
        let output = match route {
            QuietRoute::Standing => json!(self.standing(&request, faults).await),
            QuietRoute::Presence => json!(self.presence(&request, &text, faults).await),
            QuietRoute::Seal => return self.seal_quietly(&request).await,
            QuietRoute::DummyCiphertext => json!(self.dummy_ciphertext(&request, &text).await),
            QuietRoute::Notice => {
                faults.log.add_unjudged(&text);
                Value::Null
            }
        };
        Ok(output.to_string().into_bytes())
    }

    /// Describes a request's caller and Region. Any other error is left to the caller's own KMS call, which is logged.
    async fn standing(&self, request: &ApiRequest<'_>, faults: &ApiFaults) -> Standing {
        let (account, generation) = (self.settings.default_account, faults.log.generation());
        let mut standing = Standing { account, generation, is_lost: false, obstacle: None };
        let Some(claim) = request.claim() else { return standing };

        let any_node = false;
        let chosen = match self.choose_node(request, any_node).await {
            Ok(chosen) => chosen,
            Err(error) => {
                if error.status < 500 {
                    standing.obstacle = Some(format!("the cluster does not have the Region {}", claim.region()));
                }
                return standing;
            }
        };
        standing.is_lost = faults.has_lost(&chosen.region);

        let is_unknown = match self.authenticate(request, &chosen, ReadMode::Linearizable).await {
            Ok(authenticated) => {
                let caller = authenticated.context.caller;
                standing.account = caller.account;
                // A session of the upstream falls back to the root user, whose permissions say nothing about its role's.
                caller.is_root()
                    && claim.access_key().starts_with("ASIA")
                    && claim.token().is_some_and(|token| !is_issued_token(token))
            }
            Err(error) => error.code == "UnrecognizedClientException",
        };
        if is_unknown {
            let cause = "Keyrum does not know the caller's credentials, such as those of a Lambda function in the \
                         upstream; get them from Keyrum's STS or IAM";
            standing.obstacle = Some(cause.to_owned());
        }
        standing
    }

    /// Looks for a key ID or an alias, in the account of its ARN and in the caller's.
    async fn presence(&self, request: &ApiRequest<'_>, key: &str, faults: &ApiFaults) -> Presence {
        let any_node = false;
        let Ok(chosen) = self.choose_node(request, any_node).await else { return Presence::Here };
        let own_account = self.account_of_caller(request, &chosen).await;
        let accounts = [account_id_of(key).unwrap_or(own_account), own_account];
        let name = bare_name(key);
        let has_key = |chosen: &ChosenNode, account: AccountId| {
            chosen.node.resolve_key(&root_context(&chosen.region, account, request), name).is_some()
        };

        // An AWS managed key is created by its first use, which follows.
        if let Ok(alias) = AliasName::new(name)
            && ManagedService::from_alias(&alias).is_some()
        {
            if let Some(upstream) = &self.upstream
                && !has_key(&chosen, accounts[0])
            {
                upstream.add_managed_key(&chosen.region, accounts[0], &alias);
            }
            return Presence::Here;
        }

        let is_in = |chosen: &ChosenNode| accounts.iter().any(|account| has_key(chosen, *account));
        if is_in(&chosen) {
            return Presence::Here;
        }
        if faults.log.has_deleted(|deleted| bare_name(deleted) == name) {
            return Presence::Deleted;
        }
        let regions = self.regions.names();
        let mut others = regions.iter().filter_map(|region| self.regions.choose(Some(region.as_str()), any_node)?.ok());
        if others.any(|other| is_in(&other)) { Presence::Elsewhere } else { Presence::Nowhere }
    }

    /// Executes the request as the root user of the key's account, whom no policy limits.
    async fn seal_quietly(&self, request: &ApiRequest<'_>) -> Result<Vec<u8>, ApiError> {
        let any_node = false;
        let chosen = self.choose_node(request, any_node).await?;
        let input: Value = serde_json::from_slice(&request.http.body).unwrap_or_default();
        let account = match input["KeyId"].as_str().and_then(account_id_of) {
            Some(account) => account,
            None => self.account_of_caller(request, &chosen).await,
        };

        let mut context = root_context(&chosen.region, account, request);
        context.caller.act_for_seed_file();
        let (operation, custom_tags) = (OperationModel::of(SEALING), false);
        let fields = validate::check_members(operation, request.members()?, request.protocol, custom_tags)?;
        chosen.node.call(operation, &context, fields).await
    }

    /// Returns a ciphertext in the format of local-kms, which needs no material: the key's ARN after its length, and then
    /// a version, a nonce and a tag that no key has.
    async fn dummy_ciphertext(&self, request: &ApiRequest<'_>, key: &str) -> Option<String> {
        let any_node = false;
        let chosen = self.choose_node(request, any_node).await.ok()?;
        let own_account = self.account_of_caller(request, &chosen).await;
        let context = root_context(&chosen.region, account_id_of(key).unwrap_or(own_account), request);
        let key = chosen.node.resolve_key(&context, key)?;

        let arn = key_arn(&chosen.region, key.account, key.id);
        let mut blob = vec![u8::try_from(arn.len()).ok()?];
        blob.extend_from_slice(arn.as_bytes());
        blob.extend_from_slice(&[0xff; 32]);
        Some(STANDARD.encode(blob))
    }

    async fn account_of_caller(&self, request: &ApiRequest<'_>, chosen: &ChosenNode) -> AccountId {
        let authenticated = self.authenticate(request, chosen, ReadMode::Linearizable).await;
        authenticated.map_or(self.settings.default_account, |authenticated| authenticated.context.caller.account)
    }
}

fn root_context(region: &Region, account: AccountId, request: &ApiRequest<'_>) -> RequestContext {
    let mut caller = Caller::root(region, account);
    caller.details.at = Some(request.http.received_at);
    RequestContext {
        caller,
        based_on: Vec::new(),
        retry: None,
        mode: ReadMode::Linearizable,
        request_id: request.http.id.bytes(),
        trace: AuditTrace::default(),
        dry_run: false,
        pinned_view: None,
    }
}
