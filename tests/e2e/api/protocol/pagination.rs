//! Pagination of the list operations.

use std::collections::BTreeSet;

use keyrum_tests::sdk::assert_api_error;
use keyrum_types::ManagedService;
use tokio::task::JoinSet;

use crate::api::test_account::{TestAccount, tag};

/// Catches ListKeys pages that omit or repeat keys, and a default page size that differs from AWS KMS.
#[tokio::test]
async fn keys_are_paginated() {
    let account = TestAccount::on_shared_dev("pages of keys").await;
    // Create 120 keys, more than the default page size of 100.
    let mut tasks = JoinSet::new();
    for _ in 0..8 {
        let kms = account.kms.clone();
        tasks.spawn(async move {
            let mut ids = Vec::new();
            for _ in 0..15 {
                let response = kms.create_key().send().await.unwrap();
                ids.push(response.key_metadata().unwrap().key_id().to_owned());
            }
            ids
        });
    }
    let created: BTreeSet<String> = tasks.join_all().await.into_iter().flatten().collect();
    assert_eq!(created.len(), 120);

    let first_page = account.kms.list_keys().send().await.unwrap();
    assert_eq!((first_page.keys().len(), first_page.truncated()), (100, true));
    for limit in [1, 7, 119, 120, 1000] {
        let mut seen = BTreeSet::new();
        let mut marker = None;
        let mut pages = 0;
        loop {
            let page = account.kms.list_keys().limit(limit).set_marker(marker).send().await.unwrap();
            assert!(page.keys().len() <= usize::try_from(limit).unwrap());
            assert_eq!(page.truncated(), page.next_marker().is_some());
            for key in page.keys() {
                assert!(seen.insert(key.key_id().unwrap().to_owned()), "{key:?} was listed twice");
            }
            pages += 1;
            marker = page.next_marker().map(str::to_owned);
            if marker.is_none() {
                break;
            }
        }
        assert_eq!(seen, created, "in pages of {limit}");
        assert!(pages <= 120 / limit + 1);
        if limit == 1 {
            // Also run the SDK's paginator, which is needed only once.
            let mut pages = account.kms.list_keys().into_paginator().page_size(50).items().send();
            let mut count = 0;
            while let Some(key) = pages.next().await {
                key.unwrap();
                count += 1;
            }
            assert_eq!(count, 120);
        }
    }
    // Any node accepts a marker from any other node.
    let nodes = &keyrum_tests::shared_dev().await.regions[keyrum_tests::sdk::FIRST_REGION].nodes;
    let mut marker = None;
    let mut seen = 0;
    for node in nodes.iter().cycle() {
        let kms = TestAccount::at(&node.api, "pages of keys").kms;
        let page = kms.list_keys().limit(25).set_marker(marker).send().await.unwrap();
        seen += page.keys().len();
        marker = page.next_marker().map(str::to_owned);
        if marker.is_none() {
            break;
        }
    }
    assert_eq!(seen, 120);
}

/// Catches pages that omit entries when listing an account's aliases, a key's aliases or a key's tags.
#[tokio::test]
async fn aliases_and_tags_are_paginated() {
    let account = TestAccount::on_shared_dev("pages of aliases").await;
    let (first_key, second_key) = (account.new_key().await, account.new_key().await);
    // Create 40 aliases for one key and 20 for the other, together more than the default page size of 50.
    for number in 0..60 {
        let target = if number < 40 { &first_key } else { &second_key };
        let call = account.kms.create_alias().alias_name(format!("alias/{number}"));
        call.target_key_id(&target.id).send().await.unwrap();
    }
    let first_page = account.kms.list_aliases().send().await.unwrap();
    assert_eq!((first_page.aliases().len(), first_page.truncated()), (50, true));
    // List all aliases, including the predefined ones, and then the aliases of each key.
    let all = 60 + ManagedService::predefined_aliases().count();
    for (key, count) in [(None, all), (Some(&first_key.id), 40), (Some(&second_key.arn), 20)] {
        let mut names = BTreeSet::new();
        let mut marker = None;
        loop {
            let call = account.kms.list_aliases().set_key_id(key.cloned()).set_marker(marker);
            let page = call.limit(13).send().await.unwrap();
            names.extend(page.aliases().iter().map(|alias| alias.alias_name().unwrap().to_owned()));
            marker = page.next_marker().map(str::to_owned);
            if marker.is_none() {
                break;
            }
        }
        assert_eq!(names.len(), count, "{key:?}");
    }

    // List the maximum number of tags.
    let tags = (0..50).map(|number| tag(&format!("k{number}"), "v")).collect();
    account.kms.tag_resource().key_id(&first_key.id).set_tags(Some(tags)).send().await.unwrap();
    let mut names = BTreeSet::new();
    let mut marker = None;
    loop {
        let call = account.kms.list_resource_tags().key_id(&first_key.id).limit(20).set_marker(marker);
        let page = call.send().await.unwrap();
        names.extend(page.tags().iter().map(|tag| tag.tag_key().to_owned()));
        marker = page.next_marker().map(str::to_owned);
        if marker.is_none() {
            break;
        }
    }
    assert_eq!(names.len(), 50);
}

/// Catches a marker that a different query or account can use, and an accepted limit outside the operation's range.
#[tokio::test]
async fn markers_and_limits_are_checked() {
    let account = TestAccount::on_shared_dev("markers").await;
    let (first_key, second_key) = (account.new_key().await, account.new_key().await);
    for name in ["alias/a", "alias/b"] {
        account.kms.create_alias().alias_name(name).target_key_id(&first_key.id).send().await.unwrap();
    }
    // A marker from another operation is rejected, and so is arbitrary text.
    let invalid = "InvalidMarkerException";
    let marker = account.kms.list_keys().limit(1).send().await.unwrap().next_marker.unwrap();
    assert_api_error(account.kms.list_aliases().marker(&marker).send().await, invalid, "");
    assert_api_error(account.kms.list_keys().marker("made up").send().await, invalid, "");
    // Only ListResourceTags names the invalid marker in its message.
    let call = account.kms.list_resource_tags().key_id(&first_key.id);
    let response = call.marker("made up").send().await;
    assert_api_error(response, invalid, "Invalid NextMarker: made up");
    // For another key, a marker ends the list, as a made-up one does in AWS. For another account, it is invalid.
    let call = account.kms.list_aliases().key_id(&first_key.id).limit(1);
    let marker = call.send().await.unwrap().next_marker.unwrap();
    let other = account.kms.list_aliases().key_id(&second_key.id).marker(&marker);
    let page = other.send().await.unwrap();
    assert!(page.aliases().is_empty() && !page.truncated);
    let other = TestAccount::on_shared_dev("markers of another account").await;
    assert_api_error(other.kms.list_aliases().marker(&marker).send().await, invalid, "");

    let message = |value: i32, bound: &str| {
        format!(
            "1 validation error detected: Value '{value}' at 'limit' failed to satisfy constraint: \
             Member must have value {bound}"
        )
    };
    let code = "ValidationException";
    let too_small = message(0, "greater than or equal to 1");
    assert_api_error(account.kms.list_keys().limit(0).send().await, code, &too_small);
    let too_large = message(1001, "less than or equal to 1000");
    assert_api_error(account.kms.list_keys().limit(1001).send().await, code, &too_large);
    let call = account.kms.list_aliases().limit(1000);
    call.send().await.unwrap();
}
