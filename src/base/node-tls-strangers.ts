// The sockets of a TLS listener that have not logged in. OpenSSL goes through a whole read, whatever
// is done to its connection meanwhile: 2,400 KeyUpdates. So that a turn holds one such read and not one
// of each stranger, they can be left unread behind it (docs/decisions/164-floods.md).
//
// `pause` does not do that: a paused socket reads on until it has data, and KeyUpdates bring none.

import type net from "node:net";

/** Not documented. `reading` is what Node wants: it ends a socket that was started against that. */
type Handle = { readonly reading?: boolean; readStop(): number; readStart(): number };

export class Strangers {
  /** The oldest first, and so they are read behind a hold. */
  readonly #sockets = new Set<net.Socket>();

  /** The one below TLS. */
  add(socket: net.Socket): void {
    this.#sockets.add(socket);
  }

  delete(socket: net.Socket): void {
    this.#sockets.delete(socket);
  }

  /**
   * None is read in this turn or the next. The system tells first of what came during the flood, and
   * forgets that only when it has told it in vain: else each later flood would pass all who wait.
   */
  hold(): void {
    const held = [...this.#sockets];
    for (const socket of held) handleOf(socket)?.readStop();
    const release = (): void => {
      for (const handle of held.map(handleOf)) if (handle?.reading) handle.readStart();
    };
    setImmediate(() => setImmediate(release));
  }
}

/** Undefined where it is closed, or the runtime does not look as expected. */
function handleOf(socket: net.Socket): Handle | undefined {
  const handle = (socket as { _handle?: Handle | null })._handle;
  return typeof handle?.reading === "boolean" ? handle : undefined;
}
