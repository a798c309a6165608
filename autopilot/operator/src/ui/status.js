// The banner's verdict on a current state, the cluster's notes and the progress of an upgrade.

import { byId, capitalize, createElement, describeMaintenance, describeOverride, formatDuration, nameOf, parseDurationMs } from "./format.js";
import { isVoter } from "./servers.js";

export const NO_LEADER = {
  text: "No leader: quorum may be lost",
  detail: "Writes fail. Unless an election succeeds within seconds, quorum is lost or this server is partitioned from the others.",
};

const SEVERITIES = {
  informational: ["warning", "Non-voter unhealthy"],
  degraded: ["warning", "Degraded"],
  "quorum-at-risk": ["bad", "Quorum at risk"],
};

/// Notes that describe a valid configuration. They are listed, but do not colour the banner.
const ADVICE = ["policy-limits-tolerance", "standby"];

const UPGRADE_PHASES = {
  "await-new-voters": "waiting for new servers",
  promoting: "promoting new servers",
  demoting: "demoting old servers",
  "leader-transfer": "transferring leadership",
  "await-new-servers": "waiting for more new servers",
  "await-server-removal": "waiting for the old servers to leave",
  halted: "halted, because the canary failed",
};

const list = new Intl.ListFormat("en");

/// Says "n1 and n2 are down", or nothing for no servers.
export function describe(servers, condition) {
  const names = servers.map(nameOf).sort();
  return names.length ? [`${list.format(names)} ${names.length === 1 ? "is" : "are"} ${condition}`] : [];
}

/// Returns `{ level, text }` for the banner.
export function verdict(state) {
  const notes = (state.Notes ?? []).filter((note) => !ADVICE.includes(note.Code));
  const tolerance = `failure tolerance is ${state.FailureTolerance}`;
  const missing = state.Capacity?.Missing.length ? [`missing ${state.Capacity.Missing.length} of ${state.Capacity.Wanted} servers`] : [];
  if (notes.some((note) => note.Code === "out-of-space")) return { level: "bad", text: "Out of disk space: the cluster refuses writes" };
  if (!state.Leader) return { level: "bad", ...NO_LEADER };
  if (!state.Healthy || state.Severity !== "healthy") {
    const [level, title] = SEVERITIES[state.Severity] ?? ["bad", "Unhealthy"];
    const unhealthy = Object.values(state.Servers).filter((server) => !server.Healthy);
    const condition = (server) => {
      if (["failed", "left"].includes(server.NodeStatus)) return "down";
      return server.JoiningFor && !isVoter(server) ? "joining" : "unhealthy";
    };
    const affected = ["down", "unhealthy", "joining"].flatMap((word) => describe(unhealthy.filter((server) => condition(server) === word), word));
    return { level, text: `${title}: ${[...affected, tolerance, ...missing].join(", ")}` };
  }
  if (missing.length > 0) return { level: "warning", text: `Needs attention: ${missing[0]}, ${tolerance}` };
  // Raft implementations choose their own alarm codes, so no other note can be assumed harmless.
  if (notes.length > 0) return { level: "warning", text: `Needs attention: ${notes.length} ${notes.length === 1 ? "warning" : "warnings"}, ${tolerance}` };
  return { level: "good", text: `All is well: ${tolerance}` };
}

const lastBackup = (backup) => (backup ? ` · last backup ${new Date(backup.TimeUnixMs).toLocaleString()} on ${backup.Node}` : "");

export function showSummary(state, overrides, withNames) {
  byId("details").textContent = `Leader ${withNames(state.Leader) || "none"} · ${state.Voters.length} ${state.Voters.length === 1 ? "voter" : "voters"}`
    + ` · quorum ${state.Quorum}${lastBackup(state.LastBackup)} · updated ${new Date().toLocaleTimeString()}`;
  const notes = [
    ...(state.Notes ?? []).map((note) => capitalize(withNames(note.Text))),
    ...(overrides.Paused ? [`${describeOverride("Autopilot is paused", overrides.Paused)} (${formatDuration(parseDurationMs(overrides.Paused.Left))} left)`] : []),
    ...overrides.Maintenance.filter((override) => !override.Server).map((override) => `Whole cluster: ${describeMaintenance(override)}`),
  ];
  byId("notes").replaceChildren(...notes.map((note) => createElement("li", {}, note)));
}

export function showUpgrade(upgrade, withNames) {
  byId("upgrade").hidden = !upgrade || ["idle", "disabled"].includes(upgrade.Status);
  if (byId("upgrade").hidden) return;
  const count = (...keys) => keys.flatMap((key) => upgrade[key] ?? []).length;
  const bar = (what, done, others) => createElement("label", {}, `${done} of ${done + others} ${what} on ${upgrade.TargetVersion}`,
    createElement("progress", { value: done, max: done + others }));
  byId("upgrade").replaceChildren(
    createElement("h2", {}, `Upgrade to ${upgrade.TargetVersion}: ${UPGRADE_PHASES[upgrade.Status] ?? upgrade.Status}`),
    createElement("div", { className: "fields" },
      bar("voters", count("TargetVersionVoters"), count("OtherVersionVoters")),
      bar("servers", count("TargetVersionVoters", "TargetVersionNonVoters", "TargetVersionReadReplicas"),
        count("OtherVersionVoters", "OtherVersionNonVoters", "OtherVersionReadReplicas"))),
    upgrade.Needs ? createElement("p", {}, `Next: ${withNames(upgrade.Needs)}`) : "");
}
