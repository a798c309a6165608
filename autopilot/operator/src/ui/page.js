// Shows what the cluster says about itself, and gives orders. Whatever comes from a server is set as text, never as markup.

const REFRESH_MS = 2000;
const PROBE_MS = 1000;
const REQUEST_TIMEOUT_MS = 10000;
const PROBE_TIMEOUT_MS = 4000;
/// Data older than this is stale, even if no request has failed yet.
const STALE_MS = 8000;
const HOUR_MS = 3600 * 1000;
const EVENTS_SHOWN = 40;

const by = (id) => document.getElementById(id);

function make(tag, properties, ...inside) {
  const element = document.createElement(tag);
  Object.assign(element, properties);
  element.append(...inside.filter((part) => part !== null && part !== ""));
  return element;
}

/// Leaves unchanged text alone, so that a selection survives and screen readers do not repeat it.
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// ---- Requests

/// An error response. Any other error from `request` means that no complete response arrived.
class HttpError extends Error {
  constructor(status, headers, body) {
    // The error pages of proxies are markup, and say no more than their status.
    super(body.trim() && !headers.get("Content-Type")?.includes("html") ? body.trim() : `HTTP status ${status}`);
    this.status = status;
    this.denied = status === 401 || status === 403;
    // A 5xx response may come from a proxy that lost the server's response.
    this.outcomeUnknown = headers.get("X-Autopilot-Outcome") === "unknown" || (status >= 500 && !headers.has("X-Autopilot-Not-Applied"));
  }
}

let token = "";

/// Returns the response body. `accept` is an error status whose body is a regular result.
async function request(method, path, parameters = {}, { timeout = REQUEST_TIMEOUT_MS, accept } = {}) {
  // fetch rejects such a header with the same error as a network failure.
  if (/[^ -~]/.test(token)) throw new HttpError(401, new Headers(), "The token contains invalid characters.");
  const headers = token ? { "X-Consul-Token": token } : {};
  // Relative, because a proxy may serve the agent under a sub-path.
  const url = `../v1/${path}?${new URLSearchParams(parameters)}`;
  const response = await fetch(url, { method, headers, cache: "no-store", signal: AbortSignal.timeout(timeout) });
  const body = await response.text();
  if (!response.ok && response.status !== accept) throw new HttpError(response.status, response.headers, body);
  return body;
}

const get = async (path, parameters, options) => JSON.parse(await request("GET", path, parameters, options));

// ---- Durations

const UNITS_MS = { h: HOUR_MS, m: 60000, s: 1000, ms: 1 };

/// Parses a Go duration such as "3m12.5s".
const milliseconds = (duration) =>
  [...duration.matchAll(/([\d.]+)([a-zµ]+)/g)].reduce((sum, [, count, unit]) => sum + count * (UNITS_MS[unit] ?? 0), 0);

/// Formats milliseconds as "12s", "3m" or "1h 59m".
function roughly(ms) {
  const seconds = Math.round(ms / 1000), minutes = Math.round(seconds / 60);
  if (seconds < 60) return `${seconds}s`;
  if (minutes < 60) return `${minutes}m`;
  return `${Math.floor(minutes / 60)}h${minutes % 60 ? ` ${minutes % 60}m` : ""}`;
}

/// Starts a stopwatch. It reads both clocks: the monotonic one may stop during suspend, and the wall clock may be set back.
function stopwatch() {
  const [wall, monotonic] = [Date.now(), performance.now()];
  return () => Math.max(Date.now() - wall, performance.now() - monotonic);
}

// ---- Servers

function role(server) {
  if (server.Status === "leader") return "leads";
  if (server.Status === "voter") return "votes";
  if (server.ReadReplica || server.NodeType === "read-replica") return "read replica";
  return "stands by";
}

const attributed = (what, order) => `${what} by ${order.By}${order.Why ? `: ${order.Why}` : ""}`;

