//! Checks that the code of a running node cannot block its async threads on a file or on the process's output.
//!
//! clippy.toml cannot express these rules, because its bans apply to every crate. The simulator checks the callers of
//! the store, by stalling a node that uses a hung disk outside blocking work.

use crate::repository;

/// The crates whose code runs on the threads of Raft and of requests.
const NODE_CRATES: &[&str] =
    &["audit", "consensus", "crypto", "endpoint", "node", "peers", "runtime", "server", "service", "store", "xks"];

/// The calls that use the file system. A file that imports a type of `std::fs` contains the first one.
const FILE_CALLS: &[&str] =
    &["fs::", "input_file::", ".exists()", ".try_exists()", ".is_dir()", ".is_file()", ".canonicalize()"];

/// The calls that write to the process's output without its queue.
const OUTPUT_CALLS: &[&str] = &["stdout()", "stderr()", "print!(", "println!("];

/// The files and directories below `crates` that may use the file system. Their functions block, so async code must
/// call them through `keyrum_runtime::Blocking`.
const FILE_MODULES: &[&str] = &[
    "audit/src/file",
    "crypto/src/key_file/",
    "endpoint/src/forward/marker_file.rs",
    "node/src/assembly.rs",
    "node/src/assembly/disk_usage.rs",
    "node/src/assembly/read_blueprint.rs",
    "node/src/assembly/startup_files.rs",
    "node/src/data",
    "node/src/deployment.rs",
    "node/src/deployment/seed_source.rs",
    "node/src/fault_rules.rs",
    "node/src/key_stores.rs",
    "node/src/project.rs",
    "node/src/topology.rs",
    "peers/src/certs/",
    "runtime/src/descriptors.rs",
    "runtime/src/files.rs",
    "runtime/src/input_file.rs",
    "runtime/src/polling.rs",
    "runtime/src/stdio.rs",
    "server/src/http/tls.rs",
    "store/src/corruption.rs",
    "store/src/disk/real",
    "store/src/index/files.rs",
    "store/src/sled_db.rs",
    "xks/src/mock/storage.rs",
];

/// The file below `crates` that writes the process's output.
const OUTPUT_MODULE: &str = "runtime/src/stdio.rs";

/// Returns the path below `crates` and the code, without tests, of each source file of the node's crates.
fn node_sources() -> Vec<(String, String)> {
    let source = |(file, text): (String, String)| {
        let path = file.strip_prefix("crates/")?;
        let (name, module) = path.split_once("/src/")?;
        let is_product = module.ends_with(".rs") && !module.contains("tests") && !module.contains("testing");
        let code = text.split("#[cfg(test)]\nmod tests {").next()?;
        (is_product && NODE_CRATES.contains(&name)).then(|| (path.to_owned(), code.to_owned()))
    };
    repository::texts().into_iter().filter_map(source).collect()
}

fn has_call(line: &str, calls: &[&str]) -> bool {
    calls.iter().any(|call| line.contains(call))
}

/// Returns the lines in the async functions and blocks of `source`. It relies on rustfmt's indentation.
fn async_lines(source: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut open_at = None;
    for line in repository::code_lines(source) {
        let indentation = line.len() - line.trim_start().len();
        if has_call(line, &["async fn", "async {", "async move", "async |"]) {
            open_at.get_or_insert(indentation);
        }
        if open_at.is_some() {
            lines.push(line);
        }
        if open_at.is_some_and(|open_at| indentation <= open_at) && !line.ends_with(['{', '(']) {
            open_at = None;
        }
    }
    lines
}

/// Catches file I/O in a module whose callers do not expect it to block, and in async code.
#[test]
fn only_blocking_code_uses_files() {
    let mut found = Vec::new();
    for (path, code) in node_sources() {
        let may_use_files = FILE_MODULES.iter().any(|module| path.starts_with(module));
        let lines = if may_use_files { async_lines(&code) } else { repository::code_lines(&code).collect() };
        let opens_file = |line: &str| may_use_files && has_call(line, &["File::", "OpenOptions::"]);
        let calls = lines.into_iter().filter(|line| has_call(line, FILE_CALLS) || opens_file(line));
        found.extend(calls.map(|line| format!("{path}: {}", line.trim())));
    }
    assert!(found.is_empty(), "move these calls to a function in FILE_MODULES, and run it with `Blocking`: {found:#?}");
}

/// Catches output that a stalled reader could block.
#[test]
fn output_goes_through_the_queue() {
    for (path, code) in node_sources().iter().filter(|(path, _)| path != OUTPUT_MODULE) {
        let call = repository::code_lines(code).find(|line| has_call(line, OUTPUT_CALLS));
        assert_eq!(call, None, "{path} must use `tracing` or `keyrum_terminal::output`");
    }
}

/// Catches a check that finds no async code, or runs past its end.
#[test]
fn async_code_is_found() {
    let source = "async fn a(\n    x: T,\n) {\n    one();\n}\nfn b() {\n    spawn(async { two() });\n    three();\n}\n";
    assert_eq!(
        async_lines(source),
        ["async fn a(", "    x: T,", ") {", "    one();", "}", "    spawn(async { two() });"]
    );
}
