// The event stream. It starts with the last few minutes of history. After that, there is a message
// every second, and an extra one whenever something changes.

import { maxSilence } from "./model.js";

// A hung balancer's kernel still accepts connections, so retrying more often would pile them up.
const reconnectMillis = 10000;
const refusedMillis = 2000;

// Browsers allow only six connections to an address, and the buttons need one of them.
const maxStreams = 5;

// takeSlot reserves one of the streams that all windows share. It returns a function that frees it, or null
// if all are taken. Locks need localhost or HTTPS, but a page without either has no buttons.
async function takeSlot() {
  if (!navigator.locks) return () => {};

  for (let i = 0; i < maxStreams; i++) {
    const free = await new Promise(resolve => {
      navigator.locks.request(`stream ${i}`, { ifAvailable: true }, lock => lock ? new Promise(resolve) : resolve(null));
    });
    if (free) return free;
  }
  return null;
}

// watch calls onHistory and onState with the balancer's messages. It calls onLoss with a problem (see
// model.js) as soon as the latest state may be out of date.
export function watch({ onHistory, onState, onLoss }) {
  let stream, silenceTimer, reconnectTimer, freeSlot;
  let attempt = 0; // increases with each change of visibility, which cancels a wait for a slot

  function reconnectIn(millis) {
    clearTimeout(reconnectTimer);
    reconnectTimer = setTimeout(connect, millis);
  }

  // A hung balancer or a dead network causes no error, only silence.
  function expectMessage() {
    clearTimeout(silenceTimer);
    silenceTimer = setTimeout(() => onLoss("silent"), maxSilence);
    reconnectIn(reconnectMillis);
  }

  async function connect() {
    if (!freeSlot) {
      const ours = attempt;
      const free = await takeSlot();
      if (ours !== attempt) return free?.();
      freeSlot = free;
    }
    if (!freeSlot) {
      reconnectIn(refusedMillis);
      return onLoss("crowded");
    }

    stream?.close();
    stream = new EventSource("events");
    expectMessage();

    stream.addEventListener("history", e => onHistory(JSON.parse(e.data)));
    stream.onmessage = e => {
      expectMessage();
      onState(JSON.parse(e.data));
    };
    stream.onerror = () => {
      // The browser reconnects by itself, unless the balancer rejected the stream.
      const refused = stream.readyState === EventSource.CLOSED;
      if (refused) reconnectIn(refusedMillis);
      onLoss(refused ? "refused" : "silent");
    };
  }

  // Background tabs leave their streams to the visible ones.
  function followVisibility() {
    attempt++;
    stream?.close();
    freeSlot?.();
    freeSlot = null;
    clearTimeout(silenceTimer);
    clearTimeout(reconnectTimer);
    onLoss("connecting");
    if (!document.hidden) connect();
  }

  document.addEventListener("visibilitychange", followVisibility);
  followVisibility();
}
