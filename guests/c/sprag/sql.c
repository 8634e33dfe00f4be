#include "sql.h"

#include "internal.h"

static sprag_handler_sql_value_t to_sql(const sprag_value *value) {
  sprag_handler_sql_value_t made = {.tag = SPRAG_HANDLER_SQL_VALUE_NULL};
  switch (value->kind) {
    // `accepts` has refused an array.
    case SPRAG_ARRAY:
    case SPRAG_NULL: break;
    case SPRAG_BOOLEAN:
      made.tag = SPRAG_HANDLER_SQL_VALUE_BOOLEAN;
      made.val.boolean = value->boolean;
      break;
    case SPRAG_INTEGER:
      made.tag = SPRAG_HANDLER_SQL_VALUE_INTEGER;
      made.val.integer = value->integer;
      break;
    // Databases have no such type. One that is too large for theirs is refused by them, if it is written out.
    case SPRAG_UNSIGNED:
      if (value->natural <= INT64_MAX) {
        made.tag = SPRAG_HANDLER_SQL_VALUE_INTEGER;
        made.val.integer = (int64_t)value->natural;
      } else {
        made.tag = SPRAG_HANDLER_SQL_VALUE_DECIMAL;
        made.val.decimal = sprag_to_host(sprag_bytes_of(sprag_format("%llu", (unsigned long long)value->natural)));
      }
      break;
    case SPRAG_FLOAT:
      made.tag = SPRAG_HANDLER_SQL_VALUE_FLOAT;
      made.val.float_ = value->real;
      break;
    case SPRAG_TIMESTAMP:
      made.tag = SPRAG_HANDLER_SQL_VALUE_TIMESTAMP;
      made.val.timestamp = value->integer;
      break;
    case SPRAG_BYTES:
      made.tag = SPRAG_HANDLER_SQL_VALUE_BYTES;
      made.val.bytes = (bindings_list_u8_t){(uint8_t *)value->bytes.data, value->bytes.length};
      break;
    case SPRAG_DATE:
      made.tag = SPRAG_HANDLER_SQL_VALUE_TEXT;
      made.val.text = sprag_to_host(value->bytes);
      break;
    // Texts lie in the same place, whatever they say.
    case SPRAG_TEXT:
    case SPRAG_UUID:
    case SPRAG_DECIMAL:
    case SPRAG_JSON:
      made.tag = value->kind == SPRAG_TEXT      ? SPRAG_HANDLER_SQL_VALUE_TEXT
                 : value->kind == SPRAG_UUID    ? SPRAG_HANDLER_SQL_VALUE_UUID
                 : value->kind == SPRAG_DECIMAL ? SPRAG_HANDLER_SQL_VALUE_DECIMAL
                                                : SPRAG_HANDLER_SQL_VALUE_JSON;
      made.val.text = sprag_to_host(value->bytes);
  }
  return made;
}

static sprag_value from_sql(const sprag_handler_sql_value_t *value) {
  sprag_bytes bytes = {NULL, 0};
  if (value->tag >= SPRAG_HANDLER_SQL_VALUE_TEXT && value->tag != SPRAG_HANDLER_SQL_VALUE_TIMESTAMP) {
    bytes = sprag_from_host(value->val.text.ptr, value->val.text.len);
  }
  switch (value->tag) {
    case SPRAG_HANDLER_SQL_VALUE_BOOLEAN: return sprag_boolean(value->val.boolean);
    case SPRAG_HANDLER_SQL_VALUE_INTEGER: return sprag_integer(value->val.integer);
    case SPRAG_HANDLER_SQL_VALUE_FLOAT: return sprag_float(value->val.float_);
    case SPRAG_HANDLER_SQL_VALUE_TEXT: return (sprag_value){SPRAG_TEXT, .bytes = bytes};
    case SPRAG_HANDLER_SQL_VALUE_BYTES: return (sprag_value){SPRAG_BYTES, .bytes = bytes};
    case SPRAG_HANDLER_SQL_VALUE_DECIMAL: return (sprag_value){SPRAG_DECIMAL, .bytes = bytes};
    case SPRAG_HANDLER_SQL_VALUE_TIMESTAMP: return (sprag_value){SPRAG_TIMESTAMP, .integer = value->val.timestamp};
    case SPRAG_HANDLER_SQL_VALUE_UUID: return (sprag_value){SPRAG_UUID, .bytes = bytes};
    case SPRAG_HANDLER_SQL_VALUE_JSON: return (sprag_value){SPRAG_JSON, .bytes = bytes};
    default: return sprag_null();
  }
}

