// The handler `{{name}}`.

import { deadLetter, failed, handler, log, reply } from './sprag/index.js';
import * as config from './sprag/config.js'; {{config}}
import * as http from './sprag/http.js'; {{http}}
import * as sql from './sprag/sql.js'; {{sql}}
import * as state from './sprag/state.js'; {{state}}

export const { describe, handle } = handler({
  Greeting(message) {
    const greeting = message.json();
    if (typeof greeting.name !== 'string') throw deadLetter('bad-body', 'name must be a string');
    if (greeting.name === '') throw failed('no-name', 'name must not be empty');
    const key = `greeted/${greeting.name}`; {{state}}
    const times = (state.getJson(key) ?? 0) + 1; {{state}}
    state.setJson(key, times); {{state}}
    log.info(`${greeting.name} was greeted ${times} times`); {{state}}
    // Tables come from migrations; see `sprag migrate --help`. {{sql}}
    const row = sql.database('embedded').one('SELECT upper($1) AS name', [greeting.name]); {{sql}}
    log.info(`in capitals: ${row?.name}`); {{sql}}
    // A retry repeats the request. For requests with side effects, send `message.eventId` as an idempotency key. {{http}}
    const response = http.get('http://localhost:8080/healthz').success(); {{http}}
    log.info(`the health check returned ${response.status}`); {{http}}
    log.info(`${config.get('greeting') ?? 'Hello'}, ${greeting.name}!`); {{config}}
    log.info(`Hello, ${greeting.name}!`); {{no-config}}
    if (message.replyTo) reply({ eventType: 'Greeted', json: { greeted: greeting.name } });
  },
});
