//! Executes a fault request.

use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, Party, With};
use keyrum_runtime::World;
use keyrum_server::answers::{AnswerFault, AnswerOrder};
use serde::{Deserialize, Serialize};

use super::describe;
use super::error::FaultError;
use super::injector::FaultInjector;
use super::plan::{self, Links};
use super::request::{FaultRequest, FaultSpec};
use crate::Failure;
use crate::leader::OrLeader;
use crate::protocol::{ApiFaultRequest, Corruption, Request};

/// The file that is corrupted unless the request names one.
const DEFAULT_FILE: &str = "journal";

/// A fault that was injected.
#[derive(Debug, Serialize, Deserialize)]
pub struct Injected {
    /// The number by which it is healed. Kills, pauses and corruption have none.
    pub number: Option<u64>,
    /// Its description and consequences, for people.
    pub message: String,
}

/// Injects a fault on all of its targets, or on none.
pub async fn inject(injector: &FaultInjector, request: FaultRequest) -> Result<Injected, Failure> {
    request.validate()?;
    let injection = Injection {
        injector,
        for_ms: request.for_ms,
    };
    let for_ms = request.for_ms;
    match request.spec {
        FaultSpec::Cut {
            targets,
            direction,
            clients,
            shape,
        } => {
            let links = injection.links(&targets, direction, clients).await?;
            let Some(shape) = shape else {
                let cut = |with, direction| Fault::Cut { with, direction };
                return injection.on_links(&links, &cut).await;
            };
            let parts = plan::shaped(injector, &links, shape).await?;
            injection.on_nodes(parts).await
        }
        FaultSpec::Delay {
            targets,
            direction,
            clients,
            by_ms,
            jitter_ms,
        } => {
            let links = injection.links(&targets, direction, clients).await?;
            let delay = |with, direction| Fault::Delay {
                with,
                direction,
                by_ms,
                jitter_ms,
            };
            injection.on_links(&links, &delay).await
        }
        FaultSpec::Lose {
            targets,
            direction,
            clients,
            share,
        } => {
            let links = injection.links(&targets, direction, clients).await?;
            let lose = |with, direction| Fault::Lose {
                with,
                direction,
                share,
            };
            injection.on_links(&links, &lose).await
        }
        FaultSpec::Bandwidth {
            targets,
            direction,
            clients,
            bits_per_second,
        } => {
            let links = injection.links(&targets, direction, clients).await?;
            let limit = |with, direction| Fault::Bandwidth {
                with,
                direction,
                bits_per_second,
            };
            injection.on_links(&links, &limit).await
        }
        FaultSpec::Answer {
            answer,
            operations,
            region,
            key,
            caller,
            share,
            seed,
            times,
            after_change,
        } => {
            let fault = AnswerFault {
                answer,
                after_change,
                operations,
                region,
                key,
                caller,
                share: share.unwrap_or(1.0),
                seed: seed.unwrap_or_else(random_seed),
            };
            injection.on_api(fault, times).await
        }
        FaultSpec::Kill { node } => {
            let node = injection.node(&node).await?.to_string();
            injection.on_process(Request::Kill { node, for_ms }).await
        }
        FaultSpec::Pause { node } => {
            let node = injection.node(&node).await?.to_string();
            injection.on_process(Request::Pause { node, for_ms }).await
        }
        FaultSpec::SyncFails { node, after } => {
            injection.on_disk(&node, Fault::SyncFails { after }).await
        }
        FaultSpec::DiskFull { node, after } => {
            injection.on_disk(&node, Fault::DiskFull { after }).await
        }
        FaultSpec::ReadFails { node, after } => {
            injection.on_disk(&node, Fault::ReadFails { after }).await
        }
        FaultSpec::SlowDisk { node, by_ms } => {
            injection.on_disk(&node, Fault::SlowDisk { by_ms }).await
        }
        FaultSpec::Flip { node, file } => injection.on_file(&node, Corruption::Flip, file).await,
        FaultSpec::Tear { node, file } => injection.on_file(&node, Corruption::Tear, file).await,
        FaultSpec::Store { fault, only } => {
            let number = injector.number_for(&[]).await?;
            let stores = injector.stores.put(number, &fault, only, for_ms)?;
            let message = describe::injected_in_stores(number, &stores, &fault);
            Ok(injection.numbered(number, &message))
        }
    }
}

