// JSON, to read and to write. Part of `sprag.h`.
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

// A value. Those of an array or object: `for (const sprag_json *item = list->first; item != NULL; item = item->next)`.
typedef struct sprag_json {
  sprag_json_kind kind;
  bool boolean;
  double number;
  // Of a text; of a number, as it was written: a `double` is exact up to 2^53 only.
  sprag_bytes text;
  struct sprag_json *first;
  struct sprag_json *last;
  // In an object.
  const char *name;
  struct sprag_json *next;
} sprag_json;

// Reads UTF-8 or UTF-16, with or without a byte order mark.
// One that is no JSON answers NULL, and the message goes to the dead letters as `bad-body` unless somebody takes the error. Nothing there: NULL.
const sprag_json *sprag_json_read(sprag_bytes text);

// What an object has under a name: NULL if there is nothing, or no object. The other three answer what the name stands for if it is of that kind, else NULL or what
// is given for that case.
const sprag_json *sprag_json_get(const sprag_json *object, const char *name);
const char *sprag_json_text(const sprag_json *object, const char *name);
double sprag_json_number(const sprag_json *object, const char *name, double otherwise);
bool sprag_json_boolean(const sprag_json *object, const char *name, bool otherwise);

// New values. A text that is NULL, and a number that JSON does not have, are null.
sprag_json *sprag_json_object(void);
sprag_json *sprag_json_array(void);
sprag_json *sprag_json_null(void);
sprag_json *sprag_json_of_text(const char *text);
sprag_json *sprag_json_of_number(double number);
sprag_json *sprag_json_of_boolean(bool boolean);

// Puts a new value at the end of an object or array. A value has one place only.
void sprag_json_set(sprag_json *object, const char *name, sprag_json *value);
void sprag_json_add(sprag_json *array, sprag_json *value);

// The value as a text.
const char *sprag_json_write(const sprag_json *value);

#endif
