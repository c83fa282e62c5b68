//! The wire format of the operations on custom key stores.

use keyrum_service::{
    DescribeCustomKeyStoresInput, KeyStoreEntry, KeyStoreInput, Operations, ProxyCredential, RequestContext,
    ServiceError,
};
use keyrum_state::KeyStoreBackend;
use keyrum_types::{KeyStoreType, XksProxyConnectivity};
use zeroize::Zeroizing;

use super::{enum_value, page_request, write_pagination};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

/// Returns the parameters that CreateCustomKeyStore and UpdateCustomKeyStore have in common.
fn common_input(input: &mut Fields<'_>) -> KeyStoreInput {
    let credential = input.structure("XksProxyAuthenticationCredential");
    KeyStoreInput {
        cluster: input.text("CloudHsmClusterId"),
        password: input.text("KeyStorePassword").map(Zeroizing::new),
        connectivity: enum_value(input, "XksProxyConnectivity", XksProxyConnectivity::from_name),
        endpoint: input.text("XksProxyUriEndpoint"),
        path: input.text("XksProxyUriPath"),
        credential: credential.map(|mut credential| ProxyCredential {
            access_key_id: credential.required_text("AccessKeyId"),
            secret: Zeroizing::new(credential.required_text("RawSecretAccessKey").into_bytes()),
        }),
        vpc_service: input.text("XksProxyVpcEndpointServiceName"),
        vpc_service_owner: input.text("XksProxyVpcEndpointServiceOwner"),
        ..KeyStoreInput::default()
    }
}

/// Returns `{}`, which AWS KMS sends for key store operations without output.
fn empty_object() -> OperationResult {
    Ok(ObjectWriter::new().finish())
}

pub(super) async fn create(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request = KeyStoreInput {
        name: Some(input.required_text("CustomKeyStoreName")),
        kind: enum_value(input, "CustomKeyStoreType", KeyStoreType::from_name),
        trust_anchor: input.text("TrustAnchorCertificate"),
        ..common_input(input)
    };
    let id = service.create_custom_key_store(ctx, request).await?;
    let mut response = ObjectWriter::new();
    response.text("CustomKeyStoreId", &id.to_string());
    Ok(response.finish())
}

pub(super) async fn update(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let id = input.required_text("CustomKeyStoreId");
    let request = KeyStoreInput { name: input.text("NewCustomKeyStoreName"), ..common_input(input) };
    service.update_custom_key_store(ctx, &id, request).await?;
    empty_object()
}

pub(super) async fn connect(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let id = input.required_text("CustomKeyStoreId");
    service.connect_custom_key_store(ctx, &id).await?;
    empty_object()
}

pub(super) async fn disconnect(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let id = input.required_text("CustomKeyStoreId");
    service.disconnect_custom_key_store(ctx, &id).await?;
    empty_object()
}

pub(super) async fn delete(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let id = input.required_text("CustomKeyStoreId");
    service.delete_custom_key_store(ctx, &id).await?;
    empty_object()
}

pub(super) async fn describe(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request = DescribeCustomKeyStoresInput {
        id: input.text("CustomKeyStoreId"),
        name: input.text("CustomKeyStoreName"),
        page: page_request(input),
    };
    let page = service.describe_custom_key_stores(ctx, request).await?;
    let mut response = ObjectWriter::with_capacity(256 + 512 * page.items.len());
    response.objects("CustomKeyStores", &page.items, write_key_store);
    write_pagination(&mut response, &page);
    Ok(response.finish())
}

fn write_key_store(response: &mut ObjectWriter, store: &KeyStoreEntry) {
    response.text("CustomKeyStoreId", &store.id.to_string()).text("CustomKeyStoreName", &store.name);
    if let KeyStoreBackend::Cluster(cluster) = &store.backend {
        response.text("CloudHsmClusterId", &cluster.id).text("TrustAnchorCertificate", &cluster.trust_anchor);
    }
    response
        .text("ConnectionState", store.connection.name())
        .text_if("ConnectionErrorCode", store.failure.map(|why| why.name()))
        .time("CreationDate", store.created)
        .text("CustomKeyStoreType", store.backend.kind().name());
    if let KeyStoreBackend::Proxy(proxy) = &store.backend {
        let service = proxy.vpc_service.as_ref();
        response.object("XksProxyConfiguration", |response| {
            response
                .text("Connectivity", proxy.connectivity.name())
                .text("AccessKeyId", &proxy.access_key_id)
                .text("UriEndpoint", &proxy.endpoint)
                .text("UriPath", &proxy.path)
                .text_if("VpcEndpointServiceName", service.map(|service| &*service.name))
                .text_if("VpcEndpointServiceOwner", service.map(|service| &*service.owner));
        });
    }
}
