//! What the console shows and steers of the cluster; its page is in `keyrum-server`.
//!
//! It shows all keys of all accounts, as the logs know them. What is done to a key is a KMS call and does not come
//! this way; what is done to nodes, links and clocks is what `keyrum` commands do.

pub(crate) mod decisions;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_node::assembly::Running;
use keyrum_node::data::Stop;
use keyrum_peers::faults::Party;
use keyrum_runtime::BoxFuture;
use keyrum_server::console::Cluster as Shown;
use keyrum_server::{HookAnswer, KeysAsked, keys_page};
use keyrum_types::{KeyId, Region};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Cluster, State};
use crate::admin::Admin;
use crate::control::{Reply, Request, Steered};
use crate::fault::{self, Steer};
use crate::process::Condition;

/// What the console of a cluster can ask for.
pub(super) struct Console(pub(super) Arc<Cluster>);

/// Why something is not shown or done: a status and a text.
pub(crate) struct Refused(pub(crate) u16, pub(crate) String);

pub(crate) type Told = Result<Value, Refused>;

/// What a query says.
pub(crate) type Asked = BTreeMap<String, String>;

#[derive(Deserialize)]
pub(crate) struct Advance {
    pub(crate) by_ms: u64,
}

/// A cut, or a delay.
#[derive(Deserialize)]
pub(crate) struct Apart {
    pub(crate) party: Party,
    #[serde(default)]
    pub(crate) later_by_ms: Option<u64>,
}

impl Shown for Console {
    fn show<'a>(&'a self, what: &'a str, asked: Asked) -> BoxFuture<'a, HookAnswer> {
        Box::pin(async move {
            answer(match what {
                "cluster" => self.0.look().await,
                "faults" => self.0.faults().await,
                "keys" => self.0.keys(&asked).await,
                "history" => self.0.history(&asked).await,
                "past" => match self.0.admin_of(&asked).await {
                    Ok(admin) => decisions::past(&admin, &asked).await,
                    Err(refused) => Err(refused),
                },
                "people" => self.0.people().await,
                "stand-ins" => Ok(self.0.topology.key_stores.stand_ins.told()),
                _ => Err(nothing(what)),
            })
        })
    }

    fn act<'a>(&'a self, what: &'a str, body: &'a [u8]) -> BoxFuture<'a, HookAnswer> {
        let (cluster, what, body) = (self.0.clone(), what.to_owned(), body.to_vec());
        // In a task of its own: a page that is closed must not leave a node half started.
        let acting = keyrum_runtime::spawn(async move {
            match &*what {
                "nodes" => cluster.steer_nodes(read(&body)?).await,
                "clock" => cluster.advance_clocks(read(&body)?).await,
                "explain" => {
                    let question: decisions::Question = read(&body)?;
                    question
                        .ask(&cluster.admin_of(&question.place()).await?)
                        .await
                }
                "links" => cluster.set_apart(read(&body)?).await,
                _ => Err(nothing(&what)),
            }
        });
        Box::pin(async move {
            let broken = |error| Err(Refused(500, format!("it ended early: {error}")));
            answer(acting.await.unwrap_or_else(broken))
        })
    }
}

impl Cluster {
    /// All that changes by itself.
    async fn look(&self) -> Told {
        let state = self.at_rest().await.ok_or_else(busy)?;
        let regions = state.folder.record().regions.iter();
        let regions: Vec<_> = regions
            .map(|region| show_region(&state, &region.name))
            .collect();
        Ok(json!({ "regions": regions }))
    }

    /// Faults of links and disks, with the nodes that have them.
    async fn faults(&self) -> Told {
        Ok(fault::told(self.steer_links().await?.list().await))
    }

    async fn keys(&self, asked: &Asked) -> Told {
        let region = region(asked)?;
        let asked = KeysAsked::of(asked).map_err(|why| Refused(400, why))?;
        let service = {
            let state = self.at_rest().await.ok_or_else(busy)?;
            speaker(&state, &region)?.service.clone()
        };
        let find = move |state: &_| keys_page(state, &asked);
        Ok(service.look_at_state(find).await)
    }

