/// @file
/// Everything that a handler needs, except SQL.

/// @mainpage
/// Message handlers for Sprag, in C. `sprag new --lang c` writes a copy of this directory into the new project.
///
/// @code
/// #include "sprag/sprag.h"
///
/// static sprag_end pay(const sprag_message *message) {
///   const sprag_json *payment = sprag_message_json(message);
///   const char *order = sprag_json_text(payment, "order");
///   if (order == NULL) return sprag_dead_letter("bad-body", "a payment names its order");
///   if (sprag_json_number(payment, "cents", 0) > 50000) return sprag_failed("card-declined", "the card for %s was declined", order);
///   sprag_json *shipment = sprag_json_object();
///   sprag_json_set(shipment, "order", sprag_json_of_text(order));
///   sprag_publish(.entity = "shipping", .event_type = "ShipmentRequested", .json = shipment);
///   return sprag_done();
/// }
///
/// SPRAG_HANDLERS({"PaymentRequested", pay})
/// @endcode
///
/// Published messages, timers, state writes and SQL take effect only if the run succeeds, in one commit with the record
/// that the message was processed. A failed run has nothing to undo, and the same message may be run again.
///
/// Memory: everything that these functions return is freed when the run ends. Do not free it.
///
/// Errors: a failed call returns NULL, false or an empty list, and records an error. The error fails the run, even if
/// the handler returns `sprag_done()`, unless the handler clears it with `sprag_take_error`.
///
/// Strings are UTF-8; an invalid byte is sent as `?`. Times are milliseconds since 1970-01-01T00:00:00Z.
#ifndef SPRAG_H
#define SPRAG_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#define SPRAG_FORMAT(format, first) __attribute__((__format__(__printf__, format, first)))

/// Arbitrary bytes, followed by a NUL that `length` does not count. A NULL `data` means absent.
typedef struct sprag_bytes {
  const char *data;
  size_t length;
} sprag_bytes;

/// The bytes of a string. NULL gives an absent value.
static inline sprag_bytes sprag_bytes_of(const char *text) { return (sprag_bytes){text, text == NULL ? 0 : strlen(text)}; }

#include "json.h"

/// @defgroup values Values of properties and SQL
/// @{

typedef enum sprag_kind {
  SPRAG_NULL,
  SPRAG_BOOLEAN,   ///< boolean
  SPRAG_INTEGER,   ///< integer
  SPRAG_UNSIGNED,  ///< natural
  SPRAG_FLOAT,     ///< real
  SPRAG_TEXT,      ///< bytes
  SPRAG_BYTES,     ///< bytes
  SPRAG_TIMESTAMP, ///< integer: milliseconds in a property, microseconds in SQL
  SPRAG_UUID,      ///< bytes: 6ba7b810-9dad-11d1-80b4-00c04fd430c8
  SPRAG_DECIMAL,   ///< bytes, of SQL: -12.50
  SPRAG_JSON,      ///< bytes, of SQL
  SPRAG_DATE,      ///< bytes, of SQL: 2026-01-31
  SPRAG_ARRAY,     ///< array, of SQL
} sprag_kind;

/// The common kinds have constructors. For the others: `(sprag_value){SPRAG_UUID, .bytes = sprag_bytes_of(id)}`.
typedef struct sprag_value {
  sprag_kind kind;
  union {
    bool boolean;
    int64_t integer;
    uint64_t natural;
    double real;
    sprag_bytes bytes;
    struct {
      const struct sprag_value *elements;
      size_t count;
    } array;
  };
} sprag_value;

/// The value null.
static inline sprag_value sprag_null(void) { return (sprag_value){SPRAG_NULL, .integer = 0}; }
/// A boolean value.
static inline sprag_value sprag_boolean(bool value) { return (sprag_value){SPRAG_BOOLEAN, .boolean = value}; }
/// An integer value.
static inline sprag_value sprag_integer(int64_t value) { return (sprag_value){SPRAG_INTEGER, .integer = value}; }
/// A floating-point value.
static inline sprag_value sprag_float(double value) { return (sprag_value){SPRAG_FLOAT, .real = value}; }
/// A text value. NULL is the value null.
static inline sprag_value sprag_text(const char *value) {
  return value == NULL ? sprag_null() : (sprag_value){SPRAG_TEXT, .bytes = sprag_bytes_of(value)};
}

typedef struct sprag_property {
  const char *name;
  sprag_value value;
} sprag_property;

/// @}

/// @defgroup message The message
/// @{

