from sprag import Message, WitWorld, on, reply, state  # noqa: F401


@on("Work")
def work(message: Message) -> None:
    count = state.get_json(message.session_id, 0) + message.json()["amount"]
    state.set_json(message.session_id, count)
    if message.reply_to:
        reply("Count", json=count)
