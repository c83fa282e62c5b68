//! Tests a Region whose hosts have a high network latency between them.

use serde_json::Value;

use super::*;

/// Catches a Region that cannot fail over at 150 ms round-trip time, or loses an acknowledged write when it does.
#[test]
fn distant_hosts_survive_the_loss_of_their_leader() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(lose_the_leader());
    }
}

async fn lose_the_leader() {
    let mut site = Site::new();
    (1..=3).for_each(|host| site.start(host));
    let clients = Site::clients(0);
    for client in &clients {
        wait_until_serving(client).await;
    }
    let data = path_string(&site.hosts[0].data);
    for pair in [[1, 2], [1, 3], [2, 3]] {
        let [one, other] = pair.map(|id| format!("{FIRST_REGION}/{id}"));
        run_ok(&["fault", "delay", "75ms", &one, &other, "--data", &data], "");
    }
    let writer_count = 12;
    let writers = Writers::start("distant", writer_count, &clients);
    wait_for_writes(&writers).await;

    let leader = wait::until("a leader", wait::LONG, async || {
        let status = run_ok(&["cluster", "status", "--json", "--data", &data], "");
        let lines: Vec<Value> = serde_json::from_str(&status).unwrap();
        let mut nodes = lines.iter().map(|line| &line["status"]);
        nodes.find(|node| node["region"] == FIRST_REGION && node["role"] == "leader")?["node"].as_u64()
    });
    let leader = leader.await as usize;
    site.hosts[leader - 1].cut_power();
    wait_for_writes(&writers).await;

    let histories = writers.stop().await;
    // A restart clears the delays, and shows that the writes are on disk.
    site.hosts.iter_mut().for_each(Host::cut_power);
    (1..=3).filter(|host| *host != leader).for_each(|host| site.start(host));
    // Hosts are numbered from 1, so this is the client of the host after the old leader.
    let survivor = &clients[leader % 3];
    wait_until_serving(survivor).await;
    writers::assert_no_violations("after the failover", &writers::check(survivor, &histories).await);
}
