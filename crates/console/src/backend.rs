//! The console's backend, which serves its *views* (the JSON documents that the page reads) and executes its actions,
//! however the cluster was started.
//!
//! It lists the keys of all accounts directly from a node's state, because the KMS API would need one request per key.
//! Trade-off: the list bypasses authorization, so it includes keys that the selected user or role may not describe.
//!
//! Changes to keys are KMS requests and do not pass through here. Changes to nodes, links and clocks use the same
//! operations as the command line.

mod calls;
mod faults;
mod node_queries;

use std::collections::BTreeMap;
use std::str::FromStr;

use keyrum_control::admin_client::AdminClient;
use keyrum_control::api::ClockAdvance;
use keyrum_control::clock::ClockReport;
use keyrum_control::controller::{Controller, LocalCluster};
use keyrum_control::explain::explain;
use keyrum_control::faults::{FaultSpec, OutageMode};
use keyrum_control::http::{HttpError, JsonResult, parse_body, respond, respond_detached};
use keyrum_control::{ControlError, history, status};
use keyrum_endpoint::HookResponse;
use keyrum_runtime::{BoxFuture, World};
use keyrum_server::RequestFeed;
use keyrum_server::admin::identities::IdentityList;
use keyrum_types::{PrincipalName, Region};
use serde::Deserialize;
use serde_json::{Value, json};

use self::faults::Faults;
use crate::cluster_sample::ClusterSample;

/// A request's query parameters.
type Query = BTreeMap<String, String>;

/// The console's access to one cluster. `mock_stores` holds the settings with which custom key stores reach the mock
/// XKS proxy and the mock HSM.
#[derive(Clone)]
pub(crate) struct Backend {
    world: World,
    cluster: LocalCluster,
    controller: Controller,
    mock_stores: Value,
    faults: Faults,
    /// The requests that the proxy in this process has failed itself.
    pub(crate) proxy_feed: RequestFeed,
}

/// The Region to inject a fault into.
#[derive(Deserialize)]
struct InRegion {
    region: Region,
}

/// The fault to clear.
#[derive(Deserialize)]
struct FaultNumber {
    number: u64,
}

impl Backend {
    pub(crate) fn new(world: &World, cluster: LocalCluster, mock_stores: Value) -> Self {
        let records_always = true;
        let controller = Controller::Local(cluster.clone());
        Self {
            proxy_feed: RequestFeed::new(records_always),
            world: world.clone(),
            faults: Faults::new(controller.clone()),
            controller,
            cluster,
            mock_stores,
        }
    }

    /// Responds to a `GET` of a view.
    pub(crate) fn handle_get<'a>(&'a self, view: &'a str, query: Query) -> BoxFuture<'a, HookResponse> {
        Box::pin(self.world.blocking.poll_in_place(async move { respond(self.view(view, &query).await) }))
    }

