//! The first rows of benchmark `fixture`: the writes that wait for work in the background.
//!
//! **Question.** Does any of them wait for a timer, instead of for that work?
//!
//! **Estimate.** Each takes two log entries and one or two round trips, so a few times as long as CreateKey. The first
//! connection of a key store also changes the mock HSM's password.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::test_fixture::post_control;
use crate::client::{Connection, KmsRequest};
use crate::cluster::{Cluster, FIXTURE, time_to_first_success};
use crate::report::Report;
use crate::row::{Row, Target, Unit};
use crate::turns::median;
use crate::{Failure, RunSettings};

const REPEATS: usize = 31;

const IAM_TARGET: Target = Target::MaximumRatio(3.0);

const STORE_TIMEOUT: Duration = Duration::from_secs(10);

const CLIENTS: usize = 8;
const HELD_KEYS: usize = 8;

/// A write that waits for the other Region.
#[derive(Clone, Copy)]
enum Write {
    CreateUser,
    ReplicateKey,
}

pub(super) async fn run(settings: &RunSettings, report: &mut Report, dir: &Path) -> Result<(), Failure> {
    single_writes(settings, report, dir).await?;
    for write in [Write::CreateUser, Write::ReplicateKey] {
        report.row(concurrent_writes(settings, dir, write).await?);
    }
    report.row(writes_beside_held_keys(settings, dir).await?);
    Ok(())
}

async fn single_writes(settings: &RunSettings, report: &mut Report, dir: &Path) -> Result<(), Failure> {
    let cluster = Cluster::fixture(settings, dir, &[]).await?;
    let client = &mut Connection::open(&cluster.ready().endpoint).await?;

    let [mut keys, mut replicas, mut users, mut stores] = [const { Vec::new() }; 4];
    for number in 0..REPEATS {
        let id = timed(&mut keys, create_key(client)).await?;
        timed(&mut users, create_user(client, number)).await?;
        timed(&mut replicas, replicate_key(client, &id)).await?;

        let store = call(client, "CreateCustomKeyStore", &mock_store()).await?;
        timed(&mut stores, connect(client, &store)).await?;
        post_control(client, "reset").await?;
        // The first IAM write after a reset also creates the session key.
        create_user(client, REPEATS).await?;
    }
    cluster.stop().await?;

    let [key_ms, replica_ms, user_ms, store_ms] = [keys, replicas, users, stores].map(median);
    let row = |label, ms| Row::new(label, FIXTURE, ms, Unit::Milliseconds);
    report.row(row("ReplicateKey", replica_ms).against("CreateKey", key_ms));
    report.row(row("IAM's CreateUser", user_ms).against("ReplicateKey", replica_ms).with_target(IAM_TARGET));
    report.row(row("ConnectCustomKeyStore, until the store is connected", store_ms).against("CreateKey", key_ms));
    Ok(())
}

/// Shows whether the messages of concurrent writes wait to be batched.
async fn concurrent_writes(settings: &RunSettings, dir: &Path, write: Write) -> Result<Row, Failure> {
    let cluster = Cluster::fixture(settings, dir, &[]).await?;
    let alone_ms = time_writes(&cluster, write, 0..1).await?;
    let concurrent_ms = time_writes(&cluster, write, 1..1 + CLIENTS).await?;
    cluster.stop().await?;

    let label = match write {
        Write::CreateUser => format!("IAM's CreateUser, {CLIENTS} clients"),
        Write::ReplicateKey => format!("ReplicateKey, {CLIENTS} clients"),
    };
    Ok(Row::new(&label, FIXTURE, concurrent_ms, Unit::Milliseconds).against("one client", alone_ms))
}

