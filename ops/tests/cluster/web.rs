//! Metrics, health checks and the two pages.
