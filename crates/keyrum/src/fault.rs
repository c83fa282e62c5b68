//! `keyrum fault cut|delay|lose|bandwidth|answer|kill|pause|error|heal|status`: faults by hand on a running cluster.
//!
//! What concerns links and disks goes to the nodes' admin interfaces ([`Steer`]), what concerns
//! processes and files of killed nodes to the supervisor. A fault that several nodes share has one
//! number with all of them.

mod answers;
mod plan;
mod stores;
mod words;

pub(crate) use answers::{Asked, carry_out as answer, lifted as lifted_answer};
pub(crate) use plan::cuts;
pub(crate) use stores::{Outside, StoreInForce};
pub(crate) use words::what;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_node::output;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Effects, Fault, InForce, Order, Party};
use keyrum_runtime::World;
use keyrum_types::Region;
use serde::Serialize;
use serde_json::{Value, json};

use crate::Failure;
use crate::admin::{Admin, AdminError};
use crate::cli::{self, DiskTrouble};
use crate::cluster::{self, folder};
use crate::control::{Harm, Process, Reply, Request};
use crate::reach::Reached;
use crate::signals::{INTERRUPTED, Signals};

/// Why nothing was done, or not all.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Trouble {
    #[error("nothing was changed: there is no {what}; the cluster has {have}")]
    NoSuch { what: String, have: String },
    #[error("nothing was changed: {0}")]
    Senseless(String),
    #[error(
        "nothing was changed: a node whose files are damaged has to be replaced, which `keyrum dev` cannot do; use `keyrum cluster up`"
    )]
    OneProcessHasFiles,
    #[error(
        "nothing was changed: not every node takes its part of the fault, so none has one ({failures}); `keyrum fault status` shows which are killed or paused"
    )]
    NotPut { failures: String },
    #[error(
        "nothing was changed: there are no stand-ins for custom key stores; `keyrum dev` has them, and `keyrum cluster up` with `test_clock = true` in the topology file"
    )]
    NoStandIns,
    #[error("there is no fault {number}; {have}")]
    NoSuchFault { number: u64, have: String },
    #[error("the stand-ins for custom key stores: {0}")]
    Outside(#[from] std::io::Error),
    #[error("{0}")]
    NotHealed(String),
}

/// Carries one out.
pub(crate) async fn run(verb: cli::Fault) -> Result<ExitCode, Failure> {
    match verb {
        cli::Fault::Cut(args) => {
            let (steer, between) = connections(&args.lasting, args.between).await?;
            let faults = match args.shape {
                Some(shape) => plan::shaped(&steer, &between, shape).await?,
                None => plan::between(&steer, &between, |with, direction| Fault::Cut {
                    with,
                    direction,
                })?,
            };
            put(&steer, faults, args.lasting.lasts).await
        }
        cli::Fault::Delay(args) => {
            let (steer, between) = connections(&args.lasting, args.between).await?;
            let (by_ms, jitter_ms) = (whole_ms(args.by), args.jitter.map_or(0, whole_ms));
            let faults = plan::between(&steer, &between, |with, direction| Fault::Delay {
                with,
                direction,
                by_ms,
                jitter_ms,
            })?;
            put(&steer, faults, args.lasting.lasts).await
        }
        cli::Fault::Lose(args) => {
            let (steer, between) = connections(&args.lasting, args.between).await?;
            let share = args.share;
            let faults = plan::between(&steer, &between, |with, direction| Fault::Lose {
                with,
                direction,
                share,
            })?;
            put(&steer, faults, args.lasting.lasts).await
        }
        cli::Fault::Bandwidth(args) => {
            let (steer, between) = connections(&args.lasting, args.between).await?;
            let faults = plan::between(&steer, &between, |with, direction| Fault::Bandwidth {
                with,
                direction,
                bits_per_second: args.rate,
            })?;
            put(&steer, faults, args.lasting.lasts).await
        }
        cli::Fault::Answer(args) => {
            let steer = Steer::reach(&folder(&args.lasting.place)?).await?;
            answers::put(&steer, *args).await?;
            Ok(ExitCode::SUCCESS)
        }
        cli::Fault::Kill(args) => {
            process(&args, |node, for_ms| Request::Kill { node, for_ms }).await
        }
        cli::Fault::Pause(args) => {
            process(&args, |node, for_ms| Request::Pause { node, for_ms }).await
        }
        cli::Fault::Error(args) => error(args).await,
        cli::Fault::Store(args) => stores::put(args).await,
        cli::Fault::Heal(args) => heal(&folder(&args.place)?, args.number).await,
        cli::Fault::Status(args) => status(&folder(&args.place)?, args.json).await,
    }
}

