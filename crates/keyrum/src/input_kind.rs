//! Recognizes the files that Keyrum reads, so that no command overwrites one.
//!
//! It looks for markers instead of parsing, because a file with a syntax error is worth as much to its author.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use keyrum_explorer::Fault;
use keyrum_node::data::DataDir;
use keyrum_types::text;
use serde_json::{Map, Value};

/// How much of a file is searched, which is the size of the largest template.
const SEARCHED_BYTES_MAX: u64 = 16 << 20;

/// The name under which commands find a project file.
pub(crate) const PROJECT_FILE: &str = "keyrum.toml";

/// The kind of file that `--history` writes and `keyrum lab report` reads.
pub(crate) const HISTORY: &str = "the history of an experiment";
const TEMPLATE: &str = "a CloudFormation template";
const SEED_FILE: &str = "a seed file";

/// The kinds that their first bytes identify.
const PREFIXES: [(&str, &str); 10] = [
    ("keyrum-backup", "a backup"),
    ("keyrum-region-key", "a Region key file"),
    ("keyrum-archive", "a backup"),
    ("keyrum-parcel", "a bundle"),
    ("keyrum-domain-key", "a domain key file"),
    ("keyrum-share", "a secret share"),
    ("keyrum-unlock-key", "an unlock key"),
    ("#!", "a script"),
    ("\x7fELF", "a program or library"),
    ("{\"title\":\"", HISTORY),
];

/// The extensions of init scripts, and of the programs that a command runs through an interpreter.
const SCRIPT_EXTENSIONS: [&str; 8] = ["sh", "bash", "py", "js", "cjs", "mjs", "ts", "rb"];

/// The top-level fields of the kinds in YAML or JSON.
const FIELDS: [(&str, &str); 11] = [
    ("encrypted_data", "an encrypted Terraform state"),
    ("KeyrumExport", "an export of KMS"),
    ("terraform_version", "a Terraform state or plan"),
    ("RoleDetailList", "an export of IAM"),
    ("AWSTemplateFormatVersion", TEMPLATE),
    ("Resources", TEMPLATE),
    ("artifacts", "the manifest of a CDK app"),
    ("keys", SEED_FILE),
    ("Keys", SEED_FILE),
    ("Aliases", SEED_FILE),
    ("Statement", "a policy"),
];

/// The top-level tables and keys of the kinds in TOML.
const TOML_NAMES: [(&str, &str); 3] = [
    ("title script topology workload fault random expect sweep minutes", "a scenario file"),
    ("region link", "a topology file"),
    ("account organization", "an identities file"),
];

/// Returns which kind of input a regular file is, such as "a seed file".
pub(crate) fn of_file(file: &Path) -> Option<&'static str> {
    if is_cluster_data(file) {
        return Some("part of a cluster's data");
    }
    if SCRIPT_EXTENSIONS.iter().any(|known| file.extension() == Some(known.as_ref())) {
        return Some("a script");
    }
    if file.ends_with(PROJECT_FILE) {
        return Some("a project file");
    }
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|file| file.take(SEARCHED_BYTES_MAX).read_to_end(&mut bytes));
    // A container that ran as another user may have left its ready file, which only that user can read.
    read.ok()?;
    of_text(&text::decode_lossy(&bytes))
}

/// Returns whether a cluster has created this file in its data directory. The user may keep other files there.
pub(crate) fn is_cluster_data(file: &Path) -> bool {
    const NAMES: [&str; 7] = [
        "cluster.json",
        "cluster.spare.json",
        "run.json",
        keyrum_node::data::STACK_FILES,
        "lock",
        "certs",
        "key-stores",
    ];
    let file = file.canonicalize().unwrap_or_default();
    file.ancestors().zip(file.ancestors().skip(1)).any(|(entry, root)| {
        DataDir::has_manifest(root)
            && DataDir::read(root).is_ok_and(|data| {
                let regions = data.manifest().regions.iter().map(|region| region.name.as_str());
                regions.chain(NAMES).any(|name| entry.ends_with(name))
            })
    })
}

fn of_text(text: &str) -> Option<&'static str> {
    let text = text.trim_start();
    if let Some((_, kind)) = PREFIXES.iter().find(|(prefix, _)| text.starts_with(prefix)) {
        return Some(kind);
    }
    // A report may quote any input.
    if text.starts_with('<') {
        return None;
    }
    if let Ok(fields) = serde_json::from_str::<Map<String, Value>>(text) {
        return FIELDS.iter().find(|(name, _)| fields.contains_key(*name)).map(|(_, kind)| *kind);
    }
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    lines.into_iter().find_map(of_line)
}

fn of_line(line: &str) -> Option<&'static str> {
    if line.starts_with("-----BEGIN ") {
        return Some("a certificate or private key");
    }
    let field = line.split_once(':').map(|(name, _)| name.trim_matches(['{', ' ', '"', '\'']));
    if let Some((_, kind)) = FIELDS.iter().find(|(name, _)| field == Some(name)) {
        return Some(kind);
    }
    let name = line.split_once(['=', ']']).and_then(|(path, _)| path.trim_matches(['[', ' ', '"']).split('.').next());
    if let Some((_, kind)) = TOML_NAMES.iter().find(|(names, _)| names.split(' ').any(|known| name == Some(known))) {
        return Some(kind);
    }
    let (pattern, fault) = line.split_once(char::is_whitespace)?;
    let is_fault = fault.trim() == "*" || fault.trim().parse::<Fault>().is_ok();
    (is_fault && pattern.parse::<keyrum_explorer::CallPattern>().is_ok()).then_some("a list of accepted findings")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an input that is not protected, even with a syntax error, and an output that a second run cannot replace.
    #[test]
    fn inputs_are_told_from_outputs() {
        for input in [
            "# app\nResources:\n  Key: [",
            r#"{"Description":"x","Resources":{}}"#,
            "{\n  \"Resources\": {,",
            "{keys: []}",
            r#"{"version":4,"terraform_version":"1.9.0","resources":[]}"#,
            r#"{"RoleDetailList":[]}"#,
            "[organization]\nid = 'o-a'",
            "port = 0\n[[region]]",
            "[[account.role]] # x",
            "topology.nodes = 3",
            "subject=x\n-----BEGIN CERTIFICATE-----",
            "CreateKey error-after # known",
        ] {
            assert!(of_text(input).is_some(), "{input}");
        }
        for output in [
            "",
            "stale",
            r#"{"endpoint":"x","stacks":[{"outputs":{"Keys":"x"}}]}"#,
            "<!doctype html>\n[topology]\n",
            "topology.nodes,p50\n3,1\n",
            "    0.000 run       seed 1",
        ] {
            assert_eq!(of_text(output), None, "{output}");
        }
    }
}
