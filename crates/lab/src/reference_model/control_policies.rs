//! Replaces the organization in each round, and checks which calls its two control policies deny.
//!
//! The service control policy denies one operation on a new key, and the resource control policy another. The only
//! member is the account of the races, so the rest of the model need not know the organization.

use keyrum_control::admin_client::AdminClient;
use keyrum_runtime::World;
use keyrum_server::admin::identities::IdentityAction;
use keyrum_types::Operation::{self, CreateKey, DescribeKey, GetKeyPolicy, ListGrants};
use serde_json::{Value, json};

use super::expectation::text;
use super::indexes::RegionIndex;
use super::races::{ACCOUNT, Call, document};
use super::{CHECK, Model, Step};
use crate::seeded_rng::SeededRng;
use crate::state_checks::Finding;
use crate::workload::cluster_map::NodeLocation;

const ROOT: &str = "r-mode";
const OUTER_UNIT: &str = "ou-mode-11111111";
const INNER_UNIT: &str = "ou-mode-22222222";

/// A member that makes no calls, and the unit that only it is in.
const OTHER_ACCOUNT: &str = "333344445555";
const OTHER_UNIT: &str = "ou-mode-33333333";

/// Where a policy may be attached, and whether it then applies to the account of the races.
const TARGETS: [(&str, bool); 6] = [
    (ROOT, true),
    (OUTER_UNIT, true),
    (INNER_UNIT, true),
    (ACCOUNT, true),
    (OTHER_UNIT, false),
    (OTHER_ACCOUNT, false),
];

/// How often the account of the races is the management account, to which no policy applies.
const MANAGEMENT_PERCENT: u64 = 15;

/// Returns a client of a node's admin API.
pub type ConnectAdmin = fn(&World, NodeLocation) -> AdminClient;

/// What the model knows about the organization.
pub(super) struct Organization {
    connect_admin: ConnectAdmin,
    rng: SeededRng,
    /// The calls on the newest key, each with the key's Region and whether it must be denied.
    calls: Vec<(RegionIndex, Call, bool)>,
}

impl Organization {
    pub(super) fn new(seed: u64, connect_admin: ConnectAdmin) -> Self {
        Self { connect_admin, rng: SeededRng::new(seed, "control policies"), calls: Vec::new() }
    }
}

/// A kind of control policy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ControlPolicy {
    Service,
    Resource,
}

/// Returns an organization without policies, in the form of an identity file.
fn organization(management_account: &str) -> Value {
    json!({
        "id": "o-model12345",
        "root": ROOT,
        "management_account": management_account,
        "members": { ACCOUNT: [OUTER_UNIT, INNER_UNIT], OTHER_ACCOUNT: [OUTER_UNIT, OTHER_UNIT] },
    })
}

/// Returns an organization whose only policy denies a principal everything that its kind can deny.
pub(super) fn organization_denying(kind: ControlPolicy, principal: &str) -> Value {
    let (field, mut statement) = match kind {
        ControlPolicy::Service => ("service_control_policy", json!({ "Action": "*" })),
        ControlPolicy::Resource => ("resource_control_policy", json!({ "Action": "kms:*", "Principal": "*" })),
    };
    statement["Effect"] = json!("Deny");
    statement["Resource"] = json!("*");
    statement["Condition"] = json!({ "ArnEquals": { "aws:PrincipalArn": principal } });

    let mut organization = organization(OTHER_ACCOUNT);
    organization[field] = json!([{ "name": "revocation", "targets": [ROOT], "document": document(&statement) }]);
    organization
}

/// Returns a policy in the form of an identity file. `statement` has what only its kind needs.
fn denying_policy(target: &str, operation: Operation, key: &str, mut statement: Value) -> Value {
    statement["Effect"] = json!("Deny");
    statement["Action"] = json!(format!("kms:{}", operation.name()));
    statement["Resource"] = json!(key);
    json!({ "name": operation.name(), "targets": [target], "document": document(&statement) })
}

impl Model {
    /// Creates a key in a random Region, and replaces the organization by one whose policies are about that key.
    pub(super) async fn replace_organization(&mut self) -> Step {
        let regions = self.region_count();
        let region = RegionIndex(self.organization.rng.index(regions));
        let node = self.draw_any_node(region);
        let created = self.send_racing(&Call::kms(CreateKey, json!({})), node, &[]).await?.unwrap_or_default();
        let key = text(&created["KeyMetadata"]["Arn"]);

        let rng = &mut self.organization.rng;
        let (service_target, service_applies) = rng.pick(&TARGETS);
        let (resource_target, resource_applies) = rng.pick(&TARGETS);
        let is_exempt = rng.percent(MANAGEMENT_PERCENT);
        let management_account = if is_exempt { ACCOUNT } else { OTHER_ACCOUNT };
        let mut organization = organization(management_account);
        organization["service_control_policy"] = json!([denying_policy(service_target, DescribeKey, &key, json!({}))]);
        organization["resource_control_policy"] =
            json!([denying_policy(resource_target, ListGrants, &key, json!({ "Principal": "*" }))]);

        let node = self.draw_any_node(RegionIndex::FIRST);
        self.apply_organization(&organization, node).await?;

        let denials = [(DescribeKey, service_applies), (ListGrants, resource_applies), (GetKeyPolicy, false)];
        self.organization.calls = Vec::from(denials.map(|(operation, applies)| {
            (region, Call::kms(operation, json!({ "KeyId": key })), applies && !is_exempt)
        }));
        self.check_control_policies().await
    }

    /// Replaces the organization through a node's admin API.
    pub(super) async fn apply_organization(&self, organization: &Value, node: NodeLocation) -> Step {
        tracing::info!("the organization becomes {organization}");
        let identities = serde_json::from_value(json!({ "organization": organization }));
        let action =
            IdentityAction::Apply { identities: identities.expect("the form is valid"), replace: true, file: None };

        let admin = (self.organization.connect_admin)(&self.host.world, node);
        match admin.change_identities(&action).await {
            Ok(_) => Ok(()),
            Err(error) => Err(Finding::new(CHECK, format_args!("cannot replace the organization at {node}: {error}"))),
        }
    }

    /// Makes the calls on the newest key.
    pub(super) async fn check_control_policies(&mut self) -> Step {
        for (region, call, must_be_denied) in self.organization.calls.clone() {
            let node = self.draw_any_node(region);
            let is_denied = self.send_racing(&call, node, &["AccessDeniedException"]).await?.is_none();
            if is_denied != must_be_denied {
                let problem = if is_denied { "was denied, but no" } else { "succeeded, but a" };
                let message = format!("{} at {node} {problem} control policy denies it", call.action);
                return Err(Finding::new(CHECK, message));
            }
        }
        Ok(())
    }

    fn draw_any_node(&mut self, region: RegionIndex) -> NodeLocation {
        let nodes = self.nodes_of(region);
        self.organization.rng.pick(&nodes)
    }
}
