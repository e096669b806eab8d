// A rate as a bucket of tokens that may go into debt: what has come is always taken, and whoever
// brought it waits until the debt is paid. So no message is refused for its rate, and a large one
// passes like many small ones. Others wait for the debt of a shared rate too, so one read takes
// little of that.

/** Of a shared rate one read takes so many milliseconds' worth: what a client costs the others. */
const shareMs = 100;

export class Rate {
  readonly #perMs: number;
  readonly #burst: number;
  #tokens: number;
  #atMs: number;

  /** `perS` tokens come in a second; as many may be saved up. */
  constructor(perS: number, nowMs: number) {
    this.#perMs = perS / 1000;
    this.#burst = Math.max(1, perS);
    this.#tokens = this.#burst;
    this.#atMs = nowMs;
  }

  /** What one read may take where others share it; 1 at least. */
  get share(): number {
    return Math.ceil(this.#perMs * shareMs);
  }

  /** Takes tokens; the result is how long to wait before more is taken, 0 for not at all. */
  charge(amount: number, nowMs: number): number {
    this.#refill(nowMs);
    this.#tokens -= amount;
    return this.#tokens >= 0 ? 0 : Math.ceil(-this.#tokens / this.#perMs);
  }

  /** Takes a token if there is one. */
  take(nowMs: number): boolean {
    this.#refill(nowMs);
    if (this.#tokens < 1) return false;
    this.#tokens--;
    return true;
  }

  /** Until `take` has one. */
  waitMs(nowMs: number): number {
    this.#refill(nowMs);
    return this.#tokens >= 1 ? 0 : Math.ceil((1 - this.#tokens) / this.#perMs);
  }

  /** What `former`, a rate like this one, has spent is spent here too; of a debt `debtMax`. */
  inherit(former: Rate, nowMs: number, debtMax = Infinity): void {
    former.#refill(nowMs);
    this.charge(former.#burst + Math.min(-former.#tokens, debtMax), nowMs);
  }

  #refill(nowMs: number): void {
    const gained = Math.max(0, nowMs - this.#atMs) * this.#perMs;
    this.#tokens = Math.min(this.#burst, this.#tokens + gained);
    this.#atMs = nowMs;
  }
}

/** Undefined: no limit, which costs nothing. */
export function createRate(perS: number, nowMs: number): Rate | undefined {
  return Number.isFinite(perS) ? new Rate(perS, nowMs) : undefined;
}

type Rates = readonly [own?: Rate | undefined, ...shared: Array<Rate | undefined>];

/** What a client's traffic is charged to: its own rates, its address's, the broker's. */
export class Traffic {
  readonly isLimited: boolean;
  /** Of one read; infinite where no rate is shared. */
  readonly messagesMax: number;
  readonly bytesMax: number;
  readonly #messages: readonly Rate[];
  readonly #bytes: readonly Rate[];
  #paidBytes = 0;

  constructor(messages: Rates, bytes: Rates) {
    this.messagesMax = leastShare(messages);
    this.bytesMax = leastShare(bytes);
    this.#messages = messages.filter((rate) => rate !== undefined);
    this.#bytes = bytes.filter((rate) => rate !== undefined);
    this.isLimited = this.#messages.length + this.#bytes.length > 0;
  }

  /** How long the client is not to be read. Acks and pings wait for nobody's messages. */
  charge(messages: number, bytes: number, nowMs: number): number {
    const paidBytes = Math.min(bytes, this.#paidBytes);
    this.#paidBytes -= paidBytes;
    const waitMs = chargeAll(this.#bytes, bytes - paidBytes, nowMs);
    return messages === 0 ? waitMs : Math.max(waitMs, chargeAll(this.#messages, messages, nowMs));
  }

  /** So many bytes were charged when they came, and are yet to be read. */
  notePaid(bytes: number): void {
    if (this.isLimited) this.#paidBytes += bytes;
  }

  /** Until no rate is in debt. */
  owedMs(nowMs: number): number {
    return Math.max(chargeAll(this.#bytes, 0, nowMs), chargeAll(this.#messages, 0, nowMs));
  }
}

function leastShare(rates: Rates): number {
  let least = Infinity;
  for (let at = 1; at < rates.length; at++) least = Math.min(least, rates[at]?.share ?? least);
  return least;
}

/** The longest wait. */
function chargeAll(rates: readonly Rate[], amount: number, nowMs: number): number {
  let waitMs = 0;
  for (const rate of rates) waitMs = Math.max(waitMs, rate.charge(amount, nowMs));
  return waitMs;
}
