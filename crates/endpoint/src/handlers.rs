//! Implements [`Handler`] for each form of the front end. A generic implementation would be compiled in the crates that
//! start servers, which are barely optimized, and would take the whole path of a request with it.

use keyrum_runtime::BoxFuture;
use keyrum_server::http::{EventStream, Handler, IncomingRequest};

use crate::executor::HttpResponse;
use crate::{Endpoint, Proxy};

macro_rules! handlers {
    ($($front_end:ty),*) => {$(
        impl Handler for $front_end {
            #[inline(never)]
            fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, HttpResponse> {
                self.respond(request)
            }

            fn event_stream<'a>(&'a self, request: &'a IncomingRequest) -> BoxFuture<'a, Option<EventStream>> {
                self.console_stream(request)
            }
        }
    )*};
}

handlers!(Endpoint, Proxy);
