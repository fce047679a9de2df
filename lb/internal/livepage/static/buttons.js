// The buttons on a node's card.

import { element } from "./dom.js";
import { formatTime } from "./format.js";
import { model } from "./model.js";
import { isTokenCurrent, token } from "./token.js";

const commands = {
  pause: { label: "Pause", progress: "Pausing…", applies: node => !["down", "paused"].includes(node.fault?.kind) },
  partition: { label: "Cut off", progress: "Cutting it off…", applies: node => !node.fault || node.fault.kind === "slow" },
  kill: { label: "Kill", progress: "Killing…", applies: node => node.fault?.kind !== "down" },
  back: { label: "Bring back", progress: "Bringing it back…", applies: node => Boolean(node.fault) },
};

// Both are keyed by node name. Success needs no message, because the card shows the new state.
const pending = new Map(); // { command, controller }
const failures = new Map(); // { command, text }

export const hasButtons = () => Boolean(model.balancer.control && token());
export const canPress = () => hasButtons() && isTokenCurrent() && model.live && Boolean(model.state.launcher);

// abandonCommands stops waiting for a balancer that is not responding.
export function abandonCommands() {
  for (const { controller } of pending.values()) controller.abort();
}

export const forgetFailures = () => failures.clear();

// createButtons returns a node's row of buttons. onChange is called when a command starts or ends, with
// the button that was pressed.
export function createButtons(name, onChange) {
  const row = element("div", "buttons");
  for (const [command, { label }] of Object.entries(commands)) {
    const button = element("button", command, label);
    button.setAttribute("aria-label", `${label} ${name}`);
    button.onclick = async e => {
      // The page may have moved since the first half of a double click.
      if (e.detail > 1 || button.getAttribute("aria-disabled") === "true") return;

      const done = send(name, command);
      onChange(button);
      await done;
      onChange(button);
    };
    row.append(button);
  }
  return row;
}

// renderButtons enables the buttons that apply to node. The others stay in place and keep the focus,
// which they would lose if they were hidden or had the disabled attribute.
export function renderButtons(row, node) {
  row.hidden = !hasButtons();
  for (const button of row.children) {
    const command = button.className;
    const enabled = canPress() && !pending.has(node.name) && commands[command].applies(node);
    button.hidden = command === "partition" && !model.balancer.faults;
    button.setAttribute("aria-disabled", !enabled);
  }
}

// describeCommand returns the progress or failure of the latest command for node, or "". A failure is
// forgotten once the node has reached the intended state some other way.
export function describeCommand(node) {
  if (pending.has(node.name)) return commands[pending.get(node.name).command].progress;

  const failure = failures.get(node.name);
  if (!failure) return "";
  const resolved = !commands[failure.command].applies(node) && (failure.command !== "back" || node.state === "up");
  if (resolved) failures.delete(node.name);
  return resolved ? "" : failure.text;
}

export const hasFailure = node => failures.has(node.name);

async function send(name, command) {
  const controller = new AbortController();
  const seen = model.state.at;
  const fail = text => failures.set(name, { command, text: `${commands[command].label} at ${formatTime(seen)} ${text}` });
  pending.set(name, { command, controller });
  failures.delete(name);

  try {
    const response = await fetch(`nodes/${encodeURIComponent(name)}/${command}?seen=${seen}`, {
      method: "POST",
      headers: { Authorization: `Bearer ${token()}` },
      signal: controller.signal,
    });
    const { message } = await response.json();
    if (!response.ok) fail(`failed: ${message}`);
  } catch {
    fail("got no response from the balancer.");
  }
  pending.delete(name);
}
