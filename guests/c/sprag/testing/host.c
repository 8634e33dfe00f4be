// Replaces bindings.c in unit tests. It includes the SDK's sources to use their conversions.
#ifndef __wasm__

#include "testing.h"

#include <assert.h>
#include <time.h>

// The SDK's files have static functions of the same name.
#define text_of sql_text_of
#include "../sql.c"
#undef text_of
#include "../session.c"
#include "../sprag.c"

typedef bindings_string_t wit_string;
typedef bindings_list_u8_t wit_bytes;
typedef sprag_handler_state_state_error_t state_error;
typedef sprag_handler_outgoing_publish_error_t publish_error;
typedef sprag_handler_outgoing_outgoing_message_t wit_outgoing;
typedef sprag_handler_outgoing_content_t wit_content;

typedef struct sprag_test_entry {
  const char *key;
  sprag_bytes value;
  uint64_t expires_at;
} state_entry;

// The current run. It changes a copy of the host, whose arrays are copied on write, so a rollback drops the copy.
static sprag_test_host staged;
static sprag_message delivered;
static sprag_test_run output;
static unsigned next_id;
// Of the timer that is firing.
static unsigned hops;

// A longer chain of messages is a loop, unless a timer in it has this delay in milliseconds.
enum { MAX_HOPS = 32, RECURRING_DELAY = 1000 };

// Returns a copy of an array with `removed` items left out at `index`, and `item` inserted there unless it is NULL.
static const void *spliced(const void *array, size_t *count, size_t size, size_t index, size_t removed, const void *item) {
  size_t added = item != NULL, tail = *count - index - removed;
  *count = index + added + tail;
  char *result = sprag_allocate(*count * size);
  if (index > 0) memcpy(result, array, index * size);
  if (item != NULL) memcpy(result + index * size, item, size);
  if (tail > 0) memcpy(result + (index + added) * size, (const char *)array + (index + removed) * size, tail * size);
  return result;
}
#define SPLICE(array, count, ...) array = spliced(array, &count, sizeof *array, __VA_ARGS__)

// A handler may pass memory on its stack.
static sprag_bytes copy_bytes(const void *data, size_t length) {
  char *copy = sprag_allocate(length + 1);
  if (length > 0) memcpy(copy, data, length);
  copy[length] = 0;
  return (sprag_bytes){copy, length};
}

static const char *copy_text(wit_string text) { return copy_bytes(text.ptr, text.len).data; }
static const char *copy_or(bindings_option_string_t text, const char *other) { return text.is_some ? copy_text(text.val) : other; }
static const char *either(const char *text, const char *other) { return text != NULL ? text : other; }
static bool equal(const char *a, const char *b) { return strcmp(either(a, ""), either(b, "")) == 0; }

static uint64_t real_time(void) {
  struct timespec now;
  timespec_get(&now, TIME_UTC);
  return (uint64_t)now.tv_sec * 1000;
}

time_t time(time_t *result) {
  time_t seconds = (time_t)((staged.now != 0 ? staged.now : real_time()) / 1000);
  if (result != NULL) *result = seconds;
  return seconds;
}

sprag_test_run sprag_test_deliver_message(sprag_test_host *host, sprag_message message) {
  const sprag_handler *handler = handler_of(either(message.event_type, ""));
  assert(handler != NULL && "the handler does not claim this event type");
  if (host->now == 0) host->now = real_time();
  if (message.enqueued_at == 0) message.enqueued_at = host->now;
  if (message.properties == NULL) message.properties = properties_of(NULL, 0);
  if (message.body_kind == SPRAG_BODY_NONE && message.body.data != NULL) message.body_kind = SPRAG_BODY_DATA;
  message.message_id = either(message.message_id, sprag_format("test-%u", ++next_id));
  message.event_id = either(message.event_id, message.message_id);
  message.body = copy_bytes(message.body.data, message.body.length);
  if (message.payload.data == NULL) message.payload = message.body;
  staged = *host;
  delivered = message;
  sprag_current_session = sprag_bytes_of(message.session_id);
  output = (sprag_test_run){.log = ""};
  has_error = false;
  sprag_end end = handler->handle(&message);
  output.end = has_error && is_good(end) ? error.end : end;
  // As in the host, an unreadable body fails a message that has a session, unless it is a call.
  bool is_ordered = message.session_id != NULL && !equal(message.reply_to, "$caller");
  if (is_ordered && output.end.as == SPRAG_DEAD_LETTER && equal(output.end.name, "bad-body")) {
    output.end.as = SPRAG_FAILED;
  }
  if (output.end.as == SPRAG_DONE || output.end.as == SPRAG_HANDOFF) {
    *host = staged;
  } else {
    output.published_count = 0;
  }
  staged = (sprag_test_host){0};
  hops = 0;
  return output;
}

