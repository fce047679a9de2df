// What the page knows, and the words for it. The balancer's messages are defined in history.go and
// viewer.go.

// These limits match the ones in history.go and livepage.go.
export const historyMillis = 5 * 60 * 1000;
export const maxEvents = 50;
export const maxSlow = 20;
export const maxSilence = 3000;

export const model = {
  balancer: {}, // the history message, which also describes the balancer
  samples: [],
  events: [],
  state: null, // the most recent state that was current when it arrived

  // Nothing in state may be presented as current unless live is true. Otherwise, problem says why:
  // "connecting", "silent", "refused" or "crowded".
  live: false,
  problem: "connecting",
};

// startHistory replaces everything that is known, because the balancer may have restarted.
export function startHistory(message) {
  if (message.started !== model.balancer.started) model.state = null;
  model.balancer = message;
  model.samples = message.samples ?? [];
  model.events = message.events ?? [];
}

export function addState(state) {
  if (state.sample) model.samples = [...model.samples.filter(s => s.at > state.at - historyMillis), state.sample];
  model.events = [...model.events, ...state.events ?? []].slice(-maxEvents);

  if (state.outdated) {
    loseState("connecting");
    return;
  }
  model.state = withFaults(state);
  model.live = true;
}

export function loseState(problem) {
  model.live = false;
  model.problem = problem;
}

// withFaults corrects a state with what the launcher knows, which health checks notice later and
// cannot explain.
function withFaults(state) {
  const faults = new Map(Object.entries(state.launcher?.faults ?? {}));
  const nodes = (state.nodes ?? []).map(node => {
    const fault = faults.get(node.name);
    const reachable = fault ? fault.kind === "slow" : true;
    return reachable ? { ...node, fault } : { ...node, fault, state: fault.kind, leads: false };
  });
  const leader = nodes.find(n => n.leads)?.name ?? "";

  // A leader takes a moment to notice that it has lost its majority. Without a launcher, it may instead
  // be the balancer that cannot reach the other nodes.
  const majority = Math.floor(state.voters / 2) + 1;
  const responding = nodes.filter(n => !isUnreachable(n) && isVoter(n)).length;

  // A new balancer does not know the number of voters until a node responds.
  const isMinority = state.voters ? responding < majority : state.kind === "dengine" && nodes.length > 0 && nodes.every(isUnreachable);
  const majorityLost = isMinority && (!leader || faults.size > 0);
  return { ...state, nodes, leader, responding, majorityLost };
}

// canSpareLeader reports whether a majority would still be serving without the leader.
export function canSpareLeader(state) {
  const serving = state.nodes.filter(n => n.state === "up" && isVoter(n) && !n.leads).length;
  return serving > (state.voters || state.nodes.length) / 2;
}

const isVoter = node => !["learner", "stopped"].includes(node.role);
export const isUnreachable = node => ["down", "paused", "cut_off"].includes(node.state);

// Terminology, which depends on the kind of service.

export const leaderNoun = () => model.balancer.tcp ? "primary" : "leader";
export const nodeNoun = () => model.state?.kind === "dengine" ? "node" : "backend";
export const requestNoun = () => model.balancer.tcp ? "connection" : "request";
export const describeLeader = name => `${name} is the ${leaderNoun()}`;

export function roleLabel(role) {
  if (model.balancer.tcp) return { leader: "Primary", follower: "Replica" }[role] ?? "";
  return role.charAt(0).toUpperCase() + role.slice(1);
}
