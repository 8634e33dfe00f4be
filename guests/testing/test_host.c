// Tests the C SDK's fake host. `run` compiles this natively.

#include "../c/sprag/testing/testing.h"

#include <assert.h>
#include <time.h>

#define ASSERT_TEXT(actual, expected) assert(strcmp(actual, expected) == 0)

static sprag_end place(const sprag_message *message) {
  sprag_state_set_with_ttl("quote", message->body.data, 1000);
  sprag_state_compare_and_set("first", sprag_bytes_of(NULL), message->body);
  sprag_set_timer("payment", 60000, .event_type = "TimedOut", .bytes = message->body);
  sprag_reply(.event_type = "Accepted");
  return sprag_done();
}

static sprag_end pay(const sprag_message *message) {
  (void)message;
  sprag_cancel_timer("payment");
  return sprag_done();
}

static sprag_end time_out(const sprag_message *message) {
  for (const sprag_entry *it = sprag_state_scan("", NULL, 10); it->key; it++) sprag_log_info("%s=%s", it->key, it->value.data);
  sprag_publish(.entity = "late", .event_type = "Late", .text = sprag_format("%s %ld", message->body.data, (long)time(NULL)));
  return sprag_done();
}

static sprag_end report(const sprag_message *message) {
  (void)message;
  sprag_value days[] = {{SPRAG_DATE, .bytes = sprag_bytes_of("2026-01-31")}, sprag_null(), sprag_integer(7)};
  sprag_value found = sprag_db_query("db", "SELECT $1", sprag_array(days, 3)).rows[0][0];
  assert(found.kind == SPRAG_ARRAY && found.array.count == 3);
  const sprag_value *elements = found.array.elements;
  assert(elements[0].kind == SPRAG_DATE && elements[1].kind == SPRAG_NULL && elements[2].integer == 7);
  ASSERT_TEXT(elements[0].bytes.data, "2026-01-31");
  sprag_sql_execute("db", "SELECT $1", found);
  return sprag_done();
}

static sprag_rows echo(const char *statement, const sprag_value *parameters, size_t count) {
  static const char *const columns[] = {"value"};
  static const sprag_value *row;
  (void)statement;
  row = parameters;
  return (sprag_rows){1, count, columns, &row};
}

static sprag_end ask(const sprag_message *message) {
  const char *count = sprag_format("%u", sprag_delivery_count());
  sprag_publish(.entity = "quotes", .event_type = "Quote", .text = count, .reply_to = message->body.data);
  return sprag_done();
}

// Sets the key that the body names, and logs the session's keys in pages of one.
static sprag_end note(const sprag_message *message) {
  sprag_state_session_set(message->body.data, "1");
  const sprag_entry *page = sprag_state_session_scan("", NULL, 1);
  for (; page->key != NULL; page = sprag_state_session_scan("", page->key, 1)) sprag_log_info("%s", page->key);
  return sprag_done();
}

static sprag_end tick(const sprag_message *message) {
  sprag_set_timer("tick", message->body.length > 0 ? 1000 : 999, .event_type = "Tick", .bytes = message->body);
  return sprag_done();
}

SPRAG_HANDLERS({"Placed", place}, {"Paid", pay}, {"TimedOut", time_out}, {"Report", report}, {"Ask", ask},
               {"Note", note}, {"Tick", tick})

static sprag_test_run deliver_note(sprag_test_host *host, const char *session, const char *key) {
  return sprag_test_deliver(host, .event_type = "Note", .session_id = session, .body = sprag_bytes_of(key));
}