/// Which connections a fault is on.
pub(crate) struct Between {
    parties: Vec<Party>,
    direction: Direction,
    clients: bool,
}

async fn connections(
    lasting: &cli::Lasting,
    asked: cli::Between,
) -> Result<(Steer, Between), Failure> {
    let folder = folder(&lasting.place)?;
    let steer = Steer::reach(&folder).await?;
    let mut parties = Vec::new();
    for party in asked.parties {
        parties.push(party.now(&folder).await?);
    }
    let between = Between {
        parties,
        direction: asked.direction,
        clients: asked.clients,
    };
    Ok((steer, between))
}

fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Steers the faults of a running cluster's nodes.
pub(crate) struct Steer {
    pub(crate) nodes: BTreeMap<NodeName, Admin>,
    /// The cluster's data folder.
    folder: PathBuf,
    /// How a node that runs is called.
    running: &'static str,
    /// Whether nodes can be killed and paused.
    has_control: bool,
    one_process: bool,
    /// What is behind custom key stores.
    pub(crate) outside: Outside,
}

/// What a node says of its faults; an error if it does not.
pub(crate) type Told = BTreeMap<NodeName, Result<Vec<InForce>, AdminError>>;

impl Steer {
    /// The cluster that `cluster up` or `dev` runs on a data folder.
    pub(crate) fn find(folder: &Path) -> Result<Self, Failure> {
        Self::steering(folder, &Reached::beside(folder)?)
    }

    /// The cluster of a data folder, wherever its nodes run.
    pub(crate) async fn reach(folder: &Path) -> Result<Self, Failure> {
        Self::steering(folder, &Reached::find(folder).await?)
    }

    fn steering(folder: &Path, running: &Reached) -> Result<Self, Failure> {
        let world = World::real();
        let mut nodes = BTreeMap::new();
        for (region, held) in &running.regions {
            for node in &held.nodes {
                let name = NodeName {
                    region: region.clone(),
                    id: node.id,
                };
                nodes.insert(name, Admin::of(&world, node)?);
            }
        }
        Ok(Self {
            nodes,
            folder: folder.to_owned(),
            running: running.running(),
            has_control: running.has_control(),
            one_process: running.is_one_process(),
            outside: Outside::find(&world, folder)?,
        })
    }

    pub(crate) fn regions(&self) -> BTreeSet<&Region> {
        self.nodes.keys().map(|node| &node.region).collect()
    }

    pub(crate) fn of(&self, region: &Region) -> Vec<NodeName> {
        let ours = self.nodes.keys().filter(|node| node.region == *region);
        ours.cloned().collect()
    }

    /// What every node says is in force.
    pub(crate) async fn list(&self) -> Told {
        let asked = self.nodes.iter().map(async |(node, admin)| {
            let faults = admin.faults().await;
            (node.clone(), faults)
        });
        join_all(asked).await.into_iter().collect()
    }

    /// A number for a fault with these parts, once all their nodes answer: what one that is frozen
    /// is asked now, it would do when nobody expects it any more.
    pub(crate) async fn number_for(&self, faults: &[(NodeName, Fault)]) -> Result<u64, Trouble> {
        let told = self.list().await;
        let failure = |(node, _): &(NodeName, Fault)| match told.get(node) {
            Some(Err(error)) => Some(format!("{node}: {error}")),
            Some(Ok(_)) | None => None,
        };
        let failures: Vec<_> = faults.iter().filter_map(failure).collect();
        match failures.is_empty() {
            true => self.number_after(&told).await,
            false => Err(Trouble::NotPut {
                failures: failures.join("; "),
            }),
        }
    }

    /// The number after all that are in use.
    async fn next_number(&self) -> Result<u64, Trouble> {
        self.number_after(&self.list().await).await
    }

    async fn number_after(&self, told: &Told) -> Result<u64, Trouble> {
        // Who cannot be asked has none.
        let answers = self.answers(Asked::List).await.unwrap_or_default();
        let answers = answers.into_iter().map(|fault| fault.number);
        let numbers = told.values().flatten().flatten().map(|fault| fault.number);
        let next = numbers.chain(answers).max().unwrap_or(0) + 1;
        Ok(next.max(self.outside.next_number()?))
    }

