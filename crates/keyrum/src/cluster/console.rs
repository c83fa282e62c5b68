//! The console of a cluster whose nodes are processes: it asks and does what `keyrum` commands ask and do.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_consensus::Role;
use keyrum_node::data::DataFolder;
use keyrum_node::topology::{Credentials, Topology};
use keyrum_peers::NodeName;
use keyrum_runtime::{BoxFuture, World};
use keyrum_server::HookAnswer;
use keyrum_server::console::{Access, Cluster, Console};
use keyrum_types::Region;
use serde_json::{Value, json};

use super::{Line, look};
use crate::admin::Admin;
use crate::control::{Reply, Request};
use crate::dev::console::{
    Advance, Apart, Asked, Refused, Told, answer, decisions, from, key, nothing, people, read,
    region,
};
use crate::fault::{self, Steer};
use crate::reach::Reached;
use crate::{Failure, cli};

/// What is behind such a console.
struct Processes {
    world: World,
    folder: PathBuf,
}

/// The console that the flags ask for; `node` is whose operator's token opens it, where signatures are checked.
pub(crate) fn of(
    flags: &cli::Console,
    only_shows: bool,
    world: &World,
    topology: &Topology,
    folder: &DataFolder,
    node: &NodeName,
) -> Result<Option<Arc<Console>>, Failure> {
    if flags.no_console {
        return Ok(None);
    }
    let operator = match topology.credentials {
        Credentials::Any => None,
        Credentials::Declared => {
            let file = std::path::absolute(folder.admin_token(node))?;
            let token = std::fs::read_to_string(&file)
                .map_err(|error| format!("{}: {error}", file.display()))?;
            Some((file.display().to_string(), token))
        }
    };
    let access = Access {
        shared: flags.share_console,
        only_shows,
        operator,
    };
    let cluster = Arc::new(Processes {
        world: world.clone(),
        folder: folder.root().to_owned(),
    });
    Ok(Some(Arc::new(Console::new(world, cluster, access))))
}

impl Cluster for Processes {
    fn show<'a>(&'a self, what: &'a str, asked: Asked) -> BoxFuture<'a, HookAnswer> {
        Box::pin(async move {
            answer(match what {
                "cluster" => self.look().await,
                "faults" => match self.steer_links().await {
                    Ok(steer) => Ok(fault::told(steer.list().await)),
                    Err(refused) => Err(refused),
                },
                "keys" => self.keys(&asked).await,
                "history" => self.history(&asked).await,
                "past" => self.past(&asked).await,
                "calls" => self.calls(&asked).await,
                "people" => self.people().await,
                "stand-ins" => Ok(json!({})),
                _ => Err(nothing(what)),
            })
        })
    }

    fn act<'a>(&'a self, what: &'a str, body: &'a [u8]) -> BoxFuture<'a, HookAnswer> {
        Box::pin(async move {
            answer(match what {
                "nodes" => match read(body) {
                    Ok(request) => self.steer_nodes(request).await,
                    Err(refused) => Err(refused),
                },
                "explain" => match read(body) {
                    Ok(question) => self.explain(question).await,
                    Err(refused) => Err(refused),
                },
                "clock" => match read(body) {
                    Ok(asked) => self.advance_clocks(asked).await,
                    Err(refused) => Err(refused),
                },
                "links" => match read(body) {
                    Ok(asked) => self.set_apart(asked).await,
                    Err(refused) => Err(refused),
                },
                _ => Err(nothing(what)),
            })
        })
    }
}

impl Processes {
    async fn look(&self) -> Told {
        let (reached, lines) = look(&self.folder).await.map_err(busy)?;
        let regions = reached.regions.keys().map(|region| {
            let named = lines.iter().filter_map(|line| {
                let name: NodeName = line.node.parse().ok()?;
                (name.region == *region).then(|| show_node(&name, line))
            });
            json!({ "name": region.as_str(), "nodes": named.collect::<Vec<_>>() })
        });
        Ok(json!({ "regions": regions.collect::<Vec<_>>() }))
    }

    async fn reached(&self) -> Result<Reached, Refused> {
        Reached::find(&self.folder).await.map_err(busy)
    }

