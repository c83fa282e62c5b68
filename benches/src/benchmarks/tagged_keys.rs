//! The last measurement of the benchmark `keys`: listing keys by tag, page by page, in a small and in a full account.

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::benchmarks::encrypt::remove_dir;
use crate::client::{Connection, KmsRequest};
use crate::cluster::{Cluster, THREE_NODES};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::median;
use crate::{Failure, RunSettings, load};

/// The most keys that one account may have.
const KEYS_MAX: usize = 100_000;

/// How many times each account is listed.
const TURNS: usize = 5;

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("tagged");
    let cluster = Cluster::up(settings, &dir).await?;
    let addr = cluster.leader().await?.api.clone();

    // Each account's ID is its number of keys.
    let large = settings.keys.min(KEYS_MAX);
    let counts = [large / 10, large];
    for count in counts {
        let body = r#"{"Tags":[{"TagKey":"team","TagValue":"orders"}]}"#;
        let request = KmsRequest { account: count as u64, ..KmsRequest::new("CreateKey", body) }.to_bytes();
        load::send_all(std::slice::from_ref(&addr), count, move |_| request.clone(), |_| Ok(())).await?;
    }

    let mut connection = Connection::open(&addr).await?;
    let mut seconds = [Vec::new(), Vec::new()];
    for _ in 0..TURNS {
        for (count, seconds) in counts.into_iter().zip(&mut seconds) {
            let start = Instant::now();
            list(&mut connection, count).await?;
            seconds.push(start.elapsed().as_secs_f64());
        }
    }

    let [of_small, of_large] = seconds.map(median);
    let row = Row::new(&format!("List {large} keys by tag, 100 per page"), THREE_NODES, of_large, Unit::Seconds);
    report.row(row.against("a tenth of the keys", of_small));
    cluster.stop().await?;
    remove_dir(&dir);
    Ok(())
}

/// Reads all pages of the account with this many keys, and fails unless they have that many.
async fn list(connection: &mut Connection, count: usize) -> Result<(), Failure> {
    let mut input = json!({ "TagFilters": [{ "Key": "team", "Values": ["orders"] }] });
    let mut listed = 0;
    while input["PaginationToken"] != "" {
        let body = input.to_string();
        let request = KmsRequest { account: count as u64, ..KmsRequest::new("GetResources", &body) };
        let response = connection.exchange(&request.in_json("tagging", "ResourceGroupsTaggingAPI_20170126")).await?;
        response.check_ok()?;

        let mut page: Value = serde_json::from_slice(response.body)?;
        listed += page["ResourceTagMappingList"].as_array().ok_or("the response has no resources")?.len();
        input["PaginationToken"] = page["PaginationToken"].take();
    }
    if listed == count { Ok(()) } else { Err(format!("GetResources listed {listed} of {count} keys").into()) }
}
