//! Finds the cycles among the dependencies of CloudFormation resources or stacks, for `dependencies`.
//!
//! For example, if `Key` and `Role` depend on each other, the result is the one cycle `[Key, Role, Key]`.

use std::collections::{BTreeMap, BTreeSet};

/// Maps each resource or stack to those that it depends on, which must be created first.
pub(super) type Graph<T> = BTreeMap<T, BTreeSet<T>>;

/// Returns cycles that share no vertex, and at least one if the graph has any. Each ends with its first vertex.
pub(super) fn find_cycles<T: Ord + Copy>(graph: &Graph<T>) -> Vec<Vec<T>> {
    let mut unvisited: BTreeMap<_, _> = graph.iter().map(|(from, to)| (*from, to.iter())).collect();
    let mut cycles = Vec::new();

    // A depth-first search with an explicit path, because a chain of resources can be longer than the call stack.
    while let Some((start, edges)) = unvisited.pop_first() {
        // Each vertex of the path has the edges that are still to be followed. `depths` has its index in the path.
        let mut path = vec![(start, edges)];
        let mut depths = BTreeMap::from([(start, 0)]);
        while let Some((vertex, edges)) = path.last_mut() {
            let Some(next) = edges.next() else {
                depths.remove(&*vertex);
                path.pop();
                continue;
            };

            if let Some(&depth) = depths.get(next) {
                // The edge leads back into the path. Cut the cycle off, so that no other one shares its vertices.
                let cycle = Vec::from_iter(path.drain(depth..).map(|(vertex, _)| vertex).chain([*next]));
                for vertex in &cycle {
                    depths.remove(vertex);
                }
                cycles.push(cycle);
            } else if let Some(edges) = unvisited.remove(next) {
                depths.insert(*next, path.len());
                path.push((*next, edges));
            }
        }
    }
    cycles
}
