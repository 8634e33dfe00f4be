// State that belongs to a session: the functions of `sprag_state_*` under the session's key prefix.

#include "internal.h"

#define MAX_KEY_BYTES 1024

const char *sprag_session_prefix(const char *session_id) {
  char *escaped = sprag_allocate(3 * strlen(session_id) + 1);
  char *end = escaped;
  for (const char *at = session_id; *at != 0; at++) {
    if (*at == '%' || *at == '/') {
      memcpy(end, *at == '%' ? "%25" : "%2F", 3);
      end += 3;
    } else {
      *end++ = *at;
    }
  }
  *end = 0;
  return sprag_format("$session/%s/", escaped);
}

// Records the error and returns NULL. The helpers below return NULL only after an error.
static const char *refuse_session_key(const char *text) {
  sprag_refuse((sprag_error){.name = "invalid", .text = text, .end = sprag_failed("state-invalid", "%s", text)});
  return NULL;
}

static const char *current_session_prefix(void) {
  if (sprag_current_session.length == 0) {
    return refuse_session_key("sprag_state_session_* needs a session, but this message has none; "
                              "send it with a session id, or use sprag_state_*");
  }
  // A C string would end there, and sessions whose ids differ only after that byte would share their keys.
  if (memchr(sprag_current_session.data, 0, sprag_current_session.length) != NULL) {
    return refuse_session_key("the session id contains a NUL byte, which a key in C cannot hold; use another id");
  }
  return sprag_session_prefix(sprag_current_session.data);
}

static const char *join_session_key(const char *session_prefix, const char *key) {
  if (session_prefix == NULL) return NULL;
  if (key == NULL) return session_prefix;
  if (strlen(session_prefix) + strlen(key) > MAX_KEY_BYTES) {
    return refuse_session_key(sprag_format("the key has %zu bytes and its session's prefix %zu, but together they can "
                                           "have at most %d; shorten the key or the session id",
                                           strlen(key), strlen(session_prefix), MAX_KEY_BYTES));
  }
  return sprag_format("%s%s", session_prefix, key);
}

static const char *stored_session_key(const char *key) {
  const char *session_prefix = current_session_prefix();
  if (key == NULL || *key == 0) return refuse_session_key("the key is empty");
  return join_session_key(session_prefix, key);
}

sprag_bytes sprag_state_session_get_bytes(const char *key) {
  const char *stored = stored_session_key(key);
  return stored == NULL ? (sprag_bytes){NULL, 0} : sprag_state_get_bytes(stored);
}

bool sprag_state_session_set_bytes(const char *key, sprag_bytes value) {
  const char *stored = stored_session_key(key);
  return stored != NULL && sprag_state_set_bytes(stored, value);
}

bool sprag_state_session_set_bytes_with_ttl(const char *key, sprag_bytes value, uint64_t ttl) {
  const char *stored = stored_session_key(key);
  return stored != NULL && sprag_state_set_bytes_with_ttl(stored, value, ttl);
}

bool sprag_state_session_delete(const char *key) {
  const char *stored = stored_session_key(key);
  return stored != NULL && sprag_state_delete(stored);
}

bool sprag_state_session_compare_and_set(const char *key, sprag_bytes expected, sprag_bytes value) {
  const char *stored = stored_session_key(key);
  return stored != NULL && sprag_state_compare_and_set(stored, expected, value);
}

const sprag_entry *sprag_state_session_scan(const char *prefix, const char *after, uint32_t limit) {
  static const sprag_entry no_entries[] = {{NULL, {NULL, 0}}};
  const char *session_prefix = current_session_prefix();
  const char *stored_prefix = join_session_key(session_prefix, prefix);
  const char *stored_after = join_session_key(session_prefix, after);
  if (stored_prefix == NULL || stored_after == NULL) return no_entries;
  // The list was allocated for this call, so it can be changed.
  sprag_entry *entries = (sprag_entry *)sprag_state_scan(stored_prefix, after == NULL ? NULL : stored_after, limit);
  size_t prefix_length = strlen(session_prefix);
  for (sprag_entry *entry = entries; entry->key != NULL; entry++) entry->key += prefix_length;
  return entries;
}
