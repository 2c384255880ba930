//! Lists and runs the scripts of `ringwood_core::sim::scenario`.

use ringwood_core::sim::Sink;
use ringwood_core::sim::scenario::{self, Scenario};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::output::{self, Output};
use ringwood_ops::cli::panics;
use serde::Serialize;

use super::trace::{self, Subject};

#[derive(Serialize)]
struct ListDocument {
    schema: &'static str,
    scenarios: Vec<ListedScenario>,
}

#[derive(Serialize)]
struct ListedScenario {
    name: &'static str,
    title: &'static str,
    has_foil: bool,
}

#[derive(Serialize)]
struct ScenarioDocument {
    schema: &'static str,
    name: String,
    transcript: String,
    foil: Option<&'static str>,
    failure: Option<String>,
}

pub(super) fn list(output: Output) -> Result<Exit, Failure> {
    let _ = match output {
        Output::Json => {
            let listed = scenario::list().iter().map(|scenario| ListedScenario {
                name: scenario.name,
                title: scenario.title(),
                has_foil: scenario.foil.is_some(),
            });
            output::print_json(&ListDocument {
                schema: "ringwood.scenarios/v1",
                scenarios: listed.collect(),
            })?
        }
        Output::Table => {
            let mut table = output::table(&["SCENARIO", "DESCRIPTION"]);
            for scenario in scenario::list() {
                table.add_row([scenario.name, scenario.title()]);
            }
            output::print(&output::table_text(&mut table))?
        }
    };
    Ok(Exit::Ok)
}

/// Runs a built-in scenario or a script file.
pub(super) fn play(name: &str, is_traced: bool, output: Output) -> Result<Exit, Failure> {
    let known = Scenario::find(name);
    let script = match known {
        Some(scenario) => scenario.script.to_owned(),
        None => ringwood_net::text::read(name.as_ref()).map_err(|error| {
            Failure::new(
                Exit::Usage,
                format!("'{name}' is neither a built-in scenario nor a readable script: {error}"),
            )
            .fix("see 'ringwood sim --list', or name a file")
        })?,
    };
    if is_traced {
        let play = |sink: Sink<'_>| scenario::play(&script, Some(sink));
        return trace::print(Subject::Scenario(name), output, play, |_| String::new());
    }
    let played = panics::expected(|| scenario::play(&script, None));
    let (transcript, failure) = match played {
        Ok(played) => (played.text, None),
        Err(failure) => (failure.told.clone(), Some(failure.to_string())),
    };
    let foil = known.and_then(|scenario| scenario.foil);
    let exit = if failure.is_none() { Exit::Ok } else { Exit::Internal };
    let _ = match output {
        Output::Json => output::print_json(&ScenarioDocument {
            schema: "ringwood.scenario/v1",
            name: name.to_owned(),
            transcript,
            foil,
            failure,
        })?,
        Output::Table => {
            let foil = foil.map_or(String::new(), |foil| format!("\n{foil}"));
            let failure = failure.map_or(String::new(), |failure| format!("\n{failure}\n"));
            output::print(&format!("{transcript}{foil}{failure}"))?
        }
    };
    Ok(exit)
}