static sprag_handler_sql_list_value_t list_of(const sprag_value *parameters, size_t count) {
  sprag_handler_sql_list_value_t list = {sprag_allocate(count * sizeof(sprag_handler_sql_value_t)), count};
  for (size_t i = 0; i < count; i++) list.ptr[i] = to_sql(&parameters[i]);
  return list;
}

static const char *text_of(bindings_string_t text) { return sprag_from_host(text.ptr, text.len).data; }

static void refuse(const sprag_handler_sql_sql_error_t *refused) {
  sprag_error error = {0};
  switch (refused->tag) {
    case SPRAG_HANDLER_SQL_SQL_ERROR_FAILED: {
      const sprag_handler_sql_failure_t *failure = &refused->val.failed;
      error = (sprag_error){.name = "failed", .text = text_of(failure->text), .code = text_of(failure->code)};
      if (failure->constraint.is_some) error.constraint = text_of(failure->constraint.val);
      error.end = sprag_failed("sql", "%s (%s)", error.text, error.code);
      break;
    }
    case SPRAG_HANDLER_SQL_SQL_ERROR_REFUSED:
      error = (sprag_error){.name = "refused", .text = text_of(refused->val.refused)};
      error.end = sprag_failed("sql-refused", "%s", error.text);
      break;
    case SPRAG_HANDLER_SQL_SQL_ERROR_TOO_MUCH:
      error = (sprag_error){.name = "too-much", .text = text_of(refused->val.too_much)};
      error.end = sprag_failed("sql-too-much", "%s", error.text);
      break;
    default:
      // How the run ends is the host's to say, whatever it returns; this says the same.
      error = (sprag_error){.name = "over", .text = text_of(refused->val.over)};
      error.end = sprag_transient("%s", error.text);
  }
  sprag_refuse(error);
}

// Refuses arrays that have more than `dimensions`.
static bool accepts(const sprag_value *values, size_t count, int dimensions) {
  for (size_t i = 0; i < count; i++) {
    if (values[i].kind != SPRAG_ARRAY) continue;
    if (dimensions == 0) {
      const char *text = "only sprag_db_query and sprag_db_execute take arrays, and only with one dimension";
      sprag_refuse((sprag_error){.name = "refused", .text = text, .end = sprag_failed("sql-refused", "%s", text)});
      return false;
    }
    if (!accepts(values[i].array.elements, values[i].array.count, dimensions - 1)) return false;
  }
  return true;
}

// A scalar has the cases of a value, with the same tags and layout, and then `date`.
typedef union {
  sprag_handler_sql_value_t value;
  sprag_handler_sql_scalar_t scalar;
} value_or_scalar;

static sprag_handler_sql_scalar_t to_scalar(const sprag_value *value) {
  value_or_scalar converted = {.value = to_sql(value)};
  if (value->kind == SPRAG_DATE) converted.scalar.tag = SPRAG_HANDLER_SQL_SCALAR_DATE;
  return converted.scalar;
}

static sprag_value from_scalar(sprag_handler_sql_scalar_t scalar) {
  if (scalar.tag != SPRAG_HANDLER_SQL_SCALAR_DATE) return from_sql(&(value_or_scalar){.scalar = scalar}.value);
  return (sprag_value){SPRAG_DATE, .bytes = sprag_from_host(scalar.val.date.ptr, scalar.val.date.len)};
}

static sprag_handler_sql_list_typed_value_t to_typed_list(const sprag_value *values, size_t count) {
  sprag_handler_sql_typed_value_t *list = sprag_allocate(count * sizeof *list);
  for (size_t i = 0; i < count; i++) {
    if (values[i].kind != SPRAG_ARRAY) {
      list[i] = (sprag_handler_sql_typed_value_t){SPRAG_HANDLER_SQL_TYPED_VALUE_SCALAR, {.scalar = to_scalar(&values[i])}};
      continue;
    }
    size_t length = values[i].array.count;
    sprag_handler_sql_scalar_t *elements = sprag_allocate(length * sizeof *elements);
    for (size_t j = 0; j < length; j++) elements[j] = to_scalar(&values[i].array.elements[j]);
    list[i] = (sprag_handler_sql_typed_value_t){SPRAG_HANDLER_SQL_TYPED_VALUE_ARRAY, {.array = {elements, length}}};
  }
  return (sprag_handler_sql_list_typed_value_t){list, count};
}

