//! How a Region's nodes come apart.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Which of a Region's nodes reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shape {
    /// The first half, larger by one if need be, and the rest.
    Halves,
    /// As many of the first as are no majority, and the rest.
    Minority,
    /// Two halves that only the node in the middle reaches.
    Bridge,
    /// Each node reaches its two neighbours only.
    Ring,
}

impl Shape {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Halves, Self::Minority, Self::Bridge, Self::Ring];

    /// What people call it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Halves => "halves",
            Self::Minority => "minority",
            Self::Bridge => "bridge",
            Self::Ring => "ring",
        }
    }

    /// Which of `count` nodes, numbered from 0, are cut from which; each pair once. An error says how many it takes.
    pub fn apart(self, count: usize) -> Result<Vec<(usize, BTreeSet<usize>)>, usize> {
        let needs = match self {
            Self::Halves => 2,
            Self::Minority | Self::Bridge => 3,
            Self::Ring => 4,
        };
        if count < needs {
            return Err(needs);
        }
        let is_cut = |one: usize, other: usize| match self {
            Self::Halves => one < count.div_ceil(2) && other >= count.div_ceil(2),
            Self::Minority => one < (count - 1) / 2 && other >= (count - 1) / 2,
            Self::Bridge => one < count / 2 && other > count / 2,
            Self::Ring => other - one > 1 && other - one < count - 1,
        };
        let others = |one| (one + 1..count).filter(move |&other| is_cut(one, other));
        let cuts = (0..count).map(|one| (one, others(one).collect::<BTreeSet<_>>()));
        Ok(cuts.filter(|(_, others)| !others.is_empty()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who reaches whom, as text: each node's row.
    fn drawn(count: usize, shape: Shape) -> Vec<String> {
        let cuts = shape.apart(count).unwrap();
        let cut = |one: usize, other: usize| {
            cuts.iter().any(|(node, others)| {
                (*node == one && others.contains(&other))
                    || (*node == other && others.contains(&one))
            })
        };
        let row = |one| {
            let cell = |other| if cut(one, other) { 'x' } else { '.' };
            (0..count).map(cell).collect()
        };
        (0..count).map(row).collect()
    }

    /// Catches a shape that cuts too much or too little, and one that a Region is too small for.
    #[test]
    fn shapes_are_what_they_are_called() {
        assert_eq!(drawn(3, Shape::Halves), ["..x", "..x", "xx."]);
        assert_eq!(drawn(4, Shape::Halves), ["..xx", "..xx", "xx..", "xx.."]);
        assert_eq!(drawn(3, Shape::Minority), [".xx", "x..", "x.."]);
        let five = ["..xxx", "..xxx", "xx...", "xx...", "xx..."];
        assert_eq!(drawn(5, Shape::Minority), five);
        assert_eq!(drawn(3, Shape::Bridge), ["..x", "...", "x.."]);
        let five = ["...xx", "...xx", ".....", "xx...", "xx..."];
        assert_eq!(drawn(5, Shape::Bridge), five);
        let five = ["..xx.", "...xx", "x...x", "xx...", ".xx.."];
        assert_eq!(drawn(5, Shape::Ring), five);
        assert_eq!(Shape::Ring.apart(3), Err(4));
        assert_eq!(Shape::Minority.apart(2), Err(3));
        assert_eq!(Shape::Halves.apart(1), Err(2));
    }
}
