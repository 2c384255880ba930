//! `sim --web`: serves the interactive simulator until it is stopped.

use std::net::SocketAddr;

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::output;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::web::simulator;

use crate::command::http;

pub(super) async fn run(address: SocketAddr, hosts: Vec<String>) -> Result<Exit, Failure> {
    let mut stop = Stop::listen()?;
    let socket = http::bind(address)?.socket;
    let (server, simulator) = simulator::start(socket, hosts).map_err(http::start_failure)?;
    let _ = output::print(&format!("ready {}\n", server.url()))?;
    output::message("open that address in a browser; Ctrl-C stops the simulator");
    if !address.ip().is_loopback() {
        output::message(format!(
            "warning: anyone who can reach {} can run simulations",
            address.ip()
        ));
    }
    tokio::select! {
        _ = stop.requested() => {}
        () = simulator.run() => {}
    }
    Ok(Exit::Ok)
}
