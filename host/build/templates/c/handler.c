// The handler `{{name}}`.

#include "sprag/sprag.h"
#include "sprag/sql.h" {{sql}}

#include <stdlib.h> {{state}}

static sprag_end greet(const sprag_message *message) {
  const char *name = sprag_json_text(sprag_message_json(message), "name");
  if (name == NULL) return sprag_dead_letter("bad-body", "name must be a string");
  if (*name == 0) return sprag_failed("no-name", "name must not be empty");
  const char *key = sprag_format("greeted/%s", name); {{state}}
  const char *before = sprag_state_get(key); {{state}}
  int times = before == NULL ? 1 : atoi(before) + 1; {{state}}
  sprag_state_set(key, sprag_format("%d", times)); {{state}}
  sprag_log_info("%s was greeted %d times", name, times); {{state}}
  // Tables come from migrations; see `sprag migrate --help`. {{sql}}
  sprag_rows result = sprag_db_query("embedded", "SELECT upper($1)", sprag_text(name)); {{sql}}
  if (result.row_count > 0) sprag_log_info("in capitals: %s", result.rows[0][0].bytes.data); {{sql}}
  const char *hello = sprag_config("greeting"); {{config}}
  sprag_log_info("%s, %s!", hello == NULL ? "Hello" : hello, name); {{config}}
  sprag_log_info("Hello, %s!", name); {{no-config}}
  if (message->reply_to != NULL) {
    sprag_json *answer = sprag_json_object();
    sprag_json_set(answer, "greeted", sprag_json_of_text(name));
    sprag_reply(.event_type = "Greeted", .json = answer);
  }
  return sprag_done();
}

SPRAG_HANDLERS({"Greeting", greet})
