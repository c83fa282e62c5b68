//! Tests the HSM client against a real PKCS#11 module, SoftHSM.

mod pkcs11;

use std::time::Duration;

use keyrum_xks::CallContext;

const KEY_ARN: &str = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

/// Returns the context of an HSM request. Its timeout is long, because the machine may be busy with a build.
fn call_context() -> CallContext<'static> {
    CallContext {
        timeout: Duration::from_secs(30),
        principal: Some("arn:aws:iam::111122223333:user/Alice"),
        key_arn: Some(KEY_ARN),
        ..CallContext::new("4112f4d6-db54-4af4-ae30-c55a22a8dfae", "Encrypt")
    }
}
