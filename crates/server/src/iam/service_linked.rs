//! The IAM operations on service-linked roles: roles whose name, trust policy and permissions an AWS service defines.
//!
//! Source: IAM User Guide, "Create a service-linked role"; each service's guide for the name of its role.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::{IamSettings, Identity, Role, SERVICE_LINKED_PATH, SESSION_SECONDS_MIN};
use serde_json::json;

use super::call::{Call, IamResult};
use super::entity::Entity;
use super::{EntityKind, invalid_input, no_such_entity, principals};
use crate::protocol::error::ApiError;
use crate::protocol::query::MemberValue;

const NAME_PREFIX: &str = "AWSServiceRoleFor";

/// The services that are used with KMS: the service principal without `.amazonaws.com`, the role's name without
/// [`NAME_PREFIX`], and the AWS managed policy of the role. No rule derives one from another.
const SERVICES: &str = "\
    autoscaling AutoScaling AutoScalingServiceRolePolicy
    backup Backup AWSBackupServiceLinkedRolePolicyForBackup
    batch Batch BatchServiceRolePolicy
    cks.kms KeyManagementServiceCustomKeyStores AWSKeyManagementServiceCustomKeyStoresServiceRolePolicy
    cloudtrail CloudTrail CloudTrailServiceRolePolicy
    config Config AWSConfigServiceRolePolicy
    ec2fleet EC2Fleet AWSEC2FleetServiceRolePolicy
    ecs ECS AmazonECSServiceRolePolicy
    eks AmazonEKS AmazonEKSServiceRolePolicy
    eks-fargate AmazonEKSForFargate AmazonEKSForFargateServiceRolePolicy
    eks-nodegroup AmazonEKSNodegroup AWSServiceRoleForAmazonEKSNodegroup
    elasticache ElastiCache ElastiCacheServiceRolePolicy
    elasticbeanstalk ElasticBeanstalk AWSElasticBeanstalkServiceRolePolicy
    elasticfilesystem AmazonElasticFileSystem AmazonElasticFileSystemServiceRolePolicy
    elasticloadbalancing ElasticLoadBalancing AWSElasticLoadBalancingServiceRolePolicy
    es AmazonElasticsearchService AmazonElasticsearchServiceRolePolicy
    guardduty AmazonGuardDuty AmazonGuardDutyServiceRolePolicy
    imagebuilder ImageBuilder AWSServiceRoleForImageBuilder
    kafka Kafka KafkaServiceRolePolicy
    macie AmazonMacie AmazonMacieServiceRolePolicy
    mrk.kms KeyManagementServiceMultiRegionKeys AWSKeyManagementServiceMultiRegionKeysServiceRolePolicy
    opensearchservice AmazonOpenSearchService AmazonOpenSearchServiceRolePolicy
    rds RDS AmazonRDSServiceRolePolicy
    redshift Redshift AmazonRedshiftServiceLinkedRolePolicy
    replication.dynamodb DynamoDBReplication DynamoDBReplicationServiceRolePolicy
    spot EC2Spot AWSEC2SpotServiceRolePolicy
    spotfleet EC2SpotFleet AWSEC2SpotFleetServiceRolePolicy
    ssm AmazonSSM AmazonSSMServiceRolePolicy";

/// Returns the role's name without its prefix, and its policy's name.
fn definition(principal: &str) -> Result<(&'static str, &'static str), ApiError> {
    let rows = || SERVICES.lines().filter_map(|row| row.trim().split_once(' '));
    let found = rows().find(|(service, _)| principal.strip_suffix(".amazonaws.com") == Some(service));
    found.and_then(|(_, rest)| rest.split_once(' ')).ok_or_else(|| {
        let known: Vec<_> = rows().map(|(service, _)| service).collect();
        invalid_input(format!(
            "Keyrum does not know the service-linked role of {principal}. Define it in an identity file, with the path \
             {SERVICE_LINKED_PATH}{principal}/, or name one of these services, followed by .amazonaws.com: {}.",
            known.join(", ")
        ))
    })
}

/// Returns the path and name of the role that a request is about, if it names that role by its service or by a task.
pub(super) fn implied_role(call: &Call<'_, '_>) -> Result<Option<(String, String)>, ApiError> {
    let (service, name) = match call.request.name() {
        "CreateServiceLinkedRole" => {
            let service = call.text("AWSServiceName");
            let suffix = call.optional("CustomSuffix").map(|suffix| format!("_{suffix}"));
            (service, format!("{NAME_PREFIX}{}{}", definition(service)?.0, suffix.unwrap_or_default()))
        }
        "GetServiceLinkedRoleDeletionStatus" => {
            let [service, name, _] = parse_task(call)?;
            (service, name.to_owned())
        }
        _ => return Ok(None),
    };
    Ok(Some((format!("{SERVICE_LINKED_PATH}{service}/"), name)))
}

