//! Tests the numbered faults of the mock proxy and the mock HSM, as a client observes them. A numbered fault is
//! injected under a number, counts the requests that it affects, and can expire or be cleared individually.

use std::assert_matches;
use std::time::Duration;

use keyrum_http_fixtures::world_with_running_clock;
use keyrum_runtime::World;
use keyrum_types::Region;
use keyrum_xks::{
    CallContext, CallError, Client, Hsm, KeyStoreFault, MOCK_INITIAL_PASSWORD, MalformedResponse, MockKeyStore,
    ProxyError,
};

/// One of the mock proxy's default keys.
const PROXY_KEY: &str = "foo";

/// The ARN of the KMS key, which is also the name of its key in the HSM.
const ARN: &str = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

fn call_context() -> CallContext<'static> {
    CallContext {
        timeout: Duration::from_secs(20),
        principal: Some("arn:aws:iam::111122223333:user/Alice"),
        key_arn: Some(ARN),
        ..CallContext::new("4112f4d6-db54-4af4-ae30-c55a22a8dfae", "Encrypt")
    }
}

/// Sets up a mock proxy and a mock HSM. Returns each with its client, the name of a key and a ciphertext of that key.
async fn set_up_proxy_and_hsm(
    world: &World,
    mocks: [MockKeyStore; 2],
) -> [(MockKeyStore, Client, &'static str, keyrum_xks::ExternalCiphertext); 2] {
    let region: Region = "us-east-1".parse().unwrap();
    let [proxy, hsm] = mocks;
    proxy.create_default_keys().unwrap();
    let mock_and_path = (&proxy, "/kms/xks/v1");
    let credential = proxy.credential().unwrap();
    let proxy_client = Client::for_mock_proxy(world, &region, mock_and_path, credential);
    let hsm_client = Client::for_hsm(world, Hsm::Mock(hsm.clone()));
    hsm_client.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await.unwrap();
    hsm_client.create_key(ARN, &call_context()).await.unwrap();
    let proxy_ciphertext = proxy_client.encrypt(PROXY_KEY, b"a", b"", &call_context()).await.unwrap();
    let hsm_ciphertext = hsm_client.encrypt(ARN, b"a", b"", &call_context()).await.unwrap();
    [(proxy, proxy_client, PROXY_KEY, proxy_ciphertext), (hsm, hsm_client, ARN, hsm_ciphertext)]
}

/// Catches a fault that has no effect, persists after it is cleared, is not counted, or makes a ciphertext permanently
/// undecryptable.
#[tokio::test(start_paused = true)]
async fn each_fault_takes_effect_and_can_be_cleared() {
    let world = world_with_running_clock();
    let mocks = [(); 2].map(|()| MockKeyStore::in_memory(&world));
    for (mock, client, key, earlier_ciphertext) in set_up_proxy_and_hsm(&world, mocks).await {
        let is_hsm = key == ARN;
        let encrypt = async |timeout| {
            let call = CallContext { timeout, ..call_context() };
            client.encrypt(key, b"b", b"", &call).await
        };
        let long_timeout = Duration::from_secs(20);
        let faults = [
            KeyStoreFault::StoreSlow { by_ms: 60_000 },
            KeyStoreFault::StoreRefuses { error: None },
            KeyStoreFault::StoreGarbage,
            KeyStoreFault::StoreWrongIntegrity,
            KeyStoreFault::StoreForgets { key: None },
            KeyStoreFault::StoreDies,
        ];
        for (number, fault) in (1..).zip(faults) {
            mock.inject_fault(number, &fault, None).unwrap();
            let timeout = match fault {
                KeyStoreFault::StoreSlow { .. } => Duration::from_millis(20),
                _ => long_timeout,
            };
            let error = encrypt(timeout).await.unwrap_err();
            match (&fault, &error) {
                (KeyStoreFault::StoreSlow { .. }, CallError::TimedOut)
                | (KeyStoreFault::StoreDies, CallError::ConnectionClosed { .. })
                | (KeyStoreFault::StoreGarbage, CallError::Malformed(MalformedResponse::NotJson { .. }))
                | (KeyStoreFault::StoreWrongIntegrity, CallError::Malformed(MalformedResponse::Integrity))
                | (
                    KeyStoreFault::StoreRefuses { .. } | KeyStoreFault::StoreForgets { .. },
                    CallError::Rejected { .. },
                ) => {}
                _ => panic!("{fault:?}: {error}"),
            }
            let cleared = mock.clear_faults(Some(number)).unwrap();
            assert_eq!(cleared.len(), 1);
            assert!(cleared[0].affected_requests > 0 && cleared[0].fault == fault, "{cleared:?}");
            assert_eq!(mock.affected_requests(number).unwrap(), cleared[0].affected_requests);
            let later_ciphertext = encrypt(long_timeout).await.unwrap();
            for encrypted in [&earlier_ciphertext, &later_ciphertext] {
                client.decrypt(key, encrypted, b"", &call_context()).await.unwrap();
            }
        }
        // A lockout applies only to an HSM. It has its own test below.
        assert_eq!(is_hsm, KeyStoreFault::StoreLocksOut.applies_to(is_hsm));
    }
}

/// Catches an injected rotation that leaves earlier ciphertexts decryptable, or that loses them permanently.
#[tokio::test(start_paused = true)]
async fn clearing_a_rotation_fault_restores_earlier_ciphertexts() {
    let world = world_with_running_clock();
    let [(mock, client, key, earlier_ciphertext), _] =
        set_up_proxy_and_hsm(&world, [(); 2].map(|()| MockKeyStore::in_memory(&world))).await;
    let rotates = KeyStoreFault::StoreRotates { key: None };
    let (number, duration) = (1, None);
    mock.inject_fault(number, &rotates, duration).unwrap();
    let lost = client.decrypt(key, &earlier_ciphertext, b"", &call_context()).await.unwrap_err();
    let expected = ProxyError::InvalidCiphertext;
    assert_matches!(lost, CallError::Rejected { error, .. } if error == expected);
    let ciphertext_during_fault = client.encrypt(key, b"b", b"", &call_context()).await.unwrap();
    client.decrypt(key, &ciphertext_during_fault, b"", &call_context()).await.unwrap();
    assert_eq!(mock.clear_faults(None).unwrap()[0].affected_requests, 1);
    for encrypted in [earlier_ciphertext, ciphertext_during_fault] {
        client.decrypt(key, &encrypted, b"", &call_context()).await.unwrap();
    }
}

/// Catches a locked-out user that can log in or loses an existing login, and a fault that another process does not see
/// or that does not expire.
#[tokio::test(start_paused = true)]
async fn lockout_prevents_logins_until_it_expires() {
    let world = world_with_running_clock();
    let dir = tempfile::tempdir().unwrap();
    let open = || MockKeyStore::open(&world, dir.path()).unwrap();
    let other_proxy = MockKeyStore::in_memory(&world);
    let [_, (_, client, key, encrypted)] = set_up_proxy_and_hsm(&world, [other_proxy, open()]).await;
    let (injector, duration) = (open(), Duration::from_millis(300));
    let number = 7;
    injector.inject_fault(number, &KeyStoreFault::StoreLocksOut, Some(duration)).unwrap();
    client.decrypt(key, &encrypted, b"", &call_context()).await.unwrap();
    let new_client = Client::for_hsm(&world, Hsm::Mock(open()));
    let locked = new_client.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await;
    assert_matches!(locked, Err(CallError::Rejected { error: ProxyError::UserLockedOut, .. }));
    let fault = injector.active_faults().unwrap().remove(0);
    assert_eq!((fault.number, fault.affected_requests), (number, 1));

    tokio::time::sleep(duration).await;
    assert!(injector.active_faults().unwrap().is_empty());
    new_client.log_in(MOCK_INITIAL_PASSWORD, &call_context()).await.unwrap();
}
