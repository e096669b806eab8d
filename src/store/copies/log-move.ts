// A log shard on its way from its own state to what was copied from another replica. Readers of slabs
// wait meanwhile; those that had one open find it closed, and ask anew.

import { isCodedError } from "../../base/index.ts";
import type { LogState } from "../log-state.ts";
import type { StagedLog } from "./log-staging.ts";
import type { StagedState } from "./staged.ts";

export type LogMoveParts = {
  /** Closes the slabs that are here. */
  readonly leave: () => Promise<void>;
  /** Loads what the stores hold by then. */
  readonly load: () => Promise<LogState>;
  readonly put: (state: LogState) => void;
};

export class LogMove {
  /** Resolves when it is over; undefined while there is none. */
  over: Promise<void> | undefined;
  #end = (): void => undefined;
  #begunCount = 0;

  /** Work on slabs waits for a move, and begins anew where one has closed them under it. */
  async around<T>(work: () => Promise<T>): Promise<T> {
    for (;;) {
      while (this.over !== undefined) await this.over;
      const countBefore = this.#begunCount;
      try {
        return await work();
      } catch (error) {
        const isClosed = isCodedError(error) && error.kind === "closed";
        if (!isClosed || this.#begunCount === countBefore) throw error;
      }
    }
  }

  /** Also of one that has failed, when its shard is closed: nobody waits for ever. */
  end(): void {
    this.over = undefined;
    this.#end();
  }

  to({ checkpoint, rows, counts }: StagedLog, parts: LogMoveParts): StagedState {
    const nothing = async (): Promise<void> => undefined;
    return {
      checkpoint,
      rows,
      counts,
      settle: nothing,
      abandon: nothing,
      leave: () => {
        this.#begunCount++;
        this.over = new Promise((resolve) => {
          this.#end = resolve;
        });
        return parts.leave();
      },
      enter: async () => {
        const state = await parts.load();
        return () => {
          parts.put(state);
          this.end();
        };
      },
    };
  }
}