function maintenance(order) {
  const [start, end] = [milliseconds(order.StartsIn), milliseconds(order.Left)];
  return start > 0
    ? `${attributed("Maintenance scheduled", order)} (starts in ${roughly(start)}, lasts ${roughly(end - start)})`
    : `${attributed("In maintenance", order)} (${roughly(end)} left)`;
}

function ordersFor(id, orders) {
  return [
    ...orders.Cordoned.filter((order) => order.Server === id).map((order) => attributed("Cordoned", order)),
    ...orders.Drained.filter((order) => order.Server === id).map((order) => attributed("Drained", order)),
    ...orders.Maintenance.filter((order) => order.Server === id).map(maintenance),
  ];
}

function card(server, facts, orders, newest) {
  const behind = newest - server.LastIndex;
  const standing = ordersFor(server.ID, orders);
  const button = (label, method, order) =>
    make("button", { type: "button", onclick: (event) => give(event.target, method, order, server) }, label);
  const lifted = (list, set, lift) => (list.some((order) => order.Server === server.ID) ? lift : set);
  return make("article", { className: `server ${server.Healthy ? "healthy" : "unhealthy"}` },
    make("div", { className: "head" },
      make("h4", {}, server.Name || server.ID),
      make("span", { className: "role if-fresh" }, role(server)),
      make("span", { className: "role if-stale" }, `last reported: ${role(server)}`)),
    make("p", { className: `if-fresh ${server.Healthy ? "good" : "bad"}` },
      server.Healthy ? `✓ healthy${server.StableFor ? ` for ${roughly(milliseconds(server.StableFor))}` : ""}` : "✕ not healthy"),
    make("p", { className: "if-stale" }, `? unknown; last reported ${server.Healthy ? "healthy" : "not healthy"}`),
    ...facts.map((fact) => make("p", {}, fact)),
    ...standing.map((order) => make("p", {}, `■ ${order}`)),
    make("p", { className: "quiet" },
      [server.Address, server.Version].filter(Boolean).join(" · "),
      make("span", { className: "if-fresh" },
        behind > 0 ? ` · ${behind.toLocaleString()} ${behind === 1 ? "entry" : "entries"} behind` : " · up to date")),
    make("div", { className: "buttons" },
      button("May it stop?", "PUT", "safe-to-stop"),
      lifted(orders.Cordoned, button("Cordon", "PUT", "cordon"), button("Lift cordon", "DELETE", "cordon")),
      lifted(orders.Drained, button("Drain", "PUT", "drain"), button("Undo drain", "DELETE", "drain"))));
}

function showServers(state, explained, orders) {
  // What a healthy voter has to say for itself is on its card already.
  const usual = ["already-voter", "not-dead", "healthy", "is-leader"];
  const facts = new Map(explained.map((server) =>
    [server.ID, server.Facts.filter((fact) => !usual.includes(fact.Code)).map((fact) => fact.Text)]));
  const zones = new Map();
  for (const server of Object.values(state.Servers)) {
    const zone = server.RedundancyZone || server.Meta.zone || "";
    zones.set(zone, [...(zones.get(zone) ?? []), server]);
  }
  const newest = Math.max(...Object.values(state.Servers).map((server) => server.LastIndex));
  const inOrder = (one, other) => (one.Name || one.ID).localeCompare(other.Name || other.ID, undefined, { numeric: true });
  const sections = [...zones].sort(([one], [other]) => one.localeCompare(other)).map(([zone, servers]) => {
    const voters = servers.filter((server) => ["leader", "voter"].includes(server.Status)).length;
    const title = zone ? `Zone ${zone}` : zones.size > 1 ? "Without a zone" : "";
    return make("section", {},
      title && make("h3", {}, `${title}: ${voters} of ${servers.length} vote`),
      make("div", { className: "servers" },
        ...servers.sort(inOrder).map((server) => card(server, facts.get(server.ID) ?? [], orders, newest))));
  });
  by("zones").classList.toggle("several", zones.size > 1);
  // A button that is being pressed must not vanish under the finger.
  if (!by("zones").querySelector("button:disabled, button:active")) {
    const focused = document.activeElement?.matches(".server button")
      ? [...document.querySelectorAll(".server button")].indexOf(document.activeElement) : -1;
    by("zones").replaceChildren(...sections);
    if (focused >= 0) document.querySelectorAll(".server button")[focused]?.focus();
  }
}

