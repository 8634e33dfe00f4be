// What the parts of the SDK share, and handlers do not need.
#ifndef SPRAG_INTERNAL_H
#define SPRAG_INTERNAL_H

#include "bindings.h"
#include "sprag.h"

// From the host. What is empty there may have no address.
sprag_bytes sprag_from_host(const uint8_t *data, size_t length);

// For the host, which refuses a text that is no UTF-8 by ending the run.
bindings_string_t sprag_to_host(sprag_bytes text);

// How many bytes the UTF-8 character here has; 0 if it is none. Reads no further than the zero at the end.
size_t sprag_character(const char *at);

// Keeps an error until somebody asks for it. The first one stays: those after it may come of it.
void sprag_refuse(sprag_error error);

// The session id of the current run. Its length is 0 if the message has no session.
extern sprag_bytes sprag_current_session;

// The host finds a session's state keys by this prefix. Escaping keeps it from being the start of another session's.
const char *sprag_session_prefix(const char *session_id);

#endif
