//! The HTTP listener: metrics, health checks, the console and the simulator page.
//!
//! | module | job |
//! | --- | --- |
//! | `server` | the thread and its connections |
//! | `guard` | keeps other web sites out |
//! | `access` | client certificates and grants |
//! | `audience` | who may see records without a certificate |
//! | `assets` | the embedded pages |
//! | `node` | a node's routes |
//! | `simulator`, `stories` | the routes of `sim --web` |

mod access;
mod assets;
mod audience;
mod guard;
pub mod node;
mod server;
pub mod simulator;
mod stories;

pub use audience::Audience;
pub use server::{Server, THREAD_NAME};
