//! Reads the profiles in the shared AWS config and credentials files. The test packages have no reader of their own.
//!
//! The SDK's own parser would add its whole runtime to the binary, and only a few settings matter here.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The variables that name the config file and the credentials file.
pub(super) const FILE_VARIABLES: [&str; 2] = ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];

const DEFAULT_FILES: [&str; 2] = ["~/.aws/config", "~/.aws/credentials"];

/// The settings that give KMS or STS an endpoint, in a profile or in a `services` section.
const ENDPOINT_SETTINGS: [&str; 3] = ["endpoint_url", "kms.endpoint_url", "sts.endpoint_url"];

/// The settings of a section, by their names in lower case. A nested one is named `PARENT.CHILD`. They include secrets.
pub(super) type Profile = BTreeMap<String, String>;

/// The contents of both files.
#[derive(Clone, Default)]
pub(super) struct Profiles {
    by_name: BTreeMap<String, Profile>,
    /// The `services` sections of the config file, by name.
    services: BTreeMap<String, Profile>,
    /// The endpoints that any section of the config file gives KMS or STS.
    pub(super) endpoints: Vec<String>,
}

impl Profiles {
    /// Reads the config file and the credentials file. As for an SDK, an unreadable file is empty.
    pub(super) fn read(files: &[PathBuf; 2]) -> Self {
        let [config, credentials] = files.each_ref().map(|file| std::fs::read(file).unwrap_or_default());
        Self::parse(&String::from_utf8_lossy(&config), &String::from_utf8_lossy(&credentials))
    }

    /// Parses both files. A setting in the credentials file takes precedence.
    pub(super) fn parse(config: &str, credentials: &str) -> Self {
        let mut profiles = Self::default();
        for (title, settings) in sections(config) {
            profiles.endpoints.extend(ENDPOINT_SETTINGS.iter().filter_map(|name| settings.get(*name).cloned()));
            let section = match shlex::split(title).as_deref() {
                Some([name]) if name == "default" => profiles.by_name.entry(name.clone()),
                Some([kind, name]) if kind == "profile" => profiles.by_name.entry(name.clone()),
                Some([kind, name]) if kind == "services" => profiles.services.entry(name.clone()),
                _ => continue,
            };
            section.or_default().extend(settings);
        }

        for (title, settings) in sections(credentials) {
            profiles.by_name.entry(title.trim().to_owned()).or_default().extend(settings);
        }
        profiles
    }

    /// Returns a profile, if it exists.
    pub(super) fn get(&self, name: &str) -> Option<&Profile> {
        self.by_name.get(name)
    }

    /// Returns the endpoints in a profile's `services` section, by the names of the variables that mean the same.
    pub(super) fn service_endpoints(&self, profile: &str) -> impl Iterator<Item = (String, &str)> {
        let section = self.get(profile).and_then(|profile| self.services.get(profile.get("services")?));
        section.into_iter().flatten().filter_map(|(setting, url)| {
            let service = setting.strip_suffix(".endpoint_url")?.to_ascii_uppercase();
            // `keyrum env` prints the name in a shell script.
            let is_name = service.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            is_name.then(|| (format!("AWS_ENDPOINT_URL_{service}"), url.as_str()))
        })
    }
}

/// Returns the paths of the config file and the credentials file that this process's environment selects.
pub(super) fn selected_files() -> [PathBuf; 2] {
    std::array::from_fn(|index| {
        let path = std::env::var_os(FILE_VARIABLES[index]).unwrap_or_else(|| DEFAULT_FILES[index].into());
        let path = path.to_str().map_or_else(|| PathBuf::from(&path), |text| expand_variables(text).into());
        match (path.strip_prefix("~"), std::env::home_dir()) {
            (Ok(relative), Some(home)) => home.join(relative),
            _ => path,
        }
    })
}

/// Replaces `$NAME` and `${NAME}` with the value of that variable, if it is set, as botocore does.
fn expand_variables(path: &str) -> String {
    let mut pieces = path.split('$');
    let mut expanded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let name_end = piece.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(piece.len());
        let braced = piece.strip_prefix('{').and_then(|piece| piece.split_once('}'));
        let (name, rest) = braced.unwrap_or_else(|| piece.split_at(name_end));
        expanded += &std::env::var(name).map_or_else(|_| format!("${piece}"), |value| value + rest);
    }
    expanded
}

/// Returns the title and the settings of each section of a file.
fn sections(text: &str) -> Vec<(&str, Profile)> {
    let mut sections: Vec<(&str, Profile)> = Vec::new();
    // The last setting without a value, and its indentation. The lines that are indented further are nested in it.
    let mut parent: Option<(String, usize)> = None;

    for indented in text.lines() {
        let line = indented.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let indentation = indented.len() - indented.trim_start().len();
        parent.take_if(|(_, own)| indentation <= *own);

        if let Some((title, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            sections.push((title, Profile::new()));
            parent = None;
        } else if let Some((_, settings)) = sections.last_mut()
            && let Some((name, value)) = line.split_once(['=', ':'])
        {
            let name = name.trim().to_ascii_lowercase();
            let comment = [" #", " ;"].iter().filter_map(|marker| value.find(marker)).min();
            let value = value[..comment.unwrap_or(value.len())].trim().to_owned();
            match &parent {
                Some((parent, _)) => drop(settings.insert(format!("{parent}.{name}"), value)),
                None if value.is_empty() => parent = Some((name, indentation)),
                None => drop(settings.insert(name, value)),
            }
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches one service's endpoint that is taken for the whole profile's, and a comment that is taken for a value.
    #[test]
    fn a_nested_setting_belongs_to_its_parent() {
        let config = "[default]\ns3 =\n  endpoint_url = http://s3\nregion = eu-west-1 ; Ireland\n\
                      [services local]\nkms =\n  endpoint_url = http://kms\n[profile other]\nendpoint_url = http://all";
        let profiles = Profiles::parse(config, "");

        let default = profiles.get("default").unwrap();
        assert_eq!((default.get("endpoint_url"), default["region"].as_str()), (None, "eu-west-1"));
        assert_eq!(profiles.endpoints, ["http://kms", "http://all"]);
    }
}
