//! Tests the key files that the first host keeps for a Region of which it runs no node.

use super::races::{run_in, start_all};
use super::*;

/// Catches a destroyed version that stays on the first host unnoticed, and a `lock` that does not name that host. Also
/// catches a bundle that takes its unlocked files to a locked cluster, or that succeeds although its code is lost,
/// a backup that takes another host's unlocked files, and a `destroy` that omits removed nodes, or cannot finish once the
/// first host has left.
#[test]
fn the_first_hosts_copy_is_not_forgotten() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(destroy_and_lock());
    }
}

async fn destroy_and_lock() {
    let mut site = Site::new();
    let (first, second) = (site.hosts[0].data.clone(), site.hosts[1].data.clone());
    start_all(&mut site).await;
    run_in(&second, "cluster remove eu-west-1/1").await.unwrap();
    site.hosts[0].kill_region("eu-west-1");
    let read_copy = || std::fs::read_to_string(first.join("eu-west-1/domain.key")).unwrap();
    let secret = read_copy()
        .lines()
        .find(|line| line.starts_with("version 1 ") || line.starts_with("key "))
        .map(|line| line.rsplit(' ').next().unwrap().to_owned())
        .unwrap();

    run_in(&second, "domain-key rotate --region eu-west-1").await.unwrap();
    run_in(&second, "clock advance 2d").await.unwrap();
    let destroy = "domain-key destroy 1 --region eu-west-1";
    let error = run_in(&second, destroy).await.unwrap_err();
    assert!(error.contains("the first host (10.77.0.1)"), "{error}");
    run_in(&first, destroy).await.unwrap();
    assert!(!read_copy().contains(&secret) && read_copy().contains("version 2 "));
    let printed = run_in(&second, destroy).await.unwrap();
    assert!(printed.contains("removed nodes (eu-west-1/1)"), "{printed}");

    let passphrase = site.path("passphrase");
    std::fs::write(&passphrase, "a long passphrase").unwrap();
    let (region, passphrase) = ("--region eu-west-1", passphrase.display());
    run_in(&first, &format!("domain-key lock {region} --passphrase-file {passphrase}")).await.unwrap();
    let error = run_in(&first, &format!("cluster backup --output {}", site.path("backup").display())).await;
    assert!(error.as_ref().is_err_and(|error| error.contains("are locked on this host, but not on")), "{error:?}");
    run_in(&first, &format!("domain-key unlock {region} --unlock {passphrase}")).await.unwrap();

    let lock = |shares| {
        format!("domain-key lock --region eu-west-1 --shares 2/2 --shares-dir {}", site.path(shares).display())
    };
    let printed = run_in(&second, &lock("second")).await.unwrap();
    assert!(printed.contains("the first host"), "{printed}");
    let bundle = format!("cluster bundle eu-west-1/3 --output {}", site.bundle(4).display());
    let error = run_in(&first, &bundle).await.unwrap_err();
    assert!(error.contains("but not on this host"), "{error}");
    run_in(&first, &lock("first")).await.unwrap();

    let mut into_closed_pipe = Command::new(keyrum());
    into_closed_pipe.args(bundle.split(' ')).arg("--data").arg(&first).stdout(std::io::pipe().unwrap().1);
    assert!(!into_closed_pipe.output().unwrap().status.success());
    run_in(&first, &bundle).await.unwrap();

    let printed = run_in(&second, "cluster remove us-east-1/1").await.unwrap();
    assert!(printed.contains("End a removed host's access"), "{printed}");
    site.hosts[0].kill_region("us-east-1");
    let error = run_in(&second, destroy).await.unwrap_err();
    assert!(error.contains("--first-host-erased"), "{error}");
    run_in(&second, &format!("{destroy} --first-host-erased")).await.unwrap();
}
