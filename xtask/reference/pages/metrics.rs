//! Generates `metrics.md`.
//!
//! The source files give the complete list of metrics and their HELP strings. A running `keyrum dev` gives their types
//! and labels.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use keyrum_reference::{binary, check_generated};
use serde_json::{Value, json};
use syn::visit::Visit as _;
use tempfile::TempDir;

use crate::markdown::{code, table};
use crate::source::{ExpressionContents, SourceTree};

const PREFIX: &str = "keyrum_";

/// How long the test waits for a response, for the cluster to start, and for all metrics to appear.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the HELP string of each metric. In the source, the HELP string is the literal that follows the name.
fn definitions() -> BTreeMap<String, String> {
    let source = SourceTree::read();
    let files = source.files.iter();
    let mut contents = ExpressionContents::default();
    for file in files.filter(|file| file.text.contains("prometheus::")) {
        let items = file.items().iter();
        // Inline modules are skipped, because they hold tests.
        let shipped = items.filter(|item| !matches!(item, syn::Item::Mod(_)));
        shipped.for_each(|item| contents.visit_item(item));
    }
    let pairs = contents.strings.windows(2);
    let pairs = pairs.filter(|pair| pair[0].starts_with(PREFIX));
    pairs.map(|pair| (pair[0].clone(), pair[1].clone())).collect()
}

/// Polls until `check` returns a value, or returns `None` after [`TIMEOUT`].
#[expect(clippy::disallowed_methods, reason = "waits for a real process")]
fn poll<T>(mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let interval = Duration::from_millis(50);
    (0..TIMEOUT.as_millis() / interval.as_millis()).find_map(|_| {
        check().or_else(|| {
            std::thread::sleep(interval);
            None
        })
    })
}

/// A `keyrum dev` on a free port, which stops when this value is dropped.
struct Dev {
    process: Child,
    address: String,
    directory: TempDir,
}

impl Dev {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let process = Command::new(binary::keyrum())
            .env_clear()
            .current_dir(&directory)
            .args(["dev", "--port=0", "--data=data", "--ready-file=ready.json"])
            .arg("--until-stdin-closes")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn();
        let mut dev =
            Self { process: process.expect("the keyrum binary can be started"), address: String::new(), directory };
        let file = dev.directory.path().join("ready.json");
        let ready = poll(|| serde_json::from_slice::<Value>(&std::fs::read(&file).ok()?).ok());
        let ready = ready.expect("keyrum dev writes its ready file");
        dev.address = ready["endpoint"].as_str().unwrap().replace("http://", "");
        dev
    }

    /// Sends a request and returns the response's body. `headers` are complete lines.
    #[expect(clippy::disallowed_methods, reason = "connects to a real process")]
    fn send(&self, request: &str, headers: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (host, length) = (&self.address, body.len());
        let request = format!(
            "{request} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (_, body) = response.split_once("\r\n\r\n").expect("a full response");
        body.to_owned()
    }

    fn kms(&self, operation: &str, input: &Value) -> Value {
        let headers = format!("X-Amz-Target: TrentService.{operation}\r\nContent-Type: application/x-amz-json-1.1\r\n");
        serde_json::from_str(&self.send("POST /", &headers, &input.to_string())).unwrap()
    }

    /// Sends the requests that create the metrics which appear only after their first use.
    fn exercise(&self) {
        let created = self.kms("CreateKey", &json!({ "MultiRegion": true }));
        let key = &created["KeyMetadata"]["KeyId"];
        let replica = json!({ "KeyId": key, "ReplicaRegion": "eu-west-1" });
        self.kms("ReplicateKey", &replica);
        let fault = json!({ "fault": "answer", "answer": { "error": "ThrottlingException" } });
        self.send("POST /_keyrum/faults", "", &fault.to_string());
        self.kms("ListKeys", &json!({}));
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the type and the label names of each of Keyrum's metrics in a response of `/metrics`.
fn parse(text: &str) -> BTreeMap<String, (String, BTreeSet<String>)> {
    let mut metrics = BTreeMap::new();
    for family in text.split("# TYPE ").skip(1) {
        let mut lines = family.lines();
        let (name, kind) = lines.next().and_then(|line| line.split_once(' ')).unwrap();
        // A sample has the form `name{label="value",...} number`. The label `le` only marks a histogram's buckets.
        let samples = lines.filter(|line| !line.starts_with('#'));
        let lists = samples.filter_map(|line| Some(line.split_once('{')?.1));
        let pairs = lists.flat_map(|list| list.split("\","));
        let labels = pairs.filter_map(|pair| Some(pair.split_once('=')?.0));
        let labels = labels.filter(|label| *label != "le").map(code).collect();
        if name.starts_with(PREFIX) {
            metrics.insert(name.to_owned(), (kind.to_owned(), labels));
        }
    }
    metrics
}

/// Catches a metric that the page lacks, or whose type, labels or HELP string have changed.
#[test]
fn the_page_is_current() {
    let defined = definitions();
    let dev = Dev::start();
    dev.exercise();
    let mut served = BTreeMap::new();
    poll(|| {
        served.extend(parse(&dev.send("GET /metrics", "", "")));
        (served.len() >= defined.len()).then_some(())
    });
    assert_eq!(
        Vec::from_iter(defined.keys()),
        Vec::from_iter(served.keys()),
        "the source (left) and `keyrum dev` (right) differ: `exercise` may need a request that creates the new metric"
    );
    let row = |(name, help): (&String, &String)| {
        let (kind, labels) = &served[name];
        let labels = Vec::from_iter(labels.iter().cloned()).join(", ");
        vec![code(name), kind.clone(), labels, help.clone()]
    };
    let rows: Vec<_> = defined.iter().map(row).collect();
    let table = table(&["Metric", "Type", "Labels", "Description"], &rows);
    check_generated("docs/reference/metrics.md", "metrics", &table);
}
