//! Readiness.
#[derive(Default)]
pub(crate) struct Monitor {}
pub(crate) async fn watch(
    _: std::sync::Arc<crate::group::Inner>,
    _: tokio::sync::watch::Receiver<bool>,
) {
}
impl Monitor {
    pub(crate) fn heard_leader(&self) {}
}
