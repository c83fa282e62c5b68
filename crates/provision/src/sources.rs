//! Reads the files of `--seed-file`, in any mix of formats, and checks them together.
//!
//! A *source* is one value of the flag: a path, with an optional stack name and Region, as in
//! `orders@eu-west-1=template.yaml`. A list of keys is parsed on its own. All templates are translated together, and so
//! are all states, plans and exports, because they refer to each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::Path;

use keyrum_control::failover::{GapCause, GapKind};
use keyrum_node::deployment::SeedSource;
use keyrum_node::digests::{self, Digests};
use keyrum_service::check_seeds;
use keyrum_state::KEYS_PER_ACCOUNT_MAX;
use keyrum_types::text::{self, TextDecodeError};

use crate::defaults::SeedDefaults;
use crate::deployed::{self, Document};
use crate::description::{DescribedKey, Description, KeyList};
use crate::error::SeedFileError;
use crate::install::group_by_region;
use crate::key_list;
use crate::mentioned_roles::MentionedRoles;
use crate::position::Position;
use crate::skip::Skip;
use crate::stack_names::{StackFiles, is_recordable};
use crate::template::{self, Problem, TemplateSource};
use crate::unknown_format;
use crate::yaml::{LineError, misread_line};

/// The largest seed file. Templates have a lower limit of their own.
const FILE_BYTES_MAX: u64 = 512 << 20;

/// The largest size of all seed files together. A topology or a scenario may name any number of them.
const TOTAL_BYTES_MAX: usize = 1 << 30;

/// The largest file that is searched for the cause of an error.
const REREAD_BYTES_MAX: u64 = 16 << 20;

/// Returns the error for a problem in a file's text, which also names a line that may be the real cause.
fn invalid_text(at: &Position, mut problem: String) -> SeedFileError {
    // A pipe cannot be read again, and an oversized nested template must not be.
    if at.file.metadata().is_ok_and(|file| file.is_file() && file.len() <= REREAD_BYTES_MAX)
        && let Ok(text) = read_text(&at.file)
        && let Some((line, cause)) = misread_line(&text)
        && !problem.contains(&cause)
    {
        problem += &format!(" (see line {line}: {cause})");
    }
    SeedFileError::invalid(at, problem)
}

fn template_error(Problem { at, text, suggests_flag, .. }: Problem) -> SeedFileError {
    if suggests_flag { SeedFileError::NeedsParameter { at, problem: text } } else { invalid_text(&at, text) }
}

fn open(path: &Path) -> io::Result<File> {
    // Standard input cannot be opened again if it is a socket, as under Node.js, or a named pipe whose writer is done.
    let is_stdin = path == Path::new("/dev/stdin");
    let duplicate = || io::stdin().as_fd().try_clone_to_owned().map(File::from);
    if is_stdin && !path.is_file() {
        return duplicate();
    }
    File::open(path).or_else(|error| if is_stdin { duplicate() } else { Err(error) })
}

/// Returns the text of a file, which may be a pipe.
fn read_text(path: &Path) -> Result<String, SeedFileError> {
    read_and_record(path, None)
}

/// Like [`read_text`], and adds the file to `digests`.
fn read_and_record(path: &Path, digests: Option<&mut Digests>) -> Result<String, SeedFileError> {
    let unreadable = |cause| SeedFileError::Unreadable { file: path.to_owned(), cause };
    let invalid = |problem: &str| SeedFileError::invalid(&Position::of_file(path), problem);
    let too_large =
        || invalid("the file is larger than 512 MiB, so remove the resources other than those of KMS and IAM");

    let file = open(path).map_err(unreadable)?;
    let size = file.metadata().map_err(unreadable)?.len();
    if size > FILE_BYTES_MAX {
        return Err(too_large());
    }
    let mut bytes = Vec::with_capacity(size as usize);
    if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)? as u64 > FILE_BYTES_MAX {
        return Err(too_large());
    }

    if let Some(digests) = digests {
        digests::record(digests, path, &bytes);
    }

    if bytes.starts_with(b"PK\x03\x04") {
        return Err(invalid(
            "the file is a ZIP archive; if it is a saved plan, load the output of `terraform show -json PLAN`",
        ));
    }

    let located =
        |error: TextDecodeError| SeedFileError::invalid(&Position::new(path, error.line as u64), error.problem);

    let text = text::decode(&bytes).map_err(|error| {
        let ascii = String::from_iter(bytes.iter().filter(|byte| (1..128).contains(*byte)).copied().map(char::from));
        if deployed::recognize(&ascii).is_none() && !unknown_format::resembles_seed_file(&ascii) {
            return unknown_format::error(path);
        }
        located(error)
    })?;
    text::normalize_line_ends(text).map_err(located)
}

