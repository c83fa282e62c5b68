//! **Question.** What does Keyrum add to the least that an Encrypt over HTTP can cost, when the
//! leader knows by its lease that it may answer, and when it proves it with a round to a quorum?
//! And what does the cluster's endpoint cost, which forwards each request to a node?
//!
//! **Estimate.** The bare server spends about 5 us on a request. Keyrum adds the connection's
//! bookkeeping and a request id (0.5 us), reading and checking the signature's scope and the input
//! (1 us), the key's look-up and authorization (0.5 us), a key derived for the encryption (1 us)
//! and the longer answer (0.5 us): some 8.5 us, or 60 %. A round to two followers costs about
//! 50 us of processor time in three processes, and 64 callers share it some 30 at a time: 2 us
//! more, all of it on the same cores, and a hand-over between tasks: about 45 %. The disk is not
//! touched. The bound is the processor, so requests a second follow the processor time of *all*
//! processes, the load's among it; that is why the table's details name it. The endpoint
//! is a second HTTP server and a client on the same cores, which doubles the system calls: 50 to 60 %.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::bare::Bare;
use crate::client::{self, Call};
use crate::cluster::{Cluster, THREE_NODES};
use crate::load::{CALLERS, Caller};
use crate::report::{Report, Row, Verdict};
use crate::turns::{Series, TURNS, WARM_UP_SECONDS, Watched, order};
use crate::{Failure, Setting, versions};

/// Length of the plaintext.
const PLAINTEXT_BYTES: usize = 1024;

pub(crate) async fn run(setting: &Setting, report: &mut Report) -> Result<(), Failure> {
    let cluster = Cluster::up(setting, &setting.folder.join("encrypt")).await?;
    let bare = Bare::start(&setting.folder.join("bare.log")).await?;
    report.baseline(&versions::of_library("hyper"));
    let leader = cluster.leader().await?.clone();
    let key = client::create_key(&leader.api).await?;
    let body = serde_json::json!({
        "KeyId": key,
        "Plaintext": STANDARD.encode([7; PLAINTEXT_BYTES]),
    })
    .to_string();
    let callers = async |addr: &str, mode| -> Result<Vec<Caller>, Failure> {
        let request = Call {
            consistency: Some(mode),
            ..Call::new("Encrypt", &body)
        }
        .bytes();
        let mut callers = Vec::new();
        for _ in 0..CALLERS {
            callers.push(Caller::http(addr, request.clone()).await?);
        }
        Ok(callers)
    };
    let on_node = Watched {
        answering: vec![leader.pid],
        all: cluster.pids(),
    };
    let on_endpoint = Watched {
        answering: vec![cluster.pid()],
        all: [cluster.pids(), vec![cluster.pid()]].concat(),
    };
    let on_bare = Watched::all(vec![bare.pid()]);
    let (node, endpoint) = (leader.api.as_str(), cluster.ready().endpoint.as_str());
    let contestants = [
        ("Bare server", bare.addr(), "lease", &on_bare),
        ("Leader, lease", node, "lease", &on_node),
        ("Leader, linearizable", node, "linearizable", &on_node),
        ("Endpoint, lease", endpoint, "lease", &on_endpoint),
        (
            "Endpoint, linearizable",
            endpoint,
            "linearizable",
            &on_endpoint,
        ),
    ];
    for (_, addr, mode, watched) in contestants {
        let callers = callers(addr, mode).await?;
        Series::new("")
            .turn(callers, watched, WARM_UP_SECONDS)
            .await?;
    }
    let mut all = contestants.map(|(name, ..)| Series::new(name));
    for turn in 0..TURNS {
        for at in order(turn, all.len()) {
            let (_, addr, mode, watched) = contestants[at];
            let callers = callers(addr, mode).await?;
            all[at]
                .turn(callers, watched, setting.slice_seconds)
                .await?;
        }
    }
    for series in &all {
        report.detail(series.line());
        series.succeeded()?;
    }

    let [floor, lease, linearizable, forwarded_lease, forwarded] = &all;
    let (bare, port) = ("bare server", "leader's port");
    let mut report_share =
        |what, series: &Series, name, baseline: &Series, least, is_headline: bool| {
            let percent = 100.0 * series.rate_against(baseline);
            let row = Row {
                what,
                group: THREE_NODES,
                target: &format!(">= {least} % of the {name}"),
                figure: format!("{:.0}/s; {name}: {:.0}/s", series.rate(), baseline.rate()),
                ratio: format!("{percent:.1} %"),
                verdict: Verdict::of(percent >= least),
            };
            report.scored(&row, is_headline.then_some(percent / least));
        };
    let what = "Encrypt 1 KiB, 64 clients, lease reads";
    report_share(what, lease, bare, floor, 85.0, true);
    let what = "Encrypt 1 KiB, 64 clients, linearizable reads";
    report_share(what, linearizable, bare, floor, 75.0, true);
    // Linearizable reads are the default, so they are the endpoint's headline.
    let what = "Encrypt through the endpoint, linearizable reads";
    report_share(what, forwarded, port, linearizable, 70.0, true);
    let what = "Encrypt through the endpoint, lease reads";
    report_share(what, forwarded_lease, port, lease, 70.0, false);
    cluster.stop().await?;
    remove(&setting.folder.join("encrypt"));
    Ok(())
}

/// Makes room for the next part.
pub(crate) fn remove(folder: &Path) {
    // What is left goes with the whole folder at the end.
    let _ = std::fs::remove_dir_all(folder);
}
