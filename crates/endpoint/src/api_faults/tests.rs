//! Tests which API faults are accepted, and which requests they affect.

use super::*;

fn fault(effect: ApiFaultEffect, operations: &[&str]) -> ApiFault {
    ApiFault {
        answer: effect,
        after_change: false,
        operations: operations.iter().map(|name| (*name).to_owned()).collect(),
        region: None,
        key: None,
        caller: None,
        share: 1.0,
        seed: 1,
        all_services: false,
    }
}

fn error(name: &str, operations: &[&str]) -> ApiFault {
    fault(ApiFaultEffect::Error(name.to_owned()), operations)
}

fn injection(fault: ApiFault, times: Option<u64>) -> ApiFaultInjection {
    ApiFaultInjection { number: 1, fault, times, for_ms: None }
}

/// Catches an accepted fault that KMS could never produce, and a rejection that does not suggest a correction.
#[test]
fn only_errors_that_kms_returns_are_accepted() {
    let check = |fault: ApiFault| fault.check().map_err(|invalid| invalid.0);
    assert_eq!(check(error("ThrottlingException", &["Decrypt"])).unwrap(), ["Decrypt"]);
    assert!(check(error("KMSInternalException", &[])).unwrap().len() > 40);
    // Only some operations on grants can return this error.
    let grants = check(error("InvalidGrantIdException", &[])).unwrap();
    assert!(grants.contains(&"RevokeGrant") && !grants.contains(&"Decrypt"));
    let after = |name| ApiFault { after_change: true, ..error(name, &["CreateKey"]) };
    assert!(check(after("KMSInternalException")).is_ok());
    for (invalid_fault, expected) in [
        (error("Throttling", &[]), "did you mean ThrottlingException?"),
        (error("NoSuchException", &[]), "no error \"NoSuchException\""),
        (error("ThrottlingException", &["decrypt"]), "did you mean Decrypt?"),
        (
            error("InvalidCiphertextException", &["Encrypt", "Decrypt"]),
            "Encrypt never returns InvalidCiphertextException; it can return AccessDeniedException, ",
        ),
        (after("ThrottlingException"), "means that the request had no effect"),
        (
            ApiFault { key: Some("app".to_owned()), ..error("ThrottlingException", &[]) },
            "\"app\" is not a key identifier",
        ),
        (ApiFault { share: 0.0, ..error("ThrottlingException", &[]) }, "the fraction of requests"),
        (fault(ApiFaultEffect::SlowMs(0), &[]), "above 0"),
    ] {
        let message = check(invalid_fault).unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}

/// Applies the faults to one request, and returns the HTTP status of the injected error, if any.
async fn injected_status(faults: &ApiFaults, operation: &str, region: &str, names: &KeyAndCallerNames) -> Option<u16> {
    let region = region.parse().unwrap();
    let (executed, on_silence) = (false, |_| ready(()));
    let injected = faults.apply(operation, &region, names, executed, on_silence).await;
    injected.map(|injected| injected.error.status)
}

/// Catches a fault that affects requests outside its filters, or more requests than its limit.
#[tokio::test(start_paused = true)]
async fn a_fault_affects_only_matching_requests() {
    let faults = Arc::<ApiFaults>::default();
    let filtered = ApiFault {
        region: Some("us-east-1".parse().unwrap()),
        key: Some("alias/app".to_owned()),
        ..error("KeyUnavailableException", &["Decrypt"])
    };
    let times = Some(2);
    faults.inject(injection(filtered, times)).unwrap();
    let app = KeyAndCallerNames { keys: vec!["alias/app".to_owned()], ..KeyAndCallerNames::default() };
    let no_names = KeyAndCallerNames::default();
    // A request with another operation, Region or key does not match.
    assert_eq!(injected_status(&faults, "Encrypt", "us-east-1", &app).await, None);
    assert_eq!(injected_status(&faults, "Decrypt", "eu-west-1", &app).await, None);
    assert_eq!(injected_status(&faults, "Decrypt", "us-east-1", &no_names).await, None);
    // Three requests match (`met`), and the first two are affected (`answered`).
    for expected in [Some(500), Some(500), None] {
        assert_eq!(injected_status(&faults, "Decrypt", "us-east-1", &app).await, expected);
    }
    let status = &faults.clear(None)[0];
    assert_eq!((status.answered, status.met, status.times_left), (2, 3, Some(0)));
    assert!(!faults.has_active());
}

/// Catches a fault that affects the wrong fraction of requests, or whose seed does not determine which ones.
#[tokio::test(start_paused = true)]
async fn the_seed_determines_which_requests_are_affected() {
    let sample = async |seed| {
        let faults = Arc::<ApiFaults>::default();
        let partial = ApiFault { share: 0.1, seed, ..error("ThrottlingException", &["Decrypt"]) };
        faults.inject(injection(partial, None)).unwrap();
        let mut affected = Vec::new();
        for _ in 0..1000 {
            let injected = injected_status(&faults, "Decrypt", "us-east-1", &KeyAndCallerNames::default()).await;
            affected.push(injected.is_some());
        }
        affected
    };
    let first = sample(1).await;
    let count = first.iter().filter(|affected| **affected).count();
    assert!((70..=130).contains(&count), "{count}");
    assert_eq!(first, sample(1).await);
    assert_ne!(first, sample(2).await);
}

/// Catches a fault for a role that misses the role's sessions, or matches those of a role with a longer name.
#[test]
fn a_role_filter_matches_its_sessions() {
    let fault = ApiFault {
        caller: Some("arn:aws:iam::111122223333:role/team/ops".to_owned()),
        ..ApiFault::for_region(ApiFaultEffect::Reset, None)
    };
    for (caller, matches) in [
        ("arn:aws:sts::111122223333:assumed-role/ops/s", true),
        ("arn:aws:sts::111122223333:assumed-role/ops2/s", false),
        ("arn:aws:sts::444455556666:assumed-role/ops/s", false),
    ] {
        let names = KeyAndCallerNames { callers: vec![caller.to_owned()], ..KeyAndCallerNames::default() };
        assert_eq!(fault.matches_names(&names), matches, "{caller}");
    }
}
