// Bytes that all sessions of a node draw on, and the lines of those who find none left
// (docs/decisions/196-retained-pace.md).
//
// Keeps: one message passes whatever its size, and the debt is paid before the next. Sizes of one
// class wait in order; classes that wait get the same bytes. Who is called has paid, and keeps that
// until it can send. When bytes come back is the owner's business.

/** Of each class but the last. */
const classBytesMax = [1024, 4096, 16_384, 65_536];

/** Of one session. */
export type Account = {
  /** Paid for and not sent yet; its owner takes off what it sends. */
  creditBytes: number;
  /** Where it waits, and for how much. */
  line: Line | undefined;
  wantedBytes: number;
  readonly wake: () => void;
};

type Line = {
  readonly accounts: Set<Account>;
  /** Stands before the first. A new one would pass over the places of all who have left. */
  readonly cursor: Iterator<Account>;
  servedBytes: number;
};

export function createAccount(wake: () => void): Account {
  return { creditBytes: 0, line: undefined, wantedBytes: 0, wake };
}

export class Budget {
  readonly #bytesMax: number;
  readonly #callBytesMin: number;
  readonly #lines = Array.from({ length: classBytesMax.length + 1 }, createLine);
  #freeBytes: number;
  #waitingCount = 0;
  /** Of the line that was called last: one that was empty has saved nothing up. */
  #servedBytes = 0;

  /** `callBytesMin`: who has waited gets so much at least. */
  constructor(bytesMax: number, callBytesMin: number) {
    this.#bytesMax = bytesMax;
    this.#freeBytes = bytesMax;
    this.#callBytesMin = callBytesMin;
  }

  get waitingCount(): number {
    return this.#waitingCount;
  }

  /** True: it has so much credit now. Else it is woken when it has. REQUIRES: it does not wait. */
  ask(account: Account, sizeBytes: number): boolean {
    const lackingBytes = sizeBytes - account.creditBytes;
    if (lackingBytes <= 0) return true;
    if (this.#waitingCount === 0 && this.#freeBytes > 0) {
      this.#pay(account, lackingBytes);
      return true;
    }
    const index = classBytesMax.findIndex((bytesMax) => sizeBytes <= bytesMax);
    const line = this.#lines.at(index) as Line;
    line.servedBytes = Math.max(line.servedBytes, this.#servedBytes);
    line.accounts.add(account);
    account.line = line;
    account.wantedBytes = Math.max(lackingBytes, this.#callBytesMin);
    this.#waitingCount++;
    return false;
  }

  /** It waits no more, if it did. */
  leave(account: Account): void {
    if (account.line?.accounts.delete(account)) this.#waitingCount--;
    account.line = undefined;
  }

  /** Wakes nobody. */
  add(sizeBytes: number): void {
    this.#freeBytes = Math.min(this.#bytesMax, this.#freeBytes + sizeBytes);
  }

  /** Wakes those for whom there is enough. */
  call(): void {
    while (this.#freeBytes > 0 && this.#waitingCount > 0) {
      const line = this.#lines
        .filter(({ accounts }) => accounts.size > 0)
        .reduce((least, one) => (one.servedBytes < least.servedBytes ? one : least));
      const account = line.cursor.next().value as Account;
      this.leave(account);
      this.#servedBytes = line.servedBytes;
      line.servedBytes += account.wantedBytes;
      this.#pay(account, account.wantedBytes);
      account.wake();
    }
  }

  #pay(account: Account, sizeBytes: number): void {
    this.#freeBytes -= sizeBytes;
    account.creditBytes += sizeBytes;
  }
}

function createLine(): Line {
  const accounts = new Set<Account>();
  return { accounts, cursor: accounts.values(), servedBytes: 0 };
}
