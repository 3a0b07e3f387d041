// A shared worker that holds the token in memory while a tab reloads, so that the token never has to be stored.
// Its URL has no version, because tabs reload when the agent is upgraded. Browsers cache it, so a changed protocol needs a new name.
"use strict";

(() => {
  /** Time for which the token waits for the next page. */
  const HANDOVER_MS = 10_000;
  let token = "";
  let timer = 0;

  addEventListener("connect", (event) => {
    const [port] = /** @type {MessageEvent} */ (event).ports;
    port.postMessage(token);
    port.onmessage = ({ data }) => {
      token = data;
      clearTimeout(timer);
      timer = setTimeout(() => (token = ""), HANDOVER_MS);
    };
  });
})();