typedef enum sprag_body_kind {
  SPRAG_BODY_NONE,     ///< the message has no body
  SPRAG_BODY_DATA,     ///< the usual case
  SPRAG_BODY_SECTIONS, ///< several parts, joined; `section_lengths` has the length of each
  SPRAG_BODY_VALUE,    ///< an AMQP value, written as JSON
} sprag_body_kind;

/// Absent fields are NULL.
typedef struct sprag_message {
  const char *message_id;
  const char *event_id;
  const char *event_type;
  const char *session_id;
  const char *correlation_id;
  const char *content_type;
  const char *subject;
  const char *reply_to;
  uint64_t enqueued_at;
  /// Ends with an entry whose name is NULL.
  const sprag_property *properties;
  /// The raw body, including any envelope.
  sprag_bytes body;
  sprag_body_kind body_kind;
  const uint64_t *section_lengths;
  size_t section_count;
  /// The business payload, without its envelope.
  sprag_bytes payload;
} sprag_message;

/// The payload, read as JSON.
static inline const sprag_json *sprag_message_json(const sprag_message *message) { return sprag_json_read(message->payload); }

/// The less common fields of the message being handled. Each list ends with an entry whose name is NULL.
typedef struct sprag_message_metadata {
  const char *format;
  const char *const *event_types;
  const char *deduplication_id;
  const char *payload_content_type;
  /// The envelope's other members, such as a CloudEvent's `source`.
  const sprag_property *attributes;
  /// `to`, `reply-to-session-id`, `partition-key`, `content-encoding` and so on.
  const sprag_property *system_properties;
  const sprag_property *annotations;
  const sprag_property *footer;
} sprag_message_metadata;

/// The metadata of the message being handled.
sprag_message_metadata sprag_metadata(void);

/// The application property of this name, or NULL.
const sprag_value *sprag_property_of(const sprag_message *message, const char *name);

/// @}

/// @defgroup results Results
/// @{

/// The result of a run, made by the functions of this section.
typedef struct sprag_end {
  enum { SPRAG_DONE, SPRAG_DISCARD, SPRAG_HANDOFF, SPRAG_TRANSIENT, SPRAG_FAILED, SPRAG_DEAD_LETTER } as;
  const char *name;
  const char *text;
  uint64_t time;
} sprag_end;

/// Completes the message and commits the effects of the run.
sprag_end sprag_done(void);
/// Skips the message with a reason. Its outcome is `skipped`, and the run's effects are dropped.
sprag_end sprag_discard(const char *reason);
/// An external system continues the work and settles it later; the session waits until then. `external_id`, or NULL, is the job's name there; `expected_by`,
/// or 0, is when it fails as `handoff-expired`.
sprag_end sprag_handoff(const char *reason, const char *external_id, uint64_t expected_by);
/// A temporary failure, such as an outage: the message is redelivered.
sprag_end sprag_transient(const char *text, ...) SPRAG_FORMAT(1, 2);
/// Fails the event and blocks its session. `kind` is a short, stable name that retry rules can match.
sprag_end sprag_failed(const char *kind, const char *text, ...) SPRAG_FORMAT(2, 3);
/// Moves the message to the dead-letter queue without a retry.
sprag_end sprag_dead_letter(const char *reason, const char *text, ...) SPRAG_FORMAT(2, 3);
/// Sets the minimum delay before the next attempt of a `transient` or `failed` result.
sprag_end sprag_retry_after(uint64_t milliseconds, sprag_end end);

/// @}

/// @defgroup handlers Event types
/// @{

typedef struct sprag_handler {
  /// `*` matches types that no other handler claims.
  const char *event_type;
  sprag_end (*handle)(const sprag_message *message);
} sprag_handler;

/// Once in a component: a function for each event type, `SPRAG_HANDLERS({"OrderPlaced", place}, {"OrderCancelled", cancel})`.
#define SPRAG_HANDLERS(...) const sprag_handler sprag_handlers[] = {__VA_ARGS__, {NULL, NULL}};
extern const sprag_handler sprag_handlers[];

/// @}

/// @defgroup errors Errors
/// @{

typedef struct sprag_error {
  /// `bad-body` (JSON); `not-allowed`, `invalid`, `too-much` (messages); `invalid`, `unavailable` (state); `refused`, `failed`, `too-much`, `over` (SQL).
  const char *name;
  const char *text;
  /// The database's error code and the violated constraint, or NULL.
  const char *code;
  const char *constraint;
  /// The run's result if the error is not cleared: `return error->end;`.
  sprag_end end;
} sprag_error;

/// Returns and clears the first error since the last call, or NULL. The error then no longer fails the run.
const sprag_error *sprag_take_error(void);