function showSummary(state, orders) {
  const leader = state.Servers[state.Leader];
  by("details").textContent = `Leader: ${leader?.Name || state.Leader || "none"}. Voters: ${state.Voters.length}. Quorum: ${state.Quorum}. `
    + `Updated ${new Date().toLocaleTimeString()}.`;
  const notes = [
    ...(state.Notes ?? []).map((note) => note.Text),
    ...(orders.Paused ? [`${attributed("Autopilot is paused", orders.Paused)} (${roughly(milliseconds(orders.Paused.Left))} left)`] : []),
    ...orders.Maintenance.filter((order) => !order.Server).map((order) => `Whole cluster: ${maintenance(order)}`),
  ];
  by("notes").replaceChildren(...notes.map((note) => make("li", {}, `■ ${note}`)));
}

// ---- What comes, and what was

/// The names of all servers that gossip knows, by id: also of those that were removed.
let names = new Map();

/// People know servers by name.
const named = (text) => [...names].reduce((text, [id, name]) => text.replaceAll(id, () => name), text);

function showNext(plan) {
  const lines = plan.split("\n").slice(1).filter((line) => line && !line.startsWith("   "));
  by("next").replaceChildren(...lines.map((line) => make("li", {}, named(line))));
}

let events = [];

/// "cordoned: cordoned by n1" says it twice.
function said({ Kind, Text }) {
  const kind = Kind.replaceAll("-", " ");
  return Text.startsWith(kind) ? Text : `${kind}: ${Text}`;
}

function showEvents(news) {
  events = [...events, ...news].slice(-EVENTS_SHOWN);
  by("events").replaceChildren(...events.toReversed().map((event) => {
    const when = new Date(event.TimeUnixMs);
    return make("li", {},
      make("time", { dateTime: when.toISOString(), title: when.toLocaleString() }, when.toLocaleTimeString()),
      make("span", {}, named(`${event.Server} ${said(event)}`)));
  }));
}

// ---- Plots

const WIDTH = 320, HEIGHT = 90, LEFT = 44, TOP = 8, BOTTOM = 72;
const short = new Intl.NumberFormat(undefined, { notation: "compact", maximumSignificantDigits: 4 });

function drawn(tag, attributes, text = "") {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.textContent = text;
  return element;
}

function plot(title, unit, samples, value, steps) {
  const now = Date.now();
  const points = samples.map((sample) => [sample.TimeUnixMs, value(sample)]).filter(([at]) => at > now - HOUR_MS);
  const known = points.map(([, value]) => value).filter((value) => value !== null);
  const last = known.at(-1);
  const caption = make("figcaption", {}, title, make("strong", {}, last === undefined ? "not known" : `${last.toLocaleString()}${unit}`));
  if (known.length === 0) return make("figure", {}, caption);
  const [low, high] = [steps ? 0 : Math.min(...known), Math.max(...known, steps ? 1 : 0)];
  const x = (at) => WIDTH - ((now - at) / HOUR_MS) * (WIDTH - LEFT);
  const y = (value) => BOTTOM - ((value - low) / (high - low || 1)) * (BOTTOM - TOP);
  let path = "", before = null;
  for (const [at, value] of points) {
    // A gap is time in which nobody knew.
    if (value !== null) path += before === null ? `M${x(at)} ${y(value)}` : (steps ? `H${x(at)}V${y(value)}` : `L${x(at)} ${y(value)}`);
    before = value;
  }
  const svg = drawn("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img",
    "aria-label": `${title}: from ${Math.min(...known)} to ${Math.max(...known)}${unit}, latest ${last}${unit}` });
  svg.append(
    ...[[TOP, high], [BOTTOM, low]].flatMap(([at, value]) => [
      drawn("line", { x1: LEFT, x2: WIDTH, y1: at, y2: at }),
      drawn("text", { x: LEFT - 5, y: at + 4, "text-anchor": "end" }, short.format(value))]),
    drawn("path", { d: path }),
    drawn("text", { x: LEFT, y: HEIGHT - 4 }, new Date(now - HOUR_MS).toLocaleTimeString()),
    drawn("text", { x: WIDTH, y: HEIGHT - 4, "text-anchor": "end" }, new Date(now).toLocaleTimeString()));
  return make("figure", {}, caption, svg);
}

