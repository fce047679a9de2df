// The token for the buttons, which is the fragment of the URL that dengine-up prints. The balancer sends
// its hash, so the page can tell it from any other fragment, and from the token of an earlier run.

import { model } from "./model.js";

let fragment = null; // { token, hash }

const savedToken = () => JSON.parse(sessionStorage.getItem("buttons"));

export const token = () => savedToken()?.token;
export const isTokenCurrent = () => Boolean(token()) && savedToken().hash === model.balancer.token_hash;

// adoptToken moves the fragment out of the URL and into the tab's storage, if it is the balancer's token. It
// reports whether it was.
export function adoptToken() {
  if (!fragment || fragment.hash !== model.balancer.token_hash) return false;

  sessionStorage.setItem("buttons", JSON.stringify(fragment));
  history.replaceState(null, "", location.pathname);
  fragment = null;
  return true;
}

// watchToken reads the fragment, now and whenever the user opens another link in this tab.
export function watchToken(onChange) {
  async function read() {
    const token = location.hash.slice(1);
    if (!token || !crypto.subtle) return; // hashing needs localhost or HTTPS, and so do the buttons

    const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(token));
    fragment = { token, hash: btoa(String.fromCharCode(...new Uint8Array(digest))) };
    if (adoptToken()) onChange();
  }

  addEventListener("hashchange", read);
  read();
}
