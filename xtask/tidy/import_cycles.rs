//! Checks that import cycles between the source files of a crate stay small.
//!
//! A file imports another if it names one of its items by a path that starts with `crate`, `super` or a child module.
//! Test code and crate roots are ignored, and so is a submodule's use of its own ancestors.

use std::collections::{BTreeMap, BTreeSet};

use crate::repository;

/// The most files that may import each other in a cycle.
const CYCLE_FILES_MAX: usize = 5;

/// A module path that starts with the crate's directory, such as `["state", "contents", "row"]`.
type Module = Vec<String>;

/// Maps each file to the files that it imports, and to the names that it takes from them.
type Graph = BTreeMap<Module, BTreeMap<Module, BTreeSet<String>>>;

/// Returns the module path of a source file, or `None` for test code, a crate root or a file outside `crates`.
fn module_of(file: &str) -> Option<Module> {
    let (package, path) = file.strip_prefix("crates/")?.split_once("/src/")?;
    let path = path.strip_suffix(".rs")?.trim_end_matches("/mod");
    let is_test = path.contains("tests") || path.ends_with("testing");
    let segments = [package].into_iter().chain(path.split('/'));
    (!is_test && !["lib", "main"].contains(&path)).then(|| segments.map(str::to_owned).collect())
}

/// Splits source code into identifiers, `::` and single characters, without comments and the test module.
fn tokens(source: &str) -> Vec<String> {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = source.lines().map(|line| line.split("//").next().unwrap());
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    for line in lines {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let length = match first {
                _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
                _ if rest.starts_with("::") => 2,
                _ => first.len_utf8(),
            };
            tokens.push(rest[..length].to_owned());
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

/// Parses the path that starts at `position`, adds each path that its braces expand to to `paths`, and advances
/// `position` past it.
fn expand(tokens: &[String], position: &mut usize, mut path: Vec<String>, paths: &mut Vec<Vec<String>>) {
    if tokens[*position] == "{" {
        *position += 1;
        while tokens[*position] != "}" {
            expand(tokens, position, path.clone(), paths);
            // Skip the rest of the entry, such as `as Alias`.
            while !matches!(&*tokens[*position], "," | "}") {
                *position += 1;
            }
            *position += usize::from(tokens[*position] == ",");
        }
        *position += 1;
        return;
    }
    path.push(tokens[*position].clone());
    *position += 1;
    if tokens.get(*position).is_some_and(|token| token == "::") {
        *position += 1;
        return expand(tokens, position, path, paths);
    }
    paths.push(path);
}

/// Returns the absolute form of every path with at least two segments, assuming that it is relative to `module`.
fn paths(module: &Module, source: &str) -> Vec<Module> {
    let (tokens, mut position, mut relative_paths) = (tokens(source), 0, Vec::new());
    while position + 1 < tokens.len() {
        if tokens[position + 1] == "::" {
            expand(&tokens, &mut position, Vec::new(), &mut relative_paths)
        } else {
            position += 1
        }
    }
    let resolve = |path: Vec<String>| {
        let mut absolute = module.clone();
        for segment in path {
            match &*segment {
                "crate" => absolute.truncate(1),
                "super" => drop(absolute.pop()),
                "self" => {}
                _ => absolute.push(segment),
            }
        }
        absolute
    };
    relative_paths.into_iter().map(resolve).collect()
}

fn graph(files: &[(String, String)]) -> Graph {
    let sources = files.iter().filter_map(|(name, text)| Some((module_of(name)?, text)));
    let sources: BTreeMap<_, _> = sources.collect();
    let mut graph = Graph::new();
    for (module, source) in &sources {
        let imports = graph.entry(module.clone()).or_default();
        for path in paths(module, source) {
            // The imported file is the longest prefix of the path that is a module with its own file.
            let mut prefixes = (2..=path.len()).rev().map(|length| &path[..length]);
            let file = prefixes.find(|prefix| sources.contains_key(*prefix));
            if let Some(file) = file.filter(|file| !module.starts_with(file)) {
                let names = imports.entry(file.to_vec()).or_default();
                names.extend(path.get(file.len()).cloned());
            }
        }
    }
    graph
}

fn reachable<'g>(graph: &'g Graph, from: &Module) -> BTreeSet<&'g Module> {
    let (mut seen, mut pending) = (BTreeSet::new(), Vec::from_iter(graph[from].keys()));
    while let Some(next) = pending.pop() {
        if seen.insert(next) {
            pending.extend(graph[next].keys());
        }
    }
    seen
}

/// Returns the strongly connected components that contain a cycle: the largest sets of files in which each file imports
/// every other, directly or indirectly.
fn cycles(graph: &Graph) -> BTreeSet<BTreeSet<&Module>> {
    let reach = graph.keys().map(|file| (file, reachable(graph, file)));
    let reach: BTreeMap<_, _> = reach.collect();
    let cycle_of = |file: &Module| -> BTreeSet<_> {
        let others = reach[file].iter().copied();
        others.filter(|other| reach[other].contains(file)).collect()
    };
    let cycles = graph.keys().map(cycle_of);
    cycles.filter(|cycle| !cycle.is_empty()).collect()
}

/// Catches a group of files that cannot be read or changed separately.
#[test]
fn import_cycles_are_small() {
    let (graph, mut report) = (graph(&repository::texts()), String::new());
    let cycles = cycles(&graph).into_iter();
    for cycle in cycles.filter(|cycle| cycle.len() > CYCLE_FILES_MAX) {
        report += &format!("a cycle of {} files:\n", cycle.len());
        for file in &cycle {
            let imports = graph[*file].iter().filter(|(to, _)| cycle.contains(to));
            for (to, names) in imports {
                let names = Vec::from_iter(names.iter().cloned()).join(", ");
                report += &format!("  {} -> {}: {names}\n", file.join("/"), to[1..].join("/"));
            }
        }
    }
    assert!(report.is_empty(), "\n{report}");
}

/// Catches a check that misses a form of import, and therefore overlooks cycles.
#[test]
fn every_form_of_import_counts() {
    // The first three files form a cycle. `outside.rs` imports `a` only in its tests.
    let files = [
        ("a.rs", "use crate::{b::{B, C as D}, outside};"),
        ("b/mod.rs", "mod c; fn f() { c::g::<u8>() }"),
        ("b/c.rs", "use super::super::a::A; // crate::outside::X"),
        ("outside.rs", "#[cfg(test)]\nmod tests { use crate::a; }"),
    ];
    let files = files.map(|(name, text)| (format!("crates/x/src/{name}"), text.to_owned()));
    let graph = graph(&files);
    let sizes = cycles(&graph).into_iter().map(|cycle| cycle.len());
    assert_eq!(Vec::from_iter(sizes), [3]);
}
