// The plots of the last hour.

import { HOUR_MS, byId, createElement, formatLatency, parseDurationMs } from "./format.js";
import { isVoter } from "./servers.js";

const WIDTH = 320, HEIGHT = 90, LEFT = 60, TOP = 8, BOTTOM = 72;
const compact = new Intl.NumberFormat(undefined, { notation: "compact", maximumSignificantDigits: 4 });
const count = (value) => (value < 1e7 ? value.toLocaleString() : compact.format(value));

function svgElement(tag, attributes, text = "") {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.textContent = text;
  return element;
}

/// `format` turns a value into text with its unit. All plots cover the same period, from `start` to `end`.
function plot(title, format, [start, end], samples, value, steps) {
  const points = samples.map((sample) => [sample.TimeUnixMs, value(sample)]);
  const known = points.filter(([, value]) => value !== null);
  const values = known.map(([, value]) => value);
  const last = values.at(-1);
  const [low, high] = [steps ? 0 : Math.min(...values), Math.max(...values, steps ? 1 : 0)];
  const x = (at) => LEFT + ((at - start) / (end - start || 1)) * (WIDTH - LEFT);
  const y = (value) => BOTTOM - ((value - low) / (high - low || 1)) * (BOTTOM - TOP);
  let path = "", before = null;
  for (const [at, value] of points) {
    // A period without data is a gap in the line.
    if (value !== null) path += before === null ? `M${x(at)} ${y(value)}h0` : (steps ? `H${x(at)}V${y(value)}` : `L${x(at)} ${y(value)}`);
    before = value;
  }
  const svg = svgElement("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img",
    "aria-label": `${title}: from ${format(Math.min(...values))} to ${format(Math.max(...values))}, latest ${format(last)}` });
  svg.append(
    ...[[TOP, high], [BOTTOM, low]].flatMap(([at, value]) => [
      svgElement("line", { x1: LEFT, x2: WIDTH, y1: at, y2: at }),
      svgElement("text", { x: LEFT - 5, y: at + 4, "text-anchor": "end" }, at === TOP && high === low ? "" : format(value))]),
    svgElement("path", { d: path }),
    svgElement("text", { x: LEFT, y: HEIGHT - 4 }, new Date(start).toLocaleTimeString()),
    svgElement("text", { x: WIDTH, y: HEIGHT - 4, "text-anchor": "end" }, new Date(end).toLocaleTimeString()));
  return createElement("figure", {}, createElement("figcaption", {}, title, createElement("strong", { className: "if-fresh" }, format(last))), svg);
}

/// One sample per refresh. The leader samples less often, and would miss a short dip that the banner has shown.
let observed = [];

/// Records that the state is unknown now.
export function recordGap() {
  if (observed.at(-1)?.FailureTolerance !== null) observed.push({ TimeUnixMs: Date.now(), FailureTolerance: null, LastContactMs: null });
}

export function showPlots(state, history) {
  const now = Date.now();
  const contacts = Object.values(state.Servers).filter(isVoter).map((server) => parseDurationMs(server.LastContact));
  observed.push({ TimeUnixMs: now, FailureTolerance: state.FailureTolerance, LastContactMs: Math.round(Math.max(0, ...contacts)) });
  observed = observed.filter((sample) => sample.TimeUnixMs > now - HOUR_MS && sample.TimeUnixMs <= now);
  // The leader's samples from its time as a follower have no failure tolerance, and another meaning of contact.
  const earlier = history.filter((sample) => sample.TimeUnixMs < observed[0].TimeUnixMs)
    .map((sample) => (sample.FailureTolerance === null ? { ...sample, LastContactMs: null } : sample));
  const samples = [...earlier, ...observed];
  const times = [...samples, ...history].map((sample) => sample.TimeUnixMs);
  const period = [Math.min(...times), Math.max(...times)];
  byId("plots").replaceChildren(
    plot("Failure tolerance", count, period, samples, (sample) => sample.FailureTolerance, true),
    plot("Last contact with the slowest voter", formatLatency, period, samples, (sample) => sample.LastContactMs, false),
    ...(history.some((sample) => sample.CommitIndex > 0) ? [plot("Commit index", count, period, history, (sample) => sample.CommitIndex, false)] : []));
}
