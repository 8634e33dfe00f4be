#include "internal.h"

#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

// Values in values, at most: each is a call, and the stack has an end.
#define DEPTH 200

static sprag_json *new_value(sprag_json_kind kind) {
  sprag_json *value = sprag_allocate(sizeof(sprag_json));
  *value = (sprag_json){.kind = kind};
  return value;
}

// --- Reading -----------------------------------------------------------------------------------------------------------------------

typedef struct reader {
  const char *start;
  const char *end;
  const char *at;
  const char *wrong;
} reader;

// Answers NULL, for the caller to answer. What was wrong first stays.
static void *wrong(reader *reader, const char *what) {
  if (reader->wrong == NULL) reader->wrong = what;
  return NULL;
}

static void skip_space(reader *reader) {
  while (*reader->at == ' ' || *reader->at == '\t' || *reader->at == '\n' || *reader->at == '\r') reader->at++;
}

static bool take(reader *reader, const char *word) {
  size_t length = strlen(word);
  if (strncmp(reader->at, word, length) != 0) return false;
  reader->at += length;
  return true;
}

// Four hexadecimal digits; -1 if they are none.
static int32_t read_unit(reader *reader) {
  int32_t unit = 0;
  for (int i = 0; i < 4; i++, reader->at++) {
    char digit = *reader->at;
    int value = digit >= '0' && digit <= '9'   ? digit - '0'
                : digit >= 'a' && digit <= 'f' ? digit - 'a' + 10
                : digit >= 'A' && digit <= 'F' ? digit - 'A' + 10
                                               : -1;
    if (value < 0) return -1;
    unit = unit * 16 + value;
  }
  return unit;
}

// A character that is written as `\uXXXX`, or as two of them; -1 if it is none. Half a pair is none.
static int32_t read_escaped(reader *reader) {
  int32_t high = read_unit(reader);
  if (high < 0xd800 || high > 0xdfff) return high;
  if (high > 0xdbff || !take(reader, "\\u")) return -1;
  int32_t low = read_unit(reader);
  return low < 0xdc00 || low > 0xdfff ? -1 : 0x10000 + (high - 0xd800) * 0x400 + (low - 0xdc00);
}

static char *write_character(char *to, int32_t character) {
  if (character < 0x80) {
    *to++ = (char)character;
    return to;
  }
  int more = character < 0x800 ? 1 : character < 0x10000 ? 2 : 3;
  static const unsigned char first[] = {0, 0xc0, 0xe0, 0xf0};
  *to++ = (char)(first[more] | character >> 6 * more);
  while (more-- > 0) *to++ = (char)(0x80 | (character >> 6 * more & 0x3f));
  return to;
}

// After the quote that begins it.
static sprag_bytes read_text(reader *reader) {
  static const sprag_bytes none = {NULL, 0};
  static const char escapes[] = "\"\"\\\\//b\bf\fn\nr\rt\t";
  // No text gets longer when it is read.
  const char *end = reader->at;
  while (*end != '"') {
    if (end == reader->end) return wrong(reader, "unterminated string"), none;
    end += *end == '\\' && end + 1 < reader->end ? 2 : 1;
  }
  char *text = sprag_allocate((size_t)(end - reader->at) + 1);
  char *to = text;
  while (*reader->at != '"') {
    if ((unsigned char)*reader->at < ' ') return wrong(reader, "control character in a string"), none;
    if (*reader->at != '\\') {
      size_t length = sprag_character(reader->at);
      if (length == 0) return wrong(reader, "invalid UTF-8"), none;
      memcpy(to, reader->at, length);
      to += length;
      reader->at += length;
      continue;
    }
    reader->at++;
    if (take(reader, "u")) {
      int32_t character = read_escaped(reader);
      if (character < 0) return wrong(reader, "invalid Unicode escape"), none;
      to = write_character(to, character);
      continue;
    }
    size_t escape = 0;
    while (escapes[escape] != 0 && escapes[escape] != *reader->at) escape += 2;
    if (escapes[escape] == 0) return wrong(reader, "an unknown escape"), none;
    *to++ = escapes[escape + 1];
    reader->at++;
  }
  reader->at++;
  *to = 0;
  return (sprag_bytes){text, (size_t)(to - text)};
}

static bool take_digits(reader *reader) {
  const char *start = reader->at;
  while (*reader->at >= '0' && *reader->at <= '9') reader->at++;
  return reader->at > start;
}

static sprag_json *read_number(reader *reader) {
  const char *start = reader->at;
  take(reader, "-");
  bool is_number = take(reader, "0") || take_digits(reader);
  if (take(reader, ".")) is_number &= take_digits(reader);
  if (take(reader, "e") || take(reader, "E")) {
    if (!take(reader, "+")) take(reader, "-");
    is_number &= take_digits(reader);
  }
  if (!is_number) return wrong(reader, "no value");
  sprag_json *value = new_value(SPRAG_JSON_NUMBER);
  value->number = strtod(start, NULL);
  value->text = sprag_bytes_of(sprag_format("%.*s", (int)(reader->at - start), start));
  return value;
}

