//! The report that is printed after a failed test. The cluster words it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Deserialize;
use serde_json::json;

use crate::http::Request;
use crate::{Cluster, Error, QUERY_TIMEOUT};

/// The numbers of the faults whose guards a panic has dropped since the last reset or restore. A panic drops guards
/// before their cluster, so these faults are no longer active when the report is printed.
#[derive(Debug, Default)]
pub(crate) struct InterruptedFaults(Mutex<Vec<u64>>);

impl InterruptedFaults {
    pub(crate) fn numbers(&self) -> MutexGuard<'_, Vec<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The response to `POST /_keyrum/diagnosis`.
#[derive(Deserialize)]
struct Diagnosis {
    sections: Vec<Section>,
}

#[derive(Deserialize)]
struct Section {
    title: String,
    lines: Vec<String>,
}

impl Section {
    fn new(title: &str, lines: impl IntoIterator<Item = String>) -> Self {
        Self { title: title.to_owned(), lines: lines.into_iter().collect() }
    }
}

impl Cluster {
    /// Returns the text that is printed when a test panics: why its last request failed, the recent KMS calls, the
    /// faults, and the end of the cluster's output. A failed query is reported in the text.
    pub fn report(&self) -> String {
        let mut sections = self.diagnose().unwrap_or_else(|error| {
            vec![Section::new("calls", [format!("The calls and faults are not available: {error}")])]
        });

        let output = self.output();
        let project = self.facts().project.as_ref().map(|file| file.display().to_string());
        sections.extend([
            Section::new("project", project.filter(|project| !output.contains(project))),
            Section::new("dev", output.lines().map(str::to_owned)),
        ]);

        let shown = sections.iter().filter(|section| !section.lines.is_empty());
        shown.map(|Section { title, lines }| format!("keyrum {title}:\n  {}\n", lines.join("\n  "))).collect()
    }

    /// Returns the cluster's sections. A panic has no request IDs, so the cluster examines the last request.
    fn diagnose(&self) -> Result<Vec<Section>, Error> {
        let faults = self.interrupted_faults.numbers().clone();
        let request = Request::new("POST", "diagnosis").json(&json!({ "faults": faults })).timeout(QUERY_TIMEOUT);
        Ok(self.send(request)?.json::<Diagnosis>()?.sections)
    }
}