static const sprag_value *from_typed_list(sprag_handler_sql_list_typed_value_t list) {
  sprag_value *values = sprag_allocate(list.len * sizeof *values);
  for (size_t i = 0; i < list.len; i++) {
    if (list.ptr[i].tag == SPRAG_HANDLER_SQL_TYPED_VALUE_SCALAR) {
      values[i] = from_scalar(list.ptr[i].val.scalar);
      continue;
    }
    sprag_handler_sql_list_scalar_t array = list.ptr[i].val.array;
    sprag_value *elements = sprag_allocate(array.len * sizeof *elements);
    for (size_t j = 0; j < array.len; j++) elements[j] = from_scalar(array.ptr[j]);
    values[i] = sprag_array(elements, array.len);
  }
  return values;
}

// The result is empty if the statement fails.
static sprag_handler_sql_typed_rows_t run_typed(const char *database, const char *statement, const sprag_value *parameters, size_t count) {
  sprag_handler_sql_typed_rows_t result, empty = {0};
  if (!accepts(parameters, count, 1)) return empty;
  bindings_string_t name = sprag_to_host(sprag_bytes_of(database));
  bindings_string_t text = sprag_to_host(sprag_bytes_of(statement));
  sprag_handler_sql_list_typed_value_t values = to_typed_list(parameters, count);
  sprag_handler_sql_sql_error_t error;
  if (sprag_handler_sql_query_typed(&name, &text, &values, &result, &error)) return result;
  refuse(&error);
  return empty;
}

sprag_rows sprag_db_query_with(const char *database, const char *statement, const sprag_value *parameters, size_t count) {
  sprag_handler_sql_typed_rows_t result = run_typed(database, statement, parameters, count);
  const char **columns = sprag_allocate(result.columns.len * sizeof *columns);
  for (size_t i = 0; i < result.columns.len; i++) columns[i] = text_of(result.columns.ptr[i]);
  const sprag_value **rows = sprag_allocate(result.rows.len * sizeof *rows);
  for (size_t i = 0; i < result.rows.len; i++) rows[i] = from_typed_list(result.rows.ptr[i]);
  return (sprag_rows){result.rows.len, result.columns.len, columns, rows};
}

uint64_t sprag_db_execute_with(const char *database, const char *statement, const sprag_value *parameters, size_t count) {
  return run_typed(database, statement, parameters, count).affected;
}

sprag_rows sprag_sql_query_with(const char *database, const char *statement, const sprag_value *parameters, size_t count) {
  if (!accepts(parameters, count, 0)) return (sprag_rows){0};
  bindings_string_t name = sprag_to_host(sprag_bytes_of(database));
  bindings_string_t text = sprag_to_host(sprag_bytes_of(statement));
  sprag_handler_sql_list_value_t values = list_of(parameters, count);
  sprag_handler_sql_rows_t found;
  sprag_handler_sql_sql_error_t refused;
  if (!sprag_handler_sql_query(&name, &text, &values, &found, &refused)) {
    refuse(&refused);
    return (sprag_rows){0};
  }
  const char **columns = sprag_allocate(found.columns.len * sizeof(char *));
  for (size_t i = 0; i < found.columns.len; i++) columns[i] = text_of(found.columns.ptr[i]);
  const sprag_value **rows = sprag_allocate(found.rows.len * sizeof(sprag_value *));
  for (size_t i = 0; i < found.rows.len; i++) {
    sprag_value *row = sprag_allocate(found.columns.len * sizeof(sprag_value));
    for (size_t j = 0; j < found.columns.len; j++) row[j] = from_sql(&found.rows.ptr[i].ptr[j]);
    rows[i] = row;
  }
  return (sprag_rows){found.rows.len, found.columns.len, columns, rows};
}

uint64_t sprag_sql_execute_with(const char *database, const char *statement, const sprag_value *parameters, size_t count) {
  if (!accepts(parameters, count, 0)) return 0;
  bindings_string_t name = sprag_to_host(sprag_bytes_of(database));
  bindings_string_t text = sprag_to_host(sprag_bytes_of(statement));
  sprag_handler_sql_list_value_t values = list_of(parameters, count);
  uint64_t changed;
  sprag_handler_sql_sql_error_t refused;
  if (sprag_handler_sql_execute(&name, &text, &values, &changed, &refused)) return changed;
  refuse(&refused);
  return 0;
}
