//! The wire format of Encrypt, Decrypt, ReEncrypt, GenerateDataKey, GenerateDataKeyWithoutPlaintext and GenerateRandom.

use keyrum_service::{
    DataKeySpec, DecryptInput, EncryptInput, GenerateDataKeyInput, GenerateRandomInput, Operations, ReEncryptInput,
    RecipientInput, RequestContext, ServiceError,
};
use keyrum_types::MaterialId;

use super::{
    encryption_algorithm, ignores_ciphertext, public_blob, recipient, write_secret, write_secret_for_recipient,
    writer_for,
};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn encrypt(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request = EncryptInput {
        key_id: input.required_text("KeyId"),
        plaintext: input.blob("Plaintext").unwrap_or_default(),
        context: input.map("EncryptionContext").unwrap_or_default(),
        algorithm: encryption_algorithm(input, "EncryptionAlgorithm"),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    };
    let encrypted = service.encrypt(ctx, request).await?;
    let mut response = writer_for(encrypted.ciphertext.len());
    response
        .blob("CiphertextBlob", &encrypted.ciphertext)
        .text("KeyId", &encrypted.key_arn)
        .text("EncryptionAlgorithm", encrypted.algorithm.name());
    Ok(response.finish())
}

pub(super) async fn decrypt(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request = DecryptInput {
        ciphertext: public_blob(input, "CiphertextBlob"),
        context: input.map("EncryptionContext").unwrap_or_default(),
        key_id: input.text("KeyId"),
        algorithm: encryption_algorithm(input, "EncryptionAlgorithm"),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        recipient: recipient(input),
        dry_run: input.boolean("DryRun").unwrap_or(false),
        ignore_ciphertext: ignores_ciphertext(input),
    };
    let decrypted = service.decrypt(ctx, request).await?;
    let mut response = writer_for(decrypted.plaintext.bytes());
    response.text("KeyId", &decrypted.key_arn);
    write_secret(&mut response, "Plaintext", &decrypted.plaintext);
    response.text("EncryptionAlgorithm", decrypted.algorithm.name());
    write_secret_for_recipient(&mut response, &decrypted.plaintext);
    write_material_id(&mut response, "KeyMaterialId", decrypted.material);
    response.text("KeyOrigin", decrypted.origin.name());
    Ok(response.finish())
}

pub(super) async fn re_encrypt(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request = ReEncryptInput {
        ciphertext: public_blob(input, "CiphertextBlob"),
        source_context: input.map("SourceEncryptionContext").unwrap_or_default(),
        source_key_id: input.text("SourceKeyId"),
        source_algorithm: encryption_algorithm(input, "SourceEncryptionAlgorithm"),
        destination_key_id: input.required_text("DestinationKeyId"),
        destination_context: input.map("DestinationEncryptionContext").unwrap_or_default(),
        destination_algorithm: encryption_algorithm(input, "DestinationEncryptionAlgorithm"),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        dry_run: input.boolean("DryRun").unwrap_or(false),
        ignore_ciphertext: ignores_ciphertext(input),
    };
    let output = service.re_encrypt(ctx, request).await?;

    let mut response = writer_for(output.ciphertext.len());
    response
        .blob("CiphertextBlob", &output.ciphertext)
        .text("SourceKeyId", &output.source_key_arn)
        .text("KeyId", &output.key_arn)
        .text("SourceEncryptionAlgorithm", output.source_algorithm.name())
        .text("DestinationEncryptionAlgorithm", output.destination_algorithm.name());
    write_material_id(&mut response, "SourceKeyMaterialId", output.source_material);
    write_material_id(&mut response, "DestinationKeyMaterialId", output.destination_material);
    response
        .text("SourceKeyOrigin", output.source_origin.name())
        .text("DestinationKeyOrigin", output.destination_origin.name());
    Ok(response.finish())
}

pub(super) async fn generate_data_key(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let recipient = recipient(input);
    let request = data_key_input(input, recipient);
    let output = service.generate_data_key(ctx, request).await?;
    let mut response = writer_for(output.ciphertext.len() + output.plaintext.bytes());
    response.blob("CiphertextBlob", &output.ciphertext);
    write_secret(&mut response, "Plaintext", &output.plaintext);
    response.text("KeyId", &output.key_arn);
    write_secret_for_recipient(&mut response, &output.plaintext);
    write_material_id(&mut response, "KeyMaterialId", output.material);
    response.text("KeyOrigin", output.origin.name());
    Ok(response.finish())
}

pub(super) async fn generate_data_key_without_plaintext(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = data_key_input(input, None);
    let output = service.generate_data_key_without_plaintext(ctx, request).await?;
    let mut response = writer_for(output.ciphertext.len());
    response.blob("CiphertextBlob", &output.ciphertext).text("KeyId", &output.key_arn);
    write_material_id(&mut response, "KeyMaterialId", output.material);
    response.text("KeyOrigin", output.origin.name());
    Ok(response.finish())
}

pub(super) async fn generate_random(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = GenerateRandomInput {
        number_of_bytes: number_of_bytes(input),
        custom_key_store_id: input.text("CustomKeyStoreId"),
        recipient: recipient(input),
    };
    let random = service.generate_random(ctx, request).await?;
    let mut response = writer_for(random.bytes());
    write_secret(&mut response, "Plaintext", &random);
    write_secret_for_recipient(&mut response, &random);
    Ok(response.finish())
}

/// Writes the ID of the key material that was used. The member is omitted for keys that cannot have several versions.
fn write_material_id(response: &mut ObjectWriter, name: &'static str, material: Option<MaterialId>) {
    if let Some(material) = material {
        response.text(name, &material.to_string());
    }
}

fn data_key_input(input: &mut Fields<'_>, recipient: Option<RecipientInput>) -> GenerateDataKeyInput {
    let spec = |name: String| match name.as_str() {
        "AES_256" => Some(DataKeySpec::Aes256),
        "AES_128" => Some(DataKeySpec::Aes128),
        _ => None,
    };
    GenerateDataKeyInput {
        key_id: input.required_text("KeyId"),
        context: input.map("EncryptionContext").unwrap_or_default(),
        number_of_bytes: number_of_bytes(input),
        spec: input.text("KeySpec").and_then(spec),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        recipient,
        dry_run: input.boolean("DryRun").unwrap_or(false),
    }
}

fn number_of_bytes(input: &mut Fields<'_>) -> Option<u32> {
    input.integer("NumberOfBytes").and_then(|bytes| u32::try_from(bytes).ok())
}
