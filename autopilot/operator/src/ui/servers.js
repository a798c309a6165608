// The server cards, grouped by zone, and the recently removed servers.

import { HOUR_MS, byId, capitalize, createElement, describeMaintenance, describeOverride, formatDuration, formatLatency, nameOf, parseDurationMs } from "./format.js";

/// The codes of facts that only repeat a server's card.
const REDUNDANT = ["already-voter", "not-dead", "is-leader"];

export const isVoter = (server) => ["leader", "voter"].includes(server.Status);

const has = (overrides, server) => overrides.some((override) => override.Server === server.ID);

function role(server, overrides) {
  if (isVoter(server)) return server.Status;
  if (server.ReadReplica || server.NodeType === "read-replica") return "read replica";
  const eligible = server.Healthy && !has(overrides.Cordoned, server) && !has(overrides.Drained, server);
  return eligible ? "standby" : "non-voter";
}

function describeOverrides(server, overrides) {
  const own = (list) => list.filter((override) => override.Server === server.ID);
  return [
    ...own(overrides.Cordoned).map((override) => describeOverride("Cordoned", override)),
    ...own(overrides.Drained).map((override) => describeOverride("Drained", override)),
    ...own(overrides.Maintenance).map(describeMaintenance),
    ...own(overrides.Leaving).map((approval) => `Approved to stop (${formatDuration(parseDurationMs(approval.Left))} left)`),
  ];
}

/// The one line that explains a server's state.
function reason(server, facts, overridden) {
  if (!server.Healthy) {
    const lastContact = parseDurationMs(server.LastContact);
    const cause = server.NodeStatus === "failed" && lastContact > 0
      ? `failed: no response for ${formatDuration(lastContact)}` : server.Reasons?.[0]?.Text ?? "no data yet";
    return server.JoiningFor ? { level: "warning", text: `Joining: ${cause}` } : { level: "bad", text: `✕ ${capitalize(cause)}` };
  }
  if (server.Doubts?.length) return { level: "warning", text: `Suspect: ${server.Doubts[0].Text}` };
  const why = isVoter(server) || overridden ? undefined : facts.findLast((fact) => fact.Topic === "vote");
  return { level: "good", text: `✓ ${why?.Text ?? `Healthy for ${formatDuration(parseDurationMs(server.StableFor ?? ""))}`}` };
}

function latency(server) {
  const time = (label, duration) => (duration ? [`${label} ${formatLatency(parseDurationMs(duration))}`] : []);
  const parts = [...time("sync", server.SyncTime), ...time("round trip", server.Status !== "leader" && server.RoundTrip)];
  if (server.Outlier) parts.push("slower or worse connected than most voters");
  return server.Healthy && parts.length > 0 && createElement("p", { className: "latency quiet if-fresh" }, capitalize(parts.join(" · ")));
}

function details(server, facts, line, newest) {
  const lag = newest - server.LastIndex;
  const texts = [
    // Health comes from the state alone: the explanation may be from a later round.
    ...(server.Reasons ?? []).slice(1).map((reason) => capitalize(reason.Text)),
    ...facts.filter((fact) => fact.Topic !== "health").map((fact) => fact.Text).filter((text) => !line.includes(text)),
    `Address ${server.Address}`,
    `ID ${server.ID}`,
    `Last known index ${server.LastIndex.toLocaleString()}${lag > 0 ? ` (${lag.toLocaleString()} behind)` : ""}`,
  ];
  return createElement("details", {}, createElement("summary", { id: `details-${server.ID}` }, "Details"),
    createElement("ul", {}, ...texts.map((text) => createElement("li", {}, text))));
}

