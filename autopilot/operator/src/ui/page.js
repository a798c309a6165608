// Polls the cluster and updates the page.

import { perform } from "./actions.js";
import { HttpError, get, hasToken, request, setToken } from "./api.js";
import { byId, createElement, formatDuration, setText, stopwatch } from "./format.js";
import { clusterName, explainNoLeader, refreshLocal } from "./local.js";
import { recordGap, showPlots } from "./plots.js";
import { showRemoved, showServers } from "./servers.js";
import { NO_LEADER, showSummary, showUpgrade, verdict } from "./status.js";

const REFRESH_MS = 2000;
const PROBE_MS = 1000;
const PROBE_TIMEOUT_MS = 4000;
/// Data older than this is stale, even if no request has failed yet.
const STALE_MS = 8000;
const EVENTS_SHOWN = 40;

// ---- Plan and events

/// The names of all servers seen so far, by id, including removed ones.
const names = new Map();

/// Replaces server ids with names.
const withNames = (text) => [...names].reduce((text, [id, name]) => text.replaceAll(id, () => name), text);

function showNext(plan, decisions) {
  const planned = plan.split("\n").slice(1).filter((line) => line && !line.startsWith("   ") && !line.startsWith("No further"));
  const refused = decisions.filter((decision) => decision.Verdict === "refused" && decision.Action === "remove")
    .map((decision) => `Cannot remove ${decision.Server}: ${decision.Reason.Text}`);
  // Without steps, the plan may say that no changes are needed, which is untrue while one is refused.
  const lines = !planned[0]?.startsWith("1.") && refused.length > 0 ? [...refused, ...planned.filter((line) => !line.startsWith("No changes"))] : planned;
  byId("next").replaceChildren(...lines.map((line) => createElement("li", {}, withNames(line))));
}

let events = [];

/// Prefixes the text with the kind, unless it starts with it.
function describe({ Kind, Text }) {
  const kind = Kind.replaceAll("-", " ");
  return Text.startsWith(kind) ? Text : `${kind}: ${Text}`;
}

function showEvents(recent) {
  events = [...events, ...recent].slice(-EVENTS_SHOWN);
  byId("events").replaceChildren(...events.toReversed().map((event) => {
    const when = new Date(event.TimeUnixMs);
    return createElement("li", {},
      createElement("time", { dateTime: when.toISOString(), title: when.toLocaleString() }, when.toLocaleTimeString()),
      createElement("span", {}, withNames(`${event.Server} ${describe(event)}`)));
  }));
}

// ---- Banner

/// The last complete refresh: `{ state, age }`, and `outdated` once a problem has been seen since.
let latest = null;
/// What the last probe and the last refresh found wrong: null, or `{ text, detail, denied }`.
let probeProblem = null, refreshProblem = null;

function problemOf(error) {
  if (error.denied) {
    return hasToken()
      ? { text: "The token was rejected", detail: error.message, denied: true }
      : { text: "A token is required", detail: "Enter any token of this cluster to see its state.", denied: true };
  }
  if (["TypeError", "TimeoutError", "AbortError"].includes(error.name) || [502, 504].includes(error.status)) {
    return { text: "This server is unreachable", detail: "The state of the cluster is unknown. Retrying; another server may respond." };
  }
  return unavailable(error.message);
}

const unavailable = (detail) => ({ text: "The state of the cluster is unavailable", detail });

const MARKS = { good: "✓", warning: "!", bad: "✕" };

/// Derives the headline, the tab title and the stale marks. It also runs on a timer, so it never waits for a request.
function showStatus() {
  const problem = [refreshProblem, probeProblem].find((problem) => problem?.denied) ?? probeProblem ?? refreshProblem;
  if (problem && latest) latest.outdated = true;
  const stale = latest !== null && (latest.outdated === true || latest.age() > STALE_MS);
  const explanation = problem === NO_LEADER ? explainNoLeader(STALE_MS) : null;
  let status;
  if (problem) status = { level: "bad", ...problem, ...explanation };
  else if (!latest) status = { level: "warning", text: "Waiting for the cluster…" };
  else if (stale) status = { level: "warning", text: "No current data: waiting for the cluster" };
  else status = verdict(latest.state);

  setText(byId("verdict"), status.text);
  byId("banner").className = status.level;
  document.title = [`${MARKS[status.level]} ${status.text.split(":")[0]}`, clusterName(), "autopilot"].filter((part) => part).join(" · ");
  setText(byId("trouble"), status.detail ?? "");
  byId("trouble").hidden = !status.detail;
  byId("local").hidden = !explanation;
  byId("login").hidden = !status.denied && !tokenRequested;
  document.querySelector("main").hidden = latest === null;
  document.body.classList.toggle("stale", stale);
  for (const label of document.querySelectorAll(".age")) setText(label, stale ? `Stale: last updated ${formatDuration(latest.age())} ago` : "");
}

