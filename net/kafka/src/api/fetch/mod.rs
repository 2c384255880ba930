//! Fetch. Readers see only replicated records, so the high watermark is the log's end. With `read_committed` they
//! stop at the stable end, and are told which transactions to leave out.
//!
//! | module | job | I/O |
//! | --- | --- | --- |
//! | `session` | a connection's partitions, and how a request changes them | no |
//! | `planner` | what to read, and what a response holds | no |
//! | `pieces` | records in Kafka's form, which can be released and read again | no |
//! | `reply` | an unsent response, and how long it holds its records | no |
//! | `consumer` | performs the planner's actions | yes |
//! | `resolve` | finds a partition's log, and checks the consumer's right and epochs | yes |
//! | `reads` | reads logs | yes |
//! | `send` | writes a reply, and reads its released records again | yes |

mod consumer;
mod pieces;
mod planner;
mod reads;
mod reply;
mod resolve;
mod send;
mod session;

use std::time::Duration;

use ringwood_core::limits::FETCH_SIZE_MAX;

pub(crate) use self::consumer::Consumer;
pub(crate) use self::reply::Reply;
pub(crate) use self::send::Socket;
use crate::cluster::racks::Replica;
use crate::cluster::tails::Source;
use crate::wire::batch::Format;

/// The most that one read asks for.
const READ_SIZE_MAX: usize = FETCH_SIZE_MAX as usize;
/// Room for the headers of a batch's block, which the response leaves out.
const HEADERS_SIZE: usize = 256;
/// Records refer to the node's cache for at most this long while they wait for a consumer.
const HOLD_TIME: Duration = Duration::from_millis(500);

/// The log behind a partition, and how a consumer reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    topic: String,
    log: String,
    source: Source,
    replica: Replica,
    format: Format,
    /// It is `__consumer_offsets`, whose records depend on the user.
    is_view: bool,
    /// Its released records would cost much to read again, or have lately changed under a reply.
    is_costly: bool,
}
