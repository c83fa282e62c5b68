//! The wire format of CreateGrant, ListGrants, ListRetirableGrants, RetireGrant and RevokeGrant.

use keyrum_service::{
    CreateGrantInput, GrantEntry, ListGrantsInput, ListRetirableGrantsInput, Operations, Page, RequestContext,
    RetireGrantInput, RevokeGrantInput, ServiceError,
};
use keyrum_state::{GrantConstraints, GrantPrincipal};
use keyrum_types::{GrantOperation, UnixMillis};

use super::{EMPTY_BODY, page_request, write_pagination};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn create_grant(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let operations = input.texts("Operations").unwrap_or_default();
    let operation = |name: &String| {
        GrantOperation::from_name(name)
            .expect("the validator accepts only the model's values, and Keyrum knows all of them")
    };
    let request = CreateGrantInput {
        key_id: input.required_text("KeyId"),
        grantee: input.text("GranteePrincipal"),
        grantee_service: input.text("GranteeServicePrincipal"),
        retiring: input.text("RetiringPrincipal"),
        retiring_service: input.text("RetiringServicePrincipal"),
        operations: operations.iter().map(operation).collect(),
        constraints: constraints(input),
        name: input.text("Name"),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    };

    // The `lag` fault simulates eventual consistency, from which a request with a grant token is exempt. Only the
    // presence of a token matters here.
    let has_token = input.texts("GrantTokens").is_some_and(|tokens| !tokens.is_empty());
    let created = service.create_grant(&ctx.with_token(has_token), request).await?;

    let mut response = ObjectWriter::new();
    response.text("GrantToken", &created.token).text("GrantId", &created.id.to_string());
    response.text("KeyOrigin", created.origin.name());
    Ok(response.finish())
}

fn constraints(input: &mut Fields<'_>) -> GrantConstraints {
    let fields = input.structure("Constraints");
    fields.map_or_else(GrantConstraints::default, |mut fields| GrantConstraints {
        context_equals: fields.map("EncryptionContextEquals"),
        context_subset: fields.map("EncryptionContextSubset"),
        source_arn: fields.text("SourceArn"),
    })
}

pub(super) async fn list_grants(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request = ListGrantsInput {
        key_id: input.required_text("KeyId"),
        grant_id: input.text("GrantId"),
        grantee: input.text("GranteePrincipal"),
        grantee_service: input.text("GranteeServicePrincipal"),
        page: page_request(input),
    };
    Ok(grants_response(&service.list_grants(ctx, request).await?))
}

pub(super) async fn list_retirable_grants(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = ListRetirableGrantsInput {
        retiring: input.text("RetiringPrincipal"),
        retiring_service: input.text("RetiringServicePrincipal"),
        page: page_request(input),
    };
    Ok(grants_response(&service.list_retirable_grants(ctx, request).await?))
}

