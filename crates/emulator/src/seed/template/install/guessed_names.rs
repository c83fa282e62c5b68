//! Checks the stack names that were guessed against the resources that exist.
//!
//! A wrong guess either gives a template another service's keys, or replaces its own with new ones. The first is a
//! warning, because an upgrade or a moved checkout looks the same and must start. The second is an error, as is an update
//! of a stack that may be another service's.

use keyrum_state::Stacks;
use keyrum_types::{KeyId, key_arn};

use super::regions::Regions;
use crate::seed::template::catalog::Catalog;
use crate::seed::template::stack_names::Guess;
use crate::seed::template::stacks::Target;

/// Returns a warning if the guess takes over an existing stack. `earlier` has the resources of earlier starts.
pub(super) fn check(
    guess: &Guess,
    regions: &Regions<'_>,
    catalog: &Catalog,
    earlier: &Stacks,
    update: bool,
) -> Result<Option<String>, String> {
    let (name, path) = (&guess.target.name, guess.file.display());
    let (account, region) = guess.target.place();
    let flag = |name: &str| format!("--seed-file {name}@{region}={path}");
    let root = (name.clone(), region.clone(), account);
    // Returns whether a key exists that the template would define under another stack name.
    let has_keys_as = |other: &str| {
        catalog
            .stacks
            .iter()
            .filter(|stack| stack.root == root)
            .any(|stack| {
                let target = Target {
                    name: stack.name.replacen(name.as_str(), other, 1),
                    ..guess.target.clone()
                };
                let hashes = stack
                    .resources
                    .keys()
                    .map(|id| target.hash(id).to_be_bytes());
                hashes
                    .flat_map(|bytes| [KeyId::single_region(bytes), KeyId::multi_region(bytes)])
                    .any(|id| regions.find(&key_arn(region, account, id)).is_some())
            })
    };
    let has_keys = has_keys_as(name);
    if !has_keys && let Some(other) = guess.other_names.iter().find(|other| has_keys_as(other)) {
        return Err(format!(
            "the data directory has the stack {other}, which may come from {path} or another file of that name; load the \
             file that owns its keys with --seed-file {other}@{region}=FILE, or for new keys, use {}",
            flag(name)
        ));
    }
    if has_keys
        || earlier
            .iter()
            .any(|resource| resource.root.as_ref() == Some(&root))
    {
        let source = guess
            .earlier_file
            .as_ref()
            .map_or("a file that was not recorded".into(), |file| {
                file.to_string_lossy()
            });
        let fact = format!("the data directory has the stack {name} from {source}");
        let separate = format!(
            "if it belongs to another service, use {}",
            flag("OTHER-NAME")
        );
        if update {
            return Err(format!(
                "{fact}; to update that stack from {path}, use {}, or {separate}",
                flag(name)
            ));
        }
        return Ok(Some(format!(
            "keyrum: warning: {fact}, and {path} now takes over its keys; {separate}\n"
        )));
    }
    Ok(None)
}
