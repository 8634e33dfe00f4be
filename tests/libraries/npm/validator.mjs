import validator from "validator";

export const run = () => [
  ["a@example.com", "ü@bücher.example", "a@b"].map((text) => validator.isEmail(text)),
  ["DE89370400440532013000", "DE89370400440532013001"].map((text) => validator.isIBAN(text)),
  validator.isURL("https://example.com:8080/a?b#c"),
  validator.isByteLength("Grüße", { max: 6 }),
  validator.normalizeEmail("A.B+c@GoogleMail.com"),
  validator.escape("<a href='x'>"),
];