static void check_session_state(void) {
  sprag_test_host host = {0};
  sprag_test_set(&host, "shared", sprag_bytes_of("0"));
  sprag_test_session_set(&host, "a", "seeded", sprag_bytes_of("0"));
  ASSERT_TEXT(deliver_note(&host, "a/b", "x").log, "info x\n");
  ASSERT_TEXT(deliver_note(&host, "a%2Fb", "y").log, "info y\n");
  ASSERT_TEXT(deliver_note(&host, "a", "b/z").log, "info b/z\ninfo seeded\n");
  ASSERT_TEXT(sprag_test_get(&host, "$session/a%2Fb/x").data, "1");
  ASSERT_TEXT(sprag_test_get(&host, "$session/a%252Fb/y").data, "1");
  ASSERT_TEXT(sprag_test_session_get(&host, "a/b", "x").data, "1");

  sprag_end end = deliver_note(&host, NULL, "x").end;
  ASSERT_TEXT(end.name, "state-invalid");
  assert(strstr(end.text, "send it with a session id") != NULL);
  ASSERT_TEXT(deliver_note(&host, "s", "").end.text, "the key is empty");
  assert(deliver_note(&host, "s", sprag_format("%01013d", 0)).end.as == SPRAG_DONE);
  end = deliver_note(&host, "s", sprag_format("%01014d", 0)).end;
  assert(strstr(end.text, "the key has 1014 bytes and its session's prefix 11") != NULL);
}

static void check_requests(void) {
  sprag_test_host host = {.delivery_count = 3};
  sprag_test_run run = sprag_test_deliver(&host, .event_type = "Ask", .session_id = "a", .body = sprag_bytes_of("in"));
  sprag_outgoing request = run.published[0];
  ASSERT_TEXT(sprag_format("%s %s %s", request.text, request.reply_to, request.reply_to_session_id), "3 in a");
  run = sprag_test_deliver(&host, .event_type = "Ask", .body = sprag_bytes_of("$caller"));
  ASSERT_TEXT(run.end.name, "publish-invalid");
}

static sprag_test_run order(sprag_test_host *host, const char *session, const char *id, const char *reply_to) {
  return sprag_test_deliver(host, .event_type = "Placed", .session_id = session, .message_id = id,
                            .body = sprag_bytes_of(id), .reply_to = reply_to);
}

// Returns how many timers fire, up to 40. A body makes their delay a whole second.
static int count_ticks(const char *body) {
  sprag_test_host host = {0};
  sprag_test_deliver(&host, .event_type = "Tick", .session_id = "a", .body = sprag_bytes_of(body));
  int count = 0;
  for (; host.timer_count > 0 && count < 40; count++) sprag_test_fire_timer(&host);
  return count;
}

static void check_numbers(void) {
  const sprag_json *numbers = sprag_json_read(sprag_bytes_of("{\"id\":820982911946154508,\"big\":9223372036854775808}"));
  ASSERT_TEXT(sprag_json_write(sprag_json_of_integer(sprag_json_integer(numbers, "id", 0))), "820982911946154508");
  assert(sprag_take_error() == NULL && sprag_json_integer(numbers, "big", 7) == 7);
  ASSERT_TEXT(sprag_take_error()->name, "bad-body");
  sprag_json_of_number(__builtin_nan(""));
  ASSERT_TEXT(sprag_take_error()->name, "json");
}

int main(void) {
  assert(count_ticks("") == 32 && count_ticks("slow") == 40);
  check_numbers();
  check_requests();
  check_session_state();
  sprag_test_host host = {.now = 1000, .reply_to_session_id = "client"};
  ASSERT_TEXT(order(&host, "a", "0", NULL).end.name, "publish-invalid");
  assert(host.timer_count == 0 && sprag_test_get(&host, "quote").data == NULL);

  sprag_outgoing reply = order(&host, "a", "1", "replies").published[0];
  ASSERT_TEXT(sprag_format("%s %s %s", reply.entity, reply.session_id, reply.correlation_id), "replies client 1");
  order(&host, "a", "2", "replies");
  order(&host, "b", "3", "replies");
  sprag_test_deliver(&host, .event_type = "Paid", .session_id = "b");
  ASSERT_TEXT(sprag_test_get(&host, "quote").data, "3");

  sprag_test_run run = sprag_test_fire_timer(&host);
  ASSERT_TEXT(run.published[0].text, "2 61");
  ASSERT_TEXT(run.log, "info first=1\n");
  assert(host.timer_count == 0);

  // Only the untyped call at the end of the handler is refused.
  host.sql = echo;
  ASSERT_TEXT(sprag_test_deliver(&host, .event_type = "Report").end.name, "sql-refused");
}
