//! The rules of grants that lab scripts cannot test. The scripts `crates/sim/tests/scenarios/operations/grant-*.toml`
//! test the others.

use std::collections::BTreeSet;

use aws_sdk_kms::operation::create_grant::builders::CreateGrantFluentBuilder;
use aws_sdk_kms::types::{GrantConstraints, GrantListEntry, GrantOperation};
use keyrum_tests::sdk::{self, FIRST_REGION, assert_api_error};
use keyrum_tests::shared_dev;

use crate::api::test_account::TestAccount;

impl TestAccount {
    /// Returns an unsent CreateGrant request that allows the user `ada` to encrypt.
    fn grant_request(&self, key: &str) -> CreateGrantFluentBuilder {
        let call = self.kms.create_grant().key_id(key);
        call.grantee_principal(self.principal("user/ada")).operations(GrantOperation::Encrypt)
    }
}

/// Sends a CreateGrant request and returns the grant's ID.
async fn send_grant(call: CreateGrantFluentBuilder) -> String {
    call.send().await.unwrap().grant_id.unwrap()
}

fn grant_ids(grants: &[GrantListEntry]) -> BTreeSet<String> {
    grants.iter().map(|grant| grant.grant_id().unwrap().to_owned()).collect()
}

/// Catches a filter by service principal that lists other grants, and a creation date with a fraction of a second.
#[tokio::test]
async fn grants_are_filtered_by_service_principal() {
    let account = TestAccount::on_shared_dev("grants").await;
    let key = account.new_key().await;
    send_grant(account.grant_request(&key.id)).await;
    let source = GrantConstraints::builder().source_arn(account.arn("key/x"));
    let call = account.kms.create_grant().key_id(&key.id);
    let call = call
        .grantee_service_principal("sqs.amazonaws.com")
        .retiring_service_principal("s3.amazonaws.com")
        .operations(GrantOperation::GenerateDataKey)
        .constraints(source.build());
    let id = send_grant(call).await;
    let call = account.kms.list_grants().key_id(&key.id);
    let call = call.grantee_service_principal("sqs.amazonaws.com");
    let [entry] = &call.send().await.unwrap().grants.unwrap()[..] else {
        panic!("expected exactly one grant for this service");
    };
    assert_eq!(entry.grant_id(), Some(&*id));
    assert_eq!(entry.creation_date().unwrap().subsec_nanos(), 0);
}

/// Catches a retiring principal in another account that cannot list or retire its grant.
#[tokio::test]
async fn a_retiring_principal_in_another_account_retires_its_grant() {
    let account = TestAccount::on_shared_dev("ends of grants").await;
    let other_account = TestAccount::on_shared_dev("a friend of grants").await;
    let key = account.new_key().await;
    let other_root = other_account.principal("root");
    let call = account.grant_request(&key.id);
    let id = send_grant(call.retiring_principal(&other_root)).await;
    let retirable = other_account.kms.list_retirable_grants();
    let retirable = retirable.retiring_principal(&other_root);
    let listed = retirable.clone().send().await.unwrap();
    assert_eq!(grant_ids(listed.grants()), [id.clone()].into());
    assert_eq!(listed.grants()[0].key_id(), Some(&*key.arn));

    let retire = other_account.kms.retire_grant();
    let retire = retire.key_id(&key.arn).grant_id(&id);
    retire.clone().send().await.unwrap();
    assert!(retirable.send().await.unwrap().grants().is_empty());
    let denied = sdk::hidden_key_message(&other_root, "RetireGrant");
    assert_api_error(retire.send().await, "AccessDeniedException", &denied);
}

/// Catches a page that omits or repeats a grant.
#[tokio::test]
async fn grants_are_paginated() {
    let account = TestAccount::on_shared_dev("pages of grants").await;
    let (key, other) = (account.new_key().await, account.new_key().await);
    let rita = account.principal("user/rita");
    let mut created_ids = BTreeSet::new();
    // The first key gets more grants than the default page size of 50. The other key gets the remaining three.
    let grants_on_key = 57;
    for number in 0..60 {
        let key = if number < grants_on_key { &key } else { &other };
        let call = account.grant_request(&key.id).retiring_principal(&rita);
        created_ids.insert(send_grant(call).await);
    }
    let first_page = account.kms.list_grants().key_id(&key.id).send().await.unwrap();
    assert_eq!((first_page.grants().len(), first_page.truncated()), (50, true));
    // Any node accepts a marker from any other node.
    let nodes = &shared_dev().await.regions[FIRST_REGION].nodes;
    let node_clients: Vec<_> = nodes.iter().map(|node| TestAccount::at(&node.api, "pages of grants")).collect();
    let (mut on_key, mut retirable) = (BTreeSet::new(), BTreeSet::new());
    let (mut marker, mut retirable_marker) = (None, None);
    for account in node_clients.iter().cycle() {
        let call = account.kms.list_grants().key_id(&key.id).limit(20);
        let page = call.set_marker(marker).send().await.unwrap();
        assert_eq!(page.truncated(), page.next_marker().is_some());
        for id in grant_ids(page.grants()) {
            assert!(on_key.insert(id), "a grant was listed twice");
        }
        let call = account.kms.list_retirable_grants().retiring_principal(&rita).limit(20);
        let all = call.set_marker(retirable_marker).send().await.unwrap();
        for grant in all.grants() {
            let (id, last) = (grant.grant_id().unwrap(), retirable.last());
            let in_order = last.is_none_or(|last: &String| last.as_str() < id);
            assert!(in_order, "the grants are not sorted by ID at {id}");
            retirable.insert(id.to_owned());
        }
        (marker, retirable_marker) = (page.next_marker, all.next_marker);
        if marker.is_none() {
            break;
        }
    }
    assert_eq!((on_key.len(), &retirable, retirable_marker), (grants_on_key, &created_ids, None));
    let call = account.kms.list_retirable_grants();
    let call = call.retiring_principal(&rita).limit(1000);
    assert_eq!(call.send().await.unwrap().grants().len(), retirable.len());
}
