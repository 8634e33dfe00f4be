// Preloaded into the released host: adds CLOCK_SHIFT seconds to its wall clock. libfaketime is not used because the
// host crashes under it at startup.

#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
  int result = (int)syscall(SYS_clock_gettime, clock, time);
  if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += atoll(getenv("CLOCK_SHIFT"));
  return result;
}
