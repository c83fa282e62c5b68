//! The wire format of GetParametersForImport, ImportKeyMaterial and DeleteImportedKeyMaterial.

use keyrum_service::{
    DeleteImportedKeyMaterialInput, GetParametersForImportInput, ImportKeyMaterialInput, ImportedKeyMaterialOutput,
    Operations, RequestContext, ServiceError,
};
use keyrum_types::{ExpirationModel, ImportType, MaterialId, WrappingAlgorithm, WrappingKeySpec};

use super::{enum_value, public_blob, required_enum_value, writer_for};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn get_parameters_for_import(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = GetParametersForImportInput {
        key_id: input.required_text("KeyId"),
        algorithm: required_enum_value(input, "WrappingAlgorithm", WrappingAlgorithm::from_name),
        spec: required_enum_value(input, "WrappingKeySpec", WrappingKeySpec::from_name),
    };
    let output = service.get_parameters_for_import(ctx, request).await?;
    let mut response = writer_for(output.token.len() + output.public_key.len());
    response
        .text("KeyId", &output.key_arn)
        .blob("ImportToken", &output.token)
        .blob("PublicKey", &output.public_key)
        .time("ParametersValidTo", output.valid_to);
    Ok(response.finish())
}

pub(super) async fn import_key_material(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = ImportKeyMaterialInput {
        key_id: input.required_text("KeyId"),
        token: public_blob(input, "ImportToken").unwrap_or_default(),
        wrapped: public_blob(input, "EncryptedKeyMaterial").unwrap_or_default(),
        valid_to: input.time("ValidTo"),
        model: enum_value(input, "ExpirationModel", ExpirationModel::from_name),
        import_type: enum_value(input, "ImportType", ImportType::from_name),
        material: enum_value(input, "KeyMaterialId", MaterialId::from_hex),
        description: input.text("KeyMaterialDescription"),
    };
    Ok(material_response(&service.import_key_material(ctx, request).await?))
}

pub(super) async fn delete_imported_key_material(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = DeleteImportedKeyMaterialInput {
        key_id: input.required_text("KeyId"),
        material: enum_value(input, "KeyMaterialId", MaterialId::from_hex),
    };
    Ok(material_response(&service.delete_imported_key_material(ctx, request).await?))
}

fn material_response(output: &ImportedKeyMaterialOutput) -> Vec<u8> {
    let mut response = ObjectWriter::new();
    response.text("KeyId", &output.key_arn);
    if let Some(material) = output.material {
        response.text("KeyMaterialId", &material.to_string());
    }
    response.finish()
}