sprag_test_run sprag_test_fire_timer(sprag_test_host *host) {
  assert(host->timer_count > 0 && "no timer is pending");
  sprag_outgoing due = host->timers[0].message;
  hops = host->timers[0].hops;
  SPLICE(host->timers, host->timer_count, 0, 1, NULL);
  if (host->now < due.at) host->now = due.at;
  return sprag_test_deliver(host, .message_id = due.message_id, .event_type = due.event_type, .body = due.bytes,
                            .session_id = due.session_id, .correlation_id = due.correlation_id,
                            .content_type = due.content_type, .properties = due.properties);
}

// --- State, sorted by key ---

sprag_bytes sprag_test_get(const sprag_test_host *host, const char *key) {
  for (size_t i = 0; i < host->state_count; i++) {
    if (equal(host->state[i].key, key) && host->state[i].expires_at > host->now) return host->state[i].value;
  }
  return (sprag_bytes){NULL, 0};
}

static bool write_state(sprag_test_host *host, wit_string key, const wit_bytes *value, uint64_t expires_at) {
  state_entry entry = {copy_text(key), {NULL, 0}, expires_at};
  if (value != NULL) entry.value = copy_bytes(value->ptr, value->len);
  size_t index = 0;
  while (index < host->state_count && strcmp(host->state[index].key, entry.key) < 0) index++;
  bool exists = index < host->state_count && equal(host->state[index].key, entry.key);
  SPLICE(host->state, host->state_count, index, exists, value != NULL ? &entry : NULL);
  return true;
}

void sprag_test_set(sprag_test_host *host, const char *key, sprag_bytes value) {
  wit_bytes bytes = list(value);
  write_state(host, string(key), &bytes, UINT64_MAX);
}

sprag_bytes sprag_test_session_get(const sprag_test_host *host, const char *session_id, const char *key) {
  return sprag_test_get(host, sprag_format("%s%s", sprag_session_prefix(session_id), key));
}

void sprag_test_session_set(sprag_test_host *host, const char *session_id, const char *key, sprag_bytes value) {
  sprag_test_set(host, sprag_format("%s%s", sprag_session_prefix(session_id), key), value);
}

static bool check_key(const wit_string *key, state_error *failure) {
  *failure = (state_error){SPRAG_HANDLER_STATE_STATE_ERROR_INVALID, {string("a key must have 1 to 1024 bytes")}};
  return key->len >= 1 && key->len <= 1024;
}

bool sprag_handler_state_get(wit_string *key, bindings_option_list_u8_t *result, state_error *failure) {
  sprag_bytes value = sprag_test_get(&staged, text_of(*key));
  *result = (bindings_option_list_u8_t){value.data != NULL, list(value)};
  return check_key(key, failure);
}

bool sprag_handler_state_set(wit_string *key, wit_bytes *value, state_error *failure) {
  return check_key(key, failure) && write_state(&staged, *key, value, UINT64_MAX);
}

bool sprag_handler_state_set_with_ttl(wit_string *key, wit_bytes *value, uint64_t ttl, state_error *failure) {
  return check_key(key, failure) && write_state(&staged, *key, value, staged.now + ttl);
}

bool sprag_handler_state_delete(wit_string *key, state_error *failure) { return sprag_handler_state_set(key, NULL, failure); }

