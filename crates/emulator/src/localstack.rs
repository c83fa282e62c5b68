//! What programs ask that expect LocalStack: whether it is there, what it is, and whether the scripts have run.
//! Source of the members: LocalStack's `services/internal.py`.

use keyrum_server::{LocalStackPage, SERVICES};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use crate::init_scripts::InitScripts;

const EDITION: &str = "keyrum";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A page; `well` says whether every Region can be called.
pub(crate) fn page(
    page: LocalStackPage,
    well: bool,
    started: Instant,
    scripts: &InitScripts,
) -> Value {
    let (completed, told) = scripts.told();
    match page {
        LocalStackPage::Health => {
            let state = if well { "running" } else { "starting" };
            let services = SERVICES.map(|name| (name.to_owned(), state.into()));
            let services: Map<_, _> = services.into_iter().collect();
            json!({ "services": services, "edition": EDITION, "version": VERSION })
        }
        LocalStackPage::Info => json!({
            "version": VERSION,
            "edition": EDITION,
            "is_license_activated": false,
            "system": std::env::consts::OS,
            "uptime": started.elapsed().as_secs(),
        }),
        LocalStackPage::Init => json!({ "completed": { "READY": completed }, "scripts": told }),
        LocalStackPage::InitReady => json!({ "completed": completed, "scripts": told }),
    }
}
