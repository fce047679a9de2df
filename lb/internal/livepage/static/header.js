// The headline, the tab's title, and advice on what to do next.

import { hasButtons } from "./buttons.js";
import { byId, element, setContent, setText } from "./dom.js";
import { formatNumber, formatTime, pluralize } from "./format.js";
import { describeLeader, isUnreachable, leaderNoun, model, nodeNoun, requestNoun } from "./model.js";

const recentMillis = 10000;

// renderHeader draws the header. failoverSummary is a few words for when it is scrolled out of view.
export function renderHeader(failoverSummary) {
  const { headline, sentences, advice } = model.live ? describeCluster(model.state) : describeProblem(model.state);

  document.body.classList.toggle("disconnected", !model.live);
  document.body.classList.toggle("trouble", model.live && (!model.state.leader || model.state.majorityLost));
  document.body.classList.toggle("has-buttons", hasButtons());
  document.title = document.hidden ? "dengine" : `${headline} – dengine`; // a hidden tab gets no updates

  setText(byId("version"), model.balancer.version === "unknown" ? "" : model.balancer.version ?? "");
  setText(byId("headline"), headline);
  setText(byId("subline"), sentences.join(" "));
  setContent(byId("advice"), ...advice);
  setText(byId("glance"), failoverSummary ? `${headline} · ${failoverSummary}` : headline);
}

new IntersectionObserver(entries => byId("glance").hidden = entries.at(-1).isIntersecting, { threshold: 0.9 })
  .observe(byId("headline"));

// describeProblem explains why the state of the cluster is unknown. last is the last known state, if any.
function describeProblem(last) {
  if (model.problem === "connecting") return { headline: "Connecting…", sentences: ["Waiting for the balancer."], advice: [] };
  if (model.problem === "crowded") {
    const sentences = ["Your browser can show this page in only five windows at once.", "Close one of them, and this one will connect."];
    return { headline: "Too many windows", sentences, advice: [] };
  }

  const refused = model.problem === "refused";
  const sentences = [
    refused ? "The balancer refused the connection, perhaps because too many tabs are open." : "The balancer is not responding.",
    last ? `The last update was at ${formatTime(last.at)}.` : "",
    "This page will reconnect automatically.",
  ];
  const advice = last?.launcher && !refused ? ["To find out why, run ", element("code", "", `${last.launcher.command} status`)] : [];
  return { headline: "No connection", sentences, advice };
}

function describeCluster(state) {
  const sentences = [`${state.majorityLost ? describeMinority(state) : describeServing(state)}.`];
  const hasLeader = state.leader && !state.majorityLost;
  if (hasLeader) {
    if (state.term) sentences.push(`Term ${formatNumber(state.term)}.`);
    sentences.push(...describeRecentErrors(state));
  } else if (!state.stand_in) {
    const unit = requestNoun();
    sentences.push(`${pluralize(state.waiting, `${unit} is`, `${unit}s are`)} waiting for a new ${leaderNoun()}.`);
  }
  if (state.stand_in) sentences.push(`${state.stand_in} stands in for the ${leaderNoun()}, which is unreachable.`);
  if (state.draining) sentences.push("The balancer is draining.");

  const headline = hasLeader ? describeLeader(state.leader) : `No ${state.majorityLost ? "majority" : leaderNoun()}`;
  return { headline, sentences, advice: adviseOnFaults(state) };
}

function describeMinority({ voters, responding, nodes }) {
  // Unless the launcher says that a node has stopped, it may merely be unreachable.
  const areStopped = nodes.filter(isUnreachable).every(n => ["down", "paused"].includes(n.fault?.kind));
  const verb = areStopped ? "running" : "responding";
  if (!voters) return `No nodes are ${verb}, but the cluster needs a majority`;
  if (voters === 1) return `The only voter is not ${verb}`;
  return `${responding} of ${voters} voters ${responding === 1 ? "is" : "are"} ${verb}, but the cluster needs a majority`;
}

function describeServing(state) {
  const up = state.nodes.filter(n => n.state === "up").length;
  const total = state.nodes.length;
  if (!up) return `No ${nodeNoun()}s are serving`;
  if (total === 1) return `The ${nodeNoun()} is serving`;

  const quantity = up < total ? `${up} of ${total}` : total === 2 ? "Both" : `All ${total}`;
  return `${quantity} ${nodeNoun()}s are serving`;
}

// describeRecentErrors returns sentences about requests that have just failed or been refused, which a leader
// does not rule out.
function describeRecentErrors(state) {
  const recent = model.samples.filter(s => s.at > state.at - recentMillis);
  const [errors, refused] = ["errors", "refused"].map(field => recent.reduce((sum, s) => sum + s[field], 0));
  const period = `in the last ${recentMillis / 1000} s`;
  return [
    errors && `${pluralize(errors, requestNoun(), `${requestNoun()}s`)} failed ${period}.`,
    refused && `${pluralize(refused, "request was", "requests were")} refused ${period}, most recently with status ${recent.at(-1).refusal}.`,
  ].filter(Boolean);
}

// adviseOnFaults says how to bring back one of the nodes that are unreachable, if there are any.
function adviseOnFaults(state) {
  const unreachable = state.nodes.filter(isUnreachable);
  const node = unreachable.find(n => n.fault);
  if (node) {
    const commands = node.fault.undo.map(action => `${state.launcher.command} ${action} ${node.name}`);
    const byCommand = element("span", "by-command", "run ", element("code", "", commands.join(" && ")));
    return [`To bring ${node.name} back, `, element("span", "by-button", "press its Bring back button."), byCommand];
  }

  if (state.leader || !unreachable.length) return [];
  return [`Check that the ${nodeNoun()}s that are down are running, and that the balancer can reach them.`];
}