    /// A node of the Region that is asked about.
    async fn admin_of(&self, asked: &Asked) -> Result<Admin, Refused> {
        let region = region(asked)?;
        let state = self.at_rest().await.ok_or_else(busy)?;
        let (name, folder) = (&speaker(&state, &region)?.name, &state.folder);
        let (at, token) = (folder.admin_at(name), folder.admin_token(name));
        Ok(Admin::new(&self.world, at, token))
    }

    async fn history(&self, asked: &Asked) -> Told {
        let (region, from, key) = (region(asked)?, from(asked)?, key(asked)?);
        let admin = {
            let state = self.at_rest().await.ok_or_else(busy)?;
            let name = &speaker(&state, &region)?.name;
            let folder = &state.folder;
            Admin::new(&self.world, folder.admin_at(name), folder.admin_token(name))
        };
        let page = admin.log(from, key.as_deref()).await;
        let page = page.map_err(|error| Refused(503, error.to_string()))?;
        Ok(json!({ "begins": page.begins, "entries": page.entries, "next": page.next }))
    }

    /// The declared users and roles, whom a policy can name.
    async fn people(&self) -> Told {
        let home = self.home(&self.at_rest().await.ok_or_else(busy)?.folder);
        people(home).await
    }

    async fn steer_nodes(self: &Arc<Self>, request: Request) -> Told {
        let heals = matches!(request, Request::Heal);
        let reply = self.steer(request, &Stop::default()).await;
        let (mut done, failed) = match reply {
            Reply::Done(words) => (vec![words], Vec::new()),
            Reply::Failed(words) => return Err(Refused(409, words)),
            Reply::Healed { done, failed } => (done, failed),
            Reply::Processes(_) | Reply::Dark { .. } | Reply::Answers(_) => {
                (Vec::new(), Vec::new())
            }
        };
        if heals {
            let steer = self.steer_links().await?;
            done.extend(fault::lifted(steer.lift(None).await));
            let outside = steer.outside.heal(None);
            done.extend(outside.map_err(|error| Refused(409, error.to_string()))?);
            done.extend(self.answers.lift(None).iter().map(fault::lifted_answer));
        }
        match failed.is_empty() {
            true => Ok(json!({ "done": done })),
            false => Err(Refused(409, failed.join("; "))),
        }
    }

    /// Moves every Region's clock. One that cannot be moved now does not hold up the others.
    async fn advance_clocks(&self, asked: Advance) -> Told {
        let services: Vec<_> = {
            let state = self.at_rest().await.ok_or_else(busy)?;
            let regions = self.regions().into_iter();
            let speakers = regions.map(|region| {
                let service = speaker(&state, &region).map(|node| node.service.clone());
                (region, service)
            });
            speakers.collect()
        };
        let moves = services
            .into_iter()
            .map(async |(region, service)| match service {
                Ok(service) => match service.advance_clock_and_settle(asked.by_ms).await {
                    Ok(moved) => Ok(json!({
                        "region": region.as_str(),
                        "now_ms": moved.now.0,
                        "keys_deleted": moved.keys_deleted,
                        "keys_rotated": moved.keys_rotated,
                    })),
                    Err(error) => Err(format!("{region}: {error}")),
                },
                Err(Refused(_, words)) => Err(words),
            });
        moved(join_all(moves).await)
    }

    async fn set_apart(&self, asked: Apart) -> Told {
        let steer = self.steer_links().await?;
        let number = fault::set_apart(&steer, asked.party, asked.later_by_ms).await;
        let number = number.map_err(|trouble| Refused(409, trouble.to_string()))?;
        Ok(json!({ "number": number }))
    }

    async fn steer_links(&self) -> Result<Steer, Refused> {
        let state = self.at_rest().await.ok_or_else(busy)?;
        Steer::find(state.folder.root()).map_err(|error| Refused(503, error.to_string()))
    }
}

