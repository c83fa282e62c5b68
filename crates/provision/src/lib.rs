//! Reads the seed files of `--seed-file`, and installs them in a cluster of any run mode.
//!
//! Before any node starts, `sources` reads all files into one `Description`, whatever their format:
//!
//! | Format | Reader |
//! |---|---|
//! | A list of keys in the format of Keyrum (`keys:`) or of local-kms, another KMS emulator (`Keys:`) | `key_list` |
//! | A CloudFormation template or a `cdk.out` directory | `template` |
//! | A state or plan of Terraform, or an account's export | `deployed` |
//!
//! Once the cluster is running, `install` creates what is missing, and compares the rest with the description.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod catalog;
mod consumers;
pub mod contents;
mod defaults;
mod deployed;
mod description;
mod error;
pub mod first_use;
mod holders;
mod install;
mod key_list;
mod mentioned_roles;
mod position;
mod seed_file;
mod skip;
mod sources;
mod stack_names;
mod target;
mod template;
mod unknown_format;
mod unread;
mod yaml;

pub use catalog::{Catalog, LoadedResource, LoadedStack, PolicyLines, StackFormat};
pub use defaults::{OrganizationUse, SeedDefaults};
pub use error::SeedFileError;
pub use position::Position;
pub use seed_file::SeedFile;
pub use sources::{is_local_kms, reduce};
