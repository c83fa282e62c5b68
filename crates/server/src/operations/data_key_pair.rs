//! The wire format of GenerateDataKeyPair and GenerateDataKeyPairWithoutPlaintext.

use keyrum_service::{
    GenerateDataKeyPairInput, GenerateDataKeyPairOutput, Operations, RecipientInput, RequestContext, ServiceError,
};
use keyrum_types::DataKeyPairSpec;

use super::{recipient, required_enum_value, write_secret, write_secret_for_recipient, writer_for};
use crate::protocol::fields::Fields;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn generate_data_key_pair(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let recipient = recipient(input);
    let request = pair_input(input, recipient);
    let output = service.generate_data_key_pair(ctx, request).await?;
    let with_plaintext = true;
    Ok(pair_response(&output, with_plaintext))
}

pub(super) async fn generate_data_key_pair_without_plaintext(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = pair_input(input, None);
    let output = service.generate_data_key_pair_without_plaintext(ctx, request).await?;
    let with_plaintext = false;
    Ok(pair_response(&output, with_plaintext))
}

fn pair_input(input: &mut Fields<'_>, recipient: Option<RecipientInput>) -> GenerateDataKeyPairInput {
    GenerateDataKeyPairInput {
        key_id: input.required_text("KeyId"),
        context: input.map("EncryptionContext").unwrap_or_default(),
        spec: required_enum_value(input, "KeyPairSpec", DataKeyPairSpec::from_name),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        recipient,
        dry_run: input.boolean("DryRun").unwrap_or(false),
    }
}

fn pair_response(output: &GenerateDataKeyPairOutput, with_plaintext: bool) -> Vec<u8> {
    let blobs = [&output.private_key_ciphertext, &output.public_key];
    let bytes: usize = blobs.iter().map(|blob| blob.len()).sum();
    let mut response = writer_for(bytes + output.private_key.bytes());
    response.blob("PrivateKeyCiphertextBlob", &output.private_key_ciphertext);
    if with_plaintext {
        write_secret(&mut response, "PrivateKeyPlaintext", &output.private_key);
    }
    response
        .blob("PublicKey", &output.public_key)
        .text("KeyId", &output.key_arn)
        .text("KeyPairSpec", output.spec.name());
    if with_plaintext {
        write_secret_for_recipient(&mut response, &output.private_key);
    }
    response.text("KeyMaterialId", &output.material.to_string());
    response.text("KeyOrigin", output.origin.name());
    response.finish()
}
