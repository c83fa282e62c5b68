//! Predefined patterns for partitioning the nodes of a Region.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A pattern that determines which of a Region's nodes can reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PartitionShape {
    /// Separates the first half of the nodes from the rest. With an odd number of nodes, the first half is the larger
    /// one.
    Halves,
    /// Separates the largest possible minority, taken from the first nodes, from the rest.
    Minority,
    /// Separates two halves, both of which can still reach the node in the middle.
    Bridge,
    /// Lets each node reach only its two neighbours.
    Ring,
}

impl PartitionShape {
    /// All shapes.
    pub const ALL: [Self; 4] = [Self::Halves, Self::Minority, Self::Bridge, Self::Ring];

    /// Returns the shape's name in commands and files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Halves => "halves",
            Self::Minority => "minority",
            Self::Bridge => "bridge",
            Self::Ring => "ring",
        }
    }

    /// Returns each node with the higher-numbered nodes from which it is separated, for `count` nodes numbered from 0.
    /// If there are too few nodes, the error is the number that the shape needs.
    pub fn blocked_pairs(self, count: usize) -> Result<Vec<(usize, BTreeSet<usize>)>, usize> {
        let nodes_min = match self {
            Self::Halves => 2,
            Self::Minority | Self::Bridge => 3,
            Self::Ring => 4,
        };
        if count < nodes_min {
            return Err(nodes_min);
        }
        let is_cut = |lower: usize, higher: usize| match self {
            Self::Halves => lower < count.div_ceil(2) && higher >= count.div_ceil(2),
            Self::Minority => lower < (count - 1) / 2 && higher >= (count - 1) / 2,
            Self::Bridge => lower < count / 2 && higher > count / 2,
            Self::Ring => higher - lower > 1 && higher - lower < count - 1,
        };
        let others = |lower| (lower + 1..count).filter(move |&higher| is_cut(lower, higher));
        let cuts = (0..count).map(|lower| (lower, others(lower).collect::<BTreeSet<_>>()));
        Ok(cuts.filter(|(_, others)| !others.is_empty()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Draws the partition as a matrix with one row per node. An `x` marks a blocked pair.
    fn matrix(count: usize, shape: PartitionShape) -> Vec<String> {
        let cuts = shape.blocked_pairs(count).unwrap();
        let cut = |one: usize, other: usize| {
            cuts.iter().any(|(node, others)| {
                (*node == one && others.contains(&other)) || (*node == other && others.contains(&one))
            })
        };
        let row = |one| {
            let cell = |other| if cut(one, other) { 'x' } else { '.' };
            (0..count).map(cell).collect()
        };
        (0..count).map(row).collect()
    }

    /// Catches a shape that blocks too many or too few pairs, and a shape that is accepted for too few nodes.
    #[test]
    fn shapes_block_the_expected_pairs() {
        assert_eq!(matrix(3, PartitionShape::Halves), ["..x", "..x", "xx."]);
        assert_eq!(matrix(4, PartitionShape::Halves), ["..xx", "..xx", "xx..", "xx.."]);
        assert_eq!(matrix(3, PartitionShape::Minority), [".xx", "x..", "x.."]);
        let five = ["..xxx", "..xxx", "xx...", "xx...", "xx..."];
        assert_eq!(matrix(5, PartitionShape::Minority), five);
        assert_eq!(matrix(3, PartitionShape::Bridge), ["..x", "...", "x.."]);
        let five = ["...xx", "...xx", ".....", "xx...", "xx..."];
        assert_eq!(matrix(5, PartitionShape::Bridge), five);
        let five = ["..xx.", "...xx", "x...x", "xx...", ".xx.."];
        assert_eq!(matrix(5, PartitionShape::Ring), five);
        assert_eq!(PartitionShape::Ring.blocked_pairs(3), Err(4));
        assert_eq!(PartitionShape::Minority.blocked_pairs(2), Err(3));
        assert_eq!(PartitionShape::Halves.blocked_pairs(1), Err(2));
    }
}
