//! Reads the variable that keeps STS and IAM up in every outage whose request does not say otherwise.

const VARIABLE: &str = "KEYRUM_OUTAGE_KMS_ONLY";

/// Returns the variable's value in this process, or `None` if it is unset or empty.
pub(crate) fn kms_only() -> Result<Option<bool>, String> {
    match &*std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy() {
        "" => Ok(None),
        "1" | "true" | "yes" | "on" => Ok(Some(true)),
        "0" | "false" | "no" | "off" => Ok(Some(false)),
        other => Err(format!("{VARIABLE} is {other:?}; set it to 1 or 0")),
    }
}
