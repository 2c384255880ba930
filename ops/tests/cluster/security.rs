//! TLS and access control.
