"""The handler `{{name}}`."""

from sprag import WitWorld  # noqa: F401 (the component's export)
from sprag import dead_letter, failed, log, on, reply
from sprag import config {{config}}
from sprag import http {{http}}
from sprag import sql {{sql}}
from sprag import state {{state}}


@on("Greeting")
def greet(message):
    greeting = message.json()
    if not isinstance(greeting.get("name"), str):
        raise dead_letter("bad-body", "name must be a string")
    name = greeting["name"]
    if not name:
        raise failed("no-name", "name must not be empty")
    key = f"greeted/{name}" {{state}}
    times = state.get_json(key, 0) + 1 {{state}}
    state.set_json(key, times) {{state}}
    log.info(f"{name} was greeted {times} times") {{state}}
    # Tables come from migrations; see `sprag migrate --help`. {{sql}}
    row = sql.database("embedded").one("SELECT upper($1) AS name", [name]) {{sql}}
    log.info(f"in capitals: {row['name']}") {{sql}}
    # A retry repeats the request. For requests with side effects, send `message.event_id` as an idempotency key. {{http}}
    response = http.get("http://localhost:8080/healthz").success() {{http}}
    log.info(f"the health check returned {response.status}") {{http}}
    log.info(f"{config.get('greeting', 'Hello')}, {name}!") {{config}}
    log.info(f"Hello, {name}!") {{no-config}}
    if message.reply_to:
        reply("Greeted", json={"greeted": name})
