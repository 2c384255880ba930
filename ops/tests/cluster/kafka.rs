//! The Kafka listeners of real nodes.

mod fetch;
mod groups;
mod memory;
mod produce;
pub(crate) mod python;
pub(crate) mod raw;
mod topics;

use std::collections::BTreeMap;

use kafka_protocol::messages::MetadataRequest;

use self::raw::Raw;
use crate::fleet::Fleet;
use crate::nodes::{eventually, unused_address};

/// A cluster in which every node has a listener.
struct Brokers {
    fleet: Fleet,
    /// The listeners' addresses, by node name.
    addresses: BTreeMap<String, String>,
    serve_args: String,
}

impl Brokers {
    fn start(count: usize, serve_args: &str) -> Self {
        let mut brokers = Self {
            fleet: Fleet::init(count, "--logs a"),
            addresses: BTreeMap::new(),
            serve_args: serve_args.into(),
        };
        (1..=count).for_each(|number| brokers.serve(&format!("n{number}")));
        brokers.fleet.await_health();
        let mut raw = brokers.connect("n1");
        eventually("all brokers are listed", || {
            raw.call(9, &MetadataRequest::default()).brokers.len() == count
        });
        brokers
    }

    fn serve(&mut self, name: &str) {
        let address = self
            .addresses
            .entry(name.into())
            .or_insert_with(unused_address);
        self.fleet
            .serve(name, &format!("--kafka {address} {}", self.serve_args));
    }

    fn connect(&self, name: &str) -> Raw {
        Raw::connect(&self.addresses[name])
    }

    fn restart_all(&mut self) {
        let names: Vec<String> = std::mem::take(&mut self.fleet.running)
            .into_keys()
            .collect();
        names.iter().for_each(|name| self.serve(name));
    }

    /// The addresses of the running listeners, separated by commas.
    fn list(&self) -> String {
        self.fleet
            .running
            .keys()
            .map(|name| &*self.addresses[name])
            .collect::<Vec<_>>()
            .join(",")
    }
}
