import { DateTime, Duration, Interval } from "luxon";

export function run() {
  const start = DateTime.fromISO("2030-03-30T12:00", { zone: "Europe/Berlin" });
  const end = start.plus({ days: 1 });
  return [
    DateTime.utc(2030, 1, 1).toISO(),
    end.setZone("America/New_York").toISO(),
    Interval.fromDateTimes(start, end).length("hours"),
    start.toLocaleString(DateTime.DATETIME_FULL),
    start.setLocale("de").toFormat("cccc, d. LLLL yyyy"),
    Duration.fromObject({ hours: 2, minutes: 5 }).toHuman(),
    DateTime.fromISO("2030-01-01", { zone: "Europe/Nowhere" }).invalidReason,
  ];
}
