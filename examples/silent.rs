//! Three client bugs that appear only while a Region is not responding. `--repaired` runs the fixed version of each.
//! These are the Rust equivalents of `data_key_cache.py`, `failover.py` and `retry.py`.
//!
//! ```sh
//! cargo build --package keyrum-tests --example silent
//! keyrum lab run silent-region -- target/debug/examples/silent retry
//! keyrum lab run silent-region -- target/debug/examples/silent retry --repaired
//! ```

use std::time::Duration;

use aws_sdk_kms::Client;
use aws_sdk_kms::config::retry::RetryConfig;
use aws_sdk_kms::config::timeout::TimeoutConfig;
use aws_sdk_kms::config::{Credentials, Region};
use aws_sdk_kms::error::ProvideErrorMetadata;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{DataKeySpec, Tag};
use tokio::time::{Instant, sleep};

/// The Region that stops responding during the experiment.
const HOME_REGION: &str = "us-east-1";
/// The Region to fail over to.
const FAILOVER_REGION: &str = "eu-west-1";

/// How long a data key may be cached before a new one is requested.
const AGE_MAX: Duration = Duration::from_secs(2);

/// A request that timed out can still take effect up to this much later.
const EFFECT_DELAY_MAX: Duration = Duration::from_secs(6);

/// How long an example waits for the outage to begin.
const OUTAGE_WAIT_MAX: Duration = Duration::from_secs(20);

/// A timeout that expires during an outage.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// A timeout that outlasts an outage.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

const ONE_ATTEMPT: u32 = 1;
const MANY_ATTEMPTS: u32 = 9;

/// The result of one example: a message that describes either the success or the bug.
type Outcome = Result<String, String>;

/// Returns a client that makes up to `attempts` attempts per request.
fn client(region: &'static str, attempts: u32, attempt_timeout: Duration) -> Client {
    let timeouts = TimeoutConfig::builder().operation_attempt_timeout(attempt_timeout);
    let endpoint = std::env::var("AWS_ENDPOINT_URL").expect("`keyrum lab run` sets AWS_ENDPOINT_URL");
    let config = aws_sdk_kms::Config::builder()
        .behavior_version_latest()
        .endpoint_url(endpoint)
        .region(Region::from_static(region))
        .credentials_provider(Credentials::new("test", "test", None, None, "example"))
        .http_client(aws_smithy_http_client::Builder::new().build_http())
        .retry_config(RetryConfig::standard().with_max_attempts(attempts))
        .timeout_config(timeouts.build());
    Client::from_conf(config.build())
}