static sprag_json *read_value(reader *reader, int depth);

static sprag_json *read_items(reader *reader, sprag_json *list, int depth) {
  bool is_object = list->kind == SPRAG_JSON_OBJECT;
  const char *end = is_object ? "}" : "]";
  if (depth == DEPTH) return wrong(reader, "nested too deeply");
  skip_space(reader);
  if (take(reader, end)) return list;
  do {
    skip_space(reader);
    const char *name = NULL;
    if (is_object) {
      if (!take(reader, "\"")) return wrong(reader, "a name is missing");
      sprag_bytes text = read_text(reader);
      if (text.data == NULL) return NULL;
      // It would be found under what comes before.
      if (strlen(text.data) < text.length) return wrong(reader, "NUL in a member name");
      name = text.data;
      skip_space(reader);
      if (!take(reader, ":")) return wrong(reader, "a colon is missing");
    }
    sprag_json *item = read_value(reader, depth + 1);
    if (item == NULL) return NULL;
    sprag_json_set(list, name, item);
    skip_space(reader);
  } while (take(reader, ","));
  return take(reader, end) ? list : wrong(reader, "a comma or the end of a list or an object is missing");
}

static sprag_json *read_value(reader *reader, int depth) {
  skip_space(reader);
  if (take(reader, "{")) return read_items(reader, new_value(SPRAG_JSON_OBJECT), depth);
  if (take(reader, "[")) return read_items(reader, new_value(SPRAG_JSON_ARRAY), depth);
  if (take(reader, "null")) return new_value(SPRAG_JSON_NULL);
  if (take(reader, "true")) return sprag_json_of_boolean(true);
  if (take(reader, "false")) return sprag_json_of_boolean(false);
  if (!take(reader, "\"")) return read_number(reader);
  sprag_json *value = new_value(SPRAG_JSON_TEXT);
  value->text = read_text(reader);
  return value->text.data == NULL ? NULL : value;
}

const sprag_json *sprag_json_read(sprag_bytes text) {
  if (text.data == NULL) return NULL;
  reader reader = {text.data, text.data + text.length, text.data, NULL};
  take(&reader, "\xef\xbb\xbf");
  sprag_json *value = read_value(&reader, 0);
  skip_space(&reader);
  if (value != NULL && reader.at == reader.end) return value;
  wrong(&reader, "more than one value");
  // JSON in UTF-16 or UTF-32 has zero bytes, which are never valid in UTF-8 JSON.
  if (memchr(text.data, 0, text.length) != NULL) reader.wrong = "JSON must be encoded as UTF-8";
  const char *what = sprag_format("invalid JSON at byte %zu: %s", (size_t)(reader.at - reader.start), reader.wrong);
  sprag_refuse((sprag_error){.name = "bad-body", .text = what, .end = sprag_dead_letter("bad-body", "%s", what)});
  return NULL;
}

const sprag_json *sprag_json_get(const sprag_json *object, const char *name) {
  if (object == NULL || object->kind != SPRAG_JSON_OBJECT) return NULL;
  // Of two with one name the last counts, as in other languages.
  const sprag_json *found = NULL;
  for (const sprag_json *item = object->first; item != NULL; item = item->next) {
    if (strcmp(item->name, name) == 0) found = item;
  }
  return found;
}

static const sprag_json *get_kind(const sprag_json *object, const char *name, sprag_json_kind kind) {
  const sprag_json *found = sprag_json_get(object, name);
  return found != NULL && found->kind == kind ? found : NULL;
}

const char *sprag_json_text(const sprag_json *object, const char *name) {
  const sprag_json *found = get_kind(object, name, SPRAG_JSON_TEXT);
  return found == NULL ? NULL : found->text.data;
}

double sprag_json_number(const sprag_json *object, const char *name, double otherwise) {
  const sprag_json *found = get_kind(object, name, SPRAG_JSON_NUMBER);
  return found == NULL ? otherwise : found->number;
}

int64_t sprag_json_integer(const sprag_json *object, const char *name, int64_t otherwise) {
  const sprag_json *found = get_kind(object, name, SPRAG_JSON_NUMBER);
  if (found == NULL) return otherwise;
  char *end;
  errno = 0;
  long long integer = strtoll(found->text.data, &end, 10);
  if (*end == '.') end += 1 + strspn(end + 1, "0");
  if (errno == 0 && *end == 0) return integer;
  const char *text = sprag_format("%s is not a 64-bit integer", name);
  sprag_refuse((sprag_error){.name = "bad-body", .text = text, .end = sprag_dead_letter("bad-body", "%s", text)});
  return otherwise;
}