    /// Responds to a `POST` of an action.
    pub(crate) fn handle_post<'a>(&'a self, action: &'a str, body: &'a [u8]) -> BoxFuture<'a, HookResponse> {
        let (backend, action, body) = (self.clone(), action.to_owned(), body.to_vec());
        respond_detached(async move { respond(backend.execute(&action, &body).await) })
    }

    /// Returns a view by name. `past` is a key's state at an earlier log index, `cause` explains a failed KMS request,
    /// `people` lists the users and roles, and `stand-ins` has the settings of the mock key stores.
    async fn view(&self, view: &str, query: &Query) -> JsonResult {
        match view {
            "cluster" => Ok(json!({ "regions": self.sample().await?.full_json() })),
            "faults" => self.faults.list().await,
            "failover" => {
                let request = query.get("request").map_or("{}", String::as_str);
                let request = parse_body(request.as_bytes())?;
                let mut report = self.controller.check_failover(request).await?;
                // The page does not show this list, which names every principal of every key.
                report.judged.clear();
                Ok(json!(report))
            }
            "keys" => {
                let admin = self.best_node(&region_parameter(query)?).await?;
                Ok(json!(admin.keys(query).await?))
            }
            "history" => Ok(json!(self.controller.history_from_parameters(query.clone()).await?)),
            "past" => {
                let cluster = self.cluster.find().await?;
                let region = region_parameter(query)?;
                let key = required_parameter(query, "key_id")?;
                let at = required_parameter(query, "at")?;
                Ok(history::key_at_index(&cluster, &region, key, at).await?)
            }
            "cause" => {
                let request_id: String = required_parameter(query, "request_id")?;
                Ok(json!({ "lines": keyrum_control::diagnosis::explain_request(&self.cluster, &request_id).await? }))
            }
            "people" => {
                Ok(json!({ "people": self.principals(optional_parameter(query, "region")?).await?.principal_arns() }))
            }
            "principal" => self.resolve_principal(query).await,
            "stand-ins" => Ok(self.mock_stores.clone()),
            _ => Err(not_found(view)),
        }
    }

    /// Executes an action by name. `hold` holds back the messages between Regions, `step` delivers one of them, `heal`
    /// clears a fault, `nodes` controls a node's process or clears all faults, and `level` aligns the Regions' clocks.
    async fn execute(&self, action: &str, body: &[u8]) -> JsonResult {
        match action {
            "nodes" if parse_body::<Value>(body)?["do"] == "heal" => self.faults.heal(None).await,
            "heal" => self.faults.heal(Some(parse_body::<FaultNumber>(body)?.number)).await,
            "hold" => self.faults.inject(FaultSpec::Hold { key: None, pending_rotations: false }).await,
            "outage" => {
                let InRegion { region } = parse_body(body)?;
                let mode = OutageMode::default();
                self.faults.inject(FaultSpec::Outage { region, mode, kms_only: false, all_services: None }).await
            }
            "lag" => {
                let InRegion { region } = parse_body(body)?;
                self.faults.inject(FaultSpec::Lag { region: Some(region) }).await
            }
            "links" => self.faults.cut(parse_body(body)?).await,
            "delay" => self.faults.delay(parse_body(body)?).await,
            "throttle" => self.faults.throttle(parse_body(body)?).await,
            "step" => Ok(json!(self.controller.step().await?)),
            "nodes" => {
                let done = self.controller.control_node(parse_body(body)?).await?;
                Ok(json!({ "done": [done.message] }))
            }
            "clock" => {
                let advance: ClockAdvance = parse_body(body)?;
                clock_response(&self.controller.advance_clock(advance.by_ms.get()).await?)
            }
            "level" => clock_response(&self.controller.align_clocks().await?),
            "explain" => {
                let request: node_queries::ExplainRequest = parse_body(body)?;
                let cluster = self.cluster.find().await?;
                Ok(json!(explain(&cluster, &request.region, request.question).await?))
            }
            _ => Err(not_found(action)),
        }
    }

    /// Returns the status of every node.
    pub(crate) async fn sample(&self) -> Result<ClusterSample, ControlError> {
        ClusterSample::of(&self.cluster.find().await?).await
    }

    /// Returns a client for the Region's leader, or else for any of its nodes that responds.
    async fn best_node(&self, region: &Region) -> Result<AdminClient, HttpError> {
        let cluster = self.cluster.find().await?;
        let node = status::best_node(&cluster, region).await;
        let admin = node.and_then(|(node, _)| cluster.admin(&self.world, &node));
        admin.ok_or_else(|| HttpError(503, format!("no node of {region} responds; restart one of its nodes first")))
    }

    async fn admin_clients(&self) -> Result<Vec<AdminClient>, HttpError> {
        let admins = self.cluster.find().await?.admins(&self.world);
        Ok(admins.into_values().collect())
    }

    /// Returns the `arn` of the user or role with a name, or else the `problem` to show at the field that has the name.
    async fn resolve_principal(&self, query: &Query) -> JsonResult {
        let known = self.principals(optional_parameter(query, "region")?).await?;
        let arns = known.principal_arns();
        let name = query.get("name").map_or("", String::as_str).parse::<PrincipalName>();
        Ok(match name.and_then(|name| known.resolve(&name)) {
            Ok(name @ (PrincipalName::User(_) | PrincipalName::Role(_))) => {
                json!({ "arn": arns.iter().find(|arn| name.matches(arn)) })
            }
            Ok(name) => {
                json!({ "problem": format!("{name} is not a user or role; enter its ARN") })
            }
            Err(error) => json!({ "problem": error.to_string() }),
        })
    }

    /// Returns the declared users and roles, which a policy can name. They come from the given Region, or else from the
    /// first Region that responds.
    async fn principals(&self, region: Option<Region>) -> Result<IdentityList, HttpError> {
        let regions = match region {
            Some(region) => vec![region],
            None => self.cluster.find().await?.order,
        };
        for region in regions {
            let Ok(admin) = self.best_node(&region).await else {
                continue;
            };
            let Ok(declared) = admin.identities().await else {
                continue;
            };
            return Ok(declared);
        }
        let message = "cannot list the identities, because no node responds";
        Err(HttpError(503, message.to_owned()))
    }
}

/// Returns the time of each Region whose clock has moved, and the `problem` of the others. Fails if none has moved.
fn clock_response(report: &ClockReport) -> JsonResult {
    if let Some(error) = report.error()
        && report.moved.is_empty()
    {
        return Err(HttpError(503, error));
    }

    let moved = report.moved.iter().map(|(region, clock)| {
        json!({
            "region": region,
            "now_ms": clock.region_clock_ms,
            "keys_deleted": clock.keys_deleted,
            "keys_rotated": clock.keys_rotated,
        })
    });
    Ok(json!({ "moved": moved.collect::<Vec<_>>(), "problem": report.error() }))
}

/// Parses an optional query parameter.
fn optional_parameter<T: FromStr>(query: &Query, name: &str) -> Result<Option<T>, HttpError> {
    let parse = |text: &String| {
        let invalid = |_| HttpError(400, format!("the request parameter {name}={text} is invalid"));
        text.parse().map_err(invalid)
    };
    query.get(name).map(parse).transpose()
}

fn required_parameter<T: FromStr>(query: &Query, name: &str) -> Result<T, HttpError> {
    optional_parameter(query, name)?.ok_or_else(|| HttpError(400, format!("the request parameter {name} is missing")))
}

fn region_parameter(query: &Query) -> Result<Region, HttpError> {
    required_parameter(query, "region")
}

fn not_found(name: &str) -> HttpError {
    HttpError(404, format!("the console has no view or action named {name}"))
}
