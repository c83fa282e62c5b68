//! Checks conventions that apply to the text of all files.

use crate::repository;

/// The maximum length of a source file, in lines of code.
const LINES_MAX: usize = 900;

/// Catches an absolute path that exists only on its author's machine.
#[test]
fn no_machine_paths() {
    // The prefixes are assembled at run time, so that this file does not contain them.
    let prefixes = ["home", "root", "work", "Users"].map(|dir| format!("/{dir}/"));
    for (name, text) in repository::texts() {
        for (number, line) in text.lines().enumerate() {
            for prefix in &prefixes {
                // Match only the start of a path, not the middle of another path or of a URL.
                let has_path = line.match_indices(prefix.as_str()).any(|(offset, _)| {
                    !line[..offset].ends_with(|c: char| c.is_alphanumeric() || "}.*_-~$:/".contains(c))
                });
                assert!(!has_path, "{name}:{}: a machine-specific path: {line}", number + 1);
            }
        }
    }
}

/// Catches placeholder macros for unfinished code.
#[test]
fn no_placeholder_macros() {
    // The macro calls are assembled at run time, so that this file does not contain them.
    let macro_calls = ["todo", "unimplemented"].map(|name| format!("{name}!("));
    for (name, text) in rust_files() {
        for macro_call in &macro_calls {
            assert!(!text.contains(macro_call.as_str()), "{name} contains {macro_call}");
        }
    }
}

/// Catches a source file that has grown too long to read in one sitting.
#[test]
fn files_are_short() {
    for (name, text) in rust_files() {
        let lines = repository::code_lines(&text).count();
        assert!(lines <= LINES_MAX, "{name} has {lines} lines of code, more than {LINES_MAX}");
    }
}

/// Catches a test without a doc comment.
#[test]
fn every_test_has_a_doc_comment() {
    for (name, text) in rust_files() {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for (index, line) in lines.iter().enumerate() {
            if !(line.starts_with("#[test]") || line.starts_with("#[tokio::test")) {
                continue;
            }
            let above = lines[..index].iter().rev().find(|line| !line.starts_with("#["));
            let is_documented = above.is_some_and(|line| line.starts_with("///"));
            assert!(is_documented, "{name}:{}: a test without a doc comment", index + 1);
        }
    }
}

/// Catches a crate that ARCHITECTURE.md does not mention.
#[test]
fn the_architecture_names_every_crate() {
    let text = std::fs::read_to_string(repository::root().join("ARCHITECTURE.md")).unwrap();
    for entry in std::fs::read_dir(repository::root().join("crates")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let is_mentioned = text.contains(&format!("crates/{name}")) || text.contains(&format!("`{name}`"));
        assert!(is_mentioned, "ARCHITECTURE.md does not mention the crate {name}");
    }
}

fn rust_files() -> impl Iterator<Item = (String, String)> {
    repository::texts().into_iter().filter(|(name, _)| name.ends_with(".rs"))
}
