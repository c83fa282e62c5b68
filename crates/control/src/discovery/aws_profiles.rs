//! Reads the profiles in the shared AWS config and credentials files.
//!
//! The SDK's own parser would add its whole runtime to the binary, and only the sources of credentials matter here.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The variables that name the config file and the credentials file.
pub(super) const FILE_VARIABLES: [&str; 2] = ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];

/// The settings of a profile, by their names in lower case. They include secrets.
pub(super) type Profile = BTreeMap<String, String>;

/// All profiles, by name.
#[derive(Default)]
pub(super) struct Profiles(BTreeMap<String, Profile>);

impl Profiles {
    /// Reads the files that this process's environment selects. As for an SDK, an unreadable file is empty.
    pub(super) fn read() -> Self {
        let read = |variable: &str, default: &str| {
            let path = std::env::var_os(variable).map_or_else(|| PathBuf::from(default), PathBuf::from);
            let path = match (path.strip_prefix("~"), std::env::home_dir()) {
                (Ok(relative), Some(home)) => home.join(relative),
                _ => path,
            };
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
        };
        Self::parse(&read(FILE_VARIABLES[0], "~/.aws/config"), &read(FILE_VARIABLES[1], "~/.aws/credentials"))
    }

    /// Parses both files. A setting in the credentials file takes precedence.
    pub(super) fn parse(config: &str, credentials: &str) -> Self {
        let mut profiles = Self::default();
        profiles.add(config, |title| match shlex::split(title)?.as_slice() {
            [name] if name == "default" => Some(name.clone()),
            [kind, name] if kind == "profile" => Some(name.clone()),
            _ => None,
        });
        profiles.add(credentials, |title| Some(title.trim().to_owned()));
        profiles
    }

    /// Returns a profile, if it exists.
    pub(super) fn get(&self, name: &str) -> Option<&Profile> {
        self.0.get(name)
    }

    /// Adds the sections of a file for whose titles `profile_name` returns a name.
    fn add(&mut self, text: &str, profile_name: impl Fn(&str) -> Option<String>) {
        let mut profile = None;
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
            if let Some((title, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                profile = profile_name(title).map(|name| self.0.entry(name).or_default());
            } else if let Some(profile) = &mut profile
                && let Some((name, value)) = line.split_once(['=', ':'])
                && let Some(value) = value.split(" #").next().map(str::trim)
                && !value.is_empty()
            {
                // No nested setting has the name of a source of credentials, so nesting can be ignored.
                profile.insert(name.trim().to_ascii_lowercase(), value.to_owned());
            }
        }
    }
}
