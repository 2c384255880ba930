//! The HTTP listener: metrics, health checks, the live page and the simulator page.