// ---- Token

/// Whether the token field is shown although reads succeed.
let tokenRequested = false;

function askForToken() {
  tokenRequested = true;
  showStatus();
  byId("token").focus();
}

function useToken() {
  setToken(byId("token").value.trim());
  refreshNow();
}

byId("change-token").addEventListener("click", askForToken);
byId("token").addEventListener("change", useToken);
byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  tokenRequested = false;
  useToken();
});

async function act(action) {
  tokenRequested = false;
  if (await perform(action)) askForToken();
  refreshNow();
}

// ---- Polling

/// Checks that the server is reachable and knows a leader. It responds by itself, at once, while requests for the
/// leader may wait for an election.
async function probe() {
  try {
    probeProblem = await get("status/leader", {}, { timeout: PROBE_TIMEOUT_MS }) ? null : NO_LEADER;
  } catch (error) {
    probeProblem = problemOf(error);
  }
}

/// Like `Promise.all`, but leaves no request running after a failure.
async function all(...requests) {
  await Promise.allSettled(requests);
  return Promise.all(requests);
}

/// Returns the plan as text. A dry run that the leader gives up on must not hide the cluster's state.
async function dryRun() {
  try {
    return await request("GET", "operator/autopilot/plan", { format: "text" });
  } catch (error) {
    if (!(error instanceof HttpError) || error.denied) throw error;
    return `Plan\nThe next steps are unknown: ${error.message}`;
  }
}

async function refresh() {
  const age = stopwatch();
  try {
    // Browsers open six connections to a server. Small batches leave some for the probe and for operator actions.
    const state = await get("operator/autopilot/state");
    const [members, explained, overrides] = await all(get("agent/members"), get("operator/autopilot/explain"), get("operator/autopilot/orders"));
    const [plan, history, recent] = await all(dryRun(), get("agent/history"),
      get("agent/autopilot/events", { index: events.at(-1)?.Index ?? 0 }));
    const tombstones = await get("operator/autopilot/tombstones");
    for (const member of members) names.set(member.Tags.id, member.Name);
    showSummary(state, overrides, withNames);
    showUpgrade(state.Upgrade, withNames);
    showServers(state, explained, overrides, act);
    showRemoved(state, tombstones, withNames);
    showNext(plan, state.Decisions);
    showPlots(state, history);
    showEvents(recent.filter((event) => event.Index > (events.at(-1)?.Index ?? 0)));
    latest = { state, age };
    refreshProblem = null;
  } catch (error) {
    recordGap();
    // Only the probe can tell whether it is this server or the leader that does not respond.
    refreshProblem = error.denied ? problemOf(error) : unavailable(error instanceof HttpError ? error.message : "No valid response arrived. Retrying.");
  }
}

/// Runs `step` forever, never twice at a time. Returns a function that skips the current or the next pause.
function repeat(step, pause) {
  let wake;
  (async () => {
    for (;;) {
      const woken = new Promise((resolve) => { wake = resolve; });
      await step();
      showStatus();
      await Promise.race([woken, new Promise((resolve) => setTimeout(resolve, pause))]);
    }
  })();
  return () => wake();
}

// A hidden tab polls too, because its title is still visible.
const loops = [repeat(probe, PROBE_MS), repeat(refresh, REFRESH_MS), repeat(refreshLocal, REFRESH_MS)];

function refreshNow() {
  showStatus();
  for (const wake of loops) wake();
}

setInterval(showStatus, 1000);
for (const event of ["visibilitychange", "resume"]) document.addEventListener(event, refreshNow);
// A frozen tab runs no code, so it must not keep a title that claims health.
document.addEventListener("freeze", () => {
  if (latest) latest.outdated = true;
  showStatus();
});