bool sprag_handler_state_compare_and_set(wit_string *key, wit_bytes *expected, wit_bytes *value, bool *matches, state_error *failure) {
  sprag_bytes actual = sprag_test_get(&staged, text_of(*key));
  *matches = (expected == NULL) == (actual.data == NULL) &&
             (expected == NULL || (expected->len == actual.length && memcmp(expected->ptr, actual.data, actual.length) == 0));
  return *matches ? sprag_handler_state_set(key, value, failure) : check_key(key, failure);
}

bool sprag_handler_state_scan(wit_string *prefix, wit_string *after, uint32_t limit, sprag_handler_state_list_entry_t *found,
                              state_error *failure) {
  *found = (sprag_handler_state_list_entry_t){sprag_allocate(staged.state_count * sizeof *found->ptr), 0};
  for (size_t i = 0; i < staged.state_count && found->len < limit; i++) {
    state_entry entry = staged.state[i];
    if (entry.expires_at <= staged.now || strncmp(entry.key, text_of(*prefix), prefix->len) != 0) continue;
    if (after != NULL && strcmp(entry.key, text_of(*after)) <= 0) continue;
    found->ptr[found->len++] = (sprag_handler_state_entry_t){string(entry.key), list(entry.value)};
  }
  *failure = (state_error){SPRAG_HANDLER_STATE_STATE_ERROR_INVALID, {string("the limit of a scan must be 1 to 1000")}};
  return limit >= 1 && limit <= 1000;
}

// --- Messages and timers ---

static sprag_outgoing build_message(const char *entity, const wit_content *content, uint64_t at) {
  sprag_property *properties = (sprag_property *)properties_of(content->properties.ptr, content->properties.len);
  for (sprag_property *it = properties; it->name != NULL; it++) {
    it->name = copy_text(string(it->name));
    bool has_bytes = it->value.kind >= SPRAG_TEXT && it->value.kind != SPRAG_TIMESTAMP;
    if (has_bytes) it->value.bytes = copy_bytes(it->value.bytes.data, it->value.bytes.length);
  }
  sprag_bytes body = copy_bytes(content->body.ptr, content->body.len);
  return (sprag_outgoing){
    .entity = entity,
    .event_type = copy_text(content->event_type),
    .text = body.data,
    .bytes = body,
    .message_id = sprag_format("test-%u", ++next_id),
    .session_id = delivered.session_id,
    .correlation_id = copy_or(content->correlation_id, delivered.correlation_id),
    .content_type = copy_or(content->content_type, NULL),
    .properties = properties,
    .at = at,
  };
}

static bool check_present(const char *text, const char *problem, publish_error *failure) {
  *failure = (publish_error){SPRAG_HANDLER_OUTGOING_PUBLISH_ERROR_INVALID, {string(problem)}};
  return !equal(text, "");
}

static bool check_hops(const char *problem, publish_error *failure) {
  *failure = (publish_error){SPRAG_HANDLER_OUTGOING_PUBLISH_ERROR_NOT_ALLOWED, {string(problem)}};
  return hops < MAX_HOPS;
}

static bool add_published(sprag_outgoing message, wit_string *id, publish_error *failure) {
  if (!check_hops("the message has passed through 32 handlers, which indicates a loop", failure)) return false;
  SPLICE(output.published, output.published_count, output.published_count, 0, &message);
  *id = string(message.message_id);
  return true;
}

static sprag_outgoing build_outgoing(const wit_outgoing *given, uint64_t at) {
  wit_content content = {given->event_type, given->correlation_id, given->content_type, given->properties, given->body};
  sprag_outgoing message = build_message(copy_text(given->entity), &content, at);
  message.message_id = copy_or(given->message_id, message.message_id);
  message.session_id = copy_or(given->session_id, message.session_id);
  return message;
}

bool sprag_handler_outgoing_schedule(wit_outgoing *given, uint64_t at, wit_string *id, publish_error *failure) {
  sprag_outgoing message = build_outgoing(given, at);
  return check_present(message.entity, "the message has no entity", failure) && add_published(message, id, failure);
}

