//! Checks the names of the `KEYRUM_` variables, because a test would otherwise pass without a misspelled setting.
//!
//! Users have variables of their own with this prefix, such as one for the version to install. Only a name that nearly
//! matches a real one, or that was removed, is therefore an error.

/// The variables that Keyrum reads apart from those of flags, without the prefix.
const OTHER_VARIABLES: [&str; 6] = ["STRICT", "SESSION_KEY", "LOG", "CORE_FILES", "ENDPOINT", "BIN"];

/// The variables that 2.0.0 removed, each with what to do instead.
const REMOVED: [(&str, &str); 4] = [
    ("SEED", "use KEYRUM_SEED_FILE"),
    ("OUTAGE_KMS_ONLY", "unset it, and give the outage --kms-only, or the package's option of that name"),
    ("RESET_SUBTESTS", "unset it, and call `t.beforeEach(() => cluster.reset())` in the parent test"),
    ("KEEP_CLIENT_IDENTITY", "unset it, and create the client that must keep its identity with `cluster.client()`"),
];

/// The length of the shortest name whose neighbors are more likely mistakes than other words, as `PIN` is for `BIN`.
const DISTINCTIVE_CHARS_MIN: usize = 4;

/// Returns the mistake in a variable's name, if it has one. No name includes the prefix.
pub(super) fn mistake(name: &str, flag_variables: &[String]) -> Option<String> {
    let known = || flag_variables.iter().map(String::as_str).chain(OTHER_VARIABLES);
    if known().any(|known| known == name) {
        return None;
    }
    if let Some((_, remedy)) = REMOVED.iter().find(|(removed, _)| *removed == name) {
        return Some(format!("the environment variable KEYRUM_{name} was removed in 2.0.0; {remedy}"));
    }

    let capitals = name.to_uppercase();
    let letters = |name: &str| name.replace(['_', '-'], "");
    let intended = known().find(|known| {
        letters(known) == letters(&capitals)
            || known.len() >= DISTINCTIVE_CHARS_MIN && strsim::osa_distance(known, &capitals) == 1
    })?;
    Some(format!("there is no environment variable KEYRUM_{name}; rename it to KEYRUM_{intended}, or unset it"))
}