bool sprag_json_boolean(const sprag_json *object, const char *name, bool otherwise) {
  const sprag_json *found = get_kind(object, name, SPRAG_JSON_BOOLEAN);
  return found == NULL ? otherwise : found->boolean;
}

// --- New values ------------------------------------------------------------------------------------------------------------------------

sprag_json *sprag_json_object(void) { return new_value(SPRAG_JSON_OBJECT); }

sprag_json *sprag_json_array(void) { return new_value(SPRAG_JSON_ARRAY); }

sprag_json *sprag_json_null(void) { return new_value(SPRAG_JSON_NULL); }

sprag_json *sprag_json_of_text(const char *text) {
  sprag_json *value = new_value(text == NULL ? SPRAG_JSON_NULL : SPRAG_JSON_TEXT);
  value->text = sprag_bytes_of(text);
  return value;
}

sprag_json *sprag_json_of_number(double number) {
  if (!isfinite(number)) {
    const char *text = "JSON cannot hold NaN or an infinite number";
    sprag_refuse((sprag_error){.name = "json", .text = text, .end = sprag_failed("json", "%s", text)});
    return sprag_json_null();
  }
  sprag_json *value = new_value(SPRAG_JSON_NUMBER);
  value->number = number;
  // The shorter one of the two where it is exact: 0.1 and not 0.10000000000000001.
  const char *text = sprag_format("%.15g", number);
  value->text = sprag_bytes_of(strtod(text, NULL) == number ? text : sprag_format("%.17g", number));
  return value;
}

sprag_json *sprag_json_of_integer(int64_t integer) {
  sprag_json *value = new_value(SPRAG_JSON_NUMBER);
  value->number = (double)integer;
  value->text = sprag_bytes_of(sprag_format("%lld", (long long)integer));
  return value;
}

sprag_json *sprag_json_of_boolean(bool boolean) {
  sprag_json *value = new_value(SPRAG_JSON_BOOLEAN);
  value->boolean = boolean;
  return value;
}

void sprag_json_set(sprag_json *object, const char *name, sprag_json *value) {
  value->name = name;
  if (object->last == NULL) {
    object->first = value;
  } else {
    object->last->next = value;
  }
  object->last = value;
}

void sprag_json_add(sprag_json *array, sprag_json *value) { sprag_json_set(array, NULL, value); }

// --- Writing -----------------------------------------------------------------------------------------------------------------------------

// Writes to `to`, or only counts while there is none.
typedef struct writer {
  char *to;
  size_t length;
} writer;

static void put(writer *writer, const char *text, size_t length) {
  if (writer->to != NULL) memcpy(writer->to + writer->length, text, length);
  writer->length += length;
}

static void put_text(writer *writer, sprag_bytes text) {
  bindings_string_t sound = sprag_to_host(text);
  put(writer, "\"", 1);
  for (size_t i = 0; i < sound.len; i++) {
    char character = (char)sound.ptr[i];
    if (character == '"' || character == '\\') put(writer, "\\", 1);
    if (sound.ptr[i] < ' ') {
      char escaped[7];
      put(writer, escaped, (size_t)snprintf(escaped, sizeof escaped, "\\u%04x", sound.ptr[i]));
    } else {
      put(writer, &character, 1);
    }
  }
  put(writer, "\"", 1);
}

static void put_value(writer *writer, const sprag_json *value) {
  switch (value->kind) {
    case SPRAG_JSON_NULL: put(writer, "null", 4); break;
    case SPRAG_JSON_BOOLEAN: value->boolean ? put(writer, "true", 4) : put(writer, "false", 5); break;
    case SPRAG_JSON_NUMBER: put(writer, value->text.data, value->text.length); break;
    case SPRAG_JSON_TEXT: put_text(writer, value->text); break;
    case SPRAG_JSON_ARRAY:
    case SPRAG_JSON_OBJECT: {
      bool is_object = value->kind == SPRAG_JSON_OBJECT;
      put(writer, is_object ? "{" : "[", 1);
      for (const sprag_json *item = value->first; item != NULL; item = item->next) {
        if (item != value->first) put(writer, ",", 1);
        if (is_object) {
          put_text(writer, sprag_bytes_of(item->name));
          put(writer, ":", 1);
        }
        put_value(writer, item);
      }
      put(writer, is_object ? "}" : "]", 1);
    }
  }
}

const char *sprag_json_write(const sprag_json *value) {
  writer writer = {NULL, 0};
  put_value(&writer, value);
  writer.to = sprag_allocate(writer.length + 1);
  writer.to[writer.length] = 0;
  writer.length = 0;
  put_value(&writer, value);
  return writer.to;
}