    /// Puts faults in force, all under one number. If one of them cannot be, none is.
    pub(crate) async fn put(
        &self,
        number: u64,
        faults: &[(NodeName, Fault)],
        lasts: Option<Duration>,
    ) -> Result<(), Trouble> {
        let puts = faults.iter().map(async |(node, fault)| {
            let order = Order {
                number: Some(number),
                fault: fault.clone(),
                for_ms: lasts.map(whole_ms),
            };
            let put = self.nodes[node].put_fault(&order).await;
            put.map(|()| node)
                .map_err(|error| format!("{node}: {error}"))
        });
        let puts = join_all(puts).await;
        let failures: Vec<_> = puts.iter().filter_map(|put| put.clone().err()).collect();
        if failures.is_empty() {
            return Ok(());
        }
        // Elsewhere the number may be that of somebody else's fault.
        let has = puts.iter().flatten().map(|node| &self.nodes[*node]);
        join_all(has.map(|admin| admin.lift_faults(Some(number)))).await;
        Err(Trouble::NotPut {
            failures: failures.join("; "),
        })
    }

    /// Lifts one fault, or all, on every node, and tells what each had.
    pub(crate) async fn lift(&self, number: Option<u64>) -> Told {
        let lifts = self.nodes.iter().map(async |(node, admin)| {
            let lifted = admin.lift_faults(number).await;
            (node.clone(), lifted)
        });
        join_all(lifts).await.into_iter().collect()
    }
}

/// Faults in force, as the console shows them.
pub(crate) fn told(told: Told) -> Value {
    let faults = told.iter().flat_map(|(node, told)| {
        let faults = told.iter().flatten();
        faults.map(move |fault| json!({ "node": node.to_string(), "what": what(&fault.fault), "number": fault.number }))
    });
    json!({ "faults": faults.collect::<Vec<_>>() })
}

/// Faults that were lifted, in words.
pub(crate) fn lifted(told: Told) -> impl Iterator<Item = String> {
    let lifted = told
        .into_iter()
        .filter_map(|(node, told)| Some((node, told.ok()?)));
    lifted.flat_map(|(node, faults)| {
        let words = move |fault: InForce| format!("{node}: {} is over", what(&fault.fault));
        faults.into_iter().map(words)
    })
}

async fn put(
    steer: &Steer,
    faults: Vec<(NodeName, Fault)>,
    lasts: Option<Duration>,
) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let number = steer.number_for(&faults).await?;
    tokio::select! {
        put = steer.put(number, &faults, lasts) => put?,
        () = signals.next() => {
            // Some nodes may have it by now, and none is to keep it unseen.
            steer.lift(Some(number)).await;
            output::remark("keyrum: interrupted; no fault is left in force by this command");
            return Ok(ExitCode::from(INTERRUPTED));
        }
    }
    output::print(&words::put(number, &faults, lasts))?;
    Ok(ExitCode::SUCCESS)
}

/// Cuts a node from all others, or a Region from all other Regions, or lets what passes between them take longer,
/// until it is healed; gives the fault's number.
pub(crate) async fn set_apart(
    steer: &Steer,
    party: Party,
    later_by_ms: Option<u64>,
) -> Result<u64, Trouble> {
    let between = Between {
        parties: vec![party],
        direction: Direction::Both,
        clients: false,
    };
    let faults = plan::between(steer, &between, |with, direction| match later_by_ms {
        None => Fault::Cut { with, direction },
        Some(by_ms) => Fault::Delay {
            with,
            direction,
            by_ms,
            jitter_ms: 0,
        },
    })?;
    let number = steer.number_for(&faults).await?;
    steer.put(number, &faults, None).await?;
    Ok(number)
}

async fn process(
    args: &cli::FaultProcess,
    request: impl Fn(String, Option<u64>) -> Request,
) -> Result<ExitCode, Failure> {
    let folder = folder(&args.lasting.place)?;
    let steer = Steer::reach(&folder).await?;
    let node = args.node.clone().now(&folder).await?;
    plan::known(&steer, &node)?;
    let for_ms = args.lasting.lasts.map(whole_ms);
    let reply = cluster::ask(&folder, &request(node.to_string(), for_ms)).await?;
    let until = match args.lasting.lasts {
        None => "until `keyrum fault heal`".to_owned(),
        Some(lasts) => format!("for {}", humantime::format_duration(lasts)),
    };
    let done = cluster::told(reply)?;
    output::print(&format!(
        "{done} {until}; what was acknowledged is on the disks of a majority\n"
    ))?;
    Ok(ExitCode::SUCCESS)
}

