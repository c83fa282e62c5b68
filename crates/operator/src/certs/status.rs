//! `keyrum cluster certs status`: compares the certificates on disk with those that running nodes use, and warns about
//! expiry.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use keyrum_control::admin_client::AdminError;
use keyrum_control::host::ProcessState;
use keyrum_peers::certs::{self, Certificate};
use keyrum_peers::{NodeName, TlsStatus};
use keyrum_terminal::output;
use keyrum_types::UnixMillis;
use serde::Serialize;

use super::{ClusterCerts, SECONDS_PER_DAY};
use crate::Failure;

/// A certificate causes a warning if it expires in fewer than this many days.
const WARN_DAYS: i64 = 30;
const FINGERPRINT_PREFIX_LEN: usize = 16;
const SERIAL_PREFIX_LEN: usize = 12;

/// The status of one certificate authority (CA).
#[derive(Debug, Serialize)]
struct AuthorityStatus {
    #[serde(flatten)]
    certificate: Certificate,
    /// The days until the certificate expires. The value is negative once it has expired.
    days_left: i64,
    /// The running nodes that trust this CA.
    trusted_by: Vec<String>,
}

/// The status of one node's certificate.
#[derive(Debug, Serialize)]
struct NodeCertStatus {
    node: String,
    /// The node's certificate on disk, if it can be read.
    file: Option<Certificate>,
    /// The days until the certificate on disk expires. The value is negative once it has expired.
    days_left: Option<i64>,
    /// The credentials that the node is using, or `None` if it does not report them.
    tls: Option<TlsStatus>,
    /// A human-readable summary, such as "in use".
    state: String,
}

#[derive(Debug, Serialize)]
struct CertsReport {
    authorities: Vec<AuthorityStatus>,
    /// Whether a replacement of the CA has started and is not finished.
    replacing_authority: bool,
    nodes: Vec<NodeCertStatus>,
    warnings: Vec<String>,
}

/// Returns the certificates on disk and in use, as a table or as JSON.
pub async fn status(directory: &Path, json: bool) -> Result<String, Failure> {
    let cluster_certs = ClusterCerts::open(directory)?;
    let now = cluster_certs.world.clock.now();
    let mut report = CertsReport {
        authorities: Vec::new(),
        replacing_authority: certs::is_replacing_authority(&cluster_certs.data_dir.certs()),
        nodes: Vec::new(),
        warnings: Vec::new(),
    };

    for node in cluster_certs.data_dir.nodes() {
        let condition = cluster_certs.process_state(&node).await;
        let entry = cluster_certs.node_status(&node, condition, now, &mut report.warnings).await;
        report.nodes.push(entry);
    }

    match certs::authorities(&cluster_certs.data_dir.certs()) {
        Ok(authorities) => {
            for certificate in authorities {
                let days_left = days_left(&certificate, now);
                report.warnings.extend(expiry_warning("the CA certificate", days_left, " --authority"));
                let trusts = |entry: &&NodeCertStatus| {
                    entry.tls.as_ref().is_some_and(|credentials| credentials.trusted.contains(&certificate.fingerprint))
                };
                let trusting = report.nodes.iter().filter(trusts);
                report.authorities.push(AuthorityStatus {
                    trusted_by: trusting.map(|entry| entry.node.clone()).collect(),
                    certificate,
                    days_left,
                });
            }
        }
        Err(error) => report.warnings.push(error.to_string()),
    }
    if report.replacing_authority {
        report.warnings.push(
            "a replacement of the certificate authority (CA) is unfinished; run `keyrum cluster certs rotate \
             --authority` to finish it"
                .to_owned(),
        );
    }

    Ok(if json { format!("{}\n", serde_json::to_string_pretty(&report)?) } else { table(&report) })
}

