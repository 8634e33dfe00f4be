from sprag import Message, WitWorld, on, reply, sql  # noqa: F401


@on("Work")
def work(message: Message) -> None:
    job = message.json()
    rows = sql.database("embedded").query(job["statement"])
    reply("Rows", json=rows[job["skip"] :])
