//! How a fixture's keys come into a cluster: all Regions are asked what they would not take, and only if there
//! is nothing, what is absent is made.
//!
//! A multi-Region key may have moved since. Then another Region leads its family, and that one makes the replicas
//! which are absent, also where the file has the key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyrum_node::progress::Progress;
use keyrum_service::{KeySeed, SeedError, Service, ServiceError};
use keyrum_state::State;
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use super::{At, Problem, Seeded, Seeds, SeedsError};

/// How long replicas may take that are being made. What is not there then comes later.
const REPLICAS_LIMIT: Duration = Duration::from_secs(5);

/// How often it is looked whether they are there.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// A node of each Region.
pub(crate) type Nodes<'s> = BTreeMap<Region, &'s Service>;

type States = BTreeMap<Region, Arc<State>>;

/// What of a fixture is one Region's.
pub(super) struct Part<'s> {
    pub(super) region: &'s Region,
    lines: Vec<u64>,
    pub(super) seeds: Vec<&'s KeySeed>,
}

impl Part<'_> {
    pub(super) fn problem(&self, error: SeedError) -> Problem {
        Problem(self.lines[error.at], error.cause)
    }
}

/// Keys by the Regions that are named with them, each in the file's order.
pub(super) fn parts<'s>(keys: impl Iterator<Item = (&'s Region, &'s Seeded)>) -> Vec<Part<'s>> {
    let mut parts: Vec<Part<'_>> = Vec::new();
    for (region, key) in keys {
        let at = parts.iter().position(|part| part.region == region);
        let at = at.unwrap_or_else(|| {
            parts.push(Part {
                region,
                lines: Vec::new(),
                seeds: Vec::new(),
            });
            parts.len() - 1
        });
        parts[at].lines.push(key.line);
        parts[at].seeds.push(&key.seed);
    }
    parts
}

/// The newest state of each Region.
async fn states(nodes: &Nodes<'_>) -> Result<States, ServiceError> {
    let mut states = States::new();
    for (region, node) in nodes {
        states.insert(region.clone(), node.state_to_seed().await?);
    }
    Ok(states)
}

impl Seeds {
    /// Makes what is absent, in each Region through one of its nodes; what to tell about it. With `wait`, replicas
    /// can be used then.
    pub async fn plant(&self, nodes: &Nodes<'_>, wait: bool) -> Result<String, SeedsError> {
        let unknown = |error: ServiceError| SeedsError::NotMade {
            file: self.file.clone(),
            at: At(1),
            cause: error.to_string(),
        };
        let before = states(nodes).await.map_err(unknown)?;
        let elsewhere = self.elsewhere(&before);
        let is_lost = |key: &Seeded| !key.seed.is_in(&before[&key.seed.region]);
        let own = self.keys.iter().zip(&elsewhere);
        let own = own.filter(|(key, elsewhere)| elsewhere.is_none() || !is_lost(key));
        let own = parts(own.map(|(key, _)| (&key.seed.region, key)));
        let moved = self.keys.iter().zip(&elsewhere);
        let moved = parts(moved.filter_map(|(key, elsewhere)| Some((elsewhere.as_ref()?, key))));
        let all = || own.iter().chain(&moved);

        let mut refused = Vec::new();
        for part in all() {
            let checked = nodes[part.region].check_seeds(&part.seeds).await;
            refused.extend(checked.err().map(|error| part.problem(error)));
        }
        if let Some(Problem(line, problem)) = refused.into_iter().min_by_key(|refused| refused.0) {
            return Err(SeedsError::Differs {
                file: self.file.clone(),
                at: At(line),
                problem,
            });
        }
        let not_made = |Problem(line, cause)| SeedsError::NotMade {
            file: self.file.clone(),
            at: At(line),
            cause,
        };
        let file = self.file.display();
        let count = |parts: &mut dyn Iterator<Item = &Part<'_>>| {
            parts.map(|part| part.seeds.len()).sum::<usize>()
        };
        let progress = Progress::new(
            count(&mut own.iter()),
            format!("keys in {file} created or found"),
        );
        let mut made = 0;
        for part in &own {
            let seeding = nodes[part.region].seed(&part.seeds, || progress.step());
            let seeded = progress.during(seeding).await;
            made += seeded.map_err(|error| not_made(part.problem(error)))?;
        }
        let words = format!("keys in {file} replicated");
        let progress = Progress::new(count(&mut all()), words);
        for part in all() {
            let replicating = nodes[part.region].seed_replicas(&part.seeds, || progress.step());
            let replicated = progress.during(replicating).await;
            replicated.map_err(|error| not_made(part.problem(error)))?;
        }
        if wait {
            self.settle(nodes).await.map_err(unknown)?;
        }

        // Those that came back as replicas have no aliases yet.
        let now = states(nodes).await.map_err(unknown)?;
        let back = self.keys.iter().zip(&elsewhere).filter(|(key, elsewhere)| {
            elsewhere.is_some() && is_lost(key) && key.seed.is_in(&now[&key.seed.region])
        });
        for part in parts(back.map(|(key, _)| (&key.seed.region, key))) {
            made += part.seeds.len();
            let seeded = nodes[part.region].seed(&part.seeds, || ()).await;
            seeded.map_err(|error| not_made(part.problem(error)))?;
        }
        let after = states(nodes).await.map_err(unknown)?;
        Ok(self.told(&after, made))
    }

    /// For each key the other Region that leads its family, or has a member of one that is moving; `None` if
    /// there is none. What the file describes for that Region by itself is another family.
    fn elsewhere(&self, states: &States) -> Vec<Option<Region>> {
        let described = self.keys.iter().map(|key| (&key.seed.region, key.seed.key));
        let described: BTreeSet<_> = described.collect();
        let of = |key: &Seeded| {
            let seed = &key.seed;
            if !seed.key.id.is_multi_region() || seed.is_led_in(&states[&seed.region]) {
                return None;
            }
            let others = || {
                let others = states.iter();
                others.filter(|(region, _)| !described.contains(&(*region, seed.key)))
            };
            let leads = others().find(|(_, state)| seed.is_led_in(state));
            let has = leads.or_else(|| others().find(|(_, state)| seed.is_in(state)));
            has.map(|(region, _)| region.clone())
        };
        self.keys.iter().map(of).collect()
    }

    /// Waits until the replicas that are being made are there.
    async fn settle(&self, nodes: &Nodes<'_>) -> Result<(), ServiceError> {
        let until = Instant::now() + REPLICAS_LIMIT;
        let families = self.keys.iter().map(|key| &key.seed);
        let mut waiting: Vec<_> = families
            .filter(|seed| seed.key.id.is_multi_region())
            .collect();
        loop {
            let states = states(nodes).await?;
            waiting.retain(|seed| !seed.is_settled(&states));
            if waiting.is_empty() || Instant::now() >= until {
                return Ok(());
            }
            sleep(LOOK_EVERY).await;
        }
    }

    fn told(&self, states: &States, made: usize) -> String {
        let is_there = |key: &&Seeded| key.seed.is_in(&states[&key.seed.region]);
        let there = self.keys.iter().filter(is_there).count();
        let mut text = format!(
            "keyrum: keys in {}: {made} created, {} already existed\n",
            self.file.display(),
            there.saturating_sub(made)
        );
        for key in &self.keys {
            for left in key.seed.left_alone(&states[&key.seed.region]) {
                text += &format!("  {}: {left}\n", At(key.line));
            }
        }
        text
    }
}
