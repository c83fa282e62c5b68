//! Measures the systems under comparison (*contestants*) in alternating turns, so that background load on the machine
//! affects all of them equally.

use std::time::Duration;

use crate::Failure;
use crate::load::{self, LatencyHistogram, LoadClient};
use crate::process::CpuMeter;
use crate::report::Report;
use crate::row::{Row, Unit};

/// How many turns each contestant has.
pub(crate) const TURNS: usize = 5;

/// Length of the unmeasured turn that warms a contestant up, in seconds.
pub(crate) const WARM_UP_SECONDS: f64 = 0.5;

/// The processes of a contestant whose CPU time is measured.
#[derive(Clone)]
pub(crate) struct MeasuredPids {
    /// The processes that respond to the clients, usually one.
    pub(crate) responding: Vec<u32>,
    /// All processes of the service, including those that respond.
    pub(crate) all: Vec<u32>,
}

impl MeasuredPids {
    /// Measures a service in which every process responds to clients.
    pub(crate) fn all(pids: Vec<u32>) -> Self {
        Self { responding: pids.clone(), all: pids }
    }
}

/// Returns the order of the contestants in a turn. It rotates, so that none always goes first.
pub(crate) fn turn_order(turn: usize, contestants: usize) -> impl Iterator<Item = usize> {
    (0..contestants).map(move |position| (position + turn) % contestants)
}

/// Measures contestants in turns, after a turn that warms them up. `connect` returns the clients and the processes of
/// the contestant with a given index. Adds a summary of each series to the report, and fails if any request failed.
pub(crate) async fn compare(
    names: &[impl AsRef<str>],
    seconds: f64,
    report: &mut Report,
    mut connect: impl AsyncFnMut(usize) -> Result<(Vec<LoadClient>, MeasuredPids), Failure>,
) -> Result<Vec<Series>, Failure> {
    for index in 0..names.len() {
        let (clients, pids) = connect(index).await?;
        let warm_up = WARM_UP_SECONDS.min(seconds);
        Series::new("").run_turn(clients, &pids, warm_up).await?;
    }
    let mut all: Vec<_> = names.iter().map(|name| Series::new(name.as_ref())).collect();
    for turn in 0..TURNS {
        for index in turn_order(turn, all.len()) {
            let (clients, pids) = connect(index).await?;
            all[index].run_turn(clients, &pids, seconds).await?;
        }
    }
    for series in &all {
        report.detail(series.summary());
        series.check_no_failures()?;
    }
    Ok(all)
}

/// The median requests per second of a contestant and of its baseline.
#[derive(Clone, Copy)]
pub(crate) struct Rates {
    ours: f64,
    baseline: f64,
    /// The lowest and the highest ratio of all turns.
    ratio_range: [f64; 2],
}

impl Rates {
    /// Returns the contestant's rate divided by the baseline's.
    pub(crate) fn ratio(self) -> f64 {
        self.ours / self.baseline
    }

    pub(crate) fn row(self, label: &str, setup: &str, baseline_name: &str) -> Row {
        let row = Row::new(label, setup, self.ours, Unit::PerSecond);
        row.against(baseline_name, self.baseline).with_ratio_range(self.ratio_range)
    }
}

/// The accumulated measurements of one contestant's turns.
pub(crate) struct Series {
    name: String,
    /// The requests per second of each turn.
    rates: Vec<f64>,
    requests: u64,
    responding_cpu: Duration,
    all_cpu: Duration,
    load_cpu: Duration,
    elapsed: Duration,
    pub(crate) latency: LatencyHistogram,
    pub(crate) failures: u64,
    pub(crate) failure: Option<String>,
}

