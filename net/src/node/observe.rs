//! What a node reports for metrics and the live page.