/// Waits until two consecutive requests to the Region have failed.
async fn wait_for_outage(region: &'static str) -> Result<(), String> {
    let kms = client(region, ONE_ATTEMPT, SHORT_TIMEOUT);
    let began = Instant::now();
    let mut failures = 0;
    while failures < 2 {
        if began.elapsed() > OUTAGE_WAIT_MAX {
            return Err(no_outage_message());
        }
        failures = match kms.list_keys().send().await {
            Ok(_) => 0,
            Err(_) => failures + 1,
        };
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Formats an error followed by its causes.
fn describe(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", describe(cause)),
        None => error.to_string(),
    }
}

/// Returns the error message for a run in which the Region never stopped responding.
fn no_outage_message() -> String {
    "no KMS outage occurred during this run, so nothing was tested; run it again".to_owned()
}

/// Creates one key. The bug: the SDK retries CreateKey after each timeout, and every attempt can create a key.
async fn retry(repaired: bool) -> Outcome {
    // This tag identifies the keys that this run creates.
    let run_tag = std::process::id().to_string();
    let run_tag = Tag::builder().tag_key("order").tag_value(run_tag).build();
    let run_tag = run_tag.map_err(|error| error.to_string())?;
    wait_for_outage(HOME_REGION).await?;
    let key = if repaired {
        create_key_once(&run_tag).await
    } else {
        let created = client(HOME_REGION, MANY_ATTEMPTS, SHORT_TIMEOUT).create_key().tags(run_tag.clone());
        let created = created.send().await.map_err(|error| describe(&error))?;
        sleep(EFFECT_DELAY_MAX).await;
        created.key_metadata.map_or_default(|key| key.key_id)
    };
    match keys_with_tag(&client(HOME_REGION, MANY_ATTEMPTS, LONG_TIMEOUT), &run_tag).await {
        Ok(found) if found == [key] => Ok("exactly one key was created".to_owned()),
        Ok(found) => Err(format!("expected one key, but found {}", found.len())),
        Err(error) => Err(error),
    }
}

/// The fix: tags every attempt, keeps the oldest key with the tag, and schedules duplicates for deletion.
async fn create_key_once(run_tag: &Tag) -> String {
    let kms = client(HOME_REGION, ONE_ATTEMPT, SHORT_TIMEOUT);
    // After this time, no request that failed earlier can still create a key.
    let mut settled_at = Instant::now();
    loop {
        let found = keys_with_tag(&kms, run_tag).await;
        let succeeded = match found.as_deref() {
            Ok([]) => kms.create_key().tags(run_tag.clone()).send().await.is_ok(),
            Ok([first, duplicates @ ..]) if Instant::now() > settled_at => {
                for duplicate in duplicates {
                    let deletion = kms.schedule_key_deletion().key_id(duplicate);
                    // If this request fails, the next iteration finds the duplicate again.
                    let _ = deletion.pending_window_in_days(7).send().await;
                }
                if duplicates.is_empty() {
                    return first.clone();
                }
                true
            }
            Ok(_) => true,
            Err(_) => false,
        };
        if !succeeded {
            settled_at = Instant::now() + EFFECT_DELAY_MAX;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the IDs of the enabled keys that have the given tag, oldest first.
async fn keys_with_tag(kms: &Client, run_tag: &Tag) -> Result<Vec<String>, String> {
    let mut found = Vec::new();
    let listed = kms.list_keys().send().await;
    for key in listed.map_err(|error| describe(&error))?.keys() {
        let id = key.key_id().unwrap_or_default();
        let metadata = kms.describe_key().key_id(id).send().await;
        let metadata = metadata.map_err(|error| describe(&error))?.key_metadata;
        let tags = kms.list_resource_tags().key_id(id).send().await;
        let tags = tags.map_err(|error| describe(&error))?;
        if let Some(metadata) = metadata.filter(|metadata| metadata.enabled && tags.tags().contains(run_tag)) {
            let created = metadata.creation_date.map(|date| date.as_nanos());
            found.push((created, metadata.key_id));
        }
    }
    found.sort();
    Ok(found.into_iter().map(|(_, id)| id).collect())
}

/// Decrypts in a second Region when the first does not respond. The bug: the request uses the primary key's ARN,
/// although the replica key has a different ARN.
async fn failover(repaired: bool) -> Outcome {
    let kms = client(HOME_REGION, ONE_ATTEMPT, LONG_TIMEOUT);
    let created = kms.create_key().multi_region(true).send().await;
    let arn = created.map_err(|error| describe(&error))?.key_metadata.and_then(|key| key.arn);
    let arn = arn.unwrap_or_default();
    let replica = kms.replicate_key().key_id(&arn).replica_region(FAILOVER_REGION);
    replica.send().await.map_err(|error| describe(&error))?;
    let encrypted = kms.encrypt().key_id(&arn).plaintext(Blob::new("hello"));
    let encrypted = encrypted.send().await.map_err(|error| describe(&error))?.ciphertext_blob;
    wait_for_outage(HOME_REGION).await?;
    let failover_arn = if repaired { arn.replace(HOME_REGION, FAILOVER_REGION) } else { arn };
    let decrypt = client(FAILOVER_REGION, MANY_ATTEMPTS, SHORT_TIMEOUT).decrypt().key_id(failover_arn);
    match decrypt.set_ciphertext_blob(encrypted).send().await {
        Ok(_) => Ok(format!("{FAILOVER_REGION} decrypted the ciphertext")),
        Err(error) => Err(format!("failover to {FAILOVER_REGION} failed: {}", error.code().unwrap_or("no response"))),
    }
}

/// Caches a data key to save KMS requests. The bug: when KMS does not respond, the expired data key stays in use.
async fn data_key_cache(repaired: bool) -> Outcome {
    let (patient_kms, kms) =
        (client(HOME_REGION, ONE_ATTEMPT, LONG_TIMEOUT), client(HOME_REGION, ONE_ATTEMPT, SHORT_TIMEOUT));
    let created = patient_kms.create_key().send().await.map_err(|error| describe(&error))?;
    let key = created.key_metadata.map_or_default(|key| key.key_id);
    let generate_data_key = || kms.generate_data_key().key_id(&key).key_spec(DataKeySpec::Aes256).send();
    let cached = generate_data_key().await;
    let cached = cached.map_err(|error| describe(&error))?.plaintext;
    let disabled = patient_kms.disable_key().key_id(&key).send().await;
    disabled.map_err(|error| describe(&error))?;
    let disabled = Instant::now();
    sleep(AGE_MAX).await;
    // Each round stands for a worker whose cached data key has expired, and that now has a record to encrypt.
    while disabled.elapsed() < OUTAGE_WAIT_MAX {
        let data_key = match generate_data_key().await {
            Ok(created) => created.plaintext,
            // KMS rejected the request.
            Err(error) if error.code().is_some() => None,
            Err(_) if repaired => {
                return Ok("KMS did not respond, so the cached data key was discarded".to_owned());
            }
            Err(_) => cached.clone(),
        };
        if data_key.is_some() {
            let late = disabled.elapsed();
            return Err(format!("a record was encrypted {late:.1?} after its key was disabled"));
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(no_outage_message())
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let repaired = arguments.iter().any(|argument| argument == "--repaired");
    let outcome = match arguments.first().map(String::as_str) {
        Some("retry") => retry(repaired).await,
        Some("failover") => failover(repaired).await,
        Some("data_key_cache") => data_key_cache(repaired).await,
        _ => Err("usage: silent data_key_cache|failover|retry [--repaired]".to_owned()),
    };
    match outcome {
        Ok(words) => println!("{words}"),
        Err(words) => {
            eprintln!("{words}");
            std::process::exit(1);
        }
    }
}
