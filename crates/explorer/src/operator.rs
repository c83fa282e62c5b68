//! Makes the changes that operators and AWS make to a key while an application is running, so that `keyrum lab explore`
//! can see how the application copes. The `interceptor`, the proxy between the application and the cluster, calls it
//! for the faults `alias-moved`, `key-rotated`, `primary-moved` and `key-disabled`.
//!
//! The changes are real KMS calls by the root user of the key's account, so the application meets the cluster's real
//! responses. They skip the user's key policies and control policies, because somebody may always change a key, and
//! the explorer cannot know who.

use hyper::body::Bytes;
use hyper::{Request, header};
use keyrum_runtime::World;
use keyrum_server::http::client::{ClientError, exchange};
use keyrum_server::paths::SKIP_POLICIES_HEADER;
use serde_json::{Value, json};

use crate::cluster::ClusterAddress;
use crate::fault::Fault;

/// The result of [`Operator::change`].
pub(crate) enum Change {
    Made,
    /// Nobody could make the change, for this reason.
    Inapplicable(&'static str),
}

/// Changes one key.
#[derive(Clone)]
pub(crate) struct Operator {
    pub(crate) world: World,
    pub(crate) cluster: ClusterAddress,
    /// An access key ID that selects the key's account, such as the account's ID. It is *undeclared*: it belongs to no
    /// user that the cluster knows.
    pub(crate) access_key: String,
    pub(crate) region: String,
    /// The key's ID or ARN. For `alias-moved`, the alias.
    pub(crate) key: String,
}

impl Operator {
    /// Makes the change that a fault stands for, and waits until it has reached every node and Region.
    /// The cluster `is_degraded` if an earlier fault of the run still lasts.
    pub(crate) async fn change(&self, fault: Fault, is_degraded: bool) -> Result<Change, ClientError> {
        let described = self.call_on_key("DescribeKey").await?;
        let key = &described["KeyMetadata"];
        if let Some(reason) = obstacle(fault, key, is_degraded) {
            return Ok(Change::Inapplicable(reason));
        }

        let family = &key["MultiRegionConfiguration"];
        // A single-Region key has no family, and is changed in its own Region.
        let primary = family["PrimaryKey"]["Region"].as_str().unwrap_or(&self.region);

        match fault {
            Fault::AliasMoved => self.move_alias(key).await?,
            Fault::KeyRotated => {
                let input = json!({ "KeyId": key["KeyId"] });
                self.call(primary, "RotateKeyOnDemand", &input).await?
            }
            Fault::PrimaryMoved => {
                let input = json!({ "KeyId": key["KeyId"], "PrimaryRegion": family["ReplicaKeys"][0]["Region"] });
                self.call(primary, "UpdatePrimaryRegion", &input).await?
            }
            // `KeyDisabled`, the only other fault that the interceptor passes.
            _ => self.call_on_key("DisableKey").await?,
        };

        // The earlier fault may keep messages from the other Regions, which this change does not need.
        match self.cluster.controller().settle().await {
            Err(error) if !is_degraded => Err(error.into()),
            _ => Ok(Change::Made),
        }
    }

    /// Points the alias at a new key with the same spec, usage and policy, as a manual rotation does.
    async fn move_alias(&self, key: &Value) -> Result<Value, ClientError> {
        let input = json!({ "KeyId": key["KeyId"], "PolicyName": "default" });
        let policy = self.call(&self.region, "GetKeyPolicy", &input).await?;
        let input = json!({
            "KeySpec": key["KeySpec"],
            "KeyUsage": key["KeyUsage"],
            "Policy": policy["Policy"],
            "BypassPolicyLockoutSafetyCheck": true,
        });
        let created = self.call(&self.region, "CreateKey", &input).await?;

        let input = json!({ "AliasName": self.key, "TargetKeyId": created["KeyMetadata"]["KeyId"] });
        self.call(&self.region, "UpdateAlias", &input).await
    }

    /// Calls an operation whose only parameter is the key.
    pub(crate) async fn call_on_key(&self, operation: &str) -> Result<Value, ClientError> {
        self.call(&self.region, operation, &json!({ "KeyId": self.key })).await
    }

    /// Sends a KMS request directly to the cluster, so that it gets no fault, and returns the response's body.
    async fn call(&self, region: &str, operation: &str, input: &Value) -> Result<Value, ClientError> {
        let address = self.cluster.url.address();
        // The cluster does not verify the signature of an undeclared access key, so the date and the 64 zeros are only
        // placeholders. It reads the account and the Region from `Credential`.
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/20260101/{region}/kms/aws4_request, SignedHeaders=host, Signature={:064}",
            self.access_key, 0
        );
        let request = Request::post("/")
            .header(header::HOST, address)
            .header(header::AUTHORIZATION, authorization)
            .header(header::CONTENT_TYPE, "application/x-amz-json-1.1")
            .header("x-amz-date", "20260101T000000Z")
            .header("x-amz-target", format!("TrentService.{operation}"))
            .header("x-keyrum-consistency", "linearizable")
            .header(SKIP_POLICIES_HEADER, "true")
            .body(Bytes::from(input.to_string()))?;

        let stream = self.world.network.connect(address).await?;
        let response = exchange(stream, request, usize::MAX).await?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if response.status().is_success() {
            Ok(body)
        } else {
            Err(format!("{operation} failed with {}", body["__type"].as_str().unwrap_or("an error")).into())
        }
    }
}

/// Returns why nobody could make the change of a fault to the key with this metadata.
fn obstacle(fault: Fault, key: &Value, is_degraded: bool) -> Option<&'static str> {
    let is_multi_region = key["MultiRegion"] == true;
    let has_replica = key["MultiRegionConfiguration"]["ReplicaKeys"][0].is_object();
    let can_rotate = key["KeySpec"] == "SYMMETRIC_DEFAULT" && key["Origin"] == "AWS_KMS";

    Some(match fault {
        _ if key["KeyManager"] == "AWS" => "AWS manages the key",
        Fault::AliasMoved if is_multi_region => "the alias names a multi-Region key",
        Fault::KeyRotated if !can_rotate => "KMS cannot generate new material for this kind of key",
        Fault::PrimaryMoved if !has_replica => "the key has no replica",
        Fault::KeyRotated | Fault::PrimaryMoved if has_replica && is_degraded => {
            "the change needs all Regions of the key, and the first fault still lasts"
        }
        _ => return None,
    })
}
