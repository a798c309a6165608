// The client of the HTTP API.

const REQUEST_TIMEOUT_MS = 10000;

/// An error response. Any other error from `request` means that no complete response arrived.
export class HttpError extends Error {
  constructor(status, headers, body) {
    // The error pages of proxies are markup, and say no more than their status.
    super(body.trim() && !headers.get("Content-Type")?.includes("html") ? body.trim() : `HTTP status ${status}`);
    this.status = status;
    this.denied = status === 401 || status === 403;
    // A request from a foreign origin gets 403 too, and no token helps with that.
    this.needsToken = status === 401 || (status === 403 && this.message.includes("token"));
    // A 5xx response may come from a proxy that lost the server's response.
    this.outcomeUnknown = headers.get("X-Autopilot-Outcome") === "unknown" || (status >= 500 && !headers.has("X-Autopilot-Not-Applied"));
  }
}

let token = "";

export const hasToken = () => token !== "";

export function setToken(value) {
  token = value;
}

/// Returns the response body. `accept` is an error status whose body is a regular result.
export async function request(method, path, parameters = {}, { timeout = REQUEST_TIMEOUT_MS, accept } = {}) {
  // fetch rejects such a header with the same error as a network failure.
  if (/[^ -~]/.test(token)) throw new HttpError(401, new Headers(), "The token contains invalid characters.");
  // Only a page of the same origin can set X-Requested-With. The server relies on that when a proxy rewrites Host.
  const headers = { "X-Requested-With": "autopilot", ...(token && { "X-Consul-Token": token }) };
  // Relative, because a proxy may serve the agent under a sub-path. fetch rejects a base URL with credentials.
  const url = new URL(`../v1/${path}?${new URLSearchParams(parameters)}`, location.origin + location.pathname).href;
  const response = await fetch(url, { method, headers, cache: "no-store", signal: AbortSignal.timeout(timeout) });
  const body = await response.text();
  if (!response.ok && response.status !== accept) throw new HttpError(response.status, response.headers, body);
  return body;
}

export const get = async (path, parameters, options) => JSON.parse(await request("GET", path, parameters, options));
