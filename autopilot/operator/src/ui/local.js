// What this server knows without asking a leader: the cluster's name, its members, and why it has no leader.

import { HttpError, get } from "./api.js";
import { byId, capitalize, createElement, setText, stopwatch } from "./format.js";
import { NO_LEADER, describe } from "./status.js";

/// The gossip statuses of a running server: alive and leaving.
const RUNNING = [1, 2];
const LEFT = 3;

/// The last complete poll: `{ missing, cause, age }`. Null while there is a leader, and after a failure.
let outage = null;
let name = "";
/// A program that runs autopilot for another Raft engine has no view of its own.
let isSupported = true;

export const clusterName = () => name;

/// Returns the members of the Raft configuration, and the running servers outside it.
async function fetchServers() {
  const gossip = new Map((await get("agent/members")).map((member) => [member.Tags.id, member]));
  // A fenced or quarantined server does not give out its configuration.
  const configuration = await get("operator/raft/configuration", { stale: "" }, { timeout: 4000 }).catch(() => null);
  const members = (configuration?.Servers ?? []).map(({ ID, Node, Address, Voter }) =>
    ({ ID, Name: Node === "(unknown)" ? ID : Node, Address, role: Voter ? "voter" : "non-voter" }));
  const others = [...gossip]
    .filter(([ID, { Status }]) => !members.some((member) => member.ID === ID) && (configuration ? RUNNING.includes(Status) : Status !== LEFT))
    .map(([ID, { Name, Tags }]) => ({ ID, Name, Address: Tags.raft_addr, role: configuration ? "not a member" : "role unknown" }));
  return [...members, ...others]
    .map((server) => ({ ...server, reachable: RUNNING.includes(gossip.get(server.ID)?.Status) }))
    .sort((a, b) => a.reachable - b.reachable || a.Name.localeCompare(b.Name, undefined, { numeric: true }));
}

/// Reachable is not healthy, so no card is green.
function card({ ID, Name, Address, role, reachable }, ownId) {
  const condition = reachable ? "Reachable" : "✕ Unreachable";
  return createElement("article", { className: reachable ? "server" : "server bad" },
    createElement("div", { className: "head" }, createElement("h4", {}, Name), createElement("span", { className: "role" }, role)),
    createElement("p", { className: "reason" }, ID === ownId ? "This server" : condition),
    createElement("p", { className: "quiet" }, Address));
}

export async function refreshLocal() {
  if (!isSupported) return;
  const age = stopwatch();
  try {
    const { Config, Stats: { consul } } = await get("agent/self");
    name = consul.cluster_name || Config.Datacenter;
    setText(byId("cluster-name"), name);
    setText(byId("origin"), `${consul.cluster ? `cluster ${consul.cluster} · ` : ""}served by ${Config.NodeName}`);
    if (consul.leader_addr) {
      outage = null;
      return;
    }
    const servers = await fetchServers();
    setText(byId("local-title"), `Servers as ${Config.NodeName} sees them`);
    const cards = createElement("div", { className: "servers" }, ...servers.map((server) => card(server, Config.NodeID)));
    // Unchanged cards stay, so that an address can be selected.
    if (!cards.isEqualNode(byId("local").lastElementChild)) byId("local").lastElementChild.replaceWith(cards);
    outage = { missing: servers.filter((server) => !server.reachable), cause: consul.no_leader, age };
  } catch (error) {
    // The other polls report the failure.
    outage = null;
    if (!name && error instanceof HttpError && [404, 501].includes(error.status)) isSupported = false;
  }
}

/// Returns `{ text, detail }` for the banner, or null unless a poll within `ageMax` milliseconds found no leader.
export function explainNoLeader(ageMax) {
  if (!outage || outage.age() > ageMax) return null;
  const [missing] = describe(outage.missing, "unreachable");
  return {
    text: missing ? `No leader: ${missing}` : outage.cause ? "No leader" : NO_LEADER.text,
    detail: outage.cause ? `Writes fail. ${capitalize(outage.cause)}` : NO_LEADER.detail,
  };
}