function showPlots(samples) {
  by("plots").replaceChildren(
    plot("Voters that may fail", "", samples, (sample) => sample.FailureTolerance, true),
    plot("Last contact with the slowest voter", " ms", samples, (sample) => sample.LastContactMs, false),
    plot("Committed entries", "", samples, (sample) => sample.CommitIndex, false));
}

// ---- Orders

const DONE = { cordon: "gets neither a vote nor leadership", drain: "gives its vote and leadership away" };

function failure(error, order, name) {
  if (error instanceof HttpError && !error.outcomeUnknown) return `Not done: ${error.message}`;
  const cause = error instanceof HttpError ? error.message : "no valid response from the server";
  return order === "safe-to-stop"
    ? `Outcome unknown: do not stop ${name} yet, and ask again (${cause}).`
    : `Outcome unknown: the change may have been made. Check ${name} before you retry (${cause}).`;
}

async function give(button, method, order, server) {
  const name = server.Name || server.ID;
  const isQuestion = order === "safe-to-stop";
  button.disabled = true;
  by("answer").textContent = "Waiting for the response…";
  let answer;
  try {
    const parameters = { server: server.ID, why: by("why").value };
    const body = JSON.parse(await request(method, `operator/autopilot/${order}`, parameters, isQuestion ? { accept: 409 } : {}));
    if (isQuestion) {
      answer = body.Safe ? `${name} may be stopped now.` : `${name} must not be stopped: ${body.Reasons.map((reason) => reason.Text).join("; ")}`;
    } else {
      answer = method === "PUT" ? `${name} ${DONE[order]} from now on.` : `The order for ${name} is lifted.`;
    }
    tokenRequested = false;
  } catch (error) {
    answer = failure(error, order, name);
    // A request from a foreign origin gets 403 too, and no token helps with that.
    if (error.status === 401 || (error.denied && error.message.includes("token"))) askForToken();
  }
  by("answer").textContent = answer;
  button.disabled = false;
  refreshNow();
}

by("hand").addEventListener("toggle", () => document.body.classList.toggle("orders", by("hand").open));

// ---- Headline

/// The last complete refresh: `{ state, age }`, and `outdated` once a problem has been seen since.
let latest = null;
/// What the last probe and the last refresh found wrong: null, or `{ text, detail, denied }`.
let probeProblem = null, refreshProblem = null;

const NO_LEADER = {
  text: "No leader: the quorum may be lost",
  detail: "Writes fail. Unless an election ends this within seconds, the quorum is lost or this server is cut off from the others.",
};

function problemOf(error) {
  if (error.denied) {
    return token
      ? { text: "The token was rejected", detail: error.message, denied: true }
      : { text: "A token is required", detail: "Enter any token of this cluster to see its state.", denied: true };
  }
  if (["TypeError", "TimeoutError", "AbortError"].includes(error.name) || [502, 504].includes(error.status)) {
    return { text: "This server is unreachable", detail: "The state of the cluster is unknown. Retrying; another server may respond." };
  }
  return unavailable(error.message);
}

const unavailable = (detail) => ({ text: "The state of the cluster is unavailable", detail });

