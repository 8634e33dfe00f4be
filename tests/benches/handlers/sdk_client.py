from sprag import Message, WitWorld, config, http, on, state  # noqa: F401


@on("Work")
def work(message: Message) -> None:
    status = http.get(config.get("url")).success().json()["status"]
    if status != "ok":
        raise ValueError(f"unexpected status {status}")
    state.set_json(message.session_id, state.get_json(message.session_id, 0) + message.json()["amount"])
