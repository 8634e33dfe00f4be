import pendulum


def run(_):
    start = pendulum.parse("2030-03-30T12:00", tz="Europe/Berlin")
    end = start.add(days=1)
    return [
        end.in_timezone("America/New_York").to_iso8601_string(),
        (end - start).in_hours(),
        start.format("dddd, D. MMMM YYYY", locale="de"),
        start.add(weeks=3).diff_for_humans(start),
    ]
