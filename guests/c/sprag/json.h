/// @file
/// JSON, to read and to write. Part of `sprag.h`.
#ifndef SPRAG_JSON_H
#define SPRAG_JSON_H

typedef enum sprag_json_kind {
  SPRAG_JSON_NULL,
  SPRAG_JSON_BOOLEAN,
  SPRAG_JSON_NUMBER,
  SPRAG_JSON_TEXT,
  SPRAG_JSON_ARRAY,
  SPRAG_JSON_OBJECT,
} sprag_json_kind;

/// A JSON value. To iterate: `for (const sprag_json *item = list->first; item != NULL; item = item->next)`.
typedef struct sprag_json {
  sprag_json_kind kind;
  bool boolean;
  double number;
  /// A string's value, or a number's source text, because a `double` is exact only up to 2^53.
  sprag_bytes text;
  struct sprag_json *first;
  struct sprag_json *last;
  /// The member's name, if the value is in an object.
  const char *name;
  struct sprag_json *next;
} sprag_json;

/// Reads UTF-8, with or without a byte order mark.
/// Returns NULL for absent input. Invalid JSON also records an error, which fails the message as `bad-body`.
const sprag_json *sprag_json_read(sprag_bytes text);

/// Returns an object's member, or NULL.
const sprag_json *sprag_json_get(const sprag_json *object, const char *name);
/// Returns a string member, or NULL if it is missing or has another type.
const char *sprag_json_text(const sprag_json *object, const char *name);
/// Returns a number member, or `otherwise` if it is missing or has another type.
double sprag_json_number(const sprag_json *object, const char *name, double otherwise);
/// Returns a boolean member, or `otherwise` if it is missing or has another type.
bool sprag_json_boolean(const sprag_json *object, const char *name, bool otherwise);
/// Like sprag_json_number(), but reads an integer exactly. Any other number, such as 1.5 or 2^63, records an error that
/// fails the message as `bad-body`.
int64_t sprag_json_integer(const sprag_json *object, const char *name, int64_t otherwise);

/// Creates an empty object.
sprag_json *sprag_json_object(void);
/// Creates an empty array.
sprag_json *sprag_json_array(void);
/// Creates a null.
sprag_json *sprag_json_null(void);
/// Creates a string. NULL becomes null.
sprag_json *sprag_json_of_text(const char *text);
/// Creates a number. NaN and the infinities record an error that fails the run as `json`.
sprag_json *sprag_json_of_number(double number);
/// Creates a number with all the digits of the integer.
sprag_json *sprag_json_of_integer(int64_t integer);
/// Creates a boolean.
sprag_json *sprag_json_of_boolean(bool boolean);

/// Appends a member to an object. A value can have only one parent.
void sprag_json_set(sprag_json *object, const char *name, sprag_json *value);
/// Appends a value to an array. A value can have only one parent.
void sprag_json_add(sprag_json *array, sprag_json *value);

/// Serializes the value.
const char *sprag_json_write(const sprag_json *value);

#endif
