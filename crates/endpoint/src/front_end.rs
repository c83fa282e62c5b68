//! The HTTP handler of every endpoint. It routes a request, classifies it, applies the API faults, and leaves the rest
//! to its [`Executor`].

use std::sync::Arc;

use keyrum_runtime::BoxFuture;
use keyrum_server::ApiRequest;
use keyrum_server::http::{EventStream, IncomingRequest, error_response};
use keyrum_server::metrics::{self, RequestTimer};
use keyrum_server::paths::LOCALSTACK_RESET;
use keyrum_server::role_url::route_path;

use crate::api_faults::ApiFaults;
use crate::console::{self, ConsoleHandler, ConsoleOutcome};
use crate::executor::{Executor, HttpResponse, Monitors};
use crate::forward::services::protocol::QuietRoute;
use crate::hooks::{self, ControlApi, Hooks, hook_response, not_served_on_this_port};
use crate::route::Route;
use crate::{health, unsupported_services};

/// The handler that [`Endpoint`](crate::Endpoint) and [`Proxy`](crate::Proxy) share. It is generic over the executor,
/// so that a request needs only one boxed future.
pub struct FrontEnd<B> {
    pub(crate) executor: B,
    pub(crate) monitors: Monitors,
    hooks: Option<Arc<dyn Hooks>>,
    control: Option<Arc<dyn ControlApi>>,
    console: Option<Arc<dyn ConsoleHandler>>,
    api_faults: Option<Arc<ApiFaults>>,
}

#[expect(private_bounds, reason = "only this crate has executors")]
impl<B: Executor> FrontEnd<B> {
    pub(crate) fn for_executor(executor: B, hooks: Option<Arc<dyn Hooks>>) -> Self {
        Self { executor, monitors: Monitors::default(), hooks, control: None, console: None, api_faults: None }
    }

    /// Serves the control API too.
    pub fn with_control(mut self, control: Arc<dyn ControlApi>) -> Self {
        self.control = Some(control);
        self
    }

    /// Serves the web console too, if there is one.
    pub fn with_console(mut self, console: Option<Arc<dyn ConsoleHandler>>) -> Self {
        if let Some(console) = &console {
            console.watch(&self.monitors.metrics);
            self.monitors.feed = Some(B::console_feed(&**console));
        }
        self.console = console;
        self
    }

    /// Applies these API faults to requests, and records the KMS requests in the faults' call log.
    pub fn with_api_faults(mut self, api_faults: Arc<ApiFaults>) -> Self {
        self.api_faults = Some(api_faults);
        self.monitors.logs_calls = true;
        self
    }

    async fn respond_to_health(&self) -> HttpResponse {
        let readiness = match &self.hooks {
            Some(hooks) => Some(hooks.health().await),
            None => self.executor.readiness().await,
        };
        readiness.map_or_else(|| error_response(&not_served_on_this_port()), hook_response)
    }

    fn respond_to_liveness(&self) -> HttpResponse {
        let mut response = hook_response(health::liveness());
        if let Some(id) = self.control.as_ref().and_then(|control| control.run_id()?.parse().ok()) {
            response.headers_mut().insert(hooks::RUN_ID_HEADER, id);
        }
        response
    }

    async fn respond_to_control(&self, path: String, request: IncomingRequest) -> HttpResponse {
        if let (Some(route), Some(faults)) = (QuietRoute::at(&path), &self.api_faults) {
            return self.executor.respond_quietly(route, &request, faults).await;
        }

        let is_localstack_reset = route_path(&request.parts.uri) == LOCALSTACK_RESET;
        let response = hooks::control(self.control.as_ref(), path, request).await;
        if is_localstack_reset {
            return self.executor.follow_localstack_reset(response).await;
        }
        response
    }

    /// Routes a request, and responds to it.
    pub(crate) fn respond(&self, mut http: IncomingRequest) -> BoxFuture<'_, HttpResponse> {
        Box::pin(async move {
            let executor = &self.executor;
            let monitors = &self.monitors;

            let is_for_console = self.console.is_some() && console::is_for_console(&http.parts);
            let route = match &self.console {
                Some(console) if is_for_console => match console.handle(&http).await {
                    ConsoleOutcome::Response(response) => return response,
                    ConsoleOutcome::ApiRequest => {
                        B::prepare_console_request(&mut http.parts);
                        Route::from_api_request(&http.parts)
                    }
                },
                _ => Route::from_request(&http.parts),
            };

            if let Some(faults) = &self.api_faults
                && !is_for_console
                && matches!(route, Ok(Route::Rpc(..) | Route::Query) | Err(_))
            {
                faults.count_request();
            }

            // The rare routes are boxed, because they would enlarge the future of every request.
            let request = match route {
                Ok(Route::Rpc(action, protocol)) => ApiRequest::rpc(&http, action, protocol),
                Ok(Route::Query) => ApiRequest::query(&http),
                Ok(Route::Metrics) => {
                    return metrics::response(Box::pin(executor.metrics(&http, &monitors.metrics)).await);
                }
                Ok(Route::Liveness) => return self.respond_to_liveness(),
                Ok(Route::Health) => return Box::pin(self.respond_to_health()).await,
                Ok(Route::Control(path)) => {
                    return Box::pin(self.respond_to_control(path, http)).await;
                }
                Ok(Route::LocalStack(page)) => {
                    return hooks::localstack(self.hooks.as_ref(), page, http).await;
                }
                Err(error) => {
                    monitors.metrics.record(&RequestTimer::unknown(), Some(error.code));
                    return unsupported_services::unrouted_response(&http, &error);
                }
            };

            match &self.api_faults {
                Some(faults) if !is_for_console || console::meets_api_faults(&request) => {
                    faults.intercept(&request, executor, monitors).await
                }
                Some(faults) if console::is_listed(&request) => {
                    Box::pin(faults.log_without_faults(&request, executor, monitors)).await
                }
                _ => executor.execute(&request, None, monitors).await.response,
            }
        })
    }

    pub(crate) fn console_stream<'a>(&'a self, request: &'a IncomingRequest) -> BoxFuture<'a, Option<EventStream>> {
        Box::pin(async move { self.console.clone()?.event_stream(request).await })
    }
}
