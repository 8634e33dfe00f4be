// The guest conformance handler in C. What it does is said in `../README.md`.

#include "sprag/sprag.h"

#include <assert.h>
#include <stdlib.h>

#include "values.h"

static sprag_json *new_text(const char *text) { return sprag_json_of_text(text); }

// An object of one member.
static sprag_json *object_of(const char *name, sprag_json *value) {
  sprag_json *object = sprag_json_object();
  sprag_json_set(object, name, value);
  return object;
}

// The result of a host call: what it answers, or the name of the error it answers.
static sprag_json *answer(sprag_json *value) {
  const sprag_error *error = sprag_take_error();
  return error == NULL ? object_of("ok", value) : object_of("error", new_text(error->name));
}

static sprag_json *body_kind(const sprag_message *message) {
  static const char *const names[] = {"none", "data", "sections", "value"};
  if (message->body_kind != SPRAG_BODY_SECTIONS) return new_text(names[message->body_kind]);
  sprag_json *lengths = sprag_json_array();
  for (size_t i = 0; i < message->section_count; i++) sprag_json_add(lengths, sprag_json_of_number((double)message->section_lengths[i]));
  return object_of("sections", lengths);
}

static sprag_json *echo(const sprag_message *message) {
  sprag_json *properties = sprag_json_array();
  for (const sprag_property *property = message->properties; property->name != NULL; property++) sprag_json_add(properties, show_property(property));
  sprag_json *shown = sprag_json_object();
  sprag_json_set(shown, "message_id", new_text(message->message_id));
  sprag_json_set(shown, "event_id", new_text(message->event_id));
  sprag_json_set(shown, "event_type", new_text(message->event_type));
  sprag_json_set(shown, "session_id", new_text(message->session_id));
  sprag_json_set(shown, "correlation_id", new_text(message->correlation_id));
  sprag_json_set(shown, "content_type", new_text(message->content_type));
  sprag_json_set(shown, "subject", new_text(message->subject));
  sprag_json_set(shown, "reply_to", new_text(message->reply_to));
  sprag_json_set(shown, "enqueued_at", sprag_json_of_number((double)message->enqueued_at));
  sprag_json_set(shown, "properties", properties);
  sprag_json_set(shown, "body", new_text(hex(message->body)));
  sprag_json_set(shown, "body_kind", body_kind(message));
  return shown;
}

static sprag_json *texts_of(const sprag_property *property) {
  sprag_json *object = sprag_json_object();
  for (; property->name != NULL; property++) sprag_json_set(object, property->name, new_text(property->value.bytes.data));
  return object;
}

static sprag_json *envelope(const sprag_message *message) {
  sprag_message_metadata metadata = sprag_metadata();
  sprag_json *event_types = sprag_json_array();
  for (const char *const *name = metadata.event_types; *name != NULL; name++) sprag_json_add(event_types, new_text(*name));
  sprag_json *sections = sprag_json_array();
  sprag_json_add(sections, texts_of(metadata.attributes));
  sprag_json_add(sections, texts_of(metadata.system_properties));
  sprag_json_add(sections, texts_of(metadata.annotations));
  sprag_json_add(sections, texts_of(metadata.footer));
  sprag_json *shown = object_of("payload", new_text(hex(message->payload)));
  sprag_json_set(shown, "format", new_text(metadata.format));
  sprag_json_set(shown, "deduplication_id", new_text(metadata.deduplication_id));
  sprag_json_set(shown, "payload_content_type", new_text(metadata.payload_content_type));
  sprag_json_set(shown, "event_types", event_types);
  sprag_json_set(shown, "sections", sections);
  return shown;
}

static sprag_json *context(void) {
  sprag_trace_context trace = sprag_trace();
  sprag_json *shown_trace = trace.traceparent == NULL ? sprag_json_null() : object_of("traceparent", new_text(trace.traceparent));
  if (trace.traceparent != NULL) sprag_json_set(shown_trace, "tracestate", new_text(trace.tracestate));
  sprag_json *shown = sprag_json_object();
  sprag_json_set(shown, "endpoint", new_text(sprag_endpoint_name()));
  sprag_json_set(shown, "handler", new_text(sprag_handler_name()));
  sprag_json_set(shown, "attempt", sprag_json_of_number(sprag_attempt()));
  sprag_json_set(shown, "remaining", sprag_json_of_number((double)sprag_remaining()));
  sprag_json_set(shown, "trace", shown_trace);
  return shown;
}

