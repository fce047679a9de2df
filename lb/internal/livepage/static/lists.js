// The lists of events and slow requests.

import { byId, element } from "./dom.js";
import { formatDuration, formatGap, formatReason, formatTime } from "./format.js";
import { describeLeader, leaderNoun, maxEvents, maxSlow, model } from "./model.js";

// resetLists shows the history that a new stream starts with.
export function resetLists(slowRequests) {
  // Once old events have been dropped, the list no longer reaches back to the start.
  const start = model.events.length < maxEvents ? [{ kind: "started", at: model.balancer.started }] : [];
  byId("events").replaceChildren(...[...start, ...model.events].map(eventItem).reverse());
  byId("slow").replaceChildren(...slowRequests.map(slowRequestItem).reverse());
  byId("slow-section").hidden = model.balancer.tcp;
}

// extendLists adds the news in a state.
export function extendLists(state) {
  prepend(byId("events"), (state.events ?? []).map(eventItem), maxEvents);
  prepend(byId("slow"), (state.slow ?? []).map(slowRequestItem), maxSlow);
}

function prepend(list, items, limit) {
  list.prepend(...items.reverse());
  while (list.children.length > limit) list.lastChild.remove();
}

function describeLeaderChange(event) {
  const term = event.term ? ` in term ${event.term}` : ""; // not all services have terms
  const gap = event.gap || event.max_gap ? `, after ${formatGap(event)} without a ${leaderNoun()}` : "";
  if (event.from && event.from !== event.node) return `${event.node} took over from ${event.from}${term}${gap}`;
  return `${describeLeader(event.node)}${event.from ? " again" : ""}${term}${gap}`;
}

function eventItem(event) {
  const fault = { paused: "is paused", cut_off: "is cut off" }[event.fault];
  const text = {
    leader: describeLeaderChange(event),
    silent: `${event.node} ${fault ?? "stopped responding"}`,
    down: `${event.node} ${fault ?? "is down"}`,
    stopped: `${event.node} was stopped`,
    up: `${event.node} is back`,
    joined: `${event.node} joined`,
    left: `${event.node} left`,
    started: "The balancer started, and its history starts here",
    stalled: `The balancer did not run for ${formatDuration(event.gap)}, and missed what happened in that time`,
  }[event.kind];

  const description = element("span", "", text);
  if (event.reason) description.append(element("br"), element("small", "", formatReason(event.reason)));
  return element("li", "", element("time", "", formatTime(event.at)), description);
}

// slowRequestItem returns a list item that breaks down where a slow request spent its time.
function slowRequestItem(request) {
  const formatNanos = ns => formatDuration(ns / 1e6);
  const tries = request.Tries ?? [];
  const steps = tries.map(t => `${t.Backend}: ${formatReason(t.Cause)}, after ${formatNanos(t.Took)}`);
  if (request.Held) steps.push(`waited ${formatNanos(request.Held)} for a backend`);
  const remainder = Math.max(0, request.Took - request.Held - tries.reduce((sum, t) => sum + t.Took, 0));
  steps.push(request.Note || `${request.Backend} returned ${request.Status} after ${formatNanos(remainder)}`);

  const description = element("span", "",
    element("b", "", formatNanos(request.Took)),
    ` ${request.Method} ${request.Path} `,
    element("small", "", request.ID, request.Trace ? ` ${request.Trace}` : ""),
    element("br"),
    element("small", "", steps.join("; ")));
  return element("li", "", element("time", "", formatTime(new Date(request.Start))), description);
}
