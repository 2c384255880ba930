//! `sim --web`: serves the interactive simulator until it is stopped.

use std::net::SocketAddr;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output;
use crate::cli::signals::Stop;
use crate::command::http;
use crate::web::simulator;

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
