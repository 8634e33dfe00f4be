/// @file
/// A fake host for native unit tests. Link `host.c` and `json.c` with the handler, as the project's Makefile does.
///
/// @code
/// sprag_test_host host = {0};
/// sprag_test_run run = sprag_test_deliver(&host, .event_type = "OrderPlaced", .body = sprag_bytes_of("{}"));
/// assert(run.end.as == SPRAG_DONE && run.published_count == 1);
/// @endcode
///
/// It does not enforce the real host's limits or reserved names, and the handler's global variables keep their values.
/// Everything that it returns stays valid until the process ends.
#ifndef SPRAG_TESTING_H
#define SPRAG_TESTING_H

#include "../sql.h"

typedef struct sprag_test_timer {
  const char *name;
  sprag_outgoing message;
  /// How many timers with a delay under 1 s have led to it, including itself.
  unsigned hops;
} sprag_test_timer;

/// A test can change the members between deliveries.
typedef struct sprag_test_host {
  /// Ends with an entry whose key is NULL.
  const sprag_setting *config;
  /// Milliseconds since 1970, for timers, expiry and `time()`. 0 becomes the current time at the first delivery.
  uint64_t now;
  /// Default: 1.
  uint32_t attempt;
  const char *reply_to_session_id;
  /// Returns the rows of a query, or `row_count` changed rows. Without a stub, statements are refused.
  sprag_rows (*sql)(const char *statement, const sprag_value *parameters, size_t count);
  /// Pending timers, earliest first.
  const sprag_test_timer *timers;
  size_t timer_count;
  /// Use `sprag_test_get` and `sprag_test_set`.
  const struct sprag_test_entry *state;
  size_t state_count;
  /// Default: 1.
  uint32_t delivery_count;
} sprag_test_host;

typedef struct sprag_test_run {
  sprag_end end;
  /// Empty unless the run committed. Each body is in both `bytes` and `text`.
  const sprag_outgoing *published;
  size_t published_count;
  /// One line per log call: "info Hello\n".
  const char *log;
} sprag_test_run;

/// Runs one message, and commits its effects if the result is done or handoff.
#define sprag_test_deliver(host, ...) sprag_test_deliver_message(host, (sprag_message){__VA_ARGS__})
/// Like #sprag_test_deliver, with a prepared message.
sprag_test_run sprag_test_deliver_message(sprag_test_host *host, sprag_message message);

/// Moves the clock to the earliest pending timer and fires it. Aborts if there is none.
sprag_test_run sprag_test_fire_timer(sprag_test_host *host);

/// Committed state. An absent or expired key has no `data`.
sprag_bytes sprag_test_get(const sprag_test_host *host, const char *key);
/// Sets a key of the committed state.
void sprag_test_set(sprag_test_host *host, const char *key, sprag_bytes value);
/// Like sprag_test_get(), for a key that `sprag_state_session_*` has in this session.
sprag_bytes sprag_test_session_get(const sprag_test_host *host, const char *session_id, const char *key);
/// Like sprag_test_set(), for a key that `sprag_state_session_*` has in this session.
void sprag_test_session_set(sprag_test_host *host, const char *session_id, const char *key, sprag_bytes value);

#endif
