// The card that describes the current outage or the last failover. The balancer keeps the totals; see
// failover.go.

import { canPress } from "./buttons.js";
import { byId, setText } from "./dom.js";
import { formatDuration, formatGap, formatNumber, formatTime, pluralize } from "./format.js";
import { canSpareLeader, leaderNoun, model, requestNoun } from "./model.js";

// How long after the latest failure requests still count as failing, if none are waiting.
const failingMillis = 5000;

const unit = () => model.balancer.tcp ? "new connection" : "request";
const formatAge = millis => formatDuration(Math.floor(millis / 1000) * 1000);
const formatAgo = millis => `${formatAge(millis < 60000 ? millis : millis - millis % 60000)} ago`;

// renderFailover draws the card and returns a summary in a few words, or "" if it has no news.
export function renderFailover() {
  const { title = "Last failover", figure, sentences, summary = "", className = "" } = describe(model.state);
  byId("failover").className = `failover ${className}`;
  setText(byId("failover-title"), title);
  setText(byId("failover-figure"), figure);
  setText(byId("failover-text"), sentences.filter(Boolean).join(" "));
  return summary;
}

function describe(state) {
  if (!model.live) return { figure: "–", sentences: [model.problem !== "crowded" && "Unknown until the balancer responds."] };
  if (!state.leader || state.majorityLost) return describeOutage(state);
  if (state.failover?.node) return describeFailover(state, state.failover);

  return {
    figure: "None seen",
    sentences: [
      describeOrigin(state),
      canPress() && canSpareLeader(state) && `Kill the ${leaderNoun()} below and watch what happens to your requests.`,
    ],
  };
}

function describeOrigin(state) {
  const { started } = model.balancer;
  const age = state.at - started;
  const when = age < 12 * 3600 * 1000 ? `at ${formatTime(started)}` : formatAgo(age);
  return `This history starts when the balancer started, ${when}.`;
}

function describeOutage(state) {
  const card = { title: "Outage", className: "outage" };
  const outage = state.failover;
  if (!outage || outage.node) { // only the launcher knows so far
    return { ...card, figure: "Just started", sentences: ["The balancer has yet to notice it."] };
  }

  const age = state.at - outage.start;
  const atLeast = outage.unobserved || outage.last_seen || !outage.from ? "At least " : "";
  card.figure = age < 1000 ? "Just noticed" : atLeast + formatAge(age);

  const losses = describeLosses(outage);
  const origin = !outage.from && describeOrigin(state);
  const subject = model.balancer.tcp ? "New connections" : "Requests";
  if (losses && (state.waiting || state.at - outage.last_loss < failingMillis)) {
    const sentences = [`${subject} are failing. So far, ${losses}.`, origin];
    return { ...card, className: "outage failing", sentences, summary: `${requestNoun()}s are failing` };
  }

  const outlook = state.stand_in
    ? `${subject} go to ${state.stand_in} until there is a ${leaderNoun()}.`
    : `${subject} wait for a ${leaderNoun()}, and fail if none is found in time.`;
  return { ...card, sentences: [outlook, losses && `So far, ${losses}.`, origin] };
}

// describeLosses lists what went wrong for clients. An attempt that timed out is not necessarily a
// failed request, because the client may have retried it.
function describeLosses({ errors, refused, abandoned }) {
  return [
    errors && `${pluralize(errors, unit(), `${unit()}s`)} failed`,
    refused && `${pluralize(refused, "request was", "requests were")} refused`,
    abandoned && `${pluralize(abandoned, "attempt", "attempts")} timed out at the client`,
  ].filter(Boolean).join(", ");
}

function describeChange({ from, node }) {
  if (!from) return `${node} became the ${leaderNoun()}`;
  return from === node ? `${node} is the ${leaderNoun()} again` : `${node} took over from ${from}`;
}

function describeFailover(state, failover) {
  const { from, gap, max_gap: maxGap, slowest_write: slowest } = failover; // slowest is 0 without writes, and in TCP mode
  const change = describeChange(failover);
  const losses = describeLosses(failover);
  if (failover.unobserved) {
    const sentences = [`${change}.`, "The balancer was not running for some of that time, so it could not measure the failover."];
    return { figure: "Not measured", sentences: [...sentences, losses && `At least ${losses}.`] };
  }

  const age = state.at - failover.end;
  const longest = (from ? "" : "At least ") + formatDuration(Math.max(gap, slowest));
  const figure = maxGap > gap && slowest <= gap ? `Up to ${formatDuration(maxGap)}` : longest;
  const sentences = [
    `${change} (${age < 1000 ? "just now" : formatAgo(age)}).`,
    (gap || maxGap || !slowest) && `There was no ${leaderNoun()} for ${formatGap(failover)}.`,
    slowest && `The slowest write took ${formatDuration(slowest)}.`,
  ];
  if (!failover.settled) return { figure: "Measuring…", sentences: [sentences[0], losses && `So far, ${losses}.`] };

  const impact = [
    losses || `No ${unit()} failed`,
    failover.held && `${formatNumber(failover.held)} waited`,
    failover.replays && `writes were retried ${pluralize(failover.replays, "time", "times")}`,
  ];
  const idle = !losses && !failover.operations && !failover.held;
  sentences.push(idle ? `There were no ${unit()}s.` : `${impact.filter(Boolean).join(", ")}.`);
  return { figure, sentences, summary: `last failover ${figure.toLowerCase()}` };
}
