// The base class of elements that manage their own children. `data-island` is the key of their source.

import { send } from "./connection.js";

export class Island extends HTMLElement {
  /** Called after the first page that has this element, and again after each reconnect, which restarts its source. */
  start() {}

  /** Called after each page, which may have changed this element's attributes. */
  updated() {}

  /** Called with the data of `Feed::emit`. */
  receive(_data) {}

  /** Sends a message to `Feed::receive`. */
  send(message) {
    send(this.dataset.island, message);
  }
}
