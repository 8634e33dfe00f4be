import httpx
from sprag import Message, WitWorld, config, on, state  # noqa: F401


@on("Work")
def work(message: Message) -> None:
    response = httpx.get(config.get("url"), timeout=5)
    response.raise_for_status()
    status = response.json()["status"]
    if status != "ok":
        raise ValueError(f"unexpected status {status}")
    state.set_json(message.session_id, state.get_json(message.session_id, 0) + message.json()["amount"])
