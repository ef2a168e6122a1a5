//! What connectors reach servers with.

pub(crate) mod aws;
pub(crate) mod buffered_socket;
pub(crate) mod expiring;
pub(crate) mod oauth;
pub(crate) mod service_client;
pub(crate) mod tls;
