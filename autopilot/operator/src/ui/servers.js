// The server cards, grouped by zone, and the recently removed servers.

import { HOUR_MS, attributed, by, maintenance, make, milliseconds, nameOf, precisely, roughly, sentence } from "./format.js";

/// Facts that only repeat the role or the health on the card.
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
    ...own(overrides.Cordoned).map((override) => attributed("Cordoned", override)),
    ...own(overrides.Drained).map((override) => attributed("Drained", override)),
    ...own(overrides.Maintenance).map(maintenance),
    ...own(overrides.Leaving).map((hold) => `Approved to stop (${roughly(milliseconds(hold.Left))} left)`),
  ];
}

/// The one line that explains a server's state.
function reason(server, facts, overridden) {
  if (!server.Healthy) {
    const lastContact = milliseconds(server.LastContact);
    const cause = server.NodeStatus === "failed" && lastContact > 0
      ? `failed: no response for ${roughly(lastContact)}` : server.Reasons?.[0]?.Text ?? "no data yet";
    return server.JoiningFor ? { level: "warning", text: `Joining: ${cause}` } : { level: "bad", text: `✕ ${sentence(cause)}` };
  }
  if (server.Doubts?.length) return { level: "warning", text: `Suspect: ${server.Doubts[0].Text}` };
  const why = isVoter(server) || overridden ? undefined : facts.findLast((fact) => fact.Topic === "vote");
  return { level: "good", text: `✓ ${why?.Text ?? `Healthy for ${roughly(milliseconds(server.StableFor ?? ""))}`}` };
}

function latency(server) {
  const time = (label, duration) => (duration ? [`${label} ${precisely(milliseconds(duration))}`] : []);
  const parts = [...time("sync", server.SyncTime), ...time("round trip", server.Status !== "leader" && server.RoundTrip)];
  if (server.Outlier) parts.push("slower or worse connected than most voters");
  return server.Healthy && parts.length > 0 && make("p", { className: "latency quiet if-fresh" }, sentence(parts.join(" · ")));
}

function details(server, facts, line, newest) {
  const lag = newest - server.LastIndex;
  const texts = [
    // Health comes from the state alone: the explanation may be from a later round.
    ...(server.Reasons ?? []).slice(1).map((reason) => sentence(reason.Text)),
    ...facts.filter((fact) => fact.Topic !== "health").map((fact) => fact.Text).filter((text) => !line.includes(text)),
    `Address ${server.Address}`,
    `ID ${server.ID}`,
    `Last known index ${server.LastIndex.toLocaleString()}${lag > 0 ? ` (${lag.toLocaleString()} behind)` : ""}`,
  ];
  return make("details", {}, make("summary", { id: `details-${server.ID}` }, "Details"),
    make("ul", {}, ...texts.map((text) => make("li", {}, text))));
}

function card(server, facts, overrides, newest, act) {
  const active = describeOverrides(server, overrides);
  const { level, text } = reason(server, facts, has(overrides.Cordoned, server) || has(overrides.Drained, server));
  const button = (label, method, action) =>
    make("button", { type: "button", id: `${action}-${server.ID}`, onclick: () => act({ label, method, action, server }) }, label);
  return make("article", { className: `server ${level}` },
    make("div", { className: "head" },
      make("h4", {}, nameOf(server)),
      make("span", { className: "quiet" }, server.UpgradeVersion || server.Version),
      make("span", { className: "role" }, make("span", { className: "if-stale" }, "last reported: "), role(server, overrides))),
    make("p", { className: "reason if-fresh" }, text),
    latency(server),
    make("p", { className: "if-stale" }, `Unknown; last reported ${server.Healthy ? "healthy" : "unhealthy"}`),
    ...active.map((override) => make("p", { className: "override" }, override)),
    details(server, facts, text, newest),
    make("div", { className: "buttons" },
      has(overrides.Cordoned, server) ? button("Uncordon", "DELETE", "cordon") : button("Cordon", "PUT", "cordon"),
      has(overrides.Drained, server) ? button("Undrain", "DELETE", "drain") : button("Drain", "PUT", "drain"),
      button("Safe to stop?", "PUT", "safe-to-stop")));
}

/// Replaces the cards, keeping the keyboard focus and the open details.
function replaceCards(sections) {
  // A click needs the same element at press and release.
  if (by("zones").querySelector(":is(button, summary):active")) return;
  const focused = by("zones").contains(document.activeElement) ? document.activeElement.id : "";
  const open = [...by("zones").querySelectorAll("details[open] > summary")].map((summary) => summary.id);
  by("zones").replaceChildren(...sections);
  for (const id of open) by(id)?.parentElement.setAttribute("open", "");
  if (focused) by(focused)?.focus({ preventScroll: true });
}

/// `act` is called with `{ label, method, action, server }` when a button is pressed.
export function showServers(state, explained, overrides, act) {
  const facts = new Map(explained.map((server) => [server.ID, server.Facts.filter((fact) => !REDUNDANT.includes(fact.Code))]));
  const servers = Object.values(state.Servers).sort((a, b) => nameOf(a).localeCompare(nameOf(b), undefined, { numeric: true }));
  const zoneOf = (server) => server.RedundancyZone || server.Meta.zone || "";
  const zones = [...new Set(servers.map(zoneOf))].sort();
  const newest = Math.max(...servers.map((server) => server.LastIndex));
  by("zones").classList.toggle("several", zones.length > 1);
  const healthyVoters = servers.filter((server) => isVoter(server) && server.Healthy);
  const isCritical = (zone) => zone && healthyVoters.length >= state.Quorum
    && healthyVoters.filter((server) => zoneOf(server) !== zone).length < state.Quorum;
  replaceCards(zones.map((zone) => make("section", {},
    (zone || zones.length > 1) && make("h3", {}, zone ? `Zone ${zone}` : "No zone",
      isCritical(zone) && make("span", { className: "critical if-fresh" }, "losing it stops writes")),
    make("div", { className: "servers" }, ...servers.filter((server) => zoneOf(server) === zone)
      .map((server) => card(server, facts.get(server.ID) ?? [], overrides, newest, act))))));
}

/// Shows the servers that were removed in the last hour and have not rejoined. `named` replaces ids with names.
export function showRemoved(state, tombstones, named) {
  const age = (tombstone) => Math.max(0, Date.now() - Date.parse(tombstone.Since));
  const recent = tombstones.filter((tombstone) => !state.Servers[tombstone.ID] && age(tombstone) < HOUR_MS).sort((a, b) => age(a) - age(b));
  by("removed").hidden = recent.length === 0;
  by("removed").lastElementChild.replaceChildren(...recent.map((tombstone) => make("article", { className: "server removed" },
    make("div", { className: "head" }, make("h4", {}, named(tombstone.ID)), make("span", { className: "role" }, "removed")),
    make("p", {}, named(`Removed ${roughly(age(tombstone))} ago by ${tombstone.By}: ${tombstone.Reason.Text}`)))));
}
