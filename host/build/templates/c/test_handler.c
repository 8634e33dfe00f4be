// Run with `make test`. The condition keeps this file out of the component.
#ifndef __wasm__

#include "../sprag/testing/testing.h"

#include <assert.h>

static sprag_rows no_rows(const char *statement, const sprag_value *parameters, size_t count) { {{sql}}
  return (sprag_rows){0}; {{sql}}
} {{sql}}
{{sql}}
int main(void) {
  sprag_test_host host = {0};
  host.sql = no_rows; {{sql}}
  host.config = (const sprag_setting[]){{"greeting", "Hi"}, {NULL, NULL}}; {{config}}

  sprag_test_run run = sprag_test_deliver(&host, .event_type = "Greeting", .body = sprag_bytes_of("{\"name\": \"Ada\"}"));
  assert(run.end.as == SPRAG_DONE);
  assert(strstr(run.log, "Hi, Ada!") != NULL); {{config}}
  assert(strstr(run.log, "Hello, Ada!") != NULL); {{no-config}}
  assert(strcmp(sprag_test_get(&host, "greeted/Ada").data, "1") == 0); {{state}}

  run = sprag_test_deliver(&host, .event_type = "Greeting", .body = sprag_bytes_of("{\"name\": \"\"}"));
  assert(run.end.as == SPRAG_FAILED && strcmp(run.end.name, "no-name") == 0);
}

#endif