/// Returns the text of a file that has only what Keyrum reads of a Terraform state or plan, or else why there is none.
pub fn reduce(file: &Path) -> Result<String, String> {
    let reduced = match read_text(file) {
        Ok(text) => deployed::reduce(&text),
        Err(SeedFileError::Unreadable { cause, .. }) => Err(format!("{cause}; check the path")),
        Err(SeedFileError::Invalid { problem, .. }) => Err(problem),
        Err(other) => Err(other.to_string()),
    };
    reduced.map_err(|problem| format!("cannot reduce {}: {problem}", file.display()))
}

/// Returns whether a file is a seed file in the format of local-kms.
pub fn is_local_kms(file: &Path) -> bool {
    // Only regular files are inspected, because a pipe can be read only once.
    file.is_file()
        && read_text(file).is_ok_and(|text| {
            deployed::recognize(&text).is_none() && !unknown_format::is_certain(&text) && key_list::is_local_kms(&text)
        })
}

/// Reads all sources into one description. Also returns the names of their stacks, for the data directory.
pub(crate) fn read(
    sources: &[SeedSource],
    defaults: &SeedDefaults<'_>,
) -> Result<(Description, StackFiles), SeedFileError> {
    let mut description = Description::default();
    let mut templates = Vec::new();
    let mut documents = Vec::new();
    let mut total_bytes = 0;
    let mut mentioned = MentionedRoles::default();
    let mut outside_templates = MentionedRoles::default();
    for source in sources {
        if let Some(region) = &source.region {
            let at = Position::new(&source.path, 1);
            let rejected = |reason| SeedFileError::invalid(&at, format!("--seed-file names {region}, which {reason}"));
            defaults.admit(region.as_str()).map_err(rejected)?;
        }
        if source.path.join("manifest.json").exists() {
            templates.push(TemplateSource { source, text: None });
            continue;
        }

        let text = read_and_record(&source.path, Some(&mut description.catalog.digests))?;
        mentioned.scan(&text);
        total_bytes += text.len();
        if total_bytes > TOTAL_BYTES_MAX {
            let problem =
                "the seed files exceed their limit of 1 GiB together; load only those that have keys or roles";
            return Err(SeedFileError::invalid(&Position::of_file(&source.path), problem));
        }
        if let Some(format) = deployed::recognize(&text) {
            outside_templates.scan(&text);
            documents.push(Document::parse(source, &text, format)?);
        } else if source.path.extension().is_some_and(|extension| extension == "tf") {
            let problem =
                "the file is Terraform's source code, so load its state, or the output of `terraform show -json`";
            return Err(SeedFileError::invalid(&Position::of_file(&source.path), problem));
        } else if unknown_format::is_certain(&text) {
            return Err(unknown_format::error(&source.path));
        } else if template::is_template(&text) {
            templates.push(TemplateSource { source, text: Some(text) });
        } else {
            outside_templates.scan(&text);
            add_key_list(&mut description, source, &text, defaults, sources.len()).map_err(|error| {
                if unknown_format::resembles_seed_file(&text) { error } else { unknown_format::error(&source.path) }
            })?;
        }
    }

    let has_stacks = !templates.is_empty() || !documents.is_empty();
    let data_dir = if has_stacks { defaults.policy.data.as_deref() } else { None };
    let mut stack_files = StackFiles::read(data_dir)?;
    if !templates.is_empty() {
        let home = (defaults.account, defaults.region);
        let translated = template::translate(&templates, home, defaults.parameters, &mut stack_files);
        description.append(translated.map_err(template_error)?);
    } else if !defaults.parameters.is_empty()
        && let Some(first) = sources.first()
    {
        let problem = "--seed-parameter has no effect, because the file is not a CloudFormation template";
        description.catalog.warnings.push((Position::new(&first.path, 1), problem.to_owned()));
    }

    if !documents.is_empty() {
        let translated = deployed::translate(documents, &mut description, defaults, &mut stack_files)?;
        description.append(translated);
    }

    description.adopt_detached_policies();
    description.settle_assumed_keys();
    template::handler_roles::note_gaps(&mut description, &|arn| outside_templates.contains(arn));
    check(&description, defaults)?;
    scan_included_templates(&mut mentioned, &description, sources);
    description.catalog.role_entries = mentioned.into_entries(&description);
    Ok((description, stack_files))
}

