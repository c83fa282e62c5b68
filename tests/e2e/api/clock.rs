//! Scheduled key deletion when the Region's clock advances. For automatic rotation, see the `rotation` module.

use std::process::Output;

use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::KeyState;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION, assert_api_error, hidden_ciphertext_message};
use keyrum_tests::{Dev, keyrum, wait};

use crate::api::test_account::{Key, TestAccount};

/// Runs `keyrum clock advance`.
pub(crate) fn advance_clock(dev: &Dev, duration: &str) -> Output {
    let mut command = std::process::Command::new(keyrum());
    command.args(["clock", "advance", duration, "--data"]).arg(dev.ready.data()).output().unwrap()
}

async fn wait_until_deleted(account: &TestAccount, key: &Key) {
    let description = format!("deletion of {}", key.id);
    let is_deleted = async || account.kms.describe_key().key_id(&key.id).send().await.is_err();
    wait::until_true(&description, wait::SHORT, is_deleted).await;
}

/// Catches a key that is deleted late or early, or whose alias or ciphertexts still work after its deletion.
#[tokio::test]
async fn keys_are_deleted_when_their_date_has_passed() {
    let dev = Dev::start(&["--ephemeral"]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "deletion");
    let (week_key, month_key, canceled_key, untouched_key) =
        (account.new_key().await, account.new_key().await, account.new_key().await, account.new_key().await);
    let blob = account.ciphertext(&week_key.id).await;
    account.kms.create_alias().alias_name("alias/w").target_key_id(&week_key.id).send().await.unwrap();
    // Schedule three deletions and cancel one of them. Schedule a fourth in the second Region.
    for (key, days) in [(&week_key, 7), (&month_key, 30), (&canceled_key, 7)] {
        let call = account.kms.schedule_key_deletion().key_id(&key.id).pending_window_in_days(days);
        call.send().await.unwrap();
    }
    account.kms.cancel_key_deletion().key_id(&canceled_key.id).send().await.unwrap();
    let second_region = account.client_in(SECOND_REGION);
    let remote_key = second_region.create_key().send().await.unwrap().key_metadata.unwrap();
    let call = second_region.schedule_key_deletion().key_id(remote_key.key_id()).pending_window_in_days(7);
    call.send().await.unwrap();

    // After 6 days, the 7-day waiting period has not ended.
    let output = advance_clock(&dev, "6d");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(account.describe(&week_key.id).await.key_state(), Some(&KeyState::PendingDeletion));
    // After 8 days, each Region has deleted one key. Its alias and ciphertexts no longer work.
    let output = advance_clock(&dev, "2d");
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert_eq!(stdout.matches(", 1 key deleted").count(), 2, "{stdout}");
    wait_until_deleted(&account, &week_key).await;

    let message = format!("Key '{}' does not exist", week_key.arn);
    let response = account.kms.describe_key().key_id(&week_key.id).send().await;
    assert_api_error(response, "NotFoundException", &message);
    let response = account.kms.describe_key().key_id("alias/w").send().await;
    assert_api_error(response, "NotFoundException", &format!("Alias {} is not found.", account.arn("alias/w")));
    assert_api_error(
        account.kms.decrypt().ciphertext_blob(blob).send().await,
        "AccessDeniedException",
        &hidden_ciphertext_message(&account.principal("root")),
    );
    // The other three keys are unaffected.
    assert_eq!(account.describe(&month_key.id).await.key_state(), Some(&KeyState::PendingDeletion));
    assert_eq!(account.describe(&canceled_key.id).await.key_state(), Some(&KeyState::Disabled));
    assert!(account.describe(&untouched_key.id).await.enabled());
    let ids = account.kms.list_keys().send().await.unwrap();
    assert_eq!(ids.keys().len(), 3);
    // The command advances the clock of every Region.
    let is_deleted = async || second_region.describe_key().key_id(remote_key.key_id()).send().await.is_err();
    wait::until_true("deletion in the other Region", wait::SHORT, is_deleted).await;

    // A new deletion date counts from the Region's advanced clock, not from the real time.
    let key = account.new_key().await;
    let call = account.kms.schedule_key_deletion().key_id(&key.id).pending_window_in_days(7);
    let due = call.send().await.unwrap().deletion_date.unwrap();
    let created = account.describe(&untouched_key.id).await.creation_date.unwrap();
    let days = (due.as_secs_f64() - created.as_secs_f64()) / 86_400.0;
    // The clock has advanced by 8 days, and the waiting period adds 7.
    assert!((days - 15.0).abs() < 0.01, "{days}");
    // All nodes of the Region list the same number of keys.
    let key_counts = async || {
        let mut counts = Vec::new();
        for node in &dev.ready.regions[FIRST_REGION].nodes {
            let account = TestAccount::at(&node.api, "deletion");
            counts.push(account.kms.list_keys().send().await.unwrap().keys().len());
        }
        counts
    };
    assert_eq!(key_counts().await, [4, 4, 4]);
    let call = account.kms.encrypt().key_id(&month_key.id).plaintext(Blob::new("x"));
    let message = format!("{} is pending deletion.", month_key.arn);
    assert_api_error(call.send().await, "KMSInvalidStateException", &message);
}

/// Catches a clock that can be advanced, irreversibly, beyond the dates that clients can parse.
#[tokio::test]
async fn a_clock_stops_at_the_year_9999() {
    let dev = Dev::start(&["--ephemeral"]).await;
    let account = TestAccount::at(&dev.ready.endpoint, "far");
    let output = advance_clock(&dev, "99999999999d");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{output:?}");
    assert!(stderr.contains("9999-12-31T23:59:59Z"), "{stderr}");
    assert!(!stderr.contains("clocks were moved"), "{stderr}");
    // After the rejected request, the clock can still be advanced and clients can parse its dates.
    assert!(advance_clock(&dev, "1d").status.success());
    let key = account.new_key().await;
    let described = account.kms.describe_key().key_id(&key.id).send().await;
    let created = described.unwrap().key_metadata.unwrap().creation_date.unwrap();
    let end_of_year_9999 = 253_402_300_799;
    assert!(created.secs() < end_of_year_9999, "{created:?}");
}
