//! How a client proves who it is: SCRAM, bearer tokens, the server's TLS identity, and the delay after
//! failed logins. It knows no session.

pub mod scram;
pub mod throttle;
pub mod tls;
pub mod tokens;