/// Adds the roles that the templates of nested stacks and of a `cdk.out` directory mention.
fn scan_included_templates(mentioned: &mut MentionedRoles, description: &Description, sources: &[SeedSource]) {
    let files = description.catalog.stacks.iter().map(|stack| &stack.file);
    for file in files.filter(|file| file.is_file() && sources.iter().all(|source| source.path != **file)) {
        // The template's reader has just read this file, and reports its errors.
        mentioned.scan(&read_text(file).unwrap_or_default());
    }
}

/// Gives a file the gap of an empty state. It does not become a stack, or an update would remove that stack's
/// resources after a failed `terraform show`.
pub(crate) fn note_unused_file(description: &mut Description, file: &Path, reason: &str, defaults: &SeedDefaults<'_>) {
    let name = deployed::default_stack_name(file);
    let skip = Skip::gap(GapKind::KeySettings, reason).caused_by(GapCause::EmptyFile);

    // No stack's name has a space.
    let owner = ("empty files".to_owned(), defaults.region.clone(), defaults.account);
    description.catalog.skip(&owner, &name, &Position::of_file(file), skip);
}

/// Adds the keys of a file in the format of Keyrum or local-kms.
fn add_key_list(
    description: &mut Description,
    source: &SeedSource,
    text: &str,
    defaults: &SeedDefaults<'_>,
    file_count: usize,
) -> Result<(), SeedFileError> {
    let file = source.path.as_path();
    let has_had_stacks = defaults.policy.data.as_deref().is_some_and(StackFiles::exist_in);
    let is_blank = text::is_blank(text);
    if let Some(stack) = &source.stack
        && !(is_blank && has_had_stacks)
    {
        let problem = if is_blank {
            format!("the file is empty, but must have the template of the stack {stack}")
        } else {
            format!("the file is not a CloudFormation template; remove the stack name {stack} from --seed-file")
        };
        return Err(SeedFileError::invalid(&Position::new(file, 1), problem));
    }

    let region = source.region.as_ref().unwrap_or(defaults.region);
    let mut skipped = Vec::new();
    let keys = key_list::parse(file, text, &SeedDefaults { region, ..*defaults }, &mut skipped)
        .map_err(|LineError(line, problem)| invalid_text(&Position::new(file, line), problem))?;
    let defines_nothing = keys.is_empty() && !key_list::has_list(text);
    if defines_nothing {
        // A blank file may have been a template or a state. It is an empty list only if it is alone in a cluster that has
        // never had stacks.
        let may_be_stack = is_blank && (file_count > 1 || has_had_stacks);
        let form =
            if may_be_stack { "`Resources: {}` for a stack or `keys: []` for a list of keys" } else { "`keys: []`" };
        skipped.push(LineError(1, format!("it {}", text::defines_nothing(form))));
        if may_be_stack {
            let reason = "The file is empty; check that the command that writes it has succeeded";
            note_unused_file(description, file, reason, defaults);
        }
    }

    let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let path = path.to_string_lossy().replace('\n', " ");
    description.key_lists.push(KeyList {
        name: format!("{}{path} for {} in {region}", KeyList::PREFIX, defaults.account),
        is_traceable: is_recordable(file) && !defines_nothing,
        keys: keys.iter().map(|key| (key.seed.region.clone(), key.seed.key)).collect(),
    });
    description.add_key_list(keys);

    // These warnings are no gaps: an empty file has no keys, and local-kms skips the same aliases, so no client uses them.
    let locate = |LineError(line, problem)| (Position::new(file, line), problem);
    description.catalog.warnings.extend(skipped.into_iter().map(locate));
    Ok(())
}