fn random_seed() -> u64 {
    let mut bytes = [0; 4];
    World::real().entropy.fill(&mut bytes);
    u32::from_le_bytes(bytes).into()
}

struct Injection<'i> {
    injector: &'i FaultInjector,
    for_ms: Option<u64>,
}

impl Injection<'_> {
    async fn node(&self, node: &OrLeader<NodeName>) -> Result<NodeName, Failure> {
        let node = node.resolve(&self.injector.cluster).await?;
        self.injector.cluster.check_node(&node)?;
        Ok(node)
    }

    async fn links(
        &self,
        targets: &[OrLeader<Party>],
        direction: Direction,
        clients: bool,
    ) -> Result<Links, Failure> {
        let mut parties = Vec::new();
        for target in targets {
            parties.push(target.resolve(&self.injector.cluster).await?);
        }
        Ok(Links {
            parties,
            direction,
            clients,
        })
    }

    async fn on_links(
        &self,
        links: &Links,
        fault: &(dyn Fn(With, Direction) -> Fault + Sync),
    ) -> Result<Injected, Failure> {
        let parts = plan::between(self.injector, links, fault)?;
        self.on_nodes(parts).await
    }

    async fn on_disk(&self, node: &OrLeader<NodeName>, fault: Fault) -> Result<Injected, Failure> {
        let node = self.node(node).await?;
        self.on_nodes(vec![(node, fault)]).await
    }

    async fn on_nodes(&self, parts: Vec<(NodeName, Fault)>) -> Result<Injected, Failure> {
        for (_, fault) in &parts {
            let checked = fault.check();
            checked.map_err(|error| FaultError::Invalid(error.to_string()))?;
        }
        let number = self.injector.number_for(&parts).await?;
        self.injector.put(number, &parts, self.for_ms).await?;
        Ok(self.numbered(number, &describe::injected_on_nodes(number, &parts)))
    }

    async fn on_api(&self, fault: AnswerFault, times: Option<u64>) -> Result<Injected, Failure> {
        if let Some(region) = &fault.region {
            self.injector.cluster.check_region(region)?;
        }
        let order = AnswerOrder {
            number: self.injector.number_for(&[]).await?,
            fault,
            times,
            for_ms: self.for_ms,
        };
        let checked = order.check();
        checked.map_err(|error| FaultError::Invalid(error.to_string()))?;
        let active = self
            .injector
            .api_faults(ApiFaultRequest::Put(order))
            .await?;
        let active = active
            .first()
            .ok_or("the fault expired immediately; inject it with a longer duration")?;
        Ok(self.numbered(active.number, &describe::injected_in_api(active)))
    }

    async fn on_process(&self, request: Request) -> Result<Injected, Failure> {
        let done = self.injector.cluster.execute(request).await?;
        let until = match self.for_ms {
            None => "until `keyrum fault heal`".to_owned(),
            Some(ms) => format!("for {}", describe::duration(ms)),
        };
        Ok(Injected {
            number: None,
            message: format!("{done} {until}; acknowledged writes are stored on a quorum of nodes"),
        })
    }

    async fn on_file(
        &self,
        node: &OrLeader<NodeName>,
        harm: Corruption,
        file: Option<String>,
    ) -> Result<Injected, Failure> {
        let node = self.node(node).await?.to_string();
        let file = file.unwrap_or_else(|| DEFAULT_FILE.to_owned());
        let request = Request::Damage { node, harm, file };
        Ok(Injected {
            number: None,
            message: self.injector.cluster.execute(request).await?,
        })
    }

    fn numbered(&self, number: u64, description: &str) -> Injected {
        Injected {
            number: Some(number),
            message: format!(
                "{description}\n{}",
                describe::how_to_heal(number, self.for_ms)
            ),
        }
    }
}
