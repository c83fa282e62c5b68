//! What clients ask of the cluster beside the APIs.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_node::assembly::{Figures, Running};
use keyrum_runtime::BoxFuture;
use keyrum_server::{HookAnswer, Hooks, LocalStackPage, Measured, NodeFigures, health};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Cluster, stop_nodes};
use crate::init_scripts::InitScripts;
use crate::localstack;

impl Cluster {
    async fn health_now(&self) -> HookAnswer {
        let Some(state) = self.at_rest().await else {
            return answer(503, &json!({ "status": "starting" }));
        };
        let mut regions = serde_json::Map::new();
        let mut well = true;
        for region in &state.folder.record().regions {
            let ours = state.within_reach().into_iter();
            let ours = ours.filter(|node| node.name.region == region.name);
            let statuses: Vec<_> = ours.map(Running::status).collect();
            let leaders = statuses.iter().filter(|s| s.leads_quorum());
            let leader = leaders.max_by_key(|s| (s.term, s.node)).map(|s| s.node);
            let absent = state.absent.iter();
            let ours = absent.filter(|(node, _)| node.region == region.name);
            let mut down: BTreeMap<_, _> = ours
                .map(|(node, reason)| (node.id, reason.clone()))
                .collect();
            down.extend(state.done_by_hand(&region.name));
            well &= statuses.iter().any(|s| s.not_ready.is_none());
            // This process is every node, so it also reports the failure of any one of them.
            well &= down.is_empty()
                && statuses
                    .iter()
                    .all(|s| s.stopped.is_none() && s.audit_trouble.is_none());
            let report = health::region_report(leader, region.nodes.len(), &statuses, down);
            regions.insert(region.name.to_string(), report);
        }
        let (status, word) = if well { (200, "ok") } else { (503, "degraded") };
        answer(status, &json!({ "status": word, "regions": regions }))
    }

    async fn reset_now(self: &Arc<Self>) -> HookAnswer {
        let Some(mut state) = self.at_rest().await else {
            return answer(
                409,
                &json!({ "error": "the cluster is starting or being reset" }),
            );
        };
        self.serve(&[]);
        // Calls that were held back find no node any more.
        self.answers.lift(None);
        stop_nodes(&mut state).await;
        let again = match state.folder.reset(&*self.world.entropy) {
            Ok(()) => self.start(&mut state).await,
            Err(error) => Err(error.into()),
        };
        match again {
            Ok(()) => answer(200, &json!({ "status": "ok" })),
            Err(error) => answer(500, &json!({ "error": error.to_string() })),
        }
    }
}

impl Measured for Cluster {
    fn nodes(&self) -> BoxFuture<'_, Vec<NodeFigures>> {
        Box::pin(async {
            // While nodes start or stop there is nobody to tell of.
            let figures: Vec<_> = match self.at_rest().await {
                Some(state) => {
                    let nodes = state.within_reach().into_iter();
                    nodes.map(Running::figures).collect()
                }
                None => Vec::new(),
            };
            join_all(figures.iter().map(Figures::now)).await
        })
    }
}

fn answer(status: u16, body: &Value) -> HookAnswer {
    HookAnswer {
        status,
        json: format!("{body}\n"),
    }
}

/// What clients ask of the cluster beside the APIs.
pub(super) struct Asked {
    pub(super) cluster: Arc<Cluster>,
    pub(super) scripts: Arc<InitScripts>,
    pub(super) started: Instant,
}

impl Hooks for Asked {
    fn health(&self) -> BoxFuture<'_, HookAnswer> {
        Box::pin(self.cluster.health_now())
    }

    fn reset(&self) -> BoxFuture<'_, HookAnswer> {
        // In a task of its own: a client that hangs up must not leave the cluster half reset.
        let cluster = self.cluster.clone();
        let resetting = keyrum_runtime::spawn(async move { cluster.reset_now().await });
        Box::pin(async move {
            let broken = |error| answer(500, &json!({ "error": format!("the reset: {error}") }));
            resetting.await.unwrap_or_else(broken)
        })
    }

    fn localstack(&self, page: LocalStackPage) -> BoxFuture<'_, HookAnswer> {
        Box::pin(async move {
            let health = self.cluster.health_now().await.status;
            let told = localstack::page(page, health == 200, self.started, &self.scripts);
            let is_health = page == LocalStackPage::Health;
            answer(if is_health { health } else { 200 }, &told)
        })
    }
}