bool sprag_handler_outgoing_publish_request(wit_outgoing *given, sprag_handler_outgoing_reply_address_t *address,
                                            uint64_t *at, wit_string *id, publish_error *failure) {
  sprag_outgoing message = build_outgoing(given, at == NULL ? 0 : *at);
  message.reply_to = copy_text(address->entity);
  message.reply_to_session_id = copy_or(address->session_id, delivered.session_id);
  if (strncmp(message.reply_to, "$caller", strlen("$caller")) == 0) {
    const char *problem = "a reply-to address cannot be $caller";
    *failure = (publish_error){SPRAG_HANDLER_OUTGOING_PUBLISH_ERROR_INVALID, {string(problem)}};
    return false;
  }
  return check_present(message.entity, "the message has no entity", failure) &&
         check_present(message.reply_to, "a reply-to address must not be blank", failure) &&
         add_published(message, id, failure);
}

bool sprag_handler_outgoing_publish(wit_outgoing *given, wit_string *id, publish_error *failure) {
  return sprag_handler_outgoing_schedule(given, 0, id, failure);
}

bool sprag_handler_outgoing_reply(wit_content *content, wit_string *id, publish_error *failure) {
  sprag_outgoing reply = build_message(delivered.reply_to, content, 0);
  reply.session_id = either(staged.reply_to_session_id, reply.session_id);
  reply.correlation_id = either(reply.correlation_id, delivered.message_id);
  return check_present(reply.entity, "cannot reply: the message has no reply-to address", failure) &&
         add_published(reply, id, failure);
}

bool sprag_handler_outgoing_cancel_timer(wit_string *name, publish_error *failure) {
  for (size_t i = 0; i < staged.timer_count; i++) {
    if (equal(staged.timers[i].name, text_of(*name)) && equal(staged.timers[i].message.session_id, delivered.session_id)) {
      SPLICE(staged.timers, staged.timer_count, i, 1, NULL);
    }
  }
  return check_present(text_of(*name), "a timer needs a name", failure);
}

bool sprag_handler_outgoing_set_timer(wit_string *name, uint64_t delay, wit_content *content, publish_error *failure) {
  sprag_test_timer timer = {copy_text(*name), build_message("test", content, staged.now + delay), 0};
  if (!check_present(timer.message.event_type, "a timer needs an event type", failure)) return false;
  const char *needs_session =
      "a timer needs a session, but this message has no session id; send it with one, or use `schedule`";
  if (!check_present(timer.message.session_id, needs_session, failure)) return false;
  if (delay < RECURRING_DELAY) {
    const char *loop = "a timer may recur 32 times with a delay under 1 s; use a longer delay to recur forever";
    if (!check_hops(loop, failure)) return false;
    timer.hops = hops + 1;
  }
  if (!sprag_handler_outgoing_cancel_timer(name, failure)) return false;
  size_t index = 0;
  while (index < staged.timer_count && staged.timers[index].message.at <= timer.message.at) index++;
  SPLICE(staged.timers, staged.timer_count, index, 0, &timer);
  return true;
}

// --- SQL ---

bool sprag_handler_sql_query(wit_string *database, wit_string *statement, sprag_handler_sql_list_value_t *parameters,
                             sprag_handler_sql_rows_t *result, sprag_handler_sql_sql_error_t *failure) {
  (void)database;
  *failure = (sprag_handler_sql_sql_error_t){SPRAG_HANDLER_SQL_SQL_ERROR_REFUSED, {string("the test host has no sql stub")}};
  if (staged.sql == NULL) return false;
  sprag_value *values = sprag_allocate(parameters->len * sizeof *values);
  for (size_t i = 0; i < parameters->len; i++) values[i] = from_sql(&parameters->ptr[i]);
  sprag_rows rows = staged.sql(text_of(*statement), values, parameters->len);
  *result = (sprag_handler_sql_rows_t){{sprag_allocate(rows.column_count * sizeof *result->columns.ptr), rows.column_count},
                                       {sprag_allocate(rows.row_count * sizeof *result->rows.ptr), rows.row_count}};
  for (size_t i = 0; i < rows.column_count; i++) result->columns.ptr[i] = string(rows.columns[i]);
  for (size_t i = 0; i < rows.row_count; i++) result->rows.ptr[i] = list_of(rows.rows ? rows.rows[i] : NULL, rows.column_count);
  return true;
}