/// Returns the service, the role's name and the role's unique ID, which make up the ID of a deletion task.
fn parse_task<'c>(call: &Call<'c, '_>) -> Result<[&'c str; 3], ApiError> {
    match call.text("DeletionTaskId").split('/').collect::<Vec<_>>()[..] {
        ["task", "aws-service-role", service, name, id] => Ok([service, name, id]),
        _ => Err(invalid_input("The DeletionTaskId must be one that DeleteServiceLinkedRole has returned.")),
    }
}

/// Returns the trust policy of a service's role.
pub(super) fn trust_policy(service: &str) -> String {
    let statement = json!({ "Effect": "Allow", "Principal": { "Service": service }, "Action": "sts:AssumeRole" });
    json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()
}

pub(super) fn create(call: &mut Call<'_, '_>) -> IamResult {
    if call.target().is_ok() {
        let name = &call.name;
        return Err(invalid_input(format!(
            "Service role name {name} has been taken in this account, please try a different suffix."
        )));
    }

    let service = call.text("AWSServiceName");
    let policy = format!("arn:{}:iam::aws:policy{SERVICE_LINKED_PATH}{}", call.partition(), definition(service)?.1);
    let role = Role {
        id: call.claim_name("AROA")?,
        account: call.account,
        path: format!("{SERVICE_LINKED_PATH}{service}/"),
        name: call.name.clone(),
        created: call.transaction.now(),
        tags: BTreeMap::new(),
        trust: trust_policy(service).into(),
        policies: BTreeMap::new(),
        boundary: None,
        session_seconds_max: SESSION_SECONDS_MIN,
        iam: IamSettings {
            attached: BTreeSet::from([policy]),
            description: principals::description(call),
            ..IamSettings::default()
        },
    };
    principals::put_and_describe(call, Identity::Role(role))
}

/// Deletes the role at once. Keyrum has no resources of the service that could still use it.
pub(super) fn delete(call: &mut Call<'_, '_>) -> IamResult {
    let target = call.target()?;
    let role = Entity::of(&target);
    if !is_linked(&role) {
        return Err(no_such_entity(format!("The role {} is not a service-linked role.", role.name)));
    }
    call.transaction.delete = Some(target.name());
    let task = format!("task{}{}/{}", role.path, role.name, role.id);
    Ok(vec![("DeletionTaskId", MemberValue::text(task))])
}

pub(super) fn deletion_status(call: &mut Call<'_, '_>) -> IamResult {
    let [_, name, id] = parse_task(call)?;
    let has_existed = call.state.identity_update(&EntityKind::Role.identity_name(call.account, name)).is_some();
    if has_existed && call.state.identity_with_id(id).is_none() {
        Ok(vec![("Status", MemberValue::text("SUCCEEDED"))])
    } else {
        Err(no_such_entity(format!("Cannot find the deletion task of the role {name}.")))
    }
}

fn is_linked(entity: &Entity<'_>) -> bool {
    entity.kind == EntityKind::Role && entity.path.starts_with(SERVICE_LINKED_PATH)
}

/// Returns the path for CreateRole, unless it is that of a service-linked role. Another emulator's decision stands.
pub(super) fn ordinary_path(call: &Call<'_, '_>) -> Result<String, ApiError> {
    let path = call.optional("Path").unwrap_or("/");
    if path.starts_with(SERVICE_LINKED_PATH) && !call.is_upstream() {
        return Err(invalid_input(format!(
            "Path prefix '{SERVICE_LINKED_PATH}' can only be used for AWS Service linked Roles"
        )));
    }
    Ok(path.to_owned())
}

/// Rejects a request that would change what the service defines. Another emulator's decision stands.
pub(super) fn check_modifiable(call: &Call<'_, '_>) -> Result<(), ApiError> {
    let is_permitted = matches!(
        call.request.name(),
        "CreateRole"
            | "CreateServiceLinkedRole"
            | "DeleteServiceLinkedRole"
            | "UpdateRole"
            | "UpdateRoleDescription"
            | "TagRole"
            | "UntagRole"
    );
    match call.target() {
        Ok(target) if call.request.is_write() && !is_permitted && !call.is_upstream() => {
            check_not_linked(&Entity::of(&target))
        }
        _ => Ok(()),
    }
}

pub(super) fn check_not_linked(entity: &Entity<'_>) -> Result<(), ApiError> {
    if is_linked(entity) {
        let message = format!(
            "Cannot perform the operation on the protected role '{}' - this role is only modifiable by AWS",
            entity.name
        );
        return Err(ApiError::client("UnmodifiableEntity", message));
    }
    Ok(())
}
