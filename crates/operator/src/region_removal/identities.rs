//! Moves the identities' home from a removed Region to the cluster's new first Region.

use std::time::Duration;

use keyrum_control::reconcile::Reconciler;
use keyrum_node::output;
use keyrum_state::recovery::RecoveryStep;
use keyrum_types::Region;
use tokio::time::{sleep, timeout};

use crate::Failure;

/// How long a home may take to send every identity to the other Regions.
const SEND_LIMIT: Duration = Duration::from_secs(120);

/// Makes `first` the home in every remaining Region. If another Region had heard more from the removed home, that one
/// is the home for a moment, and brings the others up to date.
pub(super) async fn move_home(reconciler: &Reconciler, first: &Region) -> Result<(), Failure> {
    let views = reconciler.views().await?;
    let books = || {
        views
            .iter()
            .filter_map(|(region, view)| Some((region, view.identities.as_ref()?)))
    };
    if books().all(|(_, book)| book.home == *first) {
        return Ok(());
    }
    let orphaned = books().filter(|(_, book)| reconciler.removed.contains(&book.home));
    let newest = orphaned.max_by_key(|(region, book)| (book.revision, *region == first));
    // After an interruption, the Regions that have moved already name the choice.
    let chosen = books()
        .map(|(_, book)| &book.home)
        .find(|home| views.contains_key(*home));
    if let Some((newest, _)) = newest {
        move_to(reconciler, chosen.unwrap_or(newest)).await?;
    }
    move_to(reconciler, first).await?;
    Ok(output::print(&format!(
        "{first} now manages the identities\n"
    ))?)
}

async fn move_to(reconciler: &Reconciler, home: &Region) -> Result<(), Failure> {
    let others = reconciler.regions.keys().filter(|region| *region != home);
    let step = |forget| RecoveryStep::MoveIdentities {
        home: home.clone(),
        others: others.clone().cloned().collect(),
        forget,
    };
    // A former home stops accepting changes first, and the others then receive its last ones.
    for (region, view) in reconciler.views().await? {
        if view.identities.is_some_and(|book| book.home == region) {
            reconciler.step(&region, step(Vec::new())).await?;
        }
    }
    sent(reconciler).await?;
    let views = reconciler.views().await?;
    let names = |region: &Region| {
        views[region]
            .identities
            .as_ref()
            .map(|book| book.names.clone())
            .unwrap_or_default()
    };
    // The new home goes last, because the others ignore what it sends until they know it as the home.
    for region in others.clone().chain([home]) {
        reconciler
            .step(
                region,
                step(names(region).difference(&names(home)).cloned().collect()),
            )
            .await?;
    }
    sent(reconciler).await
}

/// Waits until no change of an identity is waiting for another Region.
async fn sent(reconciler: &Reconciler) -> Result<(), Failure> {
    let waiting = async {
        while reconciler
            .views()
            .await?
            .values()
            .any(|view| view.identities.as_ref().is_some_and(|book| book.is_sending))
        {
            sleep(Duration::from_millis(50)).await;
        }
        Ok::<_, Failure>(())
    };
    let late = "the identities do not reach every Region; `keyrum cluster status` shows the cause";
    timeout(SEND_LIMIT, waiting).await.map_err(|_| late)?
}
