//! Results of `doctor` and `check`, and their output.

use serde::Serialize;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{self, Output};

/// Severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Ok,
    /// Works, but is degraded.
    Warn,
    /// Does not work, or is unsafe.
    Bad,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub check: &'static str,
    pub state: State,
    /// The observation.
    pub finding: String,
    /// Why it is a problem; `None` if it is not.
    pub cause: Option<String>,
    pub fix: Option<String>,
}

impl Finding {
    pub fn ok(check: &'static str, finding: impl Into<String>) -> Self {
        Self { check, state: State::Ok, finding: finding.into(), cause: None, fix: None }
    }

    /// Marks the finding as a problem.
    pub fn problem(self, state: State, cause: impl Into<String>, fix: impl Into<String>) -> Self {
        assert_ne!(state, State::Ok, "a problem cannot have state Ok");
        Self { state, cause: Some(cause.into()), fix: Some(fix.into()), ..self }
    }
}

pub fn worst(findings: &[Finding]) -> State {
    let has = |state| findings.iter().any(|finding| finding.state == state);
    match (has(State::Bad), has(State::Warn)) {
        (true, _) => State::Bad,
        (false, true) => State::Warn,
        (false, false) => State::Ok,
    }
}

/// Prints the report as JSON, or the findings as a table. The worst finding sets the exit code.
pub fn conclude<R: Serialize>(
    report: &R,
    findings: &[Finding],
    format: Output,
) -> Result<Exit, Failure> {
    // A closed pipe does not change the exit code.
    let _ = match format {
        Output::Json => output::print_json(report)?,
        Output::Table => output::print(&page(findings))?,
    };
    Ok(match worst(findings) {
        State::Bad => Exit::Unhealthy,
        State::Ok | State::Warn => Exit::Ok,
    })
}

/// A table of findings, followed by the cause and fix of each problem.
pub fn page(findings: &[Finding]) -> String {
    let mut table = output::table(&["CHECK", "STATE", "FINDING"]);
    for found in findings {
        table.add_row([found.check, word(found.state), &found.finding]);
    }
    let mut page = output::table_text(&mut table);
    for found in findings {
        if let (Some(cause), Some(fix)) = (&found.cause, &found.fix) {
            let (check, state) = (found.check, word(found.state));
            page.push_str(&format!("{check} {state}: {cause}\n  fix: {fix}\n"));
        }
    }
    page
}

fn word(state: State) -> &'static str {
    match state {
        State::Ok => "ok",
        State::Warn => "warn",
        State::Bad => "BAD",
    }
}
