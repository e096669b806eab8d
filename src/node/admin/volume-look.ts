// The room on the volume, for answers that must come also while that volume hangs. One call at a
// time: each that hangs takes a thread of the few that all files share.

import { type Clock, type Disk, type DiskSpace, settlesWithin } from "../../base/index.ts";
import type { DataDir } from "../data-dir.ts";

/** A busy volume answers sooner, and a probe of readiness gives up no later as a rule. */
const answerMsMax = 5_000;

export class VolumeLook {
  readonly #parts: { readonly clock: Clock; readonly disk: Disk };
  readonly #path: string;
  #last: DiskSpace;
  /** Of the call under way: whether it has answered in time. */
  #answers: Promise<boolean> | undefined;

  constructor(parts: { readonly clock: Clock; readonly disk: Disk }, { path, space }: DataDir) {
    this.#parts = parts;
    this.#path = path;
    this.#last = space;
  }

  /** What the volume has said last. */
  get last(): DiskSpace {
    return this.#last;
  }

  /** Undefined: it does not answer. @throws what the disk throws. */
  async read(): Promise<DiskSpace | undefined> {
    this.#answers ??= settlesWithin(this.#parts.clock, answerMsMax, this.#ask());
    return (await this.#answers) ? this.#last : undefined;
  }

  async #ask(): Promise<void> {
    this.#last = await this.#parts.disk.space(this.#path).finally(() => {
      this.#answers = undefined;
    });
  }
}
