// The node cards and the notes around them. A card's elements are reused, and everything above its
// buttons has a fixed height, so that a button never moves or loses the focus.

import { createButtons, describeCommand, hasButtons, hasFailure, renderButtons } from "./buttons.js";
import { byId, element, setContent, setText } from "./dom.js";
import { formatCause, formatNumber, formatRate, formatReason } from "./format.js";
import { isUnreachable, model, nodeNoun, roleLabel } from "./model.js";
import { isTokenCurrent } from "./token.js";

const stateLabels = {
  unchecked: "Not checked yet",
  down: "Down",
  paused: "Paused",
  cut_off: "Cut off",
  unready: "Not ready",
  suspect: "Not ready",
  deposed: "Stale leader",
  drained: "Drained",
  hangs: "Stalled",
};
const cards = new Map();

const bold = text => element("b", "", text);
const code = text => element("code", "", text);

export function renderNodes() {
  if (!model.state) return;
  setText(byId("nodes-title"), nodeNoun() === "node" ? "Nodes" : "Backends");
  setContent(byId("routing"), ...describeRouting());
  setContent(byId("hint"), ...describeLauncher());

  const { nodes } = model.state;
  for (const [name, card] of cards) {
    if (!nodes.some(n => n.name === name)) {
      card.item.remove();
      cards.delete(name);
    }
  }

  const list = byId("nodes");
  nodes.forEach((node, i) => {
    if (!cards.has(node.name)) cards.set(node.name, createCard(node.name));
    const card = cards.get(node.name);
    if (list.children[i] !== card.item) list.insertBefore(card.item, list.children[i] ?? null);
    renderCard(card, node);
  });
}

// describeRouting says where clients connect and where their requests go.
function describeRouting() {
  const { clients, https, tcp } = model.balancer;
  const wildcard = clients.match(/^(?:0\.0\.0\.0|\[::\]):(\d+)$/);
  const scheme = tcp ? "" : https ? "https://" : "http://";
  const address = wildcard ? ["port ", code(wildcard[1]), " on the balancer's host"] : [code(scheme + clients)];

  if (tcp) return ["Clients reach the primary at ", ...address, "."];
  const readers = nodeNoun() === "node" ? "all nodes" : "every backend that is ready for them";
  return ["Clients connect to ", ...address, `. Writes go to the leader, and reads to ${readers}.`];
}

function describeLauncher() {
  const { launcher } = model.state;
  if (!model.balancer.control || !model.live) return [];
  if (!launcher) return ["dengine-up is not responding, so the buttons are unavailable."];

  const load = ["To start a load, run ", code(launcher.load)];
  if (isTokenCurrent()) return load;

  const purpose = hasButtons()
    ? "This tab's link is from an earlier run of dengine-up. To use the buttons"
    : "For buttons that kill and pause nodes";
  return [...load, element("br"), ` ${purpose}, open the link from `, code(`${launcher.command} status`)];
}

function createCard(name) {
  const card = {
    item: element("li", "node"),
    badge: element("span", "badge"),
    lines: [element("p", "activity"), element("p")],
    status: element("p", "status"),
    buttons: createButtons(name, button => {
      renderNodes();
      if (isOnScreen(button)) card.item.scrollIntoView({ block: "nearest" });
    }),
  };
  card.badge.setAttribute("role", "status");
  card.status.setAttribute("role", "status");
  card.item.append(element("h3", "", name, card.badge), ...card.lines, card.buttons, card.status);
  return card;
}

// isOnScreen reports whether el is in view. If not, the user has moved on, and we must not scroll back.
function isOnScreen(el) {
  const { top, bottom } = el.getBoundingClientRect();
  return bottom > 0 && top < innerHeight;
}

function renderCard(card, node) {
  const { className, badge, lines = [], reason = "" } = describeNode(node);
  card.item.className = `node ${className}`;
  setText(card.badge, badge);
  card.lines.forEach((line, i) => setContent(line, ...lines[i] ?? []));
  setText(card.status, describeCommand(node) || reason);
  card.status.title = reason;
  card.status.classList.toggle("failure", hasFailure(node));
  card.lines[1].hidden = nodeNoun() !== "node"; // other services have no log
  renderButtons(card.buttons, node);
}

function describeNode(node) {
  if (!model.live) return { className: "unknown", badge: "Unknown" };

  if (isUnreachable(node)) {
    const cause = formatCause(node.reason ?? "");
    const className = node.state === "down" ? "down" : "unready";
    const badge = stateLabels[node.state];
    return node.fault ? { className, badge, lines: [[node.fault.detail]] } : { className, badge, reason: cause };
  }

  const up = node.state === "up";
  return {
    className: node.leads ? "leader" : up ? "" : "unready",
    badge: node.leads || up ? roleLabel(node.role) : stateLabels[node.state] ?? node.state,
    lines: [describeLoad(node), describeLog(node)],
    reason: node.reason ? formatReason(node.reason) : node.fault?.detail,
  };
}

function describeLog(node) {
  if (!node.applied) return [];
  const index = ["Log index ", bold(formatNumber(node.applied))];
  if (!model.state.leader) return index; // the missing nodes may be further ahead
  if (!model.state.polled) return index; // the reports are of different ages

  // Under load, a node always has a few entries to apply.
  const tolerance = 20 + model.state.log_rate / 10;
  if (node.lag > tolerance) return [...index, `, ${formatNumber(node.lag)} behind`];

  // A node that is not ready may not know how far the leader has got.
  return node.leads || ["up", "drained"].includes(node.state) ? [...index, ", up to date"] : index;
}

function describeLoad(node) {
  if (model.balancer.tcp) return [bold(formatNumber(node.streams)), node.streams === 1 ? " open connection" : " open connections"];

  const sample = model.samples.at(-1);
  if (!sample || !node.served) return [];
  const [reads, writes] = node.served.map(count => bold(formatRate(count, sample)));
  return [reads, " reads/s, ", writes, " writes/s"];
}
