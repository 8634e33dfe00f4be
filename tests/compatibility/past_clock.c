// Preloaded into the released host: sets its wall clock back three years, so that the recorded retry is already due
// on any machine that runs the test. libfaketime is not used because the host crashes under it at startup.

#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
  int result = (int)syscall(SYS_clock_gettime, clock, time);
  if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec -= 3 * 365 * 24 * 3600;
  return result;
}
