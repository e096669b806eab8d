// Where one peer is dialled. The table of members is changed by a majority, and a majority needs
// addresses: so one that has moved is also looked for where the operator says, and where it has said
// itself when it dialled us (docs/decisions/110-addresses.md).
//
// Keeps: an address that has answered is tried again first; what a peer says is tried once each time
// that it says it, so that a wrong one costs nothing while the peer is down. Leaves to the hello who
// answers there.

import { formatAddress, type ListenAddress } from "../../base/index.ts";

export class PeerAddresses {
  /** Of the table of members. */
  known: ListenAddress;
  readonly #configured: ListenAddress | undefined;
  #said: ListenAddress | undefined;
  /** Undefined: the known one, whichever that is by then. */
  #other: ListenAddress | undefined;

  constructor(known: ListenAddress, configured: ListenAddress | undefined) {
    this.known = known;
    this.#configured = configured;
    this.#other = configured;
  }

  /** Where it is dialled now. */
  get current(): ListenAddress {
    return this.#other ?? this.known;
  }

  get isElsewhere(): boolean {
    return !this.#isAt(this.known);
  }

  /** The peer says that it is reached there. */
  hear(address: ListenAddress | undefined): void {
    this.#said = address;
  }

  /** It was not reached at the current one. */
  fail(): void {
    const said = this.#said;
    this.#said = undefined;
    if (said !== undefined && !this.#isAt(said)) this.#other = said;
    else this.#other = this.isElsewhere ? undefined : this.#configured;
  }

  #isAt(address: ListenAddress): boolean {
    return formatAddress(address) === formatAddress(this.current);
  }
}