async fn error(args: cli::DiskError) -> Result<ExitCode, Failure> {
    let folder = folder(&args.lasting.place)?;
    let steer = Steer::reach(&folder).await?;
    let node = args.node.now(&folder).await?;
    plan::known(&steer, &node)?;
    let harm = match (args.flip, args.tear) {
        (Some(file), _) => Some((Harm::Flip, file)),
        (_, Some(file)) => Some((Harm::Tear, file)),
        (None, None) => None,
    };
    if let Some((harm, file)) = harm {
        if steer.one_process {
            return Err(Trouble::OneProcessHasFiles.into());
        }
        let node = node.to_string();
        let reply = cluster::ask(&folder, &Request::Damage { node, harm, file }).await?;
        output::print(&format!("{}\n", cluster::told(reply)?))?;
        return Ok(ExitCode::SUCCESS);
    }
    let after = args.after;
    let fault = match args.trouble {
        Some(DiskTrouble::Full) => Fault::DiskFull { after },
        Some(DiskTrouble::Read) => Fault::ReadFails { after },
        Some(DiskTrouble::Slow(_)) if after > 0 => {
            let why = "a slow disk is slow from its first sync on: leave --after out";
            return Err(Trouble::Senseless(why.to_owned()).into());
        }
        Some(DiskTrouble::Slow(by)) => Fault::SlowDisk {
            by_ms: whole_ms(by),
        },
        Some(DiskTrouble::Sync) | None => Fault::SyncFails { after },
    };
    put(&steer, vec![(node, fault)], args.lasting.lasts).await
}

async fn heal(folder: &Path, number: Option<u64>) -> Result<ExitCode, Failure> {
    let steer = Steer::reach(folder).await?;
    let mut lines = Vec::new();
    let mut failures = Vec::new();
    if number.is_none() && steer.has_control {
        match cluster::ask(folder, &Request::Heal).await? {
            Reply::Healed { done, failed } => {
                lines.extend(done);
                failures.extend(failed);
            }
            other => lines.push(cluster::told(other)?),
        }
    }
    let mut lifted: BTreeMap<u64, Vec<(NodeName, InForce)>> = BTreeMap::new();
    let mut silent = Vec::new();
    for (node, told) in steer.lift(number).await {
        match told {
            Ok(faults) => {
                for fault in faults {
                    let same = lifted.entry(fault.number).or_default();
                    same.push((node.clone(), fault));
                }
            }
            // One whose process has ended keeps no fault.
            Err(error) => silent.push(format!("{node}: {error}")),
        }
    }
    for (number, faults) in &lifted {
        lines.push(words::lifted(*number, faults));
    }
    let answers = steer.answers(Asked::Lift(number)).await?;
    lines.extend(answers.iter().map(answers::lifted));
    let outside = steer.outside.heal(number)?;
    let is_known = !(lifted.is_empty() && answers.is_empty() && outside.is_empty());
    lines.extend(outside);
    if let (Some(number), false) = (number, is_known) {
        let told = steer.list().await;
        let mut numbers: BTreeSet<_> = told
            .values()
            .flatten()
            .flatten()
            .map(|f| f.number)
            .chain(steer.outside.numbers()?)
            .collect();
        let answers = steer.answers(Asked::List).await?;
        numbers.extend(answers.iter().map(|fault| fault.number));
        let numbers: Vec<_> = numbers.iter().map(u64::to_string).collect();
        let mut have = match numbers.is_empty() {
            true => "none is in force".to_owned(),
            false => format!("in force are {}", numbers.join(", ")),
        };
        for silent in silent {
            have.push_str(&format!("; {silent}"));
        }
        return Err(Trouble::NoSuchFault { number, have }.into());
    }
    if lines.is_empty() && failures.is_empty() {
        lines.push("there was nothing to heal".to_owned());
    }
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    output::print(&text)?;
    // Of a node that could not be started, the supervisor has said why.
    if failures.is_empty() {
        failures.extend(silent);
    }
    if !failures.is_empty() {
        return Err(Trouble::NotHealed(failures.join("\n")).into());
    }
    Ok(ExitCode::SUCCESS)
}

/// What stands in place of a node where it is about the cluster's endpoint.
const ENDPOINT: &str = "endpoint";