impl Series {
    /// Creates an empty series.
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            rates: Vec::new(),
            requests: 0,
            responding_cpu: Duration::ZERO,
            all_cpu: Duration::ZERO,
            load_cpu: Duration::ZERO,
            elapsed: Duration::ZERO,
            latency: load::new_histogram(),
            failures: 0,
            failure: None,
        }
    }

    /// Runs the clients for `seconds`, and adds their rate, latencies and CPU times to the series.
    pub(crate) async fn run_turn(
        &mut self,
        clients: Vec<LoadClient>,
        pids: &MeasuredPids,
        seconds: f64,
    ) -> Result<(), Failure> {
        let mut responding = CpuMeter::start(&pids.responding)?;
        let mut all = CpuMeter::start(&pids.all)?;
        let mut load_generator = CpuMeter::start(&[std::process::id()])?;
        let load = load::run(clients, Duration::from_secs_f64(seconds)).await?;
        let responding_cpu = responding.read()?;
        self.responding_cpu += responding_cpu;
        self.all_cpu += all.read()?;
        self.load_cpu += load_generator.read()?;
        self.rates.push(load.rate());
        self.requests += load.requests;
        self.elapsed += load.elapsed;
        self.failures += load.failures;
        self.failure = self.failure.take().or(load.failure);
        self.latency += load.latency;
        Ok(())
    }

    /// Fails if any request failed, because a rate with failed requests is not comparable.
    pub(crate) fn check_no_failures(&self) -> Result<(), Failure> {
        match &self.failure {
            None => Ok(()),
            Some(failure) => {
                let (name, count) = (&self.name, self.failures);
                Err(format!("{name}: {count} requests failed, such as: {failure}").into())
            }
        }
    }

    /// Returns the median over turns of the requests per second.
    pub(crate) fn rate(&self) -> f64 {
        median(self.rates.clone())
    }

    /// Compares this contestant's rate with the baseline's.
    pub(crate) fn rates_against(&self, baseline: &Self) -> Rates {
        let mut ratios = Vec::from_iter(self.rates.iter().zip(&baseline.rates).map(|(ours, theirs)| ours / theirs));
        ratios.sort_by(f64::total_cmp);
        Rates { ours: self.rate(), baseline: baseline.rate(), ratio_range: [ratios[0], ratios[ratios.len() - 1]] }
    }

    /// Returns the responding processes' CPU time per request, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        per_request_us(self.responding_cpu, self.requests)
    }

    /// Returns the CPU time per request of all processes of the service, in microseconds.
    pub(crate) fn total_cpu_us(&self) -> f64 {
        per_request_us(self.all_cpu, self.requests)
    }

    /// Returns a quantile of the latency, in milliseconds.
    pub(crate) fn latency_ms(&self, quantile: f64) -> f64 {
        quantile_ms(&self.latency, quantile)
    }

    /// Returns a one-line summary for the details of a report.
    pub(crate) fn summary(&self) -> String {
        let cores = |time: Duration| time.as_secs_f64() / self.elapsed.as_secs_f64().max(1e-9);
        let turns: Vec<_> = self.rates.iter().map(|rate| format!("{:.1}", rate / 1e3)).collect();
        let mut line = format!(
            "{}: {:.0}/s (turns {} k/s); p50 {:.2}, p99 {:.2}, max {:.1} ms; CPU per request {:.1} µs in the \
             responding process, {:.1} µs in all server processes, {:.1} µs in the load generator; busy cores \
             {:.2} + {:.2}",
            self.name,
            self.rate(),
            turns.join(" "),
            self.latency_ms(0.5),
            self.latency_ms(0.99),
            self.latency.max() as f64 / 1e6,
            per_request_us(self.responding_cpu, self.requests),
            per_request_us(self.all_cpu, self.requests),
            per_request_us(self.load_cpu, self.requests),
            cores(self.all_cpu),
            cores(self.load_cpu),
        );
        if let Some(failure) = &self.failure {
            line.push_str(&format!("; {} FAILED REQUESTS, such as {failure}", self.failures));
        }
        line
    }
}

fn per_request_us(time: Duration, requests: u64) -> f64 {
    time.as_secs_f64() * 1e6 / requests.max(1) as f64
}

/// Returns a quantile of a histogram, in milliseconds.
pub(crate) fn quantile_ms(latency: &LatencyHistogram, quantile: f64) -> f64 {
    latency.value_at_quantile(quantile) as f64 / 1e6
}

/// Returns the median, or 0 if there are no values.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        n if n % 2 == 1 => values[n / 2],
        n => (values[n / 2 - 1] + values[n / 2]) / 2.0,
    }
}

/// Returns the largest value, or 0 if there are no values.
pub(crate) fn maximum(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

/// Formats values as a comma-separated list of whole numbers.
pub(crate) fn format_list(values: &[f64]) -> String {
    let values: Vec<_> = values.iter().map(|value| format!("{value:.0}")).collect();
    values.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a result that one outlying turn determines.
    #[test]
    fn the_median_ignores_one_outlier() {
        assert_eq!(median(vec![100.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 2.0, 100.0]), 3.0);
        let mut this = Series::new("this");
        let mut other = Series::new("other");
        (this.rates, other.rates) = (vec![5.0, 50.0, 1.0], vec![10.0, 100.0, 1.0]);
        assert_eq!(this.rates_against(&other).ratio(), 0.5);
    }

    /// Catches a measurement that has another figure in each comparison.
    #[test]
    fn a_series_has_one_rate_against_every_baseline() {
        let series = |rates: [f64; 3]| Series { rates: rates.to_vec(), ..Series::new("") };
        let ours = series([150.0, 190.0, 100.0]);
        let [first, second] = [[150.0, 200.0, 250.0], [30.0, 50.0, 25.0]].map(|baseline| {
            let row = ours.rates_against(&series(baseline)).row("", "", "other");
            (row.value, row.ratio(), row.ratio_range)
        });

        assert_eq!(first, (150.0, Some(0.75), Some([0.4, 1.0])));
        assert_eq!(second, (150.0, Some(5.0), Some([3.8, 5.0])));
    }
}
