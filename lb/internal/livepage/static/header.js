// The headline, the tab's title, and advice on what to do next.

import { byId, element, setContent, setText } from "./dom.js";
import { formatNumber, formatTime, pluralize } from "./format.js";
import { describeLeader, isUnreachable, leaderNoun, model, nodeNoun, requestNoun } from "./model.js";

const recentMillis = 10000;

// renderHeader draws the header. failoverSummary is a few words for when it is scrolled out of view.
export function renderHeader(failoverSummary) {
  const { headline, sentences, advice } = model.live ? describeCluster(model.state) : describeProblem(model.state);

  document.body.classList.toggle("disconnected", !model.live);
  document.body.classList.toggle("trouble", model.live && !model.state.leader);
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
  const sentences = [`${describeServing(state)}.`];
  if (state.majorityLost) {
    sentences.push(`The cluster needs a majority: ${state.majority} of its ${pluralize(state.voters, "voter", "voters")}.`);
  }
  if (state.leader) {
    if (state.term) sentences.push(`Term ${formatNumber(state.term)}.`);
    sentences.push(...describeRecentErrors(state));
  } else {
    const unit = requestNoun();
    sentences.push(`${pluralize(state.waiting, `${unit} is`, `${unit}s are`)} waiting for a new ${leaderNoun()}.`);
  }
  if (state.draining) sentences.push("The balancer is draining.");

  const headline = state.leader ? describeLeader(state.leader) : `No ${leaderNoun()}`;
  return { headline, sentences, advice: adviseOnFaults(state) };
}

function describeServing(state) {
  const up = state.nodes.filter(n => n.state === "up").length;
  const total = state.nodes.length;
  if (!up) return `No ${nodeNoun()}s are serving`;
  if (total === 1) return `The ${nodeNoun()} is serving`;

  const quantity = up < total ? `${up} of ${total}` : total === 2 ? "Both" : `All ${total}`;
  return `${quantity} ${nodeNoun()}s are serving`;
}

// describeRecentErrors returns a sentence if requests have just failed, which a leader does not rule out.
function describeRecentErrors(state) {
  const errors = model.samples.filter(s => s.at > state.at - recentMillis).reduce((sum, s) => sum + s.errors, 0);
  return errors ? [`${pluralize(errors, requestNoun(), `${requestNoun()}s`)} failed in the last ${recentMillis / 1000} s.`] : [];
}

// adviseOnFaults says how to bring back one of the nodes that are unreachable, if there are any.
function adviseOnFaults(state) {
  const unreachable = state.nodes.filter(isUnreachable);
  const node = unreachable.find(n => n.fault);
  if (node) {
    const commands = node.fault.undo.map(action => `${state.launcher.command} ${action} ${node.name}`);
    return [`To bring ${node.name} back, run `, element("code", "", commands.join(" && "))];
  }

  if (state.leader || !unreachable.length) return [];
  return [`Check that the ${nodeNoun()}s that are down are running, and that the balancer can reach them.`];
}
