//! The `operator autopilot explain|plan|apply` subcommands.

use std::path::Path;

use autopilot::plan::ApplyReport;
use autopilot_operator::api::autopilot::Explained;
use autopilot_operator::api::capacity::PlanWithCapacity;
use raft_files::Kind;

use crate::cli::client::{Client, Method, Request};
use crate::cli::names;
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::cli::render::{json, sanitize};

pub(super) fn explain(
    client: &Client,
    server: Option<&str>,
    format: Format,
) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/operator/autopilot/explain").parameter("server", server);
    let body = client.fetch(&request)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&body)));
    }
    let explanations: Vec<Explained> = client.decode(&request, &body)?;
    let mut text = String::new();
    for server in explanations {
        text.push_str(&format!("{} ({})\n", sanitize(&server.id), sanitize(&server.name)));
        // A reason from the promoter appears twice, under different codes. Print it once, with both.
        let mut facts: Vec<(String, String)> = Vec::new();
        for fact in server.facts {
            match facts.iter_mut().find(|(text, _)| *text == fact.text) {
                Some((_, codes)) => *codes = format!("{codes}] [{}", fact.code),
                None => facts.push((fact.text, fact.code)),
            }
        }
        for (fact, codes) in facts {
            text.push_str(&format!("   {} [{}]\n", sanitize(&fact), sanitize(&codes)));
        }
    }
    Ok(Outcome::text(text))
}

pub(super) fn plan(client: &Client, format: Format) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/operator/autopilot/plan");
    let body = client.fetch(&request)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&body)));
    }
    let plan: PlanWithCapacity = client.decode(&request, &body)?;
    Ok(Outcome::text(lines(&names::fetch(client).in_text(&plan.to_string()))))
}

/// Replaces control characters but keeps line breaks.
pub(super) fn lines(text: &str) -> String {
    text.lines().map(|line| sanitize(line) + "\n").collect()
}

/// Submits a saved plan for execution.
pub(super) fn apply(client: &Client, file: &Path, by: &str, format: Format) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Put, "/operator/autopilot/plan")
        .parameter("by", Some(by).filter(|by| !by.is_empty()))
        .body(raft_files::read_text(file, Kind::Plan).map_err(|error| CommandError::input(file, error))?);
    let body = client.fetch(&request)?;
    let report: ApplyReport = client.decode(&request, &body)?;
    let code = if report.stopped.is_some() { 2 } else { 0 };
    if format == Format::Json {
        return Ok(Outcome::text(json(&body)).with_code(code));
    }
    let mut text = String::new();
    for performed in &report.performed {
        text.push_str(&format!("Done: {}\n", performed.step));
    }
    if let Some(reason) = &report.stopped {
        text.push_str(&format!("Stopped: {reason} [{}]\n", reason.code()));
    }
    text.push_str(&format!("{} done, {} left\n", report.performed.len(), report.left));
    Ok(Outcome::text(lines(&names::fetch(client).in_text(&text))).with_code(code))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
