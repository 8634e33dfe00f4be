"""Writes down, for schemathesis, what a request can be about in the host of this folder: `schemathesis.toml` and `openapi.json`. Prints the host's address.

What is made up leads nowhere, and nowhere nothing breaks. So most requests are about what is there.
"""

import json

import requests

with open(".sprag/host.json", encoding="utf-8") as file:
    host = json.load(file)
address, headers = host["address"], {"Authorization": f"Bearer {host['token']}"}


def ask(path):
    answer = requests.get(f"{address}/api/{path}", headers=headers, timeout=60)
    answer.raise_for_status()
    return answer.json()


def listed(path, field):
    # Sorted, because the order of processing differs between runs.
    return sorted(item[field] for item in ask(f"{path}{'&' if '?' in path else '?'}limit=1000")["items"])


# Where a value stands in a request, and which ones there are. One of a query whose type has a name cannot be given.
values = {
    "path.id": listed("events?outcome=failed,deferred,dead-lettered", "event_id"),
    "path.session": listed("sessions", "session"),
    "path.key": listed("groups", "key"),
    "body.endpoint": ["work"],
    "body.entity": ["work", "tally"],
    "body.sequence_numbers[*]": listed("dead-letters", "sequence_number"),
}

# A key that was used before is refused whatever the request: one place is enough to see that. A long wait is only long.
document = ask("openapi.json")
for path, methods in document["paths"].items():
    for operation in methods.values():
        keep = path == "/api/send"
        operation["parameters"] = [it for it in operation["parameters"] if keep or it["name"] != "Idempotency-Key"]
        for parameter in operation["parameters"]:
            if parameter["name"] == "wait":
                parameter["schema"] = {"enum": ["0", "50ms"]}
            if path == "/api/call/{entity}" and parameter["name"] == "timeout":
                parameter.update(required=True, schema={"enum": ["0s", "200ms"]})
            if path == "/api/call/{entity}" and parameter["name"] == "entity":
                parameter["schema"] = {"enum": ["work", "tally"]}
# Examples are sent first. These are valid, so each repair action is accepted at least once, whatever is generated later.
replayed, dropped = values["body.sequence_numbers[*]"][:2]
for path, event, body in [
    ("events/{id}/resubmit", "failed1", {}),
    ("events/{id}/skip", "failed2", {}),
    ("dead-letters/replay", None, {"entity": "work", "sequence_numbers": [replayed]}),
    ("dead-letters/drop", None, {"entity": "work", "sequence_numbers": [dropped]}),
]:
    operation = document["paths"][f"/api/{path}"]["post"]
    operation["requestBody"]["content"]["application/json"]["example"] = {"reason": "example", **body}
    for parameter in operation["parameters"]:
        if parameter["name"] == "id":
            parameter["example"] = event
# What leaves nothing for the others comes last.
document["paths"] = dict(sorted(document["paths"].items(), key=lambda it: it[0].endswith(("/drop", "/skip"))))
with open("openapi.json", "w", encoding="utf-8") as file:
    json.dump(document, file)

with open("schemathesis.toml", "w", encoding="utf-8") as file:
    # The token goes by the environment, not by a command line.
    print('headers = { Authorization = "Bearer ${SPRAG_FUZZ_TOKEN}" }', file=file)
    for number, known in enumerate(values.values()):
        print(f"[dictionaries.d{number}]\nvalues = {json.dumps(known)}", file=file)
    print("[parameters]", file=file)
    for number, place in enumerate(values):
        print(f'"{place}" = {{ dictionary = "d{number}", probability = 0.8 }}', file=file)
print(address)