    /// A node that answers for its Region: the leader, if there is one.
    async fn speaker(&self, region: &Region) -> Result<Admin, Refused> {
        let reached = self.reached().await?;
        let names = reached.nodes_of(region).into_iter();
        let admins = names.filter_map(|name| reached.admin(&self.world, &name));
        let asked = admins.map(async |admin| {
            let status = admin.status().await.ok()?;
            Some((
                status.role == Role::Leader,
                (status.term, status.node),
                admin,
            ))
        });
        let answered = join_all(asked).await.into_iter().flatten();
        let speaker = answered.max_by_key(|(leads, term, _)| (*leads, *term));
        let words = || format!("no node of {region} answers: restart one first");
        speaker
            .map(|(_, _, admin)| admin)
            .ok_or_else(|| Refused(503, words()))
    }

    async fn keys(&self, asked: &Asked) -> Told {
        let keys = self.speaker(&region(asked)?).await?.keys(asked).await;
        keys.map_err(busy)
    }

    async fn history(&self, asked: &Asked) -> Told {
        let (region, from, key) = (region(asked)?, from(asked)?, key(asked)?);
        let log = self.speaker(&region).await?.log(from, key.as_deref()).await;
        let page = log.map_err(busy)?;
        Ok(json!({ "begins": page.begins, "entries": page.entries, "next": page.next }))
    }

    async fn past(&self, asked: &Asked) -> Told {
        decisions::past(&self.speaker(&region(asked)?).await?, asked).await
    }

    async fn explain(&self, question: decisions::Question) -> Told {
        let region = region(&question.place())?;
        question.ask(&self.speaker(&region).await?).await
    }

    async fn calls(&self, asked: &Asked) -> Told {
        decisions::calls(self.nodes().await?, asked).await
    }

    async fn people(&self) -> Told {
        people(self.nodes().await?).await
    }

    async fn nodes(&self) -> Result<Vec<Admin>, Refused> {
        let reached = self.reached().await?;
        let admins = reached.regions.keys().flat_map(|region| {
            let names = reached.nodes_of(region).into_iter();
            names.filter_map(|name| reached.admin(&self.world, &name))
        });
        Ok(admins.collect())
    }

    async fn steer_nodes(&self, request: Request) -> Told {
        let heals = matches!(request, Request::Heal);
        let reached = self.reached().await?;
        let asked = reached.ask(&self.folder, &request).await;
        let mut done = match asked {
            Ok(Reply::Failed(words)) => return Err(Refused(409, words)),
            Ok(Reply::Healed { failed, .. }) if !failed.is_empty() => {
                return Err(Refused(409, failed.join("; ")));
            }
            Ok(Reply::Healed { done, .. }) => done,
            Ok(Reply::Done(words)) => vec![words],
            Ok(Reply::Processes(_) | Reply::Dark { .. } | Reply::Answers(_)) => Vec::new(),
            // Links are healed wherever nodes run.
            Err(_) if heals && reached.is_apart() => Vec::new(),
            Err(error) => return Err(Refused(409, error.to_string())),
        };
        if heals {
            done.extend(fault::lifted(self.steer_links().await?.lift(None).await));
        }
        Ok(json!({ "done": done }))
    }

    async fn advance_clocks(&self, asked: Advance) -> Told {
        let reached = self.reached().await?;
        let moves = reached.regions.keys().map(async |region| {
            let admin = self.speaker(region).await.map_err(|Refused(_, why)| why)?;
            let moved = admin.advance_clock(asked.by_ms).await;
            let moved = moved.map_err(|error| format!("{region}: {error}"))?;
            Ok(json!({
                "region": region.as_str(),
                "now_ms": moved.region_clock_ms,
                "keys_deleted": moved.keys_deleted,
                "keys_rotated": moved.keys_rotated,
            }))
        });
        crate::dev::console::moved(join_all(moves).await)
    }

    async fn steer_links(&self) -> Result<Steer, Refused> {
        Steer::reach(&self.folder).await.map_err(busy)
    }

    async fn set_apart(&self, asked: Apart) -> Told {
        let steer = self.steer_links().await?;
        let number = fault::set_apart(&steer, asked.party, asked.later_by_ms).await;
        let number = number.map_err(|trouble| Refused(409, trouble.to_string()))?;
        Ok(json!({ "number": number }))
    }
}

fn show_node(name: &NodeName, line: &Line) -> Value {
    let silent = line.status.is_none() && matches!(&*line.process, "running" | "silent");
    let trouble = line.said.clone();
    json!({
        "id": name.id,
        "condition": match &*line.process {
            "silent" => "running",
            process => process,
        },
        "trouble": trouble.or_else(|| silent.then(|| "it does not answer".to_owned())),
        "status": line.status,
    })
}

fn busy(error: impl std::fmt::Display) -> Refused {
    Refused(503, error.to_string())
}
