//! The wire format of EnableKeyRotation, DisableKeyRotation, GetKeyRotationStatus, RotateKeyOnDemand and
//! ListKeyRotations.

use keyrum_service::{
    EnableKeyRotationInput, Expiration, GetKeyRotationStatusOutput, IncludeKeyMaterial, KeyMaterialState,
    ListKeyRotationsInput, Operations, RequestContext, RotationEntry, ServiceError,
};
use keyrum_types::RotationDays;

use super::{EMPTY_BODY, key_input, page_request, write_pagination};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn enable_key_rotation(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = EnableKeyRotationInput {
        key_id: input.required_text("KeyId"),
        period: input.integer("RotationPeriodInDays").and_then(|days| RotationDays::new(days).ok()),
    };
    service.enable_key_rotation(ctx, request).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn disable_key_rotation(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    service.disable_key_rotation(ctx, key_input(input)).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn rotate_key_on_demand(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let rotated = service.rotate_key_on_demand(ctx, key_input(input)).await?;
    let mut response = ObjectWriter::new();
    response.text("KeyId", &rotated.key_arn);
    Ok(response.finish())
}

pub(super) async fn get_key_rotation_status(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let status = service.get_key_rotation_status(ctx, key_input(input)).await?;
    Ok(status_response(&status))
}

fn status_response(status: &GetKeyRotationStatusOutput) -> Vec<u8> {
    let mut response = ObjectWriter::new();
    response.boolean("KeyRotationEnabled", status.automatic.is_some()).text("KeyId", &status.key_arn);
    if let Some(automatic) = &status.automatic {
        response
            .number("RotationPeriodInDays", automatic.period.days().into())
            .time("NextRotationDate", automatic.next);
    }
    response.time_if("OnDemandRotationStartDate", status.on_demand_started);
    response.finish()
}

pub(super) async fn list_key_rotations(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let include = |name: String| match name.as_str() {
        "ROTATIONS_ONLY" => Some(IncludeKeyMaterial::RotationsOnly),
        "ALL_KEY_MATERIAL" => Some(IncludeKeyMaterial::All),
        _ => None,
    };
    let request = ListKeyRotationsInput {
        key_id: input.required_text("KeyId"),
        include: input.text("IncludeKeyMaterial").and_then(include),
        page: page_request(input),
    };
    let page = service.list_key_rotations(ctx, request).await?;
    let mut response = ObjectWriter::with_capacity(256 + 320 * page.items.len());
    response.objects("Rotations", &page.items, write_rotation);
    write_pagination(&mut response, &page);
    Ok(response.finish())
}

fn write_rotation(response: &mut ObjectWriter, entry: &RotationEntry) {
    response.text("KeyId", &entry.key_arn).text("KeyMaterialId", &entry.material.to_string());

    let import = entry.import.as_ref();
    let expiration = import.and_then(|import| import.expiration);
    if let Some(import) = import {
        response.text_if("KeyMaterialDescription", import.description.as_deref()).text(
            "ImportState",
            // Only material that is currently imported has an expiration model.
            match expiration {
                Some(_) => "IMPORTED",
                None => "PENDING_IMPORT",
            },
        );
    }

    response
        .text(
            "KeyMaterialState",
            match entry.state {
                KeyMaterialState::Current => "CURRENT",
                KeyMaterialState::NonCurrent => "NON_CURRENT",
                KeyMaterialState::PendingRotation => "PENDING_ROTATION",
                KeyMaterialState::PendingImportAndRotation => "PENDING_MULTI_REGION_IMPORT_AND_ROTATION",
            },
        )
        .text_if("ExpirationModel", expiration.map(|expiration| expiration.model().name()))
        .time_if("ValidTo", expiration.and_then(Expiration::date));
    if let Some((at, kind)) = entry.rotation {
        response.time("RotationDate", at).text("RotationType", kind.name());
    }
}

#[cfg(test)]
mod tests {
    use keyrum_service::ImportEntry;
    use keyrum_state::AutomaticRotation;
    use keyrum_types::{MaterialId, RotationKind, UnixMillis};

    use super::*;

    const ARN: &str = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

    /// Catches a rotation status whose members or member order differ from those of AWS KMS.
    #[test]
    fn the_rotation_status_matches_aws() {
        let mut status =
            GetKeyRotationStatusOutput { key_arn: ARN.to_owned(), automatic: None, on_demand_started: None };
        let to_json = |status: &_| String::from_utf8(status_response(status)).unwrap();
        let disabled = format!(r#"{{"KeyRotationEnabled":false,"KeyId":"{ARN}"}}"#);
        assert_eq!(to_json(&status), disabled);
        status.automatic =
            Some(AutomaticRotation { period: RotationDays::DEFAULT, next: UnixMillis(1_820_748_697_616) });
        let enabled_prefix = format!(
            r#"{{"KeyRotationEnabled":true,"KeyId":"{ARN}","RotationPeriodInDays":365,"NextRotationDate":1820748697.616"#
        );
        assert_eq!(to_json(&status), format!("{enabled_prefix}}}"));
        status.on_demand_started = Some(UnixMillis(1_789_212_697_616));
        let running = format!(r#"{enabled_prefix},"OnDemandRotationStartDate":1789212697.616}}"#);
        assert_eq!(to_json(&status), running);
    }

    /// Catches a rotation entry whose members or member order differ from those of AWS KMS.
    #[test]
    fn rotation_entries_match_aws() {
        let entry = |byte, state, rotation| RotationEntry {
            key_arn: ARN.to_owned(),
            material: MaterialId([byte; 32]),
            state,
            rotation,
            import: None,
        };
        let entries = [
            entry(0xa1, KeyMaterialState::NonCurrent, None),
            entry(0xb2, KeyMaterialState::Current, Some((UnixMillis(1_789_212_697_616), RotationKind::OnDemand))),
            entry(0xc3, KeyMaterialState::PendingRotation, None),
        ];
        let imported = |description: Option<&str>, expiration| {
            Some(ImportEntry { description: description.map(str::to_owned), expiration })
        };
        let mut entries = entries.to_vec();
        entries.push(RotationEntry {
            import: imported(Some("first material"), None),
            ..entry(0xd4, KeyMaterialState::NonCurrent, None)
        });
        entries.push(RotationEntry {
            import: imported(None, Some(Expiration::At(UnixMillis(1_789_299_097_616)))),
            ..entry(0xe5, KeyMaterialState::PendingRotation, None)
        });
        let mut response = ObjectWriter::new();
        response.objects("Rotations", &entries, write_rotation);
        let id = |byte: &str| byte.repeat(32);
        let expected = format!(
            r#"{{"Rotations":[{{"KeyId":"{ARN}","KeyMaterialId":"{}","KeyMaterialState":"NON_CURRENT"}},{{"KeyId":"{ARN}","KeyMaterialId":"{}","KeyMaterialState":"CURRENT","RotationDate":1789212697.616,"RotationType":"ON_DEMAND"}},{{"KeyId":"{ARN}","KeyMaterialId":"{}","KeyMaterialState":"PENDING_ROTATION"}},{{"KeyId":"{ARN}","KeyMaterialId":"{}","KeyMaterialDescription":"first material","ImportState":"PENDING_IMPORT","KeyMaterialState":"NON_CURRENT"}},{{"KeyId":"{ARN}","KeyMaterialId":"{}","ImportState":"IMPORTED","KeyMaterialState":"PENDING_ROTATION","ExpirationModel":"KEY_MATERIAL_EXPIRES","ValidTo":1789299097.616}}]}}"#,
            id("a1"),
            id("b2"),
            id("c3"),
            id("d4"),
            id("e5"),
        );
        assert_eq!(String::from_utf8(response.finish()).unwrap(), expected);
    }
}