/// @}

/// @defgroup outgoing Outgoing messages
/// @{

typedef struct sprag_outgoing {
  /// The queue or topic.
  const char *entity;
  const char *event_type;
  /// The body: set at most one of these. `json` also sets the content type.
  const sprag_json *json;
  const char *text;
  sprag_bytes bytes;
  /// Defaults: an id that stays the same when the run is repeated, and the handled message's session and correlation id.
  const char *message_id;
  const char *session_id;
  const char *correlation_id;
  const char *content_type;
  const sprag_property *properties;
  /// When it becomes visible; 0: at once.
  uint64_t at;
  /// The queue or topic to which the receiver sends its reply.
  const char *reply_to;
  /// The session of that reply. Defaults to the handled message's.
  const char *reply_to_session_id;
} sprag_outgoing;

/// Publishes the message when the run commits: `sprag_publish(.entity = "invoices", .event_type = "Invoice", .json = invoice)`. Returns its id.
#define sprag_publish(...) sprag_publish_message(&(sprag_outgoing){__VA_ARGS__})
/// Like #sprag_publish, with a prepared message.
const char *sprag_publish_message(const sprag_outgoing *message);
/// `.properties = SPRAG_PROPERTIES({"region", sprag_text("eu")}, {"copies", sprag_integer(2)})`
#define SPRAG_PROPERTIES(...) (const sprag_property[]){__VA_ARGS__, {NULL, {SPRAG_NULL, {0}}}}

/// A reply or a timer's message. The host addresses it; the members are those of `sprag_outgoing`.
typedef struct sprag_content {
  const char *event_type;
  const sprag_json *json;
  const char *text;
  sprag_bytes bytes;
  const char *correlation_id;
  const char *content_type;
  const sprag_property *properties;
} sprag_content;

/// Publishes to the handled message's reply-to address and reply-to session, and returns the reply's id. The correlation
/// id defaults to the request's, or to the request's message id if it has none.
#define sprag_reply(...) sprag_reply_with(&(sprag_content){__VA_ARGS__})
/// Like #sprag_reply, with prepared content.
const char *sprag_reply_with(const sprag_content *content);

/// Delivers a message to this endpoint and session after `delay` milliseconds. Replaces the session's timer of the same
/// name: `sprag_set_timer("payment", 900000, .event_type = "PaymentTimedOut")`.
#define sprag_set_timer(name, delay, ...) sprag_set_timer_with(name, delay, &(sprag_content){__VA_ARGS__})
/// Like #sprag_set_timer, with prepared content.
bool sprag_set_timer_with(const char *name, uint64_t delay, const sprag_content *content);
/// Cancels the session's timer of this name, if there is one.
bool sprag_cancel_timer(const char *name);

/// @}

/// @defgroup state State
/// Key-value pairs that belong to the endpoint and commit with the run. Needs `grant = ["state"]` in `sprag.toml`.
/// A run sees its own writes. If another run changes a key that this run has read, nothing commits and the run is
/// repeated.
/// @{

/// The value of this key. Its `data` is NULL if the key is absent.
sprag_bytes sprag_state_get_bytes(const char *key);
/// Sets a key. It becomes permanent, even if it had a time to live.
bool sprag_state_set_bytes(const char *key, sprag_bytes value);
/// Sets a key that expires `ttl` milliseconds after the commit. A later write without one makes it permanent.
bool sprag_state_set_bytes_with_ttl(const char *key, sprag_bytes value, uint64_t ttl);
/// Deleting a missing key is not an error.
bool sprag_state_delete(const char *key);
/// Sets `value` if the key holds `expected`, and returns whether it did. NULL `data` means an absent key.
bool sprag_state_compare_and_set(const char *key, sprag_bytes expected, sprag_bytes value);

/// The value of this key as a string, or NULL.
static inline const char *sprag_state_get(const char *key) { return sprag_state_get_bytes(key).data; }
/// Like sprag_state_set_bytes(), with a string.
static inline bool sprag_state_set(const char *key, const char *text) { return sprag_state_set_bytes(key, sprag_bytes_of(text)); }
/// Like sprag_state_set_bytes_with_ttl(), with a string.
static inline bool sprag_state_set_with_ttl(const char *key, const char *text, uint64_t ttl) {
  return sprag_state_set_bytes_with_ttl(key, sprag_bytes_of(text), ttl);
}

typedef struct sprag_entry {
  const char *key;
  sprag_bytes value;
} sprag_entry;

