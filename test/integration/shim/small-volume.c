// Preload shim: a volume of its own for one process. The file named by FLAGSTONE_VOLUME_FREE holds the
// number of bytes that are free when the process starts, and again whenever another number is written
// there. What makes a file longer uses them up, what removes or shortens one gives them back; beyond,
// writing fails with ENOSPC. Each file costs a block of its own. statfs tells what is free, or what
// FLAGSTONE_VOLUME_TELLS says, as a volume does that has less than it was given; and that the volume is as
// large as FLAGSTONE_VOLUME_SIZE says, or as the real one.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <sys/vfs.h>
#include <unistd.h>

#define BLOCK 4096LL
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static long long left = -1;
/** What the file said last. */
static long long said = -1;
static long long size = -1;
static long long tells = -1;

static int real_open(const char *path, int flags, mode_t mode) {
  int (*next)(const char *, int, ...) =
      (int (*)(const char *, int, ...))dlsym(RTLD_NEXT, "open64");
  return next(path, flags, mode);
}

/** Under the lock. A file that is being written says nothing. */
static void look(void) {
  const char *path = getenv("FLAGSTONE_VOLUME_FREE");
  FILE *file = path == NULL ? NULL : fopen(path, "r");
  long long found;
  if (file == NULL) return;
  if (fscanf(file, "%lld", &found) == 1 && found != said) left = said = found;
  fclose(file);
}

__attribute__((constructor)) static void begin(void) {
  const char *whole = getenv("FLAGSTONE_VOLUME_SIZE");
  const char *lie = getenv("FLAGSTONE_VOLUME_TELLS");
  if (whole != NULL) size = atoll(whole);
  if (lie != NULL) tells = atoll(lie);
  look();
}

/** Takes up to `wanted` bytes; negative gives back. */
static long long take(long long wanted) {
  pthread_mutex_lock(&lock);
  if (left >= 0) look();
  long long got = left >= 0 && wanted > left ? left : wanted;
  if (left >= 0) left -= got;
  pthread_mutex_unlock(&lock);
  return got;
}

/** How much of `count` bytes at `at` may be written; 0 with ENOSPC. */
static size_t admitted(int fd, long long at, size_t count) {
  struct stat about;
  if (left < 0 || fstat(fd, &about) != 0 || !S_ISREG(about.st_mode)) return count;
  long long longer = at + (long long)count - about.st_size;
  if (longer <= 0) return count;
  long long room = (long long)count - longer + take(longer);
  if (room > 0) return (size_t)room;
  errno = ENOSPC;
  return 0;
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at) {
  size_t room = admitted(fd, at, count);
  if (room == 0 && count > 0) return -1;
  ssize_t (*next)(int, const void *, size_t, off64_t) =
      (ssize_t(*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64");
  return next(fd, bytes, room, at);
}

ssize_t pwrite(int fd, const void *bytes, size_t count, off_t at) {
  return pwrite64(fd, bytes, count, at);
}

ssize_t write(int fd, const void *bytes, size_t count) {
  ssize_t (*next)(int, const void *, size_t) =
      (ssize_t(*)(int, const void *, size_t))dlsym(RTLD_NEXT, "write");
  if (left < 0) return next(fd, bytes, count);
  off_t at = lseek(fd, 0, SEEK_CUR);
  if (at < 0) return next(fd, bytes, count);
  size_t room = admitted(fd, at, count);
  if (room == 0 && count > 0) return -1;
  return next(fd, bytes, room);
}

/** How LevelDB writes: the C library's own calls behind it pass the others here by. It only appends. */
#undef fwrite_unlocked
size_t fwrite_unlocked(const void *bytes, size_t size, size_t count, FILE *file) {
  size_t (*next)(const void *, size_t, size_t, FILE *) =
      (size_t(*)(const void *, size_t, size_t, FILE *))dlsym(RTLD_NEXT, "fwrite_unlocked");
  struct stat about;
  if (left < 0 || size != 1 || fstat(fileno(file), &about) != 0 || !S_ISREG(about.st_mode)) {
    return next(bytes, size, count, file);
  }
  size_t room = (size_t)take((long long)count);
  size_t written = next(bytes, 1, room, file);
  if (room < count) errno = ENOSPC;
  return written;
}

static int opened(const char *path, int flags, mode_t mode) {
  struct stat about;
  int isThere = stat(path, &about) == 0;
  if (left >= 0 && (flags & O_CREAT) && !isThere && take(BLOCK) < BLOCK) {
    errno = ENOSPC;
    return -1;
  }
  int fd = real_open(path, flags, mode);
  if (fd >= 0 && left >= 0 && isThere && (flags & O_TRUNC)) take(-about.st_size);
  return fd;
}

int open(const char *path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  mode_t mode = (flags & O_CREAT) ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  return opened(path, flags, mode);
}

int open64(const char *path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  mode_t mode = (flags & O_CREAT) ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  return opened(path, flags, mode);
}

int unlink(const char *path) {
  struct stat about;
  int isFile = stat(path, &about) == 0 && S_ISREG(about.st_mode);
  int (*next)(const char *) = (int (*)(const char *))dlsym(RTLD_NEXT, "unlink");
  int result = next(path);
  if (result == 0 && isFile && left >= 0) take(-about.st_size - BLOCK);
  return result;
}

int ftruncate64(int fd, off64_t to) {
  struct stat about;
  int isKnown = fstat(fd, &about) == 0;
  int (*next)(int, off64_t) = (int (*)(int, off64_t))dlsym(RTLD_NEXT, "ftruncate64");
  int result = next(fd, to);
  if (result == 0 && isKnown && left >= 0 && to < about.st_size) take(to - about.st_size);
  return result;
}

static int tell(struct statfs *about) {
  pthread_mutex_lock(&lock);
  if (left >= 0) look();
  pthread_mutex_unlock(&lock);
  if (size >= 0) about->f_blocks = (unsigned long)(size / about->f_bsize);
  long long free = tells >= 0 ? tells : left;
  if (free >= 0) about->f_bavail = about->f_bfree = (unsigned long)(free / about->f_bsize);
  return 0;
}

int statfs64(const char *path, struct statfs64 *about) {
  int (*next)(const char *, struct statfs64 *) =
      (int (*)(const char *, struct statfs64 *))dlsym(RTLD_NEXT, "statfs64");
  int result = next(path, about);
  return result == 0 ? tell((struct statfs *)about) : result;
}

int statfs(const char *path, struct statfs *about) {
  return statfs64(path, (struct statfs64 *)about);
}
