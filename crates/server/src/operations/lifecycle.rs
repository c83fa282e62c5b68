//! The wire format of CreateKey, DescribeKey, ListKeys, UpdateKeyDescription, and the operations that change a key's
//! state.

use keyrum_service::{
    Algorithms, CreateKeyInput, DescribeKeyInput, Expiration, KeyMetadata, ListKeysInput, MultiRegionConfiguration,
    Operations, RelatedKey, RequestContext, ResourceOwner, ScheduleKeyDeletionInput, ServiceError,
    UpdateKeyDescriptionInput,
};
use keyrum_types::{KeySpec, KeyUsage, Origin};

use super::{EMPTY_BODY, enum_value, key_input, page_request, tags, write_algorithms, write_pagination};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn create_key(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request = CreateKeyInput {
        policy: input.text("Policy"),
        description: input.text("Description"),
        usage: enum_value(input, "KeyUsage", KeyUsage::from_name),
        spec: enum_value(input, "KeySpec", KeySpec::from_name),
        deprecated_spec: enum_value(input, "CustomerMasterKeySpec", KeySpec::from_name),
        origin: enum_value(input, "Origin", Origin::from_name),
        custom_key_store_id: input.text("CustomKeyStoreId"),
        xks_key_id: input.text("XksKeyId"),
        bypass_lockout_check: input.boolean("BypassPolicyLockoutSafetyCheck").unwrap_or(false),
        tags: tags(input),
        multi_region: input.boolean("MultiRegion").unwrap_or(false),
    };
    let key = service.create_key(ctx, request).await?;
    let mut response = ObjectWriter::with_capacity(1024);
    response.object("KeyMetadata", |response| write_metadata(response, &key));
    Ok(response.finish())
}

pub(super) async fn describe_key(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = DescribeKeyInput {
        key_id: input.required_text("KeyId"),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
    };
    let key = service.describe_key(ctx, request).await?;
    let mut response = ObjectWriter::with_capacity(1024);
    response.object("KeyMetadata", |response| write_metadata(response, &key));
    Ok(response.finish())
}

pub(super) async fn list_keys(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let owner = |name: String| match name.as_str() {
        "SELF" => Some(ResourceOwner::Own),
        "OTHER_ACCOUNTS_VIA_RAM" => Some(ResourceOwner::OtherAccountsViaRam),
        _ => None,
    };
    let owners = input.texts("ResourceOwners").unwrap_or_default();
    let request = ListKeysInput { owners: owners.into_iter().filter_map(owner).collect(), page: page_request(input) };
    let page = service.list_keys(ctx, request).await?;
    let mut response = ObjectWriter::with_capacity(256 + 192 * page.items.len());
    // AWS KMS sends this member too, although the service model omits it.
    response.number("KeyCount", page.items.len() as u64);
    response.objects("Keys", &page.items, |response, key| {
        response.text("KeyId", &key.key_id.to_string()).text("KeyArn", &key.key_arn);
    });
    write_pagination(&mut response, &page);
    Ok(response.finish())
}

pub(super) async fn enable_key(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    service.enable_key(ctx, key_input(input)).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn disable_key(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    service.disable_key(ctx, key_input(input)).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn schedule_key_deletion(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = ScheduleKeyDeletionInput {
        key_id: input.required_text("KeyId"),
        wait_days: input.integer("PendingWindowInDays"),
    };
    let scheduled = service.schedule_key_deletion(ctx, request).await?;
    let mut response = ObjectWriter::new();
    response
        .text("KeyId", &scheduled.key_arn)
        .time_if("DeletionDate", scheduled.deletion_date)
        .text("KeyState", scheduled.state.name())
        .number("PendingWindowInDays", scheduled.wait_days.into());
    Ok(response.finish())
}

pub(super) async fn cancel_key_deletion(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let output = service.cancel_key_deletion(ctx, key_input(input)).await?;
    let mut response = ObjectWriter::new();
    response.text("KeyId", &output.key_arn);
    Ok(response.finish())
}

pub(super) async fn update_key_description(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = UpdateKeyDescriptionInput {
        key_id: input.required_text("KeyId"),
        description: input.required_text("Description"),
    };
    service.update_key_description(ctx, request).await?;
    Ok(EMPTY_BODY)
}

/// Writes the members of `KeyMetadata`.
pub fn write_metadata(response: &mut ObjectWriter, key: &KeyMetadata) {
    response
        .text("AWSAccountId", &key.account.to_string())
        .text("KeyId", &key.key_id.to_string())
        .text("Arn", &key.arn)
        .time("CreationDate", key.created)
        .boolean("Enabled", key.enabled)
        .text("Description", &key.description)
        .text("KeyUsage", key.usage.name())
        .text("KeyState", key.state.name())
        .time_if("DeletionDate", key.deletion_date)
        .time_if("ValidTo", key.expiration.and_then(Expiration::date))
        .text("Origin", key.origin.name());
    let stored = key.key_store.as_ref();
    if let Some(stored) = stored {
        response
            .text("CustomKeyStoreId", &stored.store.to_string())
            .text_if("CloudHsmClusterId", stored.cluster.as_deref());
    }
    response
        .text_if("ExpirationModel", key.expiration.map(|expiration| expiration.model().name()))
        .text("KeyManager", if key.aws_managed { "AWS" } else { "CUSTOMER" })
        .text("CustomerMasterKeySpec", key.spec.name())
        .text("KeySpec", key.spec.name());

    // In the model's order, `MacAlgorithms` comes later than the other algorithm lists.
    let is_mac = matches!(key.algorithms, Algorithms::Mac(_));
    if !is_mac {
        write_algorithms(response, key.algorithms);
    }
    response.boolean("MultiRegion", key.multi_region.is_some());
    if let Some(family) = &key.multi_region {
        response.object("MultiRegionConfiguration", |response| write_multi_region_configuration(response, family));
    }
    if let Some(days) = key.pending_deletion_window_days {
        response.number("PendingDeletionWindowInDays", days.into());
    }
    if is_mac {
        write_algorithms(response, key.algorithms);
    }

    if let Some(external) = stored.and_then(|stored| stored.xks_key_id.as_deref()) {
        response.object("XksKeyConfiguration", |response| {
            response.text("Id", external);
        });
    }
    if let Some(material) = key.current_material {
        response.text("CurrentKeyMaterialId", &material.to_string());
    }
}

fn write_multi_region_configuration(response: &mut ObjectWriter, family: &MultiRegionConfiguration) {
    fn write_related_key(response: &mut ObjectWriter, key: &RelatedKey) {
        response.text("Arn", &key.arn).text("Region", key.region.as_str());
    }
    response
        .text("MultiRegionKeyType", family.role.name())
        .object("PrimaryKey", |response| write_related_key(response, &family.primary))
        .objects("ReplicaKeys", &family.replicas, write_related_key);
}

#[cfg(test)]
mod tests;
