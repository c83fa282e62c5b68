//! Tests of what all operations share: HTTP and TLS, the wire format, validation, key identifiers and pagination.

mod cross_origin;
mod key_identifiers;
mod pagination;
mod slow_clients;
mod tls;
mod validation;
mod wire_format;
