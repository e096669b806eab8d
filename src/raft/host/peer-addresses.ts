// Where one peer is dialled. The table of members is changed by a majority, and a majority needs
// addresses: so one that has moved is also looked for where the operator says, and where it or a
// third member has said in a hello (docs/decisions/110-addresses.md).
//
// Keeps: they are tried in turn, and one that has answered is tried again first; what a peer says
// is tried once each time that it says it, so that a wrong one costs nothing while the peer is
// down. Leaves to the hello who answers there.

import { formatAddress, type ListenAddress } from "../../base/index.ts";

export class PeerAddresses {
  /** Of the table of members. */
  known: ListenAddress;
  /** By the peer or a third member, and not tried yet. */
  said: ListenAddress | undefined;
  readonly #configured: ListenAddress | undefined;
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
    return !isSame(this.current, this.known);
  }

  /** It was not reached at the current one: configured, known, said, and round again. */
  fail(): void {
    const { said, known } = this;
    const configured = this.#configured;
    if (this.isElsewhere) {
      this.#other = this.#other === configured ? undefined : configured;
      return;
    }
    this.said = undefined;
    this.#other = said === undefined || isSame(said, known) ? configured : said;
  }
}

function isSame(one: ListenAddress, other: ListenAddress): boolean {
  return formatAddress(one) === formatAddress(other);
}