pub(super) async fn retire_grant(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = RetireGrantInput {
        token: input.text("GrantToken"),
        key_arn: input.text("KeyId"),
        grant_id: input.text("GrantId"),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    };
    service.retire_grant(ctx, request).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn revoke_grant(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = RevokeGrantInput {
        key_id: input.required_text("KeyId"),
        grant_id: input.required_text("GrantId"),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    };
    service.revoke_grant(ctx, request).await?;
    Ok(EMPTY_BODY)
}

fn grants_response(page: &Page<GrantEntry>) -> Vec<u8> {
    let mut response = ObjectWriter::with_capacity(256 + 512 * page.items.len());
    // AWS KMS sends this member too, although the service model omits it.
    response.number("GrantCount", page.items.len() as u64);
    response.objects("Grants", &page.items, write_grant);
    write_pagination(&mut response, page);
    response.finish()
}

fn write_grant(response: &mut ObjectWriter, entry: &GrantEntry) {
    let grant = &entry.grant;
    let terms = &grant.terms;
    let aws_principal = |principal: Option<&GrantPrincipal>| match principal {
        Some(GrantPrincipal::Aws(arn)) => Some(arn.clone()),
        Some(GrantPrincipal::Service(_)) | None => None,
    };
    let service_principal = |principal: Option<&GrantPrincipal>| match principal {
        Some(GrantPrincipal::Service(name)) => Some(name.clone()),
        Some(GrantPrincipal::Aws(_)) | None => None,
    };
    let grantee = Some(&terms.grantee);
    let retiring = terms.retiring.as_ref();

    // List the operations in the model's order, regardless of their order in the request.
    let mut operations = terms.operations.clone();
    operations.sort_unstable();
    response
        .text("KeyId", &entry.key_arn)
        .text("GrantId", &grant.id.to_string())
        .text("Name", terms.name.as_deref().unwrap_or_default())
        // AWS KMS returns whole seconds here.
        .time("CreationDate", UnixMillis(grant.created.0 / 1000 * 1000))
        .text_if("GranteePrincipal", aws_principal(grantee).as_deref())
        .text_if("RetiringPrincipal", aws_principal(retiring).as_deref())
        .text("IssuingAccount", &entry.issuer_arn)
        .texts("Operations", operations.iter().map(|o| o.name()));

    let GrantConstraints { context_equals, context_subset, source_arn } = &terms.constraints;
    if terms.constraints != GrantConstraints::default() {
        response.object("Constraints", |response| {
            if let Some(context) = context_subset {
                response.map("EncryptionContextSubset", context);
            }
            if let Some(context) = context_equals {
                response.map("EncryptionContextEquals", context);
            }
            response.text_if("SourceArn", source_arn.as_deref());
        });
    }

    response
        .text_if("GranteeServicePrincipal", service_principal(grantee).as_deref())
        .text_if("RetiringServicePrincipal", service_principal(retiring).as_deref());
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keyrum_state::{Grant, GrantTerms, KeyRef};
    use keyrum_types::{GrantId, KeyId};

    use super::*;

    /// Catches a grant entry whose members or member order differ from those of AWS KMS.
    #[test]
    fn grant_entries_match_aws() {
        let account = "111122223333".parse().unwrap();
        let aws = |name: &str| GrantPrincipal::Aws(format!("arn:aws:iam::111122223333:{name}"));
        let mut grant = Grant {
            key: KeyRef { account, id: KeyId::single_region([1; 16]) },
            id: GrantId([0xa1; 32]),
            issuer: account,
            created: UnixMillis(1_789_212_697_616),
            terms: GrantTerms {
                name: None,
                grantee: aws("role/r"),
                retiring: None,
                operations: vec![GrantOperation::Encrypt, GrantOperation::Decrypt],
                constraints: GrantConstraints::default(),
            },
        };
        let to_json = |grant: &Grant| {
            let mut response = ObjectWriter::new();
            let entry = GrantEntry {
                key_arn: "KEY".to_owned(),
                issuer_arn: "ISSUER".to_owned(),
                grant: Arc::new(grant.clone()),
            };
            response.objects("Grants", &[entry], write_grant);
            String::from_utf8(response.finish()).unwrap()
        };
        let id = "a1".repeat(32);
        let plain = format!(
            r#"{{"Grants":[{{"KeyId":"KEY","GrantId":"{id}","Name":"","CreationDate":1789212697.000,"GranteePrincipal":"arn:aws:iam::111122223333:role/r","IssuingAccount":"ISSUER","Operations":["Decrypt","Encrypt"]}}]}}"#
        );
        assert_eq!(to_json(&grant), plain);
        grant.terms.name = Some("n".to_owned());
        grant.terms.grantee = GrantPrincipal::Service("sqs.us-east-1.amazonaws.com".to_owned());
        grant.terms.retiring = Some(aws("root"));
        grant.terms.constraints = GrantConstraints {
            context_equals: Some([("a\"".to_owned(), "1".to_owned())].into()),
            context_subset: Some([("b".to_owned(), "2".to_owned()), ("c".into(), "3".into())].into()),
            source_arn: Some("SOURCE".to_owned()),
        };
        let full = format!(
            r#"{{"Grants":[{{"KeyId":"KEY","GrantId":"{id}","Name":"n","CreationDate":1789212697.000,"RetiringPrincipal":"arn:aws:iam::111122223333:root","IssuingAccount":"ISSUER","Operations":["Decrypt","Encrypt"],"Constraints":{{"EncryptionContextSubset":{{"b":"2","c":"3"}},"EncryptionContextEquals":{{"a\"":"1"}},"SourceArn":"SOURCE"}},"GranteeServicePrincipal":"sqs.us-east-1.amazonaws.com"}}]}}"#
        );
        assert_eq!(to_json(&grant), full);
    }
}
