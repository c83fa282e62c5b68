//! The view `calls`: the recent KMS requests, from this process's feed or from the feeds of the proxy and the nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_control::admin_client::AdminClient;
use keyrum_control::http::{HttpError, JsonResult};
use keyrum_server::RequestFeed;
use keyrum_types::resource_of;
use serde_json::json;
use tokio::time::timeout;

use super::{Backend, Query, node_queries};

/// How often one query looks for aliases, while each look finds more.
const ALIAS_LOOKUPS_MAX: usize = 3;

/// How long a query waits for a node's aliases.
const ALIAS_WAIT: Duration = Duration::from_millis(500);

impl Backend {
    /// Returns the calls that match a query. `own_feed` is set if all requests pass through this process.
    ///
    /// The parameter `key` also selects the keys that have a matching alias now, however a call has named them.
    pub(crate) async fn calls(&self, own_feed: Option<&RequestFeed>, mut query: Query) -> JsonResult {
        let wanted = query.get("key").map_or_default(|key| bare_name(key.trim()).to_lowercase());
        query.insert("key".to_owned(), wanted.clone());
        let mut page = self.page_of_calls(own_feed, &query).await?;
        if wanted.is_empty() || page["all"] == 0 {
            return Ok(page);
        }

        // A page can have calls on any alias that is older than the page, so a look must follow the last page.
        let nodes = self.admin_clients().await?;
        let mut ids = BTreeSet::new();
        for _ in 0..ALIAS_LOOKUPS_MAX {
            let found = keys_with_alias(&nodes, &wanted).await;
            if found.is_subset(&ids) {
                break;
            }
            ids.extend(found);
            let alternatives = Vec::from_iter(ids.iter().map(String::as_str)).join(",");
            query.insert("key".to_owned(), format!("{wanted},{alternatives}"));
            page = self.page_of_calls(own_feed, &query).await?;
        }
        Ok(page)
    }

    async fn page_of_calls(&self, own_feed: Option<&RequestFeed>, query: &Query) -> JsonResult {
        let now = self.world.clock.now();
        if let Some(feed) = own_feed {
            return Ok(json!(feed.page(query.clone(), now).map_err(|error| HttpError(400, error))?));
        }
        let proxy_page = |query| self.proxy_feed.page(query, now).ok();
        node_queries::recent_calls(proxy_page, self.admin_clients().await?, query).await
    }
}

/// Returns the key ID or the alias name in an ARN, and any other text as it is.
fn bare_name(key: &str) -> &str {
    resource_of(key).map_or(key, |resource| resource.trim_prefix("key/"))
}

/// Returns the IDs of the keys that have an alias with this lower-case text. Every node is asked, because a follower may
/// not have the newest alias yet.
async fn keys_with_alias(nodes: &[AdminClient], wanted: &str) -> BTreeSet<String> {
    // This order puts the keys with an alias on the first page.
    let search = Query::from([("search".to_owned(), wanted.to_owned()), ("sort".to_owned(), "key".to_owned())]);
    let mut lookups = Vec::new();
    for node in nodes {
        lookups.push(timeout(ALIAS_WAIT, node.keys(&search)));
    }

    let mut ids = BTreeSet::new();
    for page in join_all(lookups).await {
        let Ok(Ok(page)) = page else { continue };
        for key in page.keys {
            let aliases = key.details["aliases"].as_array().map_or(&[][..], Vec::as_slice);
            if aliases.iter().any(|alias| alias.as_str().is_some_and(|name| name.to_lowercase().contains(wanted))) {
                ids.insert(key.id);
            }
        }
    }
    ids
}