impl ClusterCerts {
    /// Returns the status of one node's certificate, and appends any warnings about it to `all_warnings`. `condition`
    /// is the state of the node's process, such as "paused", if it is known.
    async fn node_status(
        &self,
        node: &NodeName,
        condition: Option<ProcessState>,
        now: UnixMillis,
        all_warnings: &mut Vec<String>,
    ) -> NodeCertStatus {
        let on_disk = certs::node_certificate(&self.data_dir.certs(), &node.region, node.id);
        let response = match &condition {
            Some(other) if *other != ProcessState::Running => None,
            _ => Some(self.admin(node).status().await),
        };
        let is_expired = matches!(response, Some(Err(AdminError::NoResponse { is_certificate_expired: true, .. })));
        let credentials = response.and_then(|response| response.ok()?.tls);
        if let Some(credentials) = &credentials {
            all_warnings.extend(warnings(credentials, now).map(|text| format!("{node}: {text}")));
        }

        let file = match on_disk {
            Ok(file) => Some(file),
            Err(_) if is_expired => {
                all_warnings.extend(expiry_warning(&format!("{node}: its certificate"), -1, ""));
                None
            }
            // A running node reports an unusable file itself, in the warnings above.
            Err(error) if credentials.is_none() => {
                all_warnings.push(format!("{node}: {error}"));
                None
            }
            Err(_) => None,
        };
        let days_left = file.as_ref().map(|file| days_left(file, now));

        let matches_file = |credentials: &TlsStatus| {
            file.as_ref().is_some_and(|file| file.fingerprint == credentials.presented.fingerprint)
        };
        let state = match &credentials {
            Some(credentials) if matches_file(credentials) && credentials.outdated_connections > 0 => {
                format!("in use; {} connections still use a previous certificate", credentials.outdated_connections)
            }
            Some(credentials) if matches_file(credentials) => "in use".to_owned(),
            Some(credentials) => format!("the node still uses {}", abbreviate(&credentials.presented.fingerprint)),
            None if is_expired => "uses an expired certificate".to_owned(),
            None => condition.map_or_else(|| "does not respond".to_owned(), String::from),
        };

        // The node did not report the certificate that it uses, so check the expiry of the file instead.
        if credentials.is_none() {
            let text = days_left.and_then(|days| expiry_warning(&node.to_string(), days, ""));
            all_warnings.extend(text);
        }
        NodeCertStatus { node: node.to_string(), file, days_left, tls: credentials, state }
    }
}

/// Returns the warnings about a running node's certificate: an unusable file on disk, and a near or past expiry.
pub fn warnings(credentials: &TlsStatus, now: UnixMillis) -> impl Iterator<Item = String> {
    let problem = credentials.problem.as_ref();
    let problem = problem.map(|problem| {
        let used = abbreviate(&credentials.presented.fingerprint);
        format!(
            "the certificate on disk is unusable, so the node still uses {used}: {problem}; run `keyrum cluster \
             certs rotate` to issue a new certificate"
        )
    });
    let days = days_left(&credentials.presented, now);
    problem.into_iter().chain(expiry_warning("its certificate", days, ""))
}

/// Returns a warning if the certificate `subject` expires soon or has expired. `flag` is appended to the suggested
/// rotation command.
fn expiry_warning(subject: &str, days_left: i64, flag: &str) -> Option<String> {
    let help = format!("run `keyrum cluster certs rotate{flag}` to issue a new certificate");
    match days_left {
        ..0 => Some(format!("{subject} has expired; {help}")),
        0..WARN_DAYS => Some(format!("{subject} expires in {days_left} days; {help}")),
        _ => None,
    }
}

fn days_left(certificate: &Certificate, now: UnixMillis) -> i64 {
    let seconds = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    (seconds(certificate.not_after) - seconds(now.0 / 1000)).div_euclid(SECONDS_PER_DAY as i64)
}

/// Returns a prefix of a fingerprint that is long enough to tell certificates apart.
pub(super) fn abbreviate(fingerprint: &str) -> &str {
    fingerprint.get(..FINGERPRINT_PREFIX_LEN).unwrap_or(fingerprint)
}

fn format_date(seconds: u64) -> String {
    let end_of_9999 = 253_402_300_799;
    let time = UNIX_EPOCH + Duration::from_secs(seconds.min(end_of_9999));
    let text = humantime::format_rfc3339_seconds(time).to_string();
    text.get(.."YYYY-MM-DD".len()).unwrap_or(&text).to_owned()
}

fn table(report: &CertsReport) -> String {
    let cells = |certificate: &Certificate| {
        [
            abbreviate(&certificate.fingerprint).to_owned(),
            certificate.serial.get(..SERIAL_PREFIX_LEN).unwrap_or(&certificate.serial).to_owned(),
            format_date(certificate.not_before),
            format_date(certificate.not_after),
        ]
    };

    let mut rows = vec![["", "FINGERPRINT", "SERIAL", "FROM", "UNTIL", "DAYS LEFT", "NOW"].map(str::to_owned)];
    for authority in &report.authorities {
        let [fingerprint, serial, from, until] = cells(&authority.certificate);
        let trusting = match authority.trusted_by.len() {
            0 => "no node reports that it trusts this CA".to_owned(),
            all if all == report.nodes.len() => "trusted by every node".to_owned(),
            _ => format!("trusted by {}", authority.trusted_by.join(", ")),
        };
        let days = authority.days_left.to_string();
        rows.push(["authority".to_owned(), fingerprint, serial, from, until, days, trusting]);
    }
    for entry in &report.nodes {
        let none = || ["-"; 4].map(str::to_owned);
        let [fingerprint, serial, from, until] = entry.file.as_ref().map_or_else(none, cells);
        let days = entry.days_left.map_or_else(|| "-".to_owned(), |days| days.to_string());
        rows.push([entry.node.clone(), fingerprint, serial, from, until, days, entry.state.clone()]);
    }

    let mut text = output::columns(&rows);
    for warning in &report.warnings {
        text.push_str(&format!("{warning}\n"));
    }
    text
}
