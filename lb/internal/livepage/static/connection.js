// The event stream. It starts with the last few minutes of history. After that, there is a message
// every second, and an extra one whenever something changes.

import { maxSilence } from "./model.js";

// A hung balancer's kernel still accepts connections, so retrying more often would pile them up.
const reconnectMillis = 10000;
const refusedMillis = 2000;

// watch calls onHistory and onState with the balancer's messages. It calls onLoss with a problem (see
// model.js) as soon as the latest state may be out of date.
export function watch({ onHistory, onState, onLoss }) {
  let stream, silenceTimer, reconnectTimer;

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

  function connect() {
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

  // Browsers allow only six connections to an address, so streams in background tabs would block the
  // buttons and new tabs.
  function followVisibility() {
    stream?.close();
    clearTimeout(silenceTimer);
    clearTimeout(reconnectTimer);
    onLoss("connecting");
    if (!document.hidden) connect();
  }

  document.addEventListener("visibilitychange", followVisibility);
  followVisibility();
}
