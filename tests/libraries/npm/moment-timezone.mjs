import moment from "moment-timezone";

export const run = () => [
  moment.tz("2030-03-30 12:00", "Europe/Berlin").add(1, "day").format(),
  moment.utc("2030-07-01T00:00").tz("Australia/Lord_Howe").format("LLLL z"),
  moment.duration(90, "minutes").humanize(),
];