/// A node as `keyrum fault status --json` shows it.
#[derive(Debug, Serialize)]
struct Line {
    node: String,
    process: String,
    kills: u64,
    pauses: u64,
    /// `None` if it does not answer.
    faults: Option<Vec<InForce>>,
}

/// What `keyrum fault status --json` lists.
#[derive(Serialize)]
#[serde(untagged)]
enum Listed<'l> {
    Node(&'l Line),
    Outside(serde_json::Value),
}

async fn status(folder: &Path, json: bool) -> Result<ExitCode, Failure> {
    let steer = Steer::reach(folder).await?;
    let processes: Vec<Process> = match steer.has_control {
        true => match cluster::ask(folder, &Request::Processes).await? {
            Reply::Processes(processes) => processes,
            _ => Vec::new(),
        },
        false => Vec::new(),
    };
    let mut lines = Vec::new();
    for (node, told) in steer.list().await {
        let name = node.to_string();
        let process = processes.iter().find(|process| process.node == name);
        let condition = process.map(|process| &*process.condition);
        let condition = condition.filter(|condition| *condition != "running");
        let condition = condition.unwrap_or(steer.running).to_owned();
        // The words of a test cluster's opposite are an answer too.
        let faults = match told {
            Err(error @ AdminError::Refused { .. }) => return Err(error.into()),
            told => told.ok(),
        };
        lines.push(Line {
            node: name,
            process: condition,
            kills: process.map_or(0, |process| process.kills),
            pauses: process.map_or(0, |process| process.pauses),
            faults,
        });
    }
    let answers = steer.answers(Asked::List).await?;
    let outside = steer.outside.in_force()?;
    if json {
        let mut all: Vec<_> = lines.iter().map(Listed::Node).collect();
        if !answers.is_empty() {
            all.push(Listed::Outside(json!({ "node": ENDPOINT, "process": steer.running, "kills": 0, "pauses": 0, "faults": answers })));
        }
        all.extend(stores::in_json(&outside)?.into_iter().map(Listed::Outside));
        output::print(&format!("{}\n", serde_json::to_string_pretty(&all)?))?;
        return Ok(ExitCode::SUCCESS);
    }
    let headings = ["FAULT", "NODE", "WHAT", "FOR", "LEFT", "HAS DONE"].map(str::to_owned);
    let time = |ms| humantime::format_duration(Duration::from_secs(ms / 1000)).to_string();
    let left = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), time);
    let mut rows = Vec::new();
    for told in &answers {
        rows.push((
            told.number,
            [
                told.number.to_string(),
                ENDPOINT.to_owned(),
                answers::what(told),
                time(told.since_ms),
                left(told.left_ms),
                answers::effects(told),
            ],
        ));
    }
    for line in &lines {
        let runs = line.process == steer.running;
        if !runs || line.faults.is_none() {
            let what = match runs {
                true => "does not answer".to_owned(),
                false => line.process.clone(),
            };
            let dash = || "-".to_owned();
            let done = format!("{} kills, {} pauses", line.kills, line.pauses);
            rows.push((0, [dash(), line.node.clone(), what, dash(), dash(), done]));
        }
        for fault in line.faults.iter().flatten() {
            rows.push((
                fault.number,
                [
                    fault.number.to_string(),
                    line.node.clone(),
                    words::what(&fault.fault),
                    time(fault.since_ms),
                    left(fault.left_ms),
                    words::effects(&fault.effects),
                ],
            ));
        }
    }
    rows.extend(outside.iter().map(stores::row));
    if rows.is_empty() {
        output::print("no fault is in force\n")?;
        return Ok(ExitCode::SUCCESS);
    }
    rows.sort();
    let rows: Vec<_> = std::iter::once(headings)
        .chain(rows.into_iter().map(|(_, row)| row))
        .collect();
    output::print(&output::columns(&rows))?;
    Ok(ExitCode::SUCCESS)
}

/// What several nodes' parts of a fault have done together.
fn together<'a>(effects: impl Iterator<Item = &'a Effects>) -> Effects {
    effects.fold(Effects::default(), |sum, part| Effects {
        connects_held: sum.connects_held + part.connects_held,
        bytes_held: sum.bytes_held + part.bytes_held,
        bytes_delayed: sum.bytes_delayed + part.bytes_delayed,
        segments_lost: sum.segments_lost + part.segments_lost,
        disk_operations: sum.disk_operations + part.disk_operations,
    })
}
