// That flushes were lost, until the owner has recorded it: a start that goes on wipes the traces, and
// may be cut off before each shard has looked (docs/decisions/158-noted-loss.md).
//
// An empty file `lost-N`, which needs no room but for its name: the loss lies before flush N. There is
// one at most.

import { isShortage, joinPath, toError } from "../base/index.ts";
import type { LogComponents } from "./types.ts";

/** The flush that a file of this name tells of; undefined for other files. */
export function parseLossNote(name: string): number | undefined {
  const digits = /^lost-([1-9]\d{0,14})$/.exec(name)?.[1];
  return digits === undefined ? undefined : Number(digits);
}

export class LossNote {
  readonly #components: LogComponents;
  readonly #dir: string;
  #path: string | undefined;

  constructor(components: LogComponents, dir: string, foundFlush: number | undefined) {
    this.#components = components;
    this.#dir = dir;
    this.#path = foundFlush === undefined ? undefined : this.#pathOf(foundFlush);
  }

  write(flush: number): Promise<void> {
    const { disk } = this.#components;
    const path = this.#pathOf(flush);
    return this.#durably(async () => {
      if (this.#path === undefined) await (await disk.open(path, "create")).close();
      else if (this.#path !== path) await disk.rename(this.#path, path);
      this.#path = path;
    });
  }

  async remove(): Promise<void> {
    const path = this.#path;
    if (path === undefined) return;
    this.#path = undefined;
    await this.#durably(() => this.#components.disk.remove(path));
  }

  #pathOf(flush: number): string {
    return joinPath(this.#dir, `lost-${flush}`);
  }

  async #durably(change: () => Promise<void>): Promise<void> {
    const { disk, logger } = this.#components;
    try {
      await change();
      await disk.syncDir(this.#dir);
    } catch (error) {
      // A full volume must not keep the log from opening: only that gives segments back.
      if (!isShortage(error)) throw error;
      logger.warn("log.loss_note_failed", { path: this.#dir, reason: toError(error).message });
    }
  }
}
