//! Benchmark `guarded`: the combined overhead of authentication, authorization and auditing.
//!
//! **Question.** How much do a signature, a key policy with a condition, a grant and an audit record add to an Encrypt?
//!
//! **Estimate.** The signature takes 2 µs (benchmark `sigv4`), plus 1 µs if the secret is unsealed for each request.
//! The policy and the grant take 1 µs (benchmark `authorize`), and the audit record 1.5 µs and its share of a write.
//! That makes
//! 5.5 µs of CPU time on the node that responds.
//!
//! Two clusters of three nodes take turns, and only their leaders receive requests. The baseline cluster accepts any
//! credentials and writes no audit records. Both receive the same signed request except for the key ID, so that reading
//! the longer headers does not count as verification. The load generator never sleeps, because waking it would count as
//! the server's work, and more so for the slower server.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::benchmarks::encrypt::remove_dir;
use crate::client::{self, KmsRequest};
use crate::cluster::{Cluster, Node, THREE_NODES};
use crate::load::{self, connect_clients};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::signer::Signer;
use crate::turns::{self, MeasuredPids};
use crate::{Failure, RunSettings};

/// The length of the plaintext.
const PLAINTEXT_BYTES: usize = 1024;

const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const USER: &str = "arn:aws:iam::111122223333:user/ada";

/// An identities file with a user who has no identity policy. All its permissions come from the key policy and a grant.
const IDENTITIES: &str = r#"
[[account]]
id = "111122223333"
[[account.user]]
name = "ada"
access_keys = [{ id = "AKIAIOSFODNN7EXAMPLE", secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY" }]
"#;

/// A cluster that verifies signatures and writes audit records, with a key that has a policy and a grant.
pub(crate) struct SecuredCluster {
    pub(crate) cluster: Cluster,
    pub(crate) leader: Node,
    key: String,
}

impl SecuredCluster {
    /// Starts the cluster in `dir`, with `extra_config` added to the top level of the topology file.
    pub(crate) async fn up(settings: &RunSettings, dir: &Path, extra_config: &str) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir)?;
        let (identities, records) = (dir.join("identities.toml"), dir.join("records"));
        std::fs::write(&identities, IDENTITIES)?;
        let config = format!("identities = {identities:?}\naudit = {{ folder = {records:?} }}\n{extra_config}");
        let cluster = Cluster::up_with_config(settings, dir, &config).await?;
        let leader = cluster.leader().await?.clone();
        let key = create_restricted_key(&leader.api).await?;
        Ok(Self { cluster, leader, key })
    }

    /// Encodes a signed Encrypt request, which is valid for five minutes.
    pub(crate) fn request(&self) -> Result<Vec<u8>, Failure> {
        signed_request(&encrypt_body(&self.key))
    }
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("guarded");
    let open = Cluster::up(settings, &dir.join("open")).await?;
    let secured = SecuredCluster::up(settings, &dir.join("guarded"), "").await?;
    let open_leader = open.leader().await?;
    let open_key = client::create_key(&open_leader.api).await?;

    let label = "Encrypt with signature, policy, grant and audit record";
    let connect = async |index: usize| {
        let (cluster, leader, request) = match index {
            0 => (&open, open_leader, signed_request(&encrypt_body(&open_key))?),
            _ => (&secured.cluster, &secured.leader, secured.request()?),
        };
        let pids = MeasuredPids { responding: vec![leader.pid], all: cluster.pids() };
        Ok((connect_clients(&leader.api, &request).await?, pids))
    };
    let names = ["Encrypt without checks", label];
    let all = turns::compare(&names, settings.slice_seconds, report, connect);
    let all = load::without_sleeping(all).await?;
    let (plain_us, checked_us) = (all[0].cpu_us(), all[1].cpu_us());
    let row = Row::new(&format!("{label}: CPU time on the leader"), THREE_NODES, checked_us, Unit::Microseconds);
    report.row(row.against("without them", plain_us));
    open.stop().await?;
    secured.cluster.stop().await?;
    remove_dir(&dir);
    Ok(())
}

fn encrypt_body(key: &str) -> String {
    let plaintext = STANDARD.encode([7; PLAINTEXT_BYTES]);
    json!({"KeyId": key, "Plaintext": plaintext, "EncryptionContext": {"tenant": "42"}}).to_string()
}

/// Creates a key with a grant that lets the user ada encrypt for tenant 42, and a policy that denies ada all other
/// tenants. Returns the key's ID.
async fn create_restricted_key(addr: &str) -> Result<String, Failure> {
    let root = |operation, body| KmsRequest { account: 111_122_223_333, ..KmsRequest::new(operation, body) };
    let policy = json!({"Version": "2012-10-17", "Statement": [
        {
            "Effect": "Allow", "Principal": {"AWS": "arn:aws:iam::111122223333:root"},
            "Action": "kms:*", "Resource": "*",
        },
        {
            "Effect": "Deny", "Principal": {"AWS": USER}, "Action": "kms:Encrypt", "Resource": "*",
            "Condition": {"StringNotEquals": {"kms:EncryptionContext:tenant": "42"}},
        },
    ]});
    let body = json!({"Policy": policy.to_string()}).to_string();
    let created = client::call_once(addr, &root("CreateKey", &body)).await?;
    let key = created["KeyMetadata"]["KeyId"].as_str();
    let key = key.ok_or("the CreateKey response has no key ID")?.to_owned();
    let grant = json!({
        "KeyId": key, "GranteePrincipal": USER, "Operations": ["Encrypt", "Decrypt"],
        "Constraints": {"EncryptionContextSubset": {"tenant": "42"}},
    });
    client::call_once(addr, &root("CreateGrant", &grant.to_string())).await?;
    Ok(key)
}

/// Encodes an Encrypt request that the user ada signed, with the headers that an SDK signs.
fn signed_request(body: &str) -> Result<Vec<u8>, Failure> {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let date = amz_date(seconds);
    let (host, length) = (format!("kms.{}.amazonaws.com", client::REGION), body.len().to_string());
    let headers = [
        ("amz-sdk-invocation-id", "5ad0bd1c-0ae5-4bb3-9bb5-5fb6b33a1ee4"),
        ("amz-sdk-request", "attempt=1; max=3"),
        ("content-length", &length),
        ("content-type", "application/x-amz-json-1.1"),
        ("host", &host),
        ("x-amz-date", &date),
        ("x-amz-target", "TrentService.Encrypt"),
    ];
    let signer = Signer { access_key: ACCESS_KEY, secret: SECRET, region: client::REGION, service: "kms", date: &date };
    let authorization = signer.authorization("/", &headers, body.as_bytes());
    let lines: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let text = format!(
        "POST / HTTP/1.1\r\n{lines}user-agent: keyrum-benches\r\nx-keyrum-consistency: lease\r\n\
         authorization: {authorization}\r\n\r\n{body}"
    );
    Ok(text.into_bytes())
}

/// Formats seconds since 1970 as `YYYYMMDDTHHMMSSZ`.
pub(crate) fn amz_date(seconds: u64) -> String {
    let stamp = keyrum_sigv4::date::basic(seconds);
    keyrum_sigv4::date::as_str(&stamp).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a wrong date in signatures, including on a leap day.
    #[test]
    fn dates_are_formatted_for_sigv4() {
        assert_eq!(amz_date(0), "19700101T000000Z");
        assert_eq!(amz_date(951_782_400), "20000229T000000Z");
        assert_eq!(amz_date(1_789_212_697), "20260912T113137Z");
    }
}
