/// @file
/// SQL in a transaction that commits with the run. Needs `grant = ["sql:NAME"]` in `sprag.toml`, where NAME is the endpoint's store, and an inbox with
/// `mode = "transaction"`.
///
/// @code
/// sprag_db_execute("embedded", "UPDATE account SET cents = cents + $1 WHERE name = $2", sprag_integer(cents), sprag_text(account));
/// @endcode
///
/// The transaction begins with the first statement and commits with the record that the message was processed. It is
/// rolled back if the run fails or is a duplicate. A failed statement changes nothing, and the run can continue. To
/// continue, call `sprag_take_error`. Parameters are written `$1`, `$2`.
///
/// The values of the `sprag_db_` functions are the same on the embedded engine and on PostgreSQL. The `sprag_sql_`
/// functions are untyped: their values depend on the engine, and they take no arrays.
#ifndef SPRAG_SQL_H
#define SPRAG_SQL_H

#include "sprag.h"

/// `rows[2][0]` is the first value of the third row.
typedef struct sprag_rows {
  size_t row_count;
  size_t column_count;
  const char *const *columns;
  const sprag_value *const *rows;
} sprag_rows;

/// Takes a statement and its parameters, and returns the rows; none if it fails.
#define sprag_db_query(database, ...) sprag_db_query_with(database, SPRAG_SQL_STATEMENT(__VA_ARGS__, ))
/// Takes a statement and its parameters, and returns the number of affected rows; 0 if it fails.
#define sprag_db_execute(database, ...) sprag_db_execute_with(database, SPRAG_SQL_STATEMENT(__VA_ARGS__, ))
/// Like #sprag_db_query, with an array of parameters.
sprag_rows sprag_db_query_with(const char *database, const char *statement, const sprag_value *parameters, size_t count);
/// Like #sprag_db_execute, with an array of parameters.
uint64_t sprag_db_execute_with(const char *database, const char *statement, const sprag_value *parameters, size_t count);

/// An array parameter. Its elements cannot be arrays.
static inline sprag_value sprag_array(const sprag_value *elements, size_t count) {
  return (sprag_value){SPRAG_ARRAY, .array = {elements, count}};
}

/// Untyped: the rows of one statement; none if it is refused.
#define sprag_sql_query(database, ...) sprag_sql_query_with(database, SPRAG_SQL_STATEMENT(__VA_ARGS__, ))
/// Untyped: executes a statement and returns the number of affected rows; 0 if it is refused.
#define sprag_sql_execute(database, ...) sprag_sql_execute_with(database, SPRAG_SQL_STATEMENT(__VA_ARGS__, ))

/// Like #sprag_sql_query, with an array of parameters.
sprag_rows sprag_sql_query_with(const char *database, const char *statement, const sprag_value *parameters, size_t count);
/// Like #sprag_sql_execute, with an array of parameters.
uint64_t sprag_sql_execute_with(const char *database, const char *statement, const sprag_value *parameters, size_t count);

/// A statement, its parameters and their count. A first one that does not count makes a list of none possible.
#define SPRAG_SQL_STATEMENT(statement, ...) \
  statement, (const sprag_value[]){{SPRAG_NULL, {0}}, __VA_ARGS__} + 1, sizeof((const sprag_value[]){{SPRAG_NULL, {0}}, __VA_ARGS__}) / sizeof(sprag_value) - 1

#endif
