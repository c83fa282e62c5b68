//! One client of a workload: where it calls and how, and what it was told.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_types::NodeId;
use serde_json::Value;
use tokio::time::sleep;

use super::Progress;
use super::api::{Api, Place};
use crate::dice::Dice;
use crate::experiment::{Outcome, is_write};

/// How long a client tries a call whose answer it needs.
const TRIES: u32 = 200;
const TRY_EVERY: Duration = Duration::from_millis(100);

/// Which node of a Region a client calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NodeChoice {
    /// Now one, now another, and the next one if one fails.
    #[default]
    Any,
    /// This one, for as long as it is a member.
    Node(NodeId),
    /// The one that leads when the client begins, also when it leads no more.
    Leader,
    /// The one after it.
    Follower,
}

/// Tells which node leads a Region, if one does.
pub type LeaderOf = Rc<dyn Fn(usize) -> Option<NodeId>>;

/// A client.
pub(crate) struct Client {
    pub(crate) dice: Dice,
    api: Api,
    /// Where it calls, unless it is told.
    home: usize,
    choice: NodeChoice,
    /// Which node of each Region it calls now.
    at: Vec<NodeId>,
    pub(crate) reads: ReadMode,
    leader_of: LeaderOf,
    progress: Rc<Progress>,
}

impl Client {
    pub(crate) fn new(
        api: Api,
        dice: Dice,
        home: usize,
        (choice, reads): (NodeChoice, ReadMode),
        leader_of: LeaderOf,
        progress: Rc<Progress>,
    ) -> Self {
        let at = (0..api.regions())
            .map(|region| api.nodes(region)[0])
            .collect();
        Self {
            dice,
            api,
            home,
            choice,
            at,
            reads,
            leader_of,
            progress,
        }
    }

    /// Chooses its nodes. A client that wants a leader waits until there is one.
    pub(crate) async fn settle(&mut self) {
        for region in 0..self.api.regions() {
            self.at[region] = match self.choice {
                NodeChoice::Any => self.dice.pick(&self.api.nodes(region)),
                NodeChoice::Node(node) => node,
                NodeChoice::Leader => self.leader(region).await,
                NodeChoice::Follower => {
                    let leader = self.leader(region).await;
                    self.after(region, leader)
                }
            };
        }
    }

    async fn leader(&self, region: usize) -> NodeId {
        loop {
            if let Some(leader) = (self.leader_of)(region) {
                return leader;
            }
            sleep(TRY_EVERY).await;
        }
    }

    fn after(&self, region: usize, node: NodeId) -> NodeId {
        let nodes = self.api.nodes(region);
        let next = nodes.iter().find(|other| **other > node);
        *next.unwrap_or(&nodes[0])
    }

    /// How many Regions there are.
    pub(crate) fn regions(&self) -> usize {
        self.api.regions()
    }

    /// Where it calls, unless it is told.
    pub(crate) fn home(&self) -> usize {
        self.home
    }

    /// A Region's name.
    pub(crate) fn region_name(&self, region: usize) -> String {
        self.api.region_name(region).to_owned()
    }

    /// Now and then, a client that may goes to another node.
    pub(crate) fn wander(&mut self) {
        if self.choice == NodeChoice::Any && self.dice.percent(15) {
            for region in 0..self.api.regions() {
                self.at[region] = self.dice.pick(&self.api.nodes(region));
            }
        }
    }

    /// A client that may goes to the next node.
    pub(crate) fn move_on(&mut self) {
        if self.choice == NodeChoice::Any {
            for region in 0..self.api.regions() {
                self.at[region] = self.after(region, self.at[region]);
            }
        }
    }

    /// A call in the client's own Region.
    pub(crate) async fn call(&mut self, operation: &str, input: Value) -> Outcome {
        self.call_in(self.home, operation, input).await
    }

    /// A call in a Region.
    pub(crate) async fn call_in(
        &mut self,
        region: usize,
        operation: &str,
        input: Value,
    ) -> Outcome {
        let reads = self.reads;
        self.call_reading(reads, region, operation, &input).await
    }

    async fn call_reading(
        &mut self,
        reads: ReadMode,
        region: usize,
        operation: &str,
        input: &Value,
    ) -> Outcome {
        if !self.api.nodes(region).contains(&self.at[region]) {
            self.at[region] = self.after(region, self.at[region]);
        }
        let node = self.at[region];
        let place = Place { region, node };
        let outcome = self.api.call(place, operation, input, reads).await;
        let count = |counter: &Cell<u64>| counter.set(counter.get() + 1);
        count(&self.progress.calls);
        let failed = match &outcome {
            Outcome::Done(_) => {
                count(match is_write(operation) {
                    true => &self.progress.acknowledged,
                    false => &self.progress.answered,
                });
                false
            }
            Outcome::Refused { .. } => false,
            Outcome::NotDone(_) => {
                count(&self.progress.not_done);
                true
            }
            Outcome::Unknown(_) => {
                count(&self.progress.unknown);
                true
            }
        };
        if failed && self.choice == NodeChoice::Any {
            self.at[region] = self.after(region, node);
        }
        outcome
    }

    /// A linearizable call, again and again until it is answered, from node to node. `None`: it is
    /// refused, or never answered.
    pub(crate) async fn insist(
        &mut self,
        region: usize,
        operation: &str,
        input: Value,
    ) -> Option<Value> {
        self.insist_on(region, operation, || input.clone()).await
    }

    /// Makes a call until it succeeds, with a new input for every try.
    pub(crate) async fn insist_on(
        &mut self,
        region: usize,
        operation: &str,
        input: impl Fn() -> Value,
    ) -> Option<Value> {
        for _ in 0..TRIES {
            let (reads, input) = (ReadMode::Linearizable, input());
            match self.call_reading(reads, region, operation, &input).await {
                Outcome::Done(answer) => return Some(answer),
                Outcome::Refused { .. } => return None,
                Outcome::NotDone(_) | Outcome::Unknown(_) => {
                    // A client of any node has moved on already. A second step would skip every other node.
                    if self.choice != NodeChoice::Any {
                        self.at[region] = self.after(region, self.at[region]);
                    }
                    sleep(TRY_EVERY).await;
                }
            }
        }
        None
    }
}
