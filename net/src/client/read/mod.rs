//! Reads logs. Every reader gets a [`Page`] for each request, and most move through a log with a [`Cursor`].
//!
//! | module | job |
//! | --- | --- |
//! | `page` | one request and its reply, which is validated and decoded on demand |
//! | `bounds` | a log's start, stable end and end; the only requests past the end |
//! | `body` | fetches the fragments of a large append |
//! | `aborts` | finds the aborted transactions of a page |
//! | `kept` | continues in the kept log where a compacted log is trimmed, and caches its manifest |
//! | `compacted` | the requests to both logs that compaction makes |
//! | `pages` | several fetches in flight for a far reader |
//! | `subscription` | the pages that the client's own node sends without a request |
//! | `cursor` | position, checksum chain and retries |
//! | `range` | where a cursor starts and stops |
//! | `scan`, `search` | the first or last records of a range; records by time or by receipt |
//! | `values`, `fetch_set` | the public reads of [`Client`](super::Client) |

mod aborts;
mod body;
mod bounds;
mod compacted;
mod cursor;
mod fetch_set;
mod kept;
mod page;
mod pages;
mod range;
mod scan;
mod search;
mod subscription;
#[cfg(test)]
mod tests;
mod values;

pub(super) use self::body::Joining;
pub use self::bounds::{Bounds, Ends};
pub(crate) use self::compacted::Cause;
pub use self::cursor::Cursor;
pub use self::fetch_set::FetchSet;
pub(super) use self::kept::Manifests;
pub use self::page::{Decode, Page, ReadRequest};
pub use self::pages::Pages;
pub use self::range::Start;
pub use self::scan::Scan;
pub use self::search::ResolveError;
pub use self::subscription::{Subscription, Update};
pub use self::values::{Fetched, Messages, Record, Tail};
