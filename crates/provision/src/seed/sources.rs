//! Reads the files of `--seed-file`, in any mix of formats, and checks them together.
//!
//! `contents` calls [`SeedFile::read_all`] before any node starts. A *source* is one value of the flag: a path, with an
//! optional stack name and Region, as in `orders@eu-west-1=template.yaml`. A file in the format of Keyrum or local-kms
//! is parsed on its own. Templates and `cdk.out` directories are translated together.

use std::path::Path;

use keyrum_node::deployment::SeedSource;
use keyrum_types::text;

use super::template::{self, Position, Problem, StackFiles, TemplateSource, position};
use super::yaml::{LineError, misread_line};
use super::{LineNumber, SeedDefaults, SeedFile, SeedFileError, SeedFileKey, first_rejected, parse};

/// The largest file that is searched for the cause of an error.
const REREAD_BYTES_MAX: u64 = 16 << 20;

fn invalid(file: &Path, line: u64, problem: impl Into<String>) -> SeedFileError {
    SeedFileError::Invalid { file: file.to_owned(), line: LineNumber(line), problem: problem.into() }
}

/// Returns the error for a problem in a file's text, which also names a line that may be the real cause.
fn invalid_text(file: &Path, line: u64, mut problem: String) -> SeedFileError {
    // A pipe cannot be read again, and an oversized nested template must not be.
    if file.metadata().is_ok_and(|file| file.is_file() && file.len() <= REREAD_BYTES_MAX)
        && let Ok(Some(text)) = read_text(file)
        && let Some((line, cause)) = misread_line(&text)
        && !problem.contains(cause)
    {
        problem += &format!(" (see line {line}: {cause})");
    }
    invalid(file, line, problem)
}

/// Returns the text of a file, or `None` for a `cdk.out` directory.
fn read_text(file: &Path) -> Result<Option<String>, SeedFileError> {
    if file.join("manifest.json").exists() {
        return Ok(None);
    }
    let bytes = std::fs::read(file).map_err(|cause| SeedFileError::Unreadable { file: file.to_owned(), cause })?;
    let text = text::decode(&bytes).map_err(|error| invalid(file, error.line as u64, error.problem))?;
    Ok(Some(text.to_string()))
}

impl SeedFile {
    /// Reads and checks seed files, templates and `cdk.out` directories. Their order does not matter.
    pub fn read_all(sources: &[SeedSource], defaults: &SeedDefaults<'_>) -> Result<Self, SeedFileError> {
        let names = Vec::from_iter(sources.iter().map(|source| source.path.to_string_lossy()));
        let mut seeds = Self {
            file: names.join(", ").into(),
            keys: Vec::new(),
            skipped: Vec::new(),
            stack_contents: None,
            stack_files: StackFiles::default(),
        };

        let mut templates = Vec::new();
        for source in sources {
            if let Some(region) = &source.region {
                let rejected = |reason| invalid(&source.path, 1, format!("--seed-file names {region}, which {reason}"));
                defaults.admit(region.as_str()).map_err(rejected)?;
            }
            match read_text(&source.path)? {
                Some(text) if !template::is_template(&text) => seeds.add_keys(source, &text, defaults)?,
                text => templates.push(TemplateSource { source, text }),
            }
        }

        if !templates.is_empty() {
            seeds
                .add_templates(&templates, defaults)
                .map_err(|Problem { at, text, .. }| invalid_text(&at.file, at.line, text))?;
        } else if !defaults.parameters.is_empty() {
            let problem = "--seed-parameter has no effect, because the file is not a CloudFormation template";
            seeds.skipped.push((position(&seeds.file, 1), problem.to_owned()));
        }

        match first_rejected(&seeds.keys) {
            Some((key, problem)) => Err(invalid(&key.file, key.line, problem)),
            None => Ok(seeds),
        }
    }

    /// Adds the keys of a file in the format of Keyrum or local-kms.
    fn add_keys(&mut self, source: &SeedSource, text: &str, defaults: &SeedDefaults<'_>) -> Result<(), SeedFileError> {
        let file = source.path.as_path();
        if let Some(stack) = &source.stack {
            let problem = if text.trim().is_empty() {
                format!("the file is empty, but must have the template of the stack {stack}")
            } else {
                format!("the file is not a CloudFormation template; remove the stack name {stack} from --seed-file")
            };
            return Err(invalid(file, 1, problem));
        }

        let region = source.region.as_ref().unwrap_or(defaults.region);
        let mut skipped = Vec::new();
        let keys = parse(file, text, &SeedDefaults { region, ..*defaults }, &mut skipped)
            .map_err(|LineError(line, problem)| invalid_text(file, line, problem))?;
        self.keys.extend(keys);

        let locate = |LineError(line, problem)| (Position { file: file.into(), line }, problem);
        self.skipped.extend(skipped.into_iter().map(locate));
        Ok(())
    }

    /// Translates all templates together, so that they can refer to each other.
    fn add_templates(&mut self, templates: &[TemplateSource<'_>], defaults: &SeedDefaults<'_>) -> Result<(), Problem> {
        self.stack_files = StackFiles::read(defaults.policy.data.as_deref())?;
        let home = (defaults.account, defaults.region);
        let (seeds, contents) = template::translate(templates, home, defaults.parameters, &mut self.stack_files)?;

        for (at, mut seed) in seeds {
            for region in seed.regions() {
                let rejected = |reason| at.problem(format!("the key needs {region}, which {reason}"));
                defaults.admit(region.as_str()).map_err(rejected)?;
            }

            // The translation assumes a primary key for a replica whose primary is in no template. A file in another
            // format may define that key, which then gets the replicas and aliases.
            if seed.is_assumed
                && let Some(primary) =
                    self.keys.iter_mut().find(|key| key.seed.key == seed.key && key.seed.region == seed.region)
                && !seed.replicas.keys().any(|region| primary.seed.replicas.contains_key(region))
            {
                primary.seed.replicas.append(&mut seed.replicas);
                primary.seed.settings.aliases.append(&mut seed.settings.aliases);
                continue;
            }
            self.keys.push(SeedFileKey { file: at.file.to_path_buf(), is_from_template: true, line: at.line, seed });
        }

        self.stack_contents = Some(contents);
        Ok(())
    }
}
