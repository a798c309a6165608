// Builds elements and formats values. Text from a server is always set as text, never as markup.

export const HOUR_MS = 3600 * 1000;

export const byId = (id) => document.getElementById(id);

export function createElement(tag, properties, ...children) {
  const element = document.createElement(tag);
  Object.assign(element, properties);
  element.append(...children.filter((part) => part));
  return element;
}

/// Leaves unchanged text alone, so that a selection survives and screen readers do not repeat it.
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const UNITS_MS = { h: HOUR_MS, m: 60000, s: 1000, ms: 1, "µs": 0.001 };

/// Parses a Go duration such as "3m12.5s".
export const parseDurationMs = (duration) =>
  [...duration.matchAll(/([\d.]+)([a-zµ]+)/g)].reduce((sum, [, count, unit]) => sum + count * (UNITS_MS[unit] ?? 0), 0);

/// Formats milliseconds as "12s", "3m" or "1h 59m".
export function formatDuration(ms) {
  const seconds = Math.round(ms / 1000), minutes = Math.round(seconds / 60);
  if (seconds < 60) return `${seconds}s`;
  if (minutes < 60) return `${minutes}m`;
  return `${Math.floor(minutes / 60)}h${minutes % 60 ? ` ${minutes % 60}m` : ""}`;
}

const digits = new Intl.NumberFormat(undefined, { maximumSignificantDigits: 3 });

/// Formats milliseconds as "0.4 ms", "170 ms" or "5.04 s".
export const formatLatency = (ms) => (ms < 999.5 ? `${digits.format(Math.round(ms * 10) / 10)} ms` : `${digits.format(ms / 1000)} s`);

/// Starts a stopwatch. It reads both clocks: the monotonic one may stop during suspend, and the wall clock may be set back.
export function stopwatch() {
  const [wall, monotonic] = [Date.now(), performance.now()];
  return () => Math.max(Date.now() - wall, performance.now() - monotonic);
}

export const nameOf = (server) => server.Name || server.ID;

export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/// Describes an operator override, as in "Cordoned by alice: new kernel".
export const describeOverride = (what, override) => `${what} by ${override.By}${override.Why ? `: ${override.Why}` : ""}`;

export function describeMaintenance(override) {
  const [start, end] = [parseDurationMs(override.StartsIn), parseDurationMs(override.Left)];
  return start > 0
    ? `${describeOverride("Maintenance scheduled", override)} (starts in ${formatDuration(start)}, lasts ${formatDuration(end - start)})`
    : `${describeOverride("In maintenance", override)} (${formatDuration(end)} left)`;
}
