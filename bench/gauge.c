/*
 * gauge - how much of its core a process gets while it runs there (Linux).
 *
 * A virtual core shares its execution units with a sibling thread, and its caches with other
 * guests.  Neither counts as stolen time, and the clock stays as it is: the same work just takes
 * more CPU.  This prints an empty line when it is ready, times two fixed pieces of work (some
 * 0.1 ms together) every 20 ms until its input ends, and then prints one line of JSON:
 *
 *   opsPerNs   additions that do not wait for each other: falls where the sibling is busy
 *   loadNs     a load from 4 MiB that waits for the one before: rises as the caches are lost
 */
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

enum { EVERY_MS = 20, SAMPLES_MAX = 1 << 14 };
enum { ROUNDS = 40000, SUMS = 6, LOADS = 200, LINES = 1 << 16 };

static struct { uint32_t next, rest[15]; } lines[LINES];
static double adding[SAMPLES_MAX], loading[SAMPLES_MAX];

static double cpu_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  return now.tv_sec * 1e9 + now.tv_nsec;
}

/* One cycle through all lines, in an order that no prefetcher follows (Sattolo's shuffle). */
static void link_lines(void) {
  for (uint32_t at = 0; at < LINES; at++) lines[at].next = at;
  for (uint32_t at = LINES - 1; at > 0; at--) {
    uint32_t other = (uint32_t)rand() % at, next = lines[at].next;
    lines[at].next = lines[other].next;
    lines[other].next = next;
  }
}

static void add(void) {
  uint64_t a = 0, b = 0, c = 0, d = 0, e = 0, f = 0;
  for (uint64_t i = 0; i < ROUNDS; i++) {
    a += i, b += i, c += i, d += i, e += i, f += i;
    __asm__ volatile("" : "+r"(a), "+r"(b), "+r"(c), "+r"(d), "+r"(e), "+r"(f));
  }
}

static void load(void) {
  static uint32_t at;
  for (int i = 0; i < LOADS; i++) at = lines[at].next;
  __asm__ volatile("" : "+r"(at));
}

static double timed(void (*work)(void)) {
  double before = cpu_ns();
  work();
  return cpu_ns() - before;
}

static int ascending(const void *one, const void *other) {
  double gap = *(const double *)one - *(const double *)other;
  return (gap > 0) - (gap < 0);
}

/* Without the longest tenth, which interrupts have fallen into. */
static double mean(double *samples, int count) {
  qsort(samples, count, sizeof *samples, ascending);
  int kept = count - count / 10;
  double sum = 0;
  for (int at = 0; at < kept; at++) sum += samples[at];
  return sum / kept;
}

int main(void) {
  link_lines();
  puts("");
  fflush(stdout);
  struct pollfd input = { .fd = 0, .events = POLLIN };
  int count = 0;
  while (count < SAMPLES_MAX && poll(&input, 1, EVERY_MS) == 0) {
    adding[count] = timed(add);
    loading[count++] = timed(load);
  }
  if (count == 0) return puts("{}") < 0;
  double ops = ROUNDS * SUMS / mean(adding, count);
  return printf("{\"opsPerNs\":%.1f,\"loadNs\":%.0f}\n", ops, mean(loading, count) / LOADS) < 0;
}