static sprag_json *log_line(const sprag_json *step) {
  static const char *const levels[] = {"debug", "info", "warn", "error"};
  sprag_level level = SPRAG_DEBUG;
  while (level < SPRAG_ERROR && strcmp(levels[level], sprag_json_text(step, "level")) != 0) level++;
  sprag_log(level, "%s", sprag_json_text(step, "text"));
  return sprag_json_null();
}

// NULL: a property of a type that there is not.
static sprag_json *publish(const sprag_json *step) {
  const sprag_json *list = sprag_json_get(step, "properties");
  size_t count = 0;
  for (const sprag_json *item = list == NULL ? NULL : list->first; item != NULL; item = item->next) count++;
  sprag_property *properties = sprag_allocate((count + 1) * sizeof(sprag_property));
  properties[count] = (sprag_property){.name = NULL};
  count = 0;
  for (const sprag_json *item = list == NULL ? NULL : list->first; item != NULL; item = item->next) {
    if (!read_property(item, &properties[count++])) return NULL;
  }
  const char *id = sprag_publish(
    .entity = sprag_json_text(step, "entity"),
    .event_type = sprag_json_text(step, "event_type"),
    .message_id = sprag_json_text(step, "message_id"),
    .session_id = sprag_json_text(step, "session_id"),
    .correlation_id = sprag_json_text(step, "correlation_id"),
    .content_type = sprag_json_text(step, "content_type"),
    .properties = properties,
    .text = sprag_json_text(step, "body"),
    .at = (uint64_t)sprag_json_number(step, "at", 0));
  return answer(new_text(id));
}

static sprag_json *reply_or_timer(const char *op, const sprag_json *step) {
  const char *name = sprag_json_text(step, "name");
  sprag_content content = {
    .event_type = sprag_json_text(step, "event_type"),
    .correlation_id = sprag_json_text(step, "correlation_id"),
    .text = sprag_json_text(step, "body"),
  };
  if (strcmp(op, "reply") == 0) sprag_reply_with(&content);
  if (strcmp(op, "set-timer") == 0) sprag_set_timer_with(name, (uint64_t)sprag_json_number(step, "delay", 0), &content);
  if (strcmp(op, "cancel-timer") == 0) sprag_cancel_timer(name);
  return answer(sprag_json_null());
}

static sprag_json *pair(const char *key, const char *value) {
  sprag_json *pair = sprag_json_array();
  sprag_json_add(pair, new_text(key));
  sprag_json_add(pair, new_text(value));
  return pair;
}

static sprag_json *state_scan(const sprag_json *step, bool in_session) {
  const char *prefix = sprag_json_text(step, "prefix");
  sprag_json *found = sprag_json_array();
  const char *after = sprag_json_text(step, "after");
  uint32_t limit = (uint32_t)sprag_json_number(step, "limit", 0);
  const sprag_entry *entry = (in_session ? sprag_state_session_scan : sprag_state_scan)(prefix, after, limit);
  for (; entry->key != NULL; entry++) sprag_json_add(found, pair(entry->key, entry->value.data));
  return answer(found);
}

static int by_key(const void *a, const void *b) { return strcmp(((const sprag_setting *)a)->key, ((const sprag_setting *)b)->key); }

static sprag_json *config_all(void) {
  const sprag_setting *all = sprag_config_all();
  size_t count = 0;
  while (all[count].key != NULL) count++;
  sprag_setting *sorted = sprag_allocate(count * sizeof(sprag_setting));
  memcpy(sorted, all, count * sizeof(sprag_setting));
  qsort(sorted, count, sizeof(sprag_setting), by_key);
  sprag_json *shown = sprag_json_array();
  for (size_t i = 0; i < count; i++) sprag_json_add(shown, pair(sorted[i].key, sorted[i].value));
  return shown;
}