const SEVERITIES = { informational: "A non-voter is not healthy", degraded: "A voter is not healthy", "quorum-at-risk": "The quorum is at risk" };

function verdict(state) {
  const [notes, may] = [state.Notes ?? [], state.FailureTolerance];
  const tolerance = may === 0 ? "no voter may fail" : may === 1 ? "one voter may fail" : `${may} voters may fail`;
  if (notes.some((note) => note.Code === "out-of-space")) return { level: "bad", text: "Out of disk space: the cluster refuses writes" };
  if (!state.Leader) return { level: "bad", ...NO_LEADER };
  if (!state.Healthy || state.Severity !== "healthy") {
    return { level: "bad", text: `${SEVERITIES[state.Severity] ?? "The cluster is not healthy"}: ${tolerance}` };
  }
  // Engines choose their own alarm codes, so no note can be assumed harmless.
  if (notes.length > 0) return { level: "warning", text: `${notes.length === 1 ? "One note needs" : `${notes.length} notes need`} attention: ${tolerance}` };
  return { level: "good", text: `All is well: ${tolerance}` };
}

const MARKS = { good: "✓", warning: "!", bad: "✕" };

/// Derives the headline, the tab title and the stale marks. It also runs on a timer, so it never waits for a request.
function showStatus() {
  const problem = [refreshProblem, probeProblem].find((problem) => problem?.denied) ?? probeProblem ?? refreshProblem;
  if (problem && latest) latest.outdated = true;
  const stale = latest !== null && (latest.outdated === true || latest.age() > STALE_MS);
  let status;
  if (problem) status = { level: "bad", ...problem };
  else if (!latest) status = { level: "warning", text: "Waiting for the cluster…" };
  else if (stale) status = { level: "warning", text: "No current data: waiting for the cluster" };
  else status = verdict(latest.state);

  setText(by("verdict"), status.text);
  by("verdict").className = status.level;
  document.title = `${MARKS[status.level]} ${status.text.split(":")[0]} · autopilot`;
  setText(by("trouble"), status.detail ?? "");
  by("trouble").hidden = !status.detail;
  by("login").hidden = !status.denied && !tokenRequested;
  document.querySelector("main").hidden = latest === null;
  document.body.classList.toggle("stale", stale);
  for (const label of document.querySelectorAll(".age")) setText(label, stale ? `Stale: last updated ${roughly(latest.age())} ago` : "");
}

// ---- Token

/// Whether the token field is shown although reads succeed.
let tokenRequested = false;

function askForToken() {
  tokenRequested = true;
  showStatus();
  by("token").focus();
}

function useToken() {
  token = by("token").value.trim();
  refreshNow();
}

by("change-token").addEventListener("click", askForToken);
by("token").addEventListener("change", useToken);
by("login").addEventListener("submit", (event) => {
  event.preventDefault();
  tokenRequested = false;
  useToken();
});

// ---- Polling

/// The server responds to this by itself, at once, while requests for the leader may wait for an election.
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

async function refresh() {
  const age = stopwatch();
  try {
    // Browsers open six connections to a server. Small batches leave some for the probe and for operator actions.
    const state = await get("operator/autopilot/state");
    const [members, explained, orders] = await all(get("agent/members"), get("operator/autopilot/explain"), get("operator/autopilot/orders"));
    const [plan, samples, news] = await all(request("GET", "operator/autopilot/plan", { format: "text" }), get("agent/history"),
      get("agent/autopilot/events", { index: events.at(-1)?.Index ?? 0 }));
    names = new Map(members.map((member) => [member.Tags.id, member.Name]));
    showSummary(state, orders);
    showServers(state, explained, orders);
    showNext(plan);
    showPlots(samples);
    showEvents(news.filter((event) => event.Index > (events.at(-1)?.Index ?? 0)));
    latest = { state, age };
    refreshProblem = null;
  } catch (error) {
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
const loops = [repeat(probe, PROBE_MS), repeat(refresh, REFRESH_MS)];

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
