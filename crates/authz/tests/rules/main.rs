//! Tests the authorization rules with tables, with properties, and against an independent evaluator.

mod compare;
mod fixtures;
mod generate;
mod pair;
mod properties;
mod table_control;
mod table_decisions;
mod table_grants;
mod table_language;