// NULL: no such step.
static sprag_json *run(const sprag_json *step, const sprag_message *message) {
  const char *op = sprag_json_text(step, "op");
  if (op == NULL) return NULL;
  const char *key = sprag_json_text(step, "key");
  const char *value = sprag_json_text(step, "value");
  bool in_session = sprag_json_boolean(step, "session", false);
  if (strcmp(op, "echo") == 0) return echo(message);
  if (strcmp(op, "json") == 0) {
    // The error that the SDK records for an invalid body decides the run's result.
    const sprag_json *body = sprag_message_json(message);
    return body == NULL ? sprag_json_null() : (sprag_json *)body;
  }
  if (strcmp(op, "envelope") == 0) return envelope(message);
  if (strcmp(op, "context") == 0) return context();
  if (strcmp(op, "log") == 0) return log_line(step);
  if (strcmp(op, "publish") == 0 || strcmp(op, "schedule") == 0) return publish(step);
  if (strcmp(op, "reply") == 0 || strcmp(op, "set-timer") == 0 || strcmp(op, "cancel-timer") == 0) return reply_or_timer(op, step);
  if (strcmp(op, "state-get") == 0) return answer(new_text((in_session ? sprag_state_session_get : sprag_state_get)(key)));
  if (strcmp(op, "state-scan") == 0) return state_scan(step, in_session);
  if (strcmp(op, "config-get") == 0) return new_text(sprag_config(key));
  if (strcmp(op, "config-all") == 0) return config_all();
  if (strcmp(op, "state-set") == 0) {
    double ttl = sprag_json_number(step, "ttl", -1);
    if (ttl < 0) (in_session ? sprag_state_session_set : sprag_state_set)(key, value);
    else (in_session ? sprag_state_session_set_with_ttl : sprag_state_set_with_ttl)(key, value, (uint64_t)ttl);
    return answer(sprag_json_null());
  }
  if (strcmp(op, "state-delete") == 0) {
    (in_session ? sprag_state_session_delete : sprag_state_delete)(key);
    return answer(sprag_json_null());
  }
  if (strcmp(op, "state-cas") == 0) {
    sprag_bytes expected = sprag_bytes_of(sprag_json_text(step, "expected"));
    bool is_set = in_session ? sprag_state_session_compare_and_set(key, expected, sprag_bytes_of(value))
                             : sprag_state_compare_and_set(key, expected, sprag_bytes_of(value));
    return answer(sprag_json_of_boolean(is_set));
  }
  return NULL;
}

static sprag_end end_of(const sprag_json *end) {
  const char *as = end == NULL ? "done" : sprag_json_text(end, "as");
  const char *text = sprag_json_text(end, "text");
  const char *reason = sprag_json_text(end, "reason");
  uint64_t retry_after = (uint64_t)sprag_json_number(end, "retry_after", 0);
  if (as == NULL) as = "";
  if (strcmp(as, "done") == 0) return sprag_done();
  if (strcmp(as, "discard") == 0) return sprag_discard(reason);
  if (strcmp(as, "handoff") == 0) {
    return sprag_handoff(reason, sprag_json_text(end, "external_id"), (uint64_t)sprag_json_number(end, "expected_by", 0));
  }
  if (strcmp(as, "transient") == 0) return sprag_retry_after(retry_after, sprag_transient("%s", text));
  if (strcmp(as, "failed") == 0) return sprag_retry_after(retry_after, sprag_failed(sprag_json_text(end, "kind"), "%s", text));
  if (strcmp(as, "dead-letter") == 0) return sprag_dead_letter(reason, "%s", text);
  if (strcmp(as, "exception") == 0) {
    sprag_log_error("%s", text);
    assert(text == NULL);
  }
  return sprag_dead_letter("bad-body", "no such end: %s", as);
}

static sprag_end conformance(const sprag_message *message) {
  const sprag_value *property = sprag_property_of(message, "command");
  const sprag_json *command = sprag_json_read(property == NULL ? message->body : property->bytes);
  if (command == NULL || command->kind != SPRAG_JSON_OBJECT) return sprag_dead_letter("bad-body", "a command is an object");

  sprag_json *results = sprag_json_array();
  const sprag_json *steps = sprag_json_get(command, "steps");
  for (const sprag_json *step = steps == NULL ? NULL : steps->first; step != NULL; step = step->next) {
    sprag_json *result = run(step, message);
    if (result == NULL) return sprag_dead_letter("bad-body", "no such step");
    sprag_json_add(results, result);
  }
  const char *report = sprag_json_text(command, "report");
  if (report != NULL) sprag_publish(.entity = report, .event_type = "Report", .json = object_of("results", results));
  return end_of(sprag_json_get(command, "end"));
}

SPRAG_HANDLERS({"Conformance", conformance})