/// Entries whose key starts with `prefix`, in byte order of the keys, after the key `after` (or NULL), at most `limit` (1 to 1,000); ends with a NULL key.
const sprag_entry *sprag_state_scan(const char *prefix, const char *after, uint32_t limit);

/// @}

/// @defgroup session_state Session state
/// State that belongs to the session of the message being handled. Each session has its own keys.
/// `sprag sessions show ID` lists them, and `sprag forget` erases them with the session. They are stored as
/// `$session/ID/KEY`, and that prefix counts towards a key's 1,024 bytes.
///
/// In a message without a session, every function fails with the error `invalid`.
/// @{

/// The value of this key. Its `data` is NULL if the key is absent.
sprag_bytes sprag_state_session_get_bytes(const char *key);
/// Sets a key. It becomes permanent, even if it had a time to live.
bool sprag_state_session_set_bytes(const char *key, sprag_bytes value);
/// Sets a key that expires `ttl` milliseconds after the commit. A later write without one makes it permanent.
bool sprag_state_session_set_bytes_with_ttl(const char *key, sprag_bytes value, uint64_t ttl);
/// Deleting a missing key is not an error.
bool sprag_state_session_delete(const char *key);
/// Sets `value` if the key holds `expected`, and returns whether it did. NULL `data` means an absent key.
bool sprag_state_session_compare_and_set(const char *key, sprag_bytes expected, sprag_bytes value);
/// Like sprag_state_scan(), within the session. The entries' keys have no prefix.
const sprag_entry *sprag_state_session_scan(const char *prefix, const char *after, uint32_t limit);

/// The value of this key as a string, or NULL.
static inline const char *sprag_state_session_get(const char *key) { return sprag_state_session_get_bytes(key).data; }
/// Like sprag_state_session_set_bytes(), with a string.
static inline bool sprag_state_session_set(const char *key, const char *text) {
  return sprag_state_session_set_bytes(key, sprag_bytes_of(text));
}
/// Like sprag_state_session_set_bytes_with_ttl(), with a string.
static inline bool sprag_state_session_set_with_ttl(const char *key, const char *text, uint64_t ttl) {
  return sprag_state_session_set_bytes_with_ttl(key, sprag_bytes_of(text), ttl);
}

/// @}

/// @defgroup config Configuration
/// The handler's table `config` in `sprag.toml`.
/// @{

/// A string unchanged, any other value as JSON; or NULL.
const char *sprag_config(const char *key);

typedef struct sprag_setting {
  const char *key;
  const char *value;
} sprag_setting;

/// All settings, ending with an entry whose key is NULL.
const sprag_setting *sprag_config_all(void);

/// @}

/// @defgroup log Log
/// The host adds the message's ids to each line.
/// @{

typedef enum sprag_level { SPRAG_DEBUG, SPRAG_INFO, SPRAG_WARN, SPRAG_ERROR } sprag_level;

/// Logs a line, formatted as by `printf`.
void sprag_log(sprag_level level, const char *text, ...) SPRAG_FORMAT(2, 3);
/// Logs at the debug level.
#define sprag_log_debug(...) sprag_log(SPRAG_DEBUG, __VA_ARGS__)
/// Logs at the info level.
#define sprag_log_info(...) sprag_log(SPRAG_INFO, __VA_ARGS__)
/// Logs at the warning level.
#define sprag_log_warn(...) sprag_log(SPRAG_WARN, __VA_ARGS__)
/// Logs at the error level.
#define sprag_log_error(...) sprag_log(SPRAG_ERROR, __VA_ARGS__)

/// @}

/// @defgroup context The current run
/// @{

/// The endpoint's configured name.
const char *sprag_endpoint_name(void);
/// The handler's configured name.
const char *sprag_handler_name(void);
/// The event's attempt number, counted from 1.
uint32_t sprag_attempt(void);
/// How often the message has been delivered, counted from 1. A transient result raises it, but not the attempt number.
uint32_t sprag_delivery_count(void);
/// Milliseconds that are left before the run is stopped as `timeout`.
uint64_t sprag_remaining(void);

/// W3C trace context of the message. Without one, `traceparent` is NULL.
typedef struct sprag_trace_context {
  const char *traceparent;
  const char *tracestate;
} sprag_trace_context;

/// The trace context of the message being handled.
sprag_trace_context sprag_trace(void);

/// @}

/// @defgroup memory Memory that lives until the run ends
/// @{

/// Allocates memory that is freed when the run ends. Aborts the run if memory is exhausted.
void *sprag_allocate(size_t size);
/// Formats a string like `printf`.
const char *sprag_format(const char *text, ...) SPRAG_FORMAT(1, 2);

/// @}

#endif
