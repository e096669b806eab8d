// How the doctor works on a volume that may hang.
//
// Keeps: it waits for a bounded time from one answer to the next, so a volume that is only slow is
// waited for; nothing more is begun while work that was given up still hangs, since each such call
// takes a thread of the few that all files share.

import type { Cancel, Clock } from "../../base/index.ts";

/** As for the alarm `slab_hangs`. Twice that and a look at the room fit into a client's 30 s. */
export const silenceMsMax = 10_000;

export class DoctorVolume {
  readonly #clock: Clock;
  #hangs = false;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Work that was given up has not ended. */
  get hangs(): boolean {
    return this.#hangs;
  }

  /**
   * Undefined: it hangs. Long work tells of each answer. REQUIRES: one call at a time.
   * @throws what the work throws in time.
   */
  ask<T>(work: (answered: () => void) => Promise<T>): Promise<T | undefined> {
    if (this.#hangs) return Promise.resolve(undefined);
    return new Promise((resolve, reject) => {
      let cancel: Cancel | undefined;
      const answered = (): void => {
        cancel?.();
        cancel = this.#clock.schedule(silenceMsMax, () => {
          this.#hangs = true;
          resolve(undefined);
        });
      };
      answered();
      work(answered)
        .finally(() => {
          cancel?.();
          this.#hangs = false;
        })
        .then(resolve, reject);
    });
  }
}

/** Certificates may lie elsewhere. Of a node they last from one examination to the next. */
export type DoctorVolumes = { readonly data: DoctorVolume; readonly certificates: DoctorVolume };

export function createDoctorVolumes(clock: Clock): DoctorVolumes {
  return { data: new DoctorVolume(clock), certificates: new DoctorVolume(clock) };
}
