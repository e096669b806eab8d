// Search in lists that are in the order of commit times.

/** The index of the first from `from` on that is later than `afterUs`; the length where none is. */
export function firstAfter<T>(
  list: readonly T[],
  afterUs: number,
  timeOf: (each: T) => number,
  from = 0,
): number {
  let low = from;
  for (let high = list.length; low < high;) {
    const middle = (low + high) >>> 1;
    if (timeOf(list[middle] as T) > afterUs) high = middle;
    else low = middle + 1;
  }
  return low;
}