bool sprag_handler_sql_execute(wit_string *database, wit_string *statement, sprag_handler_sql_list_value_t *parameters,
                               uint64_t *changed, sprag_handler_sql_sql_error_t *failure) {
  sprag_handler_sql_rows_t result;
  if (!sprag_handler_sql_query(database, statement, parameters, &result, failure)) return false;
  *changed = result.rows.len;
  return true;
}

bool sprag_handler_sql_query_typed(wit_string *database, wit_string *statement, sprag_handler_sql_list_typed_value_t *parameters,
                                   sprag_handler_sql_typed_rows_t *result, sprag_handler_sql_sql_error_t *failure) {
  (void)database;
  *failure = (sprag_handler_sql_sql_error_t){SPRAG_HANDLER_SQL_SQL_ERROR_REFUSED, {string("the test host has no sql stub")}};
  if (staged.sql == NULL) return false;
  sprag_rows rows = staged.sql(text_of(*statement), from_typed_list(*parameters), parameters->len);
  *result = (sprag_handler_sql_typed_rows_t){{sprag_allocate(rows.column_count * sizeof *result->columns.ptr), rows.column_count},
                                             {sprag_allocate(rows.row_count * sizeof *result->rows.ptr), rows.row_count},
                                             rows.row_count};
  for (size_t i = 0; i < rows.column_count; i++) result->columns.ptr[i] = string(rows.columns[i]);
  for (size_t i = 0; i < rows.row_count; i++) result->rows.ptr[i] = to_typed_list(rows.rows ? rows.rows[i] : NULL, rows.column_count);
  return true;
}

// --- Configuration, log and context ---

void sprag_handler_config_all(bindings_list_tuple2_string_string_t *all) {
  all->len = 0;
  while (staged.config != NULL && staged.config[all->len].key != NULL) all->len++;
  all->ptr = sprag_allocate(all->len * sizeof *all->ptr);
  for (size_t i = 0; i < all->len; i++) {
    all->ptr[i] = (bindings_tuple2_string_string_t){string(staged.config[i].key), string(staged.config[i].value)};
  }
}

bool sprag_handler_config_get(wit_string *key, wit_string *value) {
  const sprag_setting *setting = sprag_config_all();
  while (setting->key != NULL && !equal(setting->key, text_of(*key))) setting++;
  *value = string(setting->value);
  return setting->key != NULL;
}

void sprag_handler_log_write(sprag_handler_log_level_t level, wit_string *text) {
  static const char *const levels[] = {"debug", "info", "warn", "error"};
  output.log = sprag_format("%s%s %s\n", either(output.log, ""), levels[level], text_of(*text));
}

void sprag_handler_context_endpoint(wit_string *name) { *name = string("test"); }
void sprag_handler_context_handler(wit_string *name) { *name = string("test"); }
uint32_t sprag_handler_context_attempt(void) { return staged.attempt == 0 ? 1 : staged.attempt; }
uint32_t sprag_handler_context_delivery_count(void) { return staged.delivery_count == 0 ? 1 : staged.delivery_count; }
uint64_t sprag_handler_context_remaining(void) { return 5000; }

static const char *text_property(const char *name) {
  const sprag_value *value = sprag_property_of(&delivered, name);
  return value != NULL && value->kind == SPRAG_TEXT ? value->bytes.data : NULL;
}

bool sprag_handler_context_trace(sprag_handler_context_trace_context_t *trace) {
  *trace = (sprag_handler_context_trace_context_t){string(text_property("traceparent")), option(text_property("tracestate"))};
  return trace->traceparent.len > 0;
}

bool sprag_handler_envelope_payload(wit_bytes *payload) {
  *payload = list(delivered.payload);
  return true;
}

void sprag_handler_envelope_get_metadata(sprag_handler_envelope_metadata_t *metadata) {
  static wit_string event_type;
  event_type = string(delivered.event_type);
  *metadata = (sprag_handler_envelope_metadata_t){
    .format = string("plain"),
    .event_types = {&event_type, 1},
    .deduplication_id = option(delivered.message_id),
    .payload_content_type = option(delivered.content_type),
  };
}

#endif
