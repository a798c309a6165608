// The buttons on a server's card: cordon, drain and safe-to-stop.

import { HttpError, request } from "./api.js";
import { byId, nameOf } from "./format.js";

const CONSEQUENCES = {
  cordon: "Autopilot will not promote it or transfer leadership to it.",
  drain: "Autopilot will transfer leadership away from it and demote it.",
  "safe-to-stop": "If the answer is yes, other checks count it as down until it restarts or the approval expires.",
};

/// Resolves to the reason that the operator entered, or to null if the operator cancels.
function confirm(title, consequence) {
  const dialog = byId("confirm");
  byId("confirm-title").textContent = title;
  byId("consequence").textContent = consequence;
  byId("why").value = "";
  dialog.showModal();
  return new Promise((resolve) => {
    const close = (why) => { resolve(why); dialog.close(); };
    dialog.firstElementChild.onsubmit = (event) => { event.preventDefault(); close(byId("why").value); };
    dialog.oncancel = byId("cancel").onclick = () => close(null);
  });
}

function failure(error, action, name) {
  if (error instanceof HttpError && !error.outcomeUnknown) return `Not done: ${error.message}`;
  const cause = error instanceof HttpError ? error.message : "no valid response from the server";
  return action === "safe-to-stop"
    ? `Outcome unknown: do not stop ${name} yet, and check again (${cause}).`
    : `Outcome unknown: the change may have been made. Check ${name} before you retry (${cause}).`;
}

/// Performs an action and shows its result. Returns whether a token with more permissions is needed.
export async function perform({ label, method, action, server }) {
  const name = nameOf(server);
  const isCheck = action === "safe-to-stop";
  const why = method === "DELETE" ? "" : await confirm(isCheck ? `Is ${name} safe to stop?` : `${label} ${name}?`, CONSEQUENCES[action]);
  if (why === null) return false;
  const show = (text) => { byId("answer").textContent = text; };
  show("Waiting for the response…");
  try {
    const body = JSON.parse(await request(method, `operator/autopilot/${action}`, { server: server.ID, why }, isCheck ? { accept: 409 } : {}));
    if (!isCheck) show(`${label === "Drain" ? "Draining" : `${label}ed`} ${name}.`);
    else if (body.Safe) show(`${name} is safe to stop.`);
    else show(`${name} is not safe to stop: ${body.Reasons.map((reason) => reason.Text).join("; ")}`);
    return false;
  } catch (error) {
    show(failure(error, action, name));
    return error instanceof HttpError && error.needsToken;
  }
}
