#include "internal.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

// --- Memory ------------------------------------------------------------------------------------------------------------------------

// Bytes that a component has from the start. Most runs need no more; to grow an instance's memory costs the host more than a small handler's run.
#define FIRST (128 * 1024)
#define ALIGNMENT 16

typedef struct block {
  _Alignas(ALIGNMENT) struct block *next;
} block;

static _Alignas(ALIGNMENT) char first[FIRST];
static size_t used;
// What did not fit.
static block *blocks;
// The host has called the handler: with its next call a new run begins.
static bool is_over;

void *sprag_allocate(size_t size) {
  // More than any memory has, and the sums below would begin at zero again.
  if (size > SIZE_MAX / 2) abort();
  size_t rounded = (size + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
  if (rounded <= FIRST - used) {
    void *memory = first + used;
    used += rounded;
    return memory;
  }
  block *more = malloc(sizeof(block) + size);
  if (more == NULL) abort();
  more->next = blocks;
  blocks = more;
  return more + 1;
}

static void free_all(void) {
  while (blocks != NULL) {
    block *next = blocks->next;
    free(blocks);
    blocks = next;
  }
  used = 0;
}

// The host asks for the memory of all that it gives. Stands for the one in `bindings.c`.
#ifdef __wasm__
__attribute__((__export_name__("cabi_realloc")))
#endif
void *cabi_realloc(void *old, size_t old_size, size_t alignment, size_t size) {
  (void)alignment;
  if (is_over) {
    free_all();
    is_over = false;
  }
  char *memory = sprag_allocate(size + 1);
  if (old_size > 0) memcpy(memory, old, old_size < size ? old_size : size);
  memory[size] = 0;
  return memory;
}

static char *format(const char *text, va_list arguments) {
  va_list again;
  va_copy(again, arguments);
  int length = vsnprintf(NULL, 0, text, again);
  va_end(again);
  if (length < 0) return "";
  char *made = sprag_allocate((size_t)length + 1);
  vsnprintf(made, (size_t)length + 1, text, arguments);
  return made;
}

// The text of a function's last named parameter and what follows it.
#define FORMATTED(into, text) \
  va_list arguments; \
  va_start(arguments, text); \
  const char *into = format(text, arguments); \
  va_end(arguments)

const char *sprag_format(const char *text, ...) {
  FORMATTED(formatted, text);
  return formatted;
}

// --- Texts -----------------------------------------------------------------------------------------------------------------------------

sprag_bytes sprag_from_host(const uint8_t *data, size_t length) { return (sprag_bytes){length == 0 ? "" : (const char *)data, length}; }

static const char *text_of(bindings_string_t text) { return sprag_from_host(text.ptr, text.len).data; }

static const char *optional_text(bindings_option_string_t text) { return text.is_some ? text_of(text.val) : NULL; }

size_t sprag_character(const char *at) {
  const unsigned char *bytes = (const unsigned char *)at;
  if (bytes[0] < 0x80) return 1;
  // The smallest second byte and the largest: neither longer forms than needed, nor halves of surrogate pairs, nor what is past the last character.
  unsigned char least = bytes[0] == 0xe0 ? 0xa0 : bytes[0] == 0xf0 ? 0x90 : 0x80;
  unsigned char most = bytes[0] == 0xed ? 0x9f : bytes[0] == 0xf4 ? 0x8f : 0xbf;
  size_t length = bytes[0] < 0xc2 ? 0 : bytes[0] < 0xe0 ? 2 : bytes[0] < 0xf0 ? 3 : bytes[0] < 0xf5 ? 4 : 0;
  if (length == 0 || bytes[1] < least || bytes[1] > most) return 0;
  for (size_t i = 2; i < length; i++) {
    if (bytes[i] < 0x80 || bytes[i] > 0xbf) return 0;
  }
  return length;
}

// Where the first byte is that is no UTF-8; the length if there is none.
static size_t sound(sprag_bytes text, size_t from) {
  size_t at = from;
  while (at < text.length) {
    size_t length = sprag_character(text.data + at);
    if (length == 0 || length > text.length - at) return at;
    at += length;
  }
  return at;
}

bindings_string_t sprag_to_host(sprag_bytes text) {
  size_t at = sound(text, 0);
  if (at < text.length) {
    char *mended = sprag_allocate(text.length + 1);
    memcpy(mended, text.data, text.length);
    mended[text.length] = 0;
    text.data = mended;
    for (; at < text.length; at = sound(text, at)) mended[at] = '?';
  }
  return (bindings_string_t){(uint8_t *)text.data, text.length};
}

static bindings_string_t string(const char *text) { return sprag_to_host(sprag_bytes_of(text)); }

static bindings_option_string_t option(const char *text) { return (bindings_option_string_t){text != NULL, string(text)}; }

static bindings_list_u8_t list(sprag_bytes bytes) { return (bindings_list_u8_t){(uint8_t *)bytes.data, bytes.length}; }

// --- Errors ------------------------------------------------------------------------------------------------------------------------------

static sprag_error error;
static bool has_error;

void sprag_refuse(sprag_error new) {
  if (has_error) return;
  error = new;
  has_error = true;
}

const sprag_error *sprag_take_error(void) {
  if (!has_error) return NULL;
  has_error = false;
  // The next one would be written over it.
  sprag_error *taken = sprag_allocate(sizeof error);
  *taken = error;
  return taken;
}

// --- How a run ends ----------------------------------------------------------------------------------------------------------------------

// A number before March 1973 is a duration or a count of seconds, and would mean "at once" without any warning.
static bool is_wrong_time(uint64_t time) { return time != 0 && time < 100000000000; }

sprag_end sprag_done(void) { return (sprag_end){SPRAG_DONE, NULL, NULL, 0}; }

sprag_end sprag_discard(const char *reason) { return (sprag_end){SPRAG_DISCARD, NULL, reason, 0}; }

sprag_end sprag_handoff(const char *reason, const char *external_id, uint64_t expected_by) {
  if (is_wrong_time(expected_by)) return sprag_failed("handoff-invalid", "expected_by must be milliseconds since 1970");
  return (sprag_end){SPRAG_HANDOFF, external_id, reason, expected_by};
}

sprag_end sprag_transient(const char *text, ...) {
  FORMATTED(formatted, text);
  return (sprag_end){SPRAG_TRANSIENT, NULL, formatted, 0};
}

sprag_end sprag_failed(const char *kind, const char *text, ...) {
  FORMATTED(formatted, text);
  return (sprag_end){SPRAG_FAILED, kind, formatted, 0};
}

sprag_end sprag_dead_letter(const char *reason, const char *text, ...) {
  FORMATTED(formatted, text);
  return (sprag_end){SPRAG_DEAD_LETTER, reason, formatted, 0};
}

sprag_end sprag_retry_after(uint64_t milliseconds, sprag_end end) {
  end.time = milliseconds;
  return end;
}

static bool is_good(sprag_end end) { return end.as == SPRAG_DONE || end.as == SPRAG_DISCARD || end.as == SPRAG_HANDOFF; }

static void success_of(sprag_end end, bindings_success_t *success) {
  switch (end.as) {
    case SPRAG_DISCARD:
      success->tag = SPRAG_HANDLER_TYPES_SUCCESS_DISCARD;
      success->val.discard = string(end.text);
      break;
    case SPRAG_HANDOFF:
      success->tag = SPRAG_HANDLER_TYPES_SUCCESS_HANDOFF;
      success->val.handoff = (sprag_handler_types_handoff_t){string(end.text), option(end.name), {end.time != 0, end.time}};
      break;
    default:
      success->tag = SPRAG_HANDLER_TYPES_SUCCESS_DONE;
  }
}

static void failure_of(sprag_end end, bindings_failure_t *failure) {
  bindings_option_u64_t time = {end.time != 0, end.time};
  switch (end.as) {
    case SPRAG_TRANSIENT:
      failure->tag = SPRAG_HANDLER_TYPES_FAILURE_TRANSIENT;
      failure->val.transient = (sprag_handler_types_transient_t){string(end.text), time};
      break;
    case SPRAG_DEAD_LETTER:
      failure->tag = SPRAG_HANDLER_TYPES_FAILURE_DEAD_LETTER;
      failure->val.dead_letter = (sprag_handler_types_dead_letter_t){string(end.name), string(end.text)};
      break;
    default:
      failure->tag = SPRAG_HANDLER_TYPES_FAILURE_FAILED;
      failure->val.failed = (sprag_handler_types_failed_t){string(end.name), string(end.text), time};
  }
}

// --- The message ---------------------------------------------------------------------------------------------------------------------------

static sprag_value value_of(const sprag_handler_types_property_value_t *value) {
  switch (value->tag) {
    case SPRAG_HANDLER_TYPES_PROPERTY_VALUE_BOOLEAN: return sprag_boolean(value->val.boolean);
    case SPRAG_HANDLER_TYPES_PROPERTY_VALUE_INTEGER: return sprag_integer(value->val.integer);
    case SPRAG_HANDLER_TYPES_PROPERTY_VALUE_UNSIGNED: return (sprag_value){SPRAG_UNSIGNED, .natural = value->val.unsigned_};
    case SPRAG_HANDLER_TYPES_PROPERTY_VALUE_FLOAT: return sprag_float(value->val.float_);
    case SPRAG_HANDLER_TYPES_PROPERTY_VALUE_TIMESTAMP: return (sprag_value){SPRAG_TIMESTAMP, .integer = value->val.timestamp};
    case SPRAG_HANDLER_TYPES_PROPERTY_VALUE_TEXT:
      return (sprag_value){SPRAG_TEXT, .bytes = sprag_from_host(value->val.text.ptr, value->val.text.len)};
    case SPRAG_HANDLER_TYPES_PROPERTY_VALUE_UUID:
      return (sprag_value){SPRAG_UUID, .bytes = sprag_from_host(value->val.uuid.ptr, value->val.uuid.len)};
    case SPRAG_HANDLER_TYPES_PROPERTY_VALUE_BYTES:
      return (sprag_value){SPRAG_BYTES, .bytes = sprag_from_host(value->val.bytes.ptr, value->val.bytes.len)};
    default: return sprag_null();
  }
}

static const sprag_property *properties_of(const sprag_handler_types_property_t *list, size_t count) {
  sprag_property *properties = sprag_allocate((count + 1) * sizeof(sprag_property));
  for (size_t i = 0; i < count; i++) properties[i] = (sprag_property){text_of(list[i].name), value_of(&list[i].value)};
  properties[count] = (sprag_property){NULL, sprag_null()};
  return properties;
}

static sprag_message message_of(const bindings_message_t *message) {
  bindings_list_u8_t payload;
  if (!sprag_handler_envelope_payload(&payload)) payload = message->body;
  // The kinds stand in the same order.
  bool has_sections = message->body_kind.tag == SPRAG_HANDLER_TYPES_BODY_KIND_SECTIONS;
  return (sprag_message){
    .message_id = optional_text(message->message_id),
    .event_id = text_of(message->event_id),
    .event_type = text_of(message->event_type),
    .session_id = optional_text(message->session_id),
    .correlation_id = optional_text(message->correlation_id),
    .content_type = optional_text(message->content_type),
    .subject = optional_text(message->subject),
    .reply_to = optional_text(message->reply_to),
    .enqueued_at = message->enqueued_at,
    .properties = properties_of(message->properties.ptr, message->properties.len),
    .payload = sprag_from_host(payload.ptr, payload.len),
    .body = sprag_from_host(message->body.ptr, message->body.len),
    .body_kind = (sprag_body_kind)message->body_kind.tag,
    .section_lengths = has_sections ? message->body_kind.val.sections.ptr : NULL,
    .section_count = has_sections ? message->body_kind.val.sections.len : 0,
  };
}

sprag_message_metadata sprag_metadata(void) {
  sprag_handler_envelope_metadata_t raw;
  sprag_handler_envelope_get_metadata(&raw);
  const char **event_types = sprag_allocate((raw.event_types.len + 1) * sizeof(char *));
  for (size_t i = 0; i < raw.event_types.len; i++) event_types[i] = text_of(raw.event_types.ptr[i]);
  event_types[raw.event_types.len] = NULL;
  return (sprag_message_metadata){
    .format = text_of(raw.format),
    .event_types = event_types,
    .deduplication_id = optional_text(raw.deduplication_id),
    .payload_content_type = optional_text(raw.payload_content_type),
    .attributes = properties_of(raw.attributes.ptr, raw.attributes.len),
    .system_properties = properties_of(raw.system_properties.ptr, raw.system_properties.len),
    .annotations = properties_of(raw.annotations.ptr, raw.annotations.len),
    .footer = properties_of(raw.footer.ptr, raw.footer.len),
  };
}

const sprag_value *sprag_property_of(const sprag_message *message, const char *name) {
  for (const sprag_property *property = message->properties; property->name != NULL; property++) {
    if (strcmp(property->name, name) == 0) return &property->value;
  }
  return NULL;
}

// --- What the component exports --------------------------------------------------------------------------------------------------------------

void exports_bindings_describe(bindings_handler_info_t *info) {
  size_t count = 0;
  while (sprag_handlers[count].event_type != NULL) count++;
  info->event_types = (bindings_list_string_t){sprag_allocate(count * sizeof(bindings_string_t)), count};
  for (size_t i = 0; i < count; i++) info->event_types.ptr[i] = string(sprag_handlers[i].event_type);
  is_over = true;
}

static const sprag_handler *handler_of(const char *event_type) {
  const sprag_handler *any = NULL;
  for (const sprag_handler *handler = sprag_handlers; handler->event_type != NULL; handler++) {
    if (strcmp(handler->event_type, event_type) == 0) return handler;
    if (strcmp(handler->event_type, "*") == 0) any = handler;
  }
  return any;
}

sprag_bytes sprag_current_session;

bool exports_bindings_handle(bindings_message_t *from_host, bindings_success_t *success, bindings_failure_t *failure) {
  sprag_message message = message_of(from_host);
  const sprag_handler *handler = handler_of(message.event_type);
  size_t session_length = from_host->session_id.is_some ? from_host->session_id.val.len : 0;
  sprag_current_session = (sprag_bytes){message.session_id, session_length};
  has_error = false;
  sprag_end end = handler == NULL ? sprag_failed("no-handler", "this handler does not claim %s", message.event_type) : handler->handle(&message);
  if (has_error && is_good(end)) end = error.end;
  is_over = true;
  if (is_good(end)) {
    success_of(end, success);
  } else {
    failure_of(end, failure);
  }
  return is_good(end);
}

// --- Outgoing messages -------------------------------------------------------------------------------------------------------------------------

static sprag_handler_types_property_value_t property_value(const sprag_value *value) {
  sprag_handler_types_property_value_t made = {.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_NULL};
  switch (value->kind) {
    case SPRAG_NULL: break;
    case SPRAG_BOOLEAN:
      made.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_BOOLEAN;
      made.val.boolean = value->boolean;
      break;
    case SPRAG_INTEGER:
      made.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_INTEGER;
      made.val.integer = value->integer;
      break;
    case SPRAG_UNSIGNED:
      made.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_UNSIGNED;
      made.val.unsigned_ = value->natural;
      break;
    case SPRAG_FLOAT:
      made.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_FLOAT;
      made.val.float_ = value->real;
      break;
    case SPRAG_TIMESTAMP:
      made.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_TIMESTAMP;
      made.val.timestamp = value->integer;
      break;
    case SPRAG_BYTES:
      made.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_BYTES;
      made.val.bytes = list(value->bytes);
      break;
    case SPRAG_UUID:
      made.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_UUID;
      made.val.uuid = sprag_to_host(value->bytes);
      break;
    case SPRAG_ARRAY:
      sprag_refuse((sprag_error){.name = "invalid", .text = "a property cannot be an array",
                                 .end = sprag_failed("publish-invalid", "a property cannot be an array")});
      break;
    // Properties have no decimals and no JSON: as a text they lose nothing.
    case SPRAG_TEXT:
    case SPRAG_DECIMAL:
    case SPRAG_JSON:
    case SPRAG_DATE:
      made.tag = SPRAG_HANDLER_TYPES_PROPERTY_VALUE_TEXT;
      made.val.text = sprag_to_host(value->bytes);
  }
  return made;
}

static sprag_handler_outgoing_list_property_t property_list(const sprag_property *properties) {
  size_t count = 0;
  while (properties != NULL && properties[count].name != NULL) count++;
  sprag_handler_outgoing_list_property_t list = {sprag_allocate(count * sizeof(sprag_handler_outgoing_property_t)), count};
  for (size_t i = 0; i < count; i++) {
    list.ptr[i] = (sprag_handler_outgoing_property_t){string(properties[i].name), property_value(&properties[i].value)};
  }
  return list;
}

static void refuse_message(const sprag_handler_outgoing_publish_error_t *refused) {
  static const char *const names[] = {"not-allowed", "invalid", "too-much"};
  const char *name = names[refused->tag];
  // Each has a text, in the same place.
  const char *text = text_of(refused->val.invalid);
  sprag_refuse((sprag_error){.name = name, .text = text, .end = sprag_failed(sprag_format("publish-%s", name), "%s", text)});
}

static bool require_valid(bool condition, const char *text) {
  if (!condition) sprag_refuse((sprag_error){.name = "invalid", .text = text, .end = sprag_failed("publish-invalid", "%s", text)});
  return condition;
}

static bool convert_content(const sprag_content *content, sprag_handler_outgoing_content_t *converted) {
  int bodies = (content->json != NULL) + (content->text != NULL) + (content->bytes.data != NULL);
  if (!require_valid(bodies <= 1, "set only one of .json, .text and .bytes")) return false;
  sprag_bytes body = content->json != NULL ? sprag_bytes_of(sprag_json_write(content->json))
                     : content->text != NULL ? sprag_bytes_of(content->text)
                                             : content->bytes;
  const char *content_type = content->content_type == NULL && content->json != NULL ? "application/json" : content->content_type;
  *converted = (sprag_handler_outgoing_content_t){
    .event_type = string(content->event_type),
    .correlation_id = option(content->correlation_id),
    .content_type = option(content_type),
    .properties = property_list(content->properties),
    .body = list(body),
  };
  return true;
}

const char *sprag_publish_message(const sprag_outgoing *message) {
  sprag_content given = {message->event_type, message->json, message->text, message->bytes,
                         message->correlation_id, message->content_type, message->properties};
  sprag_handler_outgoing_content_t content;
  if (!convert_content(&given, &content)) return NULL;
  if (!require_valid(!is_wrong_time(message->at), ".at must be milliseconds since 1970")) return NULL;
  bool has_only_session = message->reply_to == NULL && message->reply_to_session_id != NULL;
  if (!require_valid(!has_only_session, ".reply_to_session_id needs .reply_to")) return NULL;
  sprag_handler_outgoing_outgoing_message_t outgoing = {
    .entity = string(message->entity),
    .event_type = content.event_type,
    .message_id = option(message->message_id),
    .session_id = option(message->session_id),
    .correlation_id = content.correlation_id,
    .content_type = content.content_type,
    .properties = content.properties,
    .body = content.body,
  };
  bindings_string_t id;
  sprag_handler_outgoing_publish_error_t refused;
  bool is_taken;
  if (message->reply_to != NULL) {
    sprag_handler_outgoing_reply_address_t address = {string(message->reply_to), option(message->reply_to_session_id)};
    uint64_t at = message->at;
    is_taken = sprag_handler_outgoing_publish_request(&outgoing, &address, at == 0 ? NULL : &at, &id, &refused);
  } else if (message->at == 0) {
    is_taken = sprag_handler_outgoing_publish(&outgoing, &id, &refused);
  } else {
    is_taken = sprag_handler_outgoing_schedule(&outgoing, message->at, &id, &refused);
  }
  if (is_taken) return text_of(id);
  refuse_message(&refused);
  return NULL;
}

const char *sprag_reply_with(const sprag_content *content) {
  sprag_handler_outgoing_content_t converted;
  if (!convert_content(content, &converted)) return NULL;
  bindings_string_t id;
  sprag_handler_outgoing_publish_error_t refused;
  if (sprag_handler_outgoing_reply(&converted, &id, &refused)) return text_of(id);
  refuse_message(&refused);
  return NULL;
}

bool sprag_set_timer_with(const char *name, uint64_t delay, const sprag_content *content) {
  sprag_handler_outgoing_content_t converted;
  if (!convert_content(content, &converted)) return false;
  bindings_string_t timer = string(name);
  sprag_handler_outgoing_publish_error_t refused;
  bool is_done = sprag_handler_outgoing_set_timer(&timer, delay, &converted, &refused);
  if (!is_done) refuse_message(&refused);
  return is_done;
}

bool sprag_cancel_timer(const char *name) {
  bindings_string_t timer = string(name);
  sprag_handler_outgoing_publish_error_t refused;
  bool is_done = sprag_handler_outgoing_cancel_timer(&timer, &refused);
  if (!is_done) refuse_message(&refused);
  return is_done;
}

// --- State -------------------------------------------------------------------------------------------------------------------------------------

static void refuse_state(const sprag_handler_state_state_error_t *refused) {
  if (refused->tag == SPRAG_HANDLER_STATE_STATE_ERROR_INVALID) {
    const char *text = text_of(refused->val.invalid);
    sprag_refuse((sprag_error){.name = "invalid", .text = text, .end = sprag_failed("state-invalid", "%s", text)});
  } else {
    // The run ends as transient whatever it returns; this says the same.
    const char *text = "the state store is unavailable";
    sprag_refuse((sprag_error){.name = "unavailable", .text = text, .end = sprag_transient("%s", text)});
  }
}

sprag_bytes sprag_state_get_bytes(const char *key) {
  bindings_string_t name = string(key);
  bindings_option_list_u8_t value;
  sprag_handler_state_state_error_t refused;
  if (!sprag_handler_state_get(&name, &value, &refused)) {
    refuse_state(&refused);
  } else if (value.is_some) {
    return sprag_from_host(value.val.ptr, value.val.len);
  }
  return (sprag_bytes){NULL, 0};
}

bool sprag_state_set_bytes(const char *key, sprag_bytes value) {
  bindings_string_t name = string(key);
  bindings_list_u8_t bytes = list(value);
  sprag_handler_state_state_error_t refused;
  bool is_done = sprag_handler_state_set(&name, &bytes, &refused);
  if (!is_done) refuse_state(&refused);
  return is_done;
}

bool sprag_state_set_bytes_with_ttl(const char *key, sprag_bytes value, uint64_t ttl) {
  bindings_string_t name = string(key);
  bindings_list_u8_t bytes = list(value);
  sprag_handler_state_state_error_t refused;
  bool is_done = sprag_handler_state_set_with_ttl(&name, &bytes, ttl, &refused);
  if (!is_done) refuse_state(&refused);
  return is_done;
}

bool sprag_state_delete(const char *key) {
  bindings_string_t name = string(key);
  sprag_handler_state_state_error_t refused;
  bool is_done = sprag_handler_state_delete(&name, &refused);
  if (!is_done) refuse_state(&refused);
  return is_done;
}

bool sprag_state_compare_and_set(const char *key, sprag_bytes expected, sprag_bytes value) {
  bindings_string_t name = string(key);
  bindings_list_u8_t old = list(expected);
  bindings_list_u8_t new = list(value);
  bool is_set;
  sprag_handler_state_state_error_t refused;
  if (sprag_handler_state_compare_and_set(&name, expected.data == NULL ? NULL : &old, value.data == NULL ? NULL : &new, &is_set, &refused)) return is_set;
  refuse_state(&refused);
  return false;
}

const sprag_entry *sprag_state_scan(const char *prefix, const char *after, uint32_t limit) {
  bindings_string_t start = string(prefix);
  bindings_string_t last = string(after);
  sprag_handler_state_list_entry_t found;
  sprag_handler_state_state_error_t refused;
  if (!sprag_handler_state_scan(&start, after == NULL ? NULL : &last, limit, &found, &refused)) {
    refuse_state(&refused);
    found.len = 0;
  }
  sprag_entry *entries = sprag_allocate((found.len + 1) * sizeof(sprag_entry));
  for (size_t i = 0; i < found.len; i++) {
    entries[i] = (sprag_entry){text_of(found.ptr[i].key), sprag_from_host(found.ptr[i].value.ptr, found.ptr[i].value.len)};
  }
  entries[found.len] = (sprag_entry){NULL, {NULL, 0}};
  return entries;
}

// --- Configuration -------------------------------------------------------------------------------------------------------------------------------

const char *sprag_config(const char *key) {
  bindings_string_t name = string(key);
  bindings_string_t value;
  return sprag_handler_config_get(&name, &value) ? text_of(value) : NULL;
}

const sprag_setting *sprag_config_all(void) {
  bindings_list_tuple2_string_string_t found;
  sprag_handler_config_all(&found);
  sprag_setting *settings = sprag_allocate((found.len + 1) * sizeof(sprag_setting));
  for (size_t i = 0; i < found.len; i++) settings[i] = (sprag_setting){text_of(found.ptr[i].f0), text_of(found.ptr[i].f1)};
  settings[found.len] = (sprag_setting){NULL, NULL};
  return settings;
}

// --- The log, and the run ------------------------------------------------------------------------------------------------------------------------

void sprag_log(sprag_level level, const char *text, ...) {
  FORMATTED(formatted, text);
  bindings_string_t line = string(formatted);
  // The levels stand in the same order.
  sprag_handler_log_write((sprag_handler_log_level_t)level, &line);
}

const char *sprag_endpoint_name(void) {
  bindings_string_t name;
  sprag_handler_context_endpoint(&name);
  return text_of(name);
}

const char *sprag_handler_name(void) {
  bindings_string_t name;
  sprag_handler_context_handler(&name);
  return text_of(name);
}

uint32_t sprag_attempt(void) { return sprag_handler_context_attempt(); }

uint32_t sprag_delivery_count(void) { return sprag_handler_context_delivery_count(); }

uint64_t sprag_remaining(void) { return sprag_handler_context_remaining(); }

sprag_trace_context sprag_trace(void) {
  sprag_handler_context_trace_context_t trace;
  if (!sprag_handler_context_trace(&trace)) return (sprag_trace_context){NULL, NULL};
  return (sprag_trace_context){text_of(trace.traceparent), optional_text(trace.tracestate)};
}