function card(server, facts, overrides, newest, act) {
  const active = describeOverrides(server, overrides);
  const { level, text } = reason(server, facts, has(overrides.Cordoned, server) || has(overrides.Drained, server));
  const button = (label, method, action) =>
    createElement("button", { type: "button", id: `${action}-${server.ID}`, onclick: () => act({ label, method, action, server }) }, label);
  return createElement("article", { className: `server ${level}` },
    createElement("div", { className: "head" },
      createElement("h4", {}, nameOf(server)),
      createElement("span", { className: "quiet" }, server.UpgradeVersion || server.Version),
      createElement("span", { className: "role" }, createElement("span", { className: "if-stale" }, "last reported: "), role(server, overrides))),
    createElement("p", { className: "reason if-fresh" }, text),
    latency(server),
    createElement("p", { className: "if-stale" }, `Unknown; last reported ${server.Healthy ? "healthy" : "unhealthy"}`),
    ...active.map((override) => createElement("p", { className: "override" }, override)),
    details(server, facts, text, newest),
    createElement("div", { className: "buttons" },
      has(overrides.Cordoned, server) ? button("Uncordon", "DELETE", "cordon") : button("Cordon", "PUT", "cordon"),
      has(overrides.Drained, server) ? button("Undrain", "DELETE", "drain") : button("Drain", "PUT", "drain"),
      button("Safe to stop?", "PUT", "safe-to-stop")));
}

/// Replaces the cards, keeping the keyboard focus and the open details.
function replaceCards(sections) {
  // A click needs the same element at press and release.
  if (byId("zones").querySelector(":is(button, summary):active")) return;
  const focused = byId("zones").contains(document.activeElement) ? document.activeElement.id : "";
  const open = [...byId("zones").querySelectorAll("details[open] > summary")].map((summary) => summary.id);
  byId("zones").replaceChildren(...sections);
  for (const id of open) byId(id)?.parentElement.setAttribute("open", "");
  if (focused) byId(focused)?.focus({ preventScroll: true });
}

/// `act` is called with `{ label, method, action, server }` when a button is pressed.
export function showServers(state, explained, overrides, act) {
  const facts = new Map(explained.map((server) => [server.ID, server.Facts.filter((fact) => !REDUNDANT.includes(fact.Code))]));
  const servers = Object.values(state.Servers).sort((a, b) => nameOf(a).localeCompare(nameOf(b), undefined, { numeric: true }));
  const zoneOf = (server) => server.RedundancyZone || server.Meta.zone || "";
  const zones = [...new Set(servers.map(zoneOf))].sort();
  const newest = Math.max(...servers.map((server) => server.LastIndex));
  byId("zones").classList.toggle("several", zones.length > 1);
  const healthyVoters = servers.filter((server) => isVoter(server) && server.Healthy);
  const isCritical = (zone) => zone && healthyVoters.length >= state.Quorum
    && healthyVoters.filter((server) => zoneOf(server) !== zone).length < state.Quorum;
  replaceCards(zones.map((zone) => createElement("section", {},
    (zone || zones.length > 1) && createElement("h3", {}, zone ? `Zone ${zone}` : "No zone",
      isCritical(zone) && createElement("span", { className: "critical if-fresh" }, "losing it stops writes")),
    createElement("div", { className: "servers" }, ...servers.filter((server) => zoneOf(server) === zone)
      .map((server) => card(server, facts.get(server.ID) ?? [], overrides, newest, act))))));
}

/// Shows the servers that were removed in the last hour and have not rejoined. `withNames` replaces ids with names.
export function showRemoved(state, tombstones, withNames) {
  const age = (tombstone) => Math.max(0, Date.now() - Date.parse(tombstone.Since));
  const recent = tombstones.filter((tombstone) => !state.Servers[tombstone.ID] && age(tombstone) < HOUR_MS).sort((a, b) => age(a) - age(b));
  byId("removed").hidden = recent.length === 0;
  byId("removed").lastElementChild.replaceChildren(...recent.map((tombstone) => createElement("article", { className: "server removed" },
    createElement("div", { className: "head" }, createElement("h4", {}, withNames(tombstone.ID)), createElement("span", { className: "role" }, "removed")),
    createElement("p", {}, withNames(`Removed ${formatDuration(age(tombstone))} ago by ${tombstone.By}: ${tombstone.Reason.Text}`)))));
}
