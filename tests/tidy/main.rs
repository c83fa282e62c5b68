//! What the compiler does not check about this repository: which crate may know which, licences,
//! and habits of the text.

mod arrows;
mod cycles;
mod experiments;
mod figures;
mod licences;
mod links;
mod planted;
mod skips;
mod text;
mod tree;
