import dayjs from "dayjs";
import customParseFormat from "dayjs/plugin/customParseFormat.js";
import timezone from "dayjs/plugin/timezone.js";
import utc from "dayjs/plugin/utc.js";

for (const plugin of [utc, timezone, customParseFormat]) dayjs.extend(plugin);

export const run = () => [
  dayjs.tz("2030-07-01 02:00", "Europe/Berlin").toISOString(),
  dayjs.utc("2030-01-31T23:30Z").tz("Asia/Kolkata").format(),
  dayjs("31.01.2030", "DD.MM.YYYY", true).add(1, "month").format("dddd, MMMM D"),
];