/// Checks that an empty cluster could have everything that the files describe.
fn check(description: &Description, defaults: &SeedDefaults<'_>) -> Result<(), SeedFileError> {
    let mut admitted = BTreeSet::new();
    for DescribedKey { at, seed } in &description.keys {
        for region in seed.regions().filter(|region| admitted.insert(*region)) {
            let rejected = |reason| SeedFileError::invalid(at, format!("the key needs {region}, which {reason}"));
            defaults.admit(region.as_str()).map_err(rejected)?;
        }
    }

    let mut names = BTreeSet::new();
    for (at, identity) in &description.identities {
        if !names.insert(identity.name().lowercased()) {
            return Err(SeedFileError::invalid(at, format!("the {} is defined twice", identity.name())));
        }
    }

    match first_rejected(&description.keys) {
        Some((key, problem)) => Err(SeedFileError::invalid(&key.at, problem)),
        None => Ok(()),
    }
}

/// Returns the first key that exceeds the quota of its account in a Region, with the problem. The dry run would find it
/// too, but only after it has created all the others.
fn first_beyond_quota(keys: &[DescribedKey]) -> Option<(&DescribedKey, String)> {
    let mut counts = BTreeMap::<_, u32>::new();
    for key in keys {
        let account = key.seed.key.account;
        for region in key.seed.regions() {
            let count = counts.entry((account, region)).or_default();
            *count += 1;
            if *count > KEYS_PER_ACCOUNT_MAX {
                let problem = format!(
                    "the account {account} has more than its limit of {KEYS_PER_ACCOUNT_MAX} keys in {region}; remove \
                     some keys, or give them another account"
                );
                return Some((key, problem));
            }
        }
    }
    None
}

/// Returns the first key whose ID or alias an earlier key has in the same Region, with the problem.
fn first_repeated(keys: &[DescribedKey]) -> Option<(&DescribedKey, String)> {
    let mut ids = BTreeSet::new();
    let mut aliases = BTreeSet::new();
    for key in keys {
        let key_ref = key.seed.key;
        for region in key.seed.regions() {
            if !ids.insert((region.clone(), key_ref)) {
                let mut problem = format!("key {} is defined twice for {region}", key_ref.id);
                if key_ref.id.is_multi_region() {
                    problem += &format!(
                        " (describe a replica in its primary key, as in `replicas: [{{region: {region}, aliases: [alias/app]}}]`)"
                    );
                }
                return Some((key, problem));
            }

            for alias in key.seed.aliases_in(region) {
                if !aliases.insert((region.clone(), key_ref.account, alias.clone())) {
                    let problem = format!("{alias} is assigned to two keys in {region}");
                    return Some((key, problem));
                }
            }
        }
    }
    None
}

/// As a dry run, creates each Region's keys in an empty state. Returns the error with the lowest line number.
pub(crate) fn first_rejected(keys: &[DescribedKey]) -> Option<(&DescribedKey, String)> {
    if let Some(rejected) = first_beyond_quota(keys).or_else(|| first_repeated(keys)) {
        return Some(rejected);
    }

    let all = keys.iter().flat_map(|key| key.seed.regions().map(move |region| (region, key)));
    group_by_region(all)
        .into_iter()
        .filter_map(|group| check_seeds(group.region, &group.seeds).err().map(|error| group.rejected(error)))
        .min_by_key(|(key, _)| key.at.line)
}