/// What became of moving each Region's clock.
pub(crate) fn moved(moves: Vec<Result<Value, String>>) -> Told {
    let (mut moved, mut failed) = (Vec::new(), Vec::new());
    for result in moves {
        match result {
            Ok(told) => moved.push(told),
            Err(words) => failed.push(words),
        }
    }
    match failed.is_empty() {
        true => Ok(json!({ "moved": moved })),
        false if moved.is_empty() => Err(Refused(503, failed.join("; "))),
        false => Err(Refused(
            503,
            format!("{}. The other clocks are moved", failed.join("; ")),
        )),
    }
}

/// The declared users and roles, as the first of these nodes knows them that answers.
pub(crate) async fn people(nodes: Vec<Admin>) -> Told {
    for admin in nodes {
        let Ok(declared) = admin.identities().await else {
            continue;
        };
        let accounts = declared["accounts"].as_array().into_iter().flatten();
        let people = accounts.flat_map(|account| {
            let kinds = ["users", "roles"].into_iter();
            kinds.flat_map(|kind| account[kind].as_array().into_iter().flatten())
        });
        let arns: Vec<_> = people.map(|person| &person["arn"]).collect();
        return Ok(json!({ "people": arns }));
    }
    Err(Refused(
        503,
        "no node answers that knows the identities".to_owned(),
    ))
}

/// The key that is asked about.
pub(crate) fn key(asked: &Asked) -> Result<Option<String>, Refused> {
    let key = asked.get("key_id").map(|id| id.parse::<KeyId>());
    let key = key
        .transpose()
        .map_err(|error| Refused(400, error.to_string()))?;
    Ok(key.map(|key| key.to_string()))
}

pub(crate) fn region(asked: &Asked) -> Result<Region, Refused> {
    let name = asked.get("region").map_or("", String::as_str);
    name.parse()
        .map_err(|_| Refused(400, format!("{name:?} is no Region")))
}

/// Where a page begins.
pub(crate) fn from(asked: &Asked) -> Result<u64, Refused> {
    let text = asked.get("from").map_or("0", String::as_str);
    text.parse()
        .map_err(|_| Refused(400, format!("from={text} is no number")))
}

/// A node that answers for its Region: the leader, or one that runs.
fn speaker<'s>(state: &'s State, region: &Region) -> Result<&'s Running, Refused> {
    let reachable = state.within_reach().into_iter();
    let ours =
        reachable.filter(|node| node.name.region == *region && !state.has_stopped(&node.name));
    let found = ours.max_by_key(|node| {
        let group = node.service.group();
        (group.is_leader(), group.ballot())
    });
    found.ok_or_else(|| Refused(503, format!("no node of {region} runs: restart one first")))
}

fn show_region(state: &State, region: &Region) -> Value {
    let names = state.folder.nodes().into_iter();
    let names = names.filter(|node| node.region == *region);
    let nodes = names.map(|name| {
        let by_hand = state.by_hand.get(&name);
        let condition = by_hand.map_or(&Condition::Running, |by_hand| &by_hand.condition);
        let mut told = json!({
            "id": name.id,
            "condition": condition.to_string(),
            "trouble": state.absent.get(&name),
        });
        let running = state.nodes.iter().find(|node| node.name == name);
        if let Some(node) = running {
            told["status"] = json!(node.status());
        }
        told
    });
    json!({ "name": region.as_str(), "nodes": nodes.collect::<Vec<_>>() })
}

pub(crate) fn answer(told: Told) -> HookAnswer {
    let (status, json) = match told {
        Ok(value) => (200, value),
        Err(Refused(status, error)) => (status, json!({ "error": error })),
    };
    HookAnswer {
        status,
        json: json.to_string(),
    }
}

fn busy() -> Refused {
    Refused(503, "the cluster is starting, or a node is".to_owned())
}

pub(crate) fn nothing(what: &str) -> Refused {
    Refused(404, format!("the console has no {what}"))
}

pub(crate) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refused> {
    serde_json::from_slice(body).map_err(|error| Refused(400, format!("the body: {error}")))
}
