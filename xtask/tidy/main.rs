//! Repository checks that the compiler cannot make: dependencies between crates, import cycles, licenses, links in the
//! documentation, and source conventions.

mod blocking_io;
mod conventions;
mod dependencies;
mod function_length;
mod import_cycles;
mod kubernetes;
mod licenses;
mod links;
mod mechanisms;
mod planted_bugs;
mod profiles;
mod repository;
mod skipped_tests;
mod unicode_tables;