/// Shows whether a write waits behind the postponed messages of keys.
async fn writes_beside_held_keys(settings: &RunSettings, dir: &Path) -> Result<Row, Failure> {
    let cluster = Cluster::fixture(settings, dir, &["--hold-transient", "10s"]).await?;
    let client = &mut Connection::open(&cluster.ready().endpoint).await?;

    let mut ids = Vec::new();
    for _ in 0..HELD_KEYS {
        let id = create_key(client).await?;
        replicate_key(client, &id).await?;
        ids.push(id);
    }
    for id in &ids {
        let body = json!({ "KeyId": id, "Plaintext": "AA==" }).to_string();
        let replica_use = KmsRequest { region: "eu-west-1", ..KmsRequest::new("Encrypt", &body) };
        time_to_first_success(&cluster.ready().endpoint, &replica_use, Instant::now()).await?;
    }
    let before_ms = time_writes(&cluster, Write::CreateUser, 0..1).await?;

    for id in &ids {
        call(client, "UpdatePrimaryRegion", &json!({ "KeyId": id, "PrimaryRegion": "eu-west-1" })).await?;
    }
    let held_ms = time_writes(&cluster, Write::CreateUser, 1..2).await?;
    if call(client, "DescribeKey", &json!({ "KeyId": ids[0] })).await?["KeyMetadata"]["KeyState"] != "Updating" {
        return Err("a key left the state Updating before the writes had finished".into());
    }
    cluster.stop().await?;

    let label = format!("IAM's CreateUser, while {HELD_KEYS} keys are held in Updating");
    Ok(Row::new(&label, FIXTURE, held_ms, Unit::Milliseconds).against("without that hold", before_ms))
}

/// Returns the median time of a write for concurrent clients. A client's number decides the names of its users.
async fn time_writes(cluster: &Cluster, write: Write, client_numbers: Range<usize>) -> Result<f64, Failure> {
    let mut clients = JoinSet::new();
    for client_number in client_numbers {
        let mut client = Connection::open(&cluster.ready().endpoint).await?;
        clients.spawn(async move {
            let mut times_ms = Vec::new();
            for number in (client_number * REPEATS..).take(REPEATS) {
                match write {
                    Write::CreateUser => timed(&mut times_ms, create_user(&mut client, number)).await?,
                    Write::ReplicateKey => {
                        let id = create_key(&mut client).await?;
                        timed(&mut times_ms, replicate_key(&mut client, &id)).await?;
                    }
                }
            }
            Ok(times_ms)
        });
    }

    let times_ms = clients.join_all().await.into_iter().collect::<Result<Vec<_>, Failure>>()?;
    Ok(median(times_ms.concat()))
}

async fn timed<T>(times_ms: &mut Vec<f64>, work: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let result = work.await;
    times_ms.push(began.elapsed().as_secs_f64() * 1e3);
    result
}

async fn call(client: &mut Connection, operation: &str, body: &Value) -> Result<Value, Failure> {
    let response = client.exchange(&KmsRequest::new(operation, &body.to_string()).to_bytes()).await?;
    response.check_ok()?;
    Ok(serde_json::from_slice(response.body).unwrap_or_default())
}

/// Creates a multi-Region key, and returns its ID.
async fn create_key(client: &mut Connection) -> Result<Value, Failure> {
    Ok(call(client, "CreateKey", &json!({ "MultiRegion": true })).await?["KeyMetadata"]["KeyId"].take())
}

async fn replicate_key(client: &mut Connection, id: &Value) -> Result<(), Failure> {
    call(client, "ReplicateKey", &json!({ "KeyId": id, "ReplicaRegion": "eu-west-1" })).await.map(drop)
}

async fn create_user(client: &mut Connection, number: usize) -> Result<(), Failure> {
    let form = format!("Version=2010-05-08&Action=CreateUser&UserName=user-{number}");
    let head = "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/x-www-form-urlencoded";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{form}", form.len());
    client.exchange(request.as_bytes()).await?.check_ok()
}

fn mock_store() -> Value {
    json!({
        "CustomKeyStoreName": "hsm",
        "CloudHsmClusterId": "cluster-keyrumstandin",
        "KeyStorePassword": "kmsPswd",
        "TrustAnchorCertificate": include_str!("../../../crates/lab/src/workload/kinds/anchor.pem"),
    })
}

/// Connects a key store, and polls without a pause until that is done.
async fn connect(client: &mut Connection, store: &Value) -> Result<(), Failure> {
    call(client, "ConnectCustomKeyStore", store).await?;
    let polling = async {
        while call(client, "DescribeCustomKeyStores", store).await?["CustomKeyStores"][0]["ConnectionState"]
            != "CONNECTED"
        {}
        Ok(())
    };
    timeout(STORE_TIMEOUT, polling).await.map_err(|_| "the key store did not connect")?
}
