//! The console's queries to nodes about recent requests and authorization decisions.

use futures_util::future::join_all;
use keyrum_control::admin_client::AdminClient;
use keyrum_control::http::JsonResult;
use keyrum_server::FeedPage;
use keyrum_server::explain::Question;
use keyrum_types::Region;
use serde::Deserialize;
use serde_json::json;

use super::Query;

/// The maximum number of requests in one response.
const CALLS_MAX: usize = 100;

/// An authorization request to explain, and the Region to evaluate it in.
#[derive(Deserialize)]
pub(super) struct ExplainRequest {
    pub(super) region: Region,
    pub(super) question: Question,
}

/// Returns the most recent requests of the proxy and of all nodes, merged by time. The proxy counts as the first node.
///
/// Each node numbers its own requests. The response's `last` is a cursor that holds each node's own cursor,
/// separated by dots. A client passes it back as `after` to get only newer requests. The `number` that identifies one
/// request has the form `NODE_INDEX.NUMBER`.
pub(super) async fn recent_calls(
    proxy_page: impl Fn(Query) -> Option<FeedPage>,
    nodes: Vec<AdminClient>,
    query: &Query,
) -> JsonResult {
    let text = |name: &str| query.get(name).map_or("", String::as_str);
    let cursors: Vec<_> = text("after").split('.').collect();
    let cursor_of =
        |node_index: usize| cursors.get(node_index).copied().filter(|cursor| !cursor.is_empty()).unwrap_or("0");
    let selected_request = text("number").split_once('.');
    let query_of = |node_index: usize| {
        let mut node_query = query.clone();
        node_query.insert("after".to_owned(), cursor_of(node_index).to_owned());
        // If the query selects a single request, the other nodes get number 0, which no request has.
        if let Some((node, number)) = selected_request {
            let number = if node == node_index.to_string() { number } else { "0" };
            node_query.insert("number".to_owned(), number.to_owned());
        }
        node_query
    };

    let queries = (1..).zip(&nodes).map(async |(index, admin)| admin.calls(&query_of(index)).await.ok());
    let mut pages = join_all(queries).await;
    pages.insert(0, proxy_page(query_of(0)));

    // Merge the nodes' pages, and add up their counts of all requests, of matching requests and of evicted requests.
    let mut next_cursors = Vec::new();
    let mut calls = Vec::new();
    let (mut all, mut found, mut gone) = (0, 0, 0);
    for (node_index, page) in pages.into_iter().enumerate() {
        // Keep the cursor of an unreachable node, so that the next query resumes from the same position.
        let Some(page) = page else {
            next_cursors.push(cursor_of(node_index).to_owned());
            continue;
        };
        next_cursors.push(page.last.to_string());
        all += page.all;
        found += page.found;
        gone += page.gone;
        calls.extend(page.calls.into_iter().map(|call| (node_index, call)));
    }

    calls.sort_by_key(|(_, call)| call.at_ms);
    let newest = calls[calls.len().saturating_sub(CALLS_MAX)..].iter().map(|(node_index, call)| {
        let mut row = json!(call);
        row["number"] = format!("{node_index}.{}", call.number).into();
        row
    });
    let newest: Vec<_> = newest.collect();
    Ok(json!({ "last": next_cursors.join("."), "calls": newest, "all": all, "found": found, "gone": gone }))
}
