//! The routes of `sim --web`. Each browser tab has its own simulation, which advances only on request.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::TcpListener;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use ringwood_core::id::Nanos;
use ringwood_core::sim::scenario::Scenario;
use ringwood_core::sim::scenario::live::{Action, Session, View};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::stories::STORIES;
use super::{Server, assets, guard};
use crate::cli::panics;

/// At the limit, a new simulation evicts the least recently used one.
const SESSION_COUNT_MAX: usize = 16;
const BODY_SIZE_MAX: usize = 4 << 10;

#[derive(Debug, Deserialize)]
struct Request {
    /// The id of the tab's simulation. `Nodes` and `Story` replace that simulation.
    session: Option<String>,
    command: Command,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    /// Starts a cluster of this size.
    Nodes(usize),
    /// Starts a story.
    Story(String),
    AdvanceUs(u32),
    Step,
    Act(Action),
}

#[derive(Debug, Serialize)]
struct Reply {
    session: String,
    view: View,
}

type Outcome = Result<Reply, (StatusCode, String)>;
type Job = (Request, oneshot::Sender<Outcome>);

/// The simulations. They cannot move between threads, so the server sends its requests here.
#[derive(Debug)]
pub struct Simulator {
    jobs: mpsc::Receiver<Job>,
    /// Least recently used first.
    sessions: VecDeque<(String, Session)>,
}

/// `hosts` are the DNS names that lead to the listener.
pub fn start(socket: TcpListener, hosts: Vec<String>) -> io::Result<(Server, Simulator)> {
    let (sender, jobs) = mpsc::channel(SESSION_COUNT_MAX);
    let server = Server::start(socket, None, move || {
        let api = Router::new()
            .route("/api/stories", get(async || Json(STORIES)))
            .route("/api/simulation", post(submit))
            .layer(DefaultBodyLimit::max(BODY_SIZE_MAX))
            .with_state(sender);
        guard::protect(api.merge(assets::routes(assets::SIMULATOR)), hosts)
            .fallback((StatusCode::NOT_FOUND, "not found; the simulator is at /\n"))
    })?;
    let sessions = VecDeque::new();
    Ok((server, Simulator { jobs, sessions }))
}

async fn submit(
    State(jobs): State<mpsc::Sender<Job>>,
    Json(request): Json<Request>,
) -> Result<Json<Reply>, (StatusCode, String)> {
    let (reply, replied) = oneshot::channel();
    let _ = jobs.send((request, reply)).await;
    let stopped = |_| (StatusCode::SERVICE_UNAVAILABLE, "the simulator has stopped".to_owned());
    replied.await.map_err(stopped)?.map(Json)
}

impl Simulator {
    /// Serves requests until the server stops.
    pub async fn run(mut self) {
        while let Some((request, reply)) = self.jobs.recv().await {
            let _ = reply.send(panics::expected(|| self.handle(request)));
        }
    }

    fn handle(&mut self, request: Request) -> Outcome {
        let refused = |cause| (StatusCode::UNPROCESSABLE_ENTITY, cause);
        let id = request.session.unwrap_or_default();
        let started = match &request.command {
            Command::Nodes(count) => Some(Session::new(*count)),
            Command::Story(name) => Some(story(name)),
            _ => None,
        };
        let started = started.transpose().map_err(refused)?;
        let position = self.sessions.iter().position(|(known, _)| *known == id);
        let existing = position.and_then(|at| self.sessions.remove(at));
        // The id cannot be guessed, so that users of a shared server cannot disturb each other.
        let started = started.map(|it| (format!("{:016x}", RandomState::new().hash_one(0)), it));
        let Some((id, mut session)) = started.or(existing) else {
            return Err((StatusCode::GONE, "this simulation has ended; reset it".to_owned()));
        };
        let result = match request.command {
            Command::Nodes(_) | Command::Story(_) => Ok(()),
            Command::AdvanceUs(span) => session.advance(Nanos::from_micros(span.into())),
            Command::Step => session.step(),
            Command::Act(action) => session.act(&action),
        };
        let reply = result.map(|()| Reply { session: id.clone(), view: session.view() });
        if self.sessions.len() == SESSION_COUNT_MAX {
            self.sessions.pop_front();
        }
        self.sessions.push_back((id, session));
        reply.map_err(refused)
    }
}

fn story(name: &str) -> Result<Session, String> {
    let scenario = Scenario::find(name).filter(|_| STORIES.iter().any(|it| it.scenario == name));
    Session::of_scenario(scenario.ok_or_else(|| format!("there is no story {name:?}"))?)
}
