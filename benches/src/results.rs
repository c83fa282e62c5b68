//! The results of all benchmarks for one build on one machine, and the rule for adding to them.
//!
//! Invariant: every row in a [`Results`] was measured with the same binaries of one commit, the same profile of this
//! program and the same machine.

pub(crate) mod files;
pub(crate) mod markdown;
mod plot;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::arguments::Benchmark;
use crate::binary::Binary;
use crate::report::Report;
use crate::row::Row;

/// The binaries, profile and machine that all rows of the results share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Build {
    pub(crate) keyrum: Binary,
    pub(crate) packaged: Option<Binary>,
    /// The profile of this program, which decides the speed of the load generator and the bare server.
    pub(crate) benches_profile: String,
    pub(crate) machine: String,
}

impl Build {
    /// Describes how the build of the stored results differs from this one. Returns `None` if they can be merged.
    fn difference(&self, stored: &Self) -> Option<String> {
        let packaged = self.packaged.iter().zip(&stored.packaged);
        let mut pairs = [(&self.keyrum, &stored.keyrum)].into_iter().chain(packaged);
        if let Some((ours, theirs)) = pairs.find(|(ours, theirs)| ours.sha256 != theirs.sha256) {
            let [current, previous] =
                [ours, theirs].map(|binary| format!("SHA-256 {}, from {}", binary.short_hash(), binary.origin()));
            return Some(format!("another keyrum binary ({previous}; this one has {current})"));
        }
        let differs = |property: &str, current: &str, previous: &str| {
            (current != previous).then(|| format!("another {property} ({previous}; this one is {current})"))
        };
        differs("profile of keyrum-benches", &self.benches_profile, &stored.benches_profile)
            .or_else(|| differs("machine", &self.machine, &stored.machine))
    }
}

/// One invocation of this program.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The start time, in the extended format of ISO 8601.
    pub(crate) started: String,
    /// The slice length, the disk's speed and the load before the run.
    pub(crate) conditions: String,
}

/// How a benchmark ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ending {
    Completed,
    Interrupted,
    Failed(String),
}

/// The report of one benchmark, with the run that produced it, its duration and how it ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct BenchmarkResult {
    pub(crate) run: Run,
    pub(crate) seconds: u64,
    pub(crate) ending: Ending,
    pub(crate) report: Report,
}

/// All results that were measured with one build.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Results {
    build: Build,
    /// The result of each benchmark, by the benchmark's name.
    #[serde(rename = "parts")]
    benchmarks: BTreeMap<String, BenchmarkResult>,
}

impl Results {
    /// Creates empty results.
    pub(crate) fn new(build: Build) -> Self {
        Self { build, benchmarks: BTreeMap::new() }
    }

    /// Returns the results that a run of `benchmarks` adds to. `stored` is the existing results, or the reason why
    /// there are none.
    ///
    /// A full run replaces the results of another build. A partial run is rejected in that case, because it would mix
    /// two builds.
    pub(crate) fn resume(stored: Result<Self, String>, build: Build, benchmarks: &[Benchmark]) -> Result<Self, String> {
        let is_full = Benchmark::ALL.iter().all(|benchmark| benchmarks.contains(benchmark));
        let omits_packaged =
            build.packaged.is_none() && benchmarks.iter().any(|benchmark| benchmark.measures_packaged());
        let stored = stored.and_then(|stored| match build.difference(&stored.build) {
            None => Ok(stored),
            Some(other) => Err(format!("the existing results come from {other}")),
        });
        let results = match stored {
            Ok(stored) if stored.build.packaged.is_some() && omits_packaged => {
                return Err(
                    "the existing results include the packaged binary; add --packaged, or omit --write".to_owned()
                );
            }
            Ok(mut stored) => {
                // Several commits can produce the same binary. The first recorded commit is kept until a full run.
                if build.keyrum.commit().is_some() && (is_full || stored.build.keyrum.commit().is_none()) {
                    stored.build.keyrum = build.keyrum;
                }
                stored.build.packaged = build.packaged.or(stored.build.packaged);
                stored
            }
            Err(_) if is_full => Self::new(build),
            Err(cause) => {
                return Err(format!(
                    "cannot write only some benchmarks: {cause}. Run `make bench` to measure all, or omit --write \
                     to only print these"
                ));
            }
        };

        match &results.build {
            Build { keyrum, packaged: Some(packaged), .. } if keyrum.commit() != packaged.commit() => Err(format!(
                "the packaged binary is from {}, but the other from {}; build both from one commit, and state it with \
                 --commit",
                packaged.origin(),
                keyrum.origin()
            )),
            _ => Ok(results),
        }
    }

    /// Stores a benchmark's result. An incomplete attempt replaces the previous result only if it has more rows.
    /// Otherwise the previous rows are kept, and marked as failed if the attempt failed.
    pub(crate) fn record(&mut self, benchmark: Benchmark, new: BenchmarkResult) {
        match self.benchmarks.get_mut(&benchmark.to_string()) {
            Some(old) if new.ending != Ending::Completed && old.report.rows.len() >= new.report.rows.len() => {
                if let Ending::Failed(reason) = new.ending {
                    old.ending = Ending::Failed(format!("{reason} (in the run of {})", new.run.started));
                }
            }
            _ => drop(self.benchmarks.insert(benchmark.to_string(), new)),
        }
    }

    /// Returns those of `requested` that have not completed.
    pub(crate) fn unfinished(&self, requested: &[Benchmark]) -> Vec<Benchmark> {
        let is_done = |benchmark: &Benchmark| {
            self.benchmark(*benchmark).is_some_and(|benchmark| benchmark.ending == Ending::Completed)
        };
        requested.iter().copied().filter(|benchmark| !is_done(benchmark)).collect()
    }

    fn benchmark(&self, benchmark: Benchmark) -> Option<&BenchmarkResult> {
        self.benchmarks.get(&benchmark.to_string())
    }

    /// Returns the stored benchmarks in the order of a full run.
    fn in_order(&self) -> impl Iterator<Item = (Benchmark, &BenchmarkResult)> {
        Benchmark::ALL.into_iter().filter_map(|benchmark| Some((benchmark, self.benchmark(benchmark)?)))
    }

    fn rows(&self) -> impl Iterator<Item = &Row> {
        self.in_order().flat_map(|(_, benchmark)| &benchmark.report.rows)
    }

    /// Returns the headline rows with their scores.
    fn headlines(&self) -> Vec<(&Row, f64)> {
        self.rows().filter_map(|row| Some((row, row.score()?))).collect()
    }
}
